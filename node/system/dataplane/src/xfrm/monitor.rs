//! Kernel events and timers.

use super::{
    XfrmContext, acquire,
    child::XfrmChild,
    children::Children,
    flows::address,
    policies,
    states::{StateId, StateReport},
};
use crate::{DropReason, PlaneEvent, counters::EventRateLimit};
use evergate_catalog::log;
use evergate_esp::packet::PacketSelectors;
use evergate_host::{boot_time, rtnl};
use evergate_model::{InterfaceId, Transport};
use netlink_packet_core::{NetlinkMessage, NetlinkPayload};
use netlink_packet_xfrm::{
    UserMapping, XFRMNLGRP_ACQUIRE, XFRMNLGRP_AEVENTS, XFRMNLGRP_EXPIRE, XFRMNLGRP_MAPPING,
    XfrmAttrs, XfrmMessage,
};
use netlink_sys::{Socket, protocols::NETLINK_XFRM};
use std::{
    io, net,
    os::fd::AsFd,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

evergate_catalog::limits! {
    /// Kernel event buffer, in bytes. Lost events are recovered by querying.
    const BUFFER: i32 = 4 << 20;
}
/// Maximum number of events read before doing other work.
const AT_ONCE: usize = 1024;
/// Interval between timer sweeps.
const SWEEP: Duration = Duration::from_millis(100);

/// The thread that listens to the kernel.
pub(super) struct Monitor {
    shared: Arc<XfrmContext>,
    socket: Socket,
    limit: EventRateLimit,
    /// The current trap's `reqid`, and whether it has fired.
    armed: (u32, bool),
}

impl Monitor {
    /// Starts listening in the network namespace of the calling thread.
    pub(super) fn open(shared: Arc<XfrmContext>) -> io::Result<Self> {
        let groups = [
            XFRMNLGRP_ACQUIRE,
            XFRMNLGRP_EXPIRE,
            XFRMNLGRP_AEVENTS,
            XFRMNLGRP_MAPPING,
        ];
        let socket = rtnl::listen(NETLINK_XFRM, &groups)?;
        // Without the privilege, the kernel's default size applies.
        let _ = crate::sys::set_option(
            socket.as_fd(),
            libc::SOL_SOCKET,
            libc::SO_RCVBUFFORCE,
            BUFFER,
        );
        Ok(Self {
            shared,
            socket,
            limit: EventRateLimit::new(),
            armed: (0, true),
        })
    }

    /// Runs until the plane stops.
    pub(super) fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        loop {
            let due = shared.children().next_due().unwrap_or(SWEEP).min(SWEEP);
            let Some(ready) = shared.stop.wait(&[&self.socket.as_fd()], Some(due)) else {
                return;
            };
            if ready != 0 {
                self.read();
            }
            let mut children = shared.children();
            self.arm_again(&mut children);
            children.sync_gates(boot_time());
            children.sweep(Instant::now());
            report_low_reservations(&shared, &mut children);
        }
    }

    /// Re-arms the trap, so that it can report the same flows again.
    fn arm_again(&mut self, children: &mut Children) {
        let number = acquire::number(boot_time());
        let (before, fired) = self.armed;
        if !fired || before == number {
            return;
        }
        match children.arm(number) {
            Ok(()) => self.armed = (number, false),
            Err(error) => {
                log!(XfrmUpdateFailed, %error, "cannot rearm acquires: packets without a Child SA are not reported")
            }
        }
    }

    fn read(&mut self) {
        for _ in 0..AT_ONCE {
            match self.socket.recv_from_full() {
                Ok((datagram, from)) if from.port_number() == 0 => self.datagram(&datagram),
                // Not from the kernel.
                Ok(_) => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => {
                    log!(XfrmEventsLost, %error, "XFRM events were lost; polling the kernel");
                    return self.resync();
                }
            }
        }
    }

    fn datagram(&mut self, datagram: &[u8]) {
        let Ok(NetlinkMessage {
            payload: NetlinkPayload::InnerMessage(message),
            ..
        }) = NetlinkMessage::<XfrmMessage>::deserialize(datagram)
        else {
            return;
        };
        let shared = Arc::clone(&self.shared);
        match message {
            XfrmMessage::NewAsyncEvent(event) => {
                let mut report = StateReport::default();
                report.read(&event.nlas);
                let id = StateId::of(&event.id.sa_id);
                let mut children = shared.children();
                match children.sender(id) {
                    Some(spi_in) => sent(&mut children, spi_in, &report),
                    None => received(&mut children, id, &report),
                }
            }
            XfrmMessage::Expire(event) => {
                let report = StateReport::of(&event.expire.state, &mut []);
                let id = StateId::of_info(&event.expire.state);
                expired(&mut shared.children(), id, &report, event.expire.hard != 0);
            }
            XfrmMessage::Mapping(event) => self.moved(&event.map),
            XfrmMessage::Acquire(event) => {
                let ours = event.nlas.iter().any(|a| match a {
                    XfrmAttrs::Template(templates) => {
                        templates.iter().any(|t| acquire::is_trap(t.reqid))
                    }
                    _ => false,
                });
                if ours {
                    self.armed.1 = true;
                    let if_id = policies::if_id(&event.nlas);
                    let interface = if_id.and_then(|id| shared.tag.interface_of(id));
                    self.trapped(&event.acquire.selector, interface);
                }
            }
            _ => {}
        }
    }

    /// Handles a packet that has no Child SA.
    fn trapped(
        &mut self,
        selector: &netlink_packet_xfrm::Selector,
        interface: Option<InterfaceId>,
    ) {
        let (src, dst, protocol, ports) = policies::packet_of(selector);
        self.shared.traffic.dropped(DropReason::NoChild);
        let packet = PacketSelectors {
            source: src,
            destination: dst,
            protocol,
            ports,
        };
        if self.limit.admit_packet(&packet, Instant::now()) {
            // Advisory: the next packet reports it again, once this acquire has expired.
            let _ = self.shared.events.emit(PlaneEvent::NoChild {
                src,
                dst,
                protocol,
                ports,
                interface,
            });
        }
    }

    /// Handles an authentic UDP packet from a new address.
    fn moved(&mut self, mapping: &UserMapping) {
        let new = address(&mapping.new_saddr, mapping.id.family);
        let remote = net::SocketAddr::new(new, mapping.new_sport);
        let spi_in = mapping.id.spi;
        let mut children = self.shared.children();
        let child = children.get_mut(spi_in);
        let is_it = |c: &&mut XfrmChild| StateId::inbound(&c.sa) == StateId::of(&mapping.id);
        // Without a window, anyone could have replayed the packet (RFC 7296 §2.23).
        let Some(child) = child.filter(is_it).filter(|c| c.sa.replay_window > 0) else {
            return;
        };
        // strongSwan can give each per-CPU SA a source port of its own, at which it does not
        // listen.
        if child.sa.per_cpu.is_some_and(|place| place.cpu.is_some()) {
            return;
        }
        let pause = Duration::from_millis(PlaneEvent::PEER_MOVED_AGAIN_MS);
        let is_reported = child
            .seen
            .is_some_and(|(seen, at)| seen == remote && at.elapsed() < pause);
        if remote == child.sa.outer.remote || is_reported {
            return;
        }
        child.seen = Some((remote, Instant::now()));
        drop(children);
        // Advisory: a later packet repeats the event.
        let _ = self.shared.events.emit(PlaneEvent::PeerMoved {
            spi_in,
            remote,
            transport: Transport::Udp,
        });
    }

    /// Resynchronises from the states after events were lost.
    fn resync(&mut self) {
        let mut children = self.shared.children();
        let all = match children.kernel.states() {
            Ok(all) => all,
            Err(error) => {
                log!(XfrmFailed, %error, "cannot ask the kernel for XFRM states");
                return;
            }
        };
        let mut there = std::collections::HashSet::new();
        for (id, report) in all {
            there.insert(id);
            match children.sender(id) {
                Some(_) => expired(&mut children, id, &report, false),
                None => received(&mut children, id, &report),
            }
        }
        let gone: Vec<u32> = children
            .iter()
            .filter(|(_, c)| c.outbound.installed && !there.contains(&StateId::outbound(&c.sa)))
            .map(|(spi, _)| spi)
            .collect();
        for spi_in in gone {
            exhausted(&mut children, spi_in, &StateReport::default());
        }
    }
}

/// Handles activity on an inbound state.
fn received(children: &mut Children, id: StateId, report: &StateReport) {
    let spi_in = id.spi;
    let child = children.get_mut(spi_in);
    let Some(child) = child.filter(|c| StateId::inbound(&c.sa) == id) else {
        return;
    };
    // A replaced state has the same ID as its successor, and its packets are counted already.
    if (1..=child.previous_edge).contains(&report.edge) {
        return;
    }
    child.advance_edge(report.edge);
    if !note_inbound(child, report.packets) {
        return;
    }
    if let Err(error) = children.promote(spi_in) {
        log!(XfrmUpdateFailed, spi_in = format_args!("{spi_in:08x}"), %error, "cannot switch the outbound Child SA");
    }
}

/// Updates a Child SA's last-received time if its packet count has grown, and returns whether it
/// has.
pub(super) fn note_inbound(child: &mut XfrmChild, packets: u64) -> bool {
    // The kernel counts per state, while `packets_then` includes the earlier states.
    let packets = child.inbound.packets + packets;
    let more = packets > child.packets_then;
    if more {
        child.packets_then = packets;
        child.last_inbound = Some(SystemTime::now());
    }
    more
}

/// Handles activity on an outbound state.
fn sent(children: &mut Children, spi_in: u32, report: &StateReport) {
    if let Some(child) = children.get_mut(spi_in) {
        // The packet that triggered the event may not be counted yet.
        child.sent_then = child.sent_then.max(child.outbound.packets + report.packets);
        child.last_outbound = Some(SystemTime::now());
    }
}

/// Handles an outbound state that has reached a limit.
fn expired(children: &mut Children, id: StateId, report: &StateReport, hard: bool) {
    let Some(spi_in) = children.sender(id) else {
        return;
    };
    if hard {
        return exhausted(children, spi_in, report);
    }
    let Some(child) = children.get_mut(spi_in) else {
        return;
    };
    super::child_stats::note_outbound(child, child.outbound.packets + report.packets);
    child.numbers.measure(report.packets, Instant::now());
    let soft = child.numbers.limits().map_or(0, |l| l.soft);
    if report.packets >= soft {
        children.need(spi_in);
    }
}

fn exhausted(children: &mut Children, spi_in: u32, report: &StateReport) {
    if let Err(error) = children.exhausted(spi_in, report) {
        log!(XfrmUpdateFailed, spi_in = format_args!("{spi_in:08x}"), %error, "cannot switch the outbound Child SA");
    }
}

/// Requests more sequence numbers. Requests that do not fit the queue are retried.
fn report_low_reservations(shared: &XfrmContext, children: &mut Children) {
    children.report_low_reservations(|spi_in, remaining, rate| {
        shared.events.emit(PlaneEvent::LowReservation {
            spi_in,
            remaining,
            rate,
        })
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        userspace::child::tests::child_sa,
        xfrm::{flows::ChildFlows, sequence::SequenceRange},
    };

    #[test]
    fn the_first_packet_of_a_replacement_state_is_noticed() {
        let sa = child_sa(0x1000);
        let flows = ChildFlows::of(&sa).unwrap();
        let numbers = SequenceRange::new(1..1000, false, Instant::now()).unwrap();
        let mut child = XfrmChild::new(sa, flows, 1, numbers, 0);
        assert!(note_inbound(&mut child, 100));
        // That state ends, and the next one counts from zero.
        child.inbound.packets = 100;
        assert!(!note_inbound(&mut child, 0));
        assert!(note_inbound(&mut child, 1));
        assert!(!note_inbound(&mut child, 1));
    }
}
