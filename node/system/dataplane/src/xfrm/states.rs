//! Building and parsing netlink messages for kernel states.

use super::{
    Tag, algorithms,
    flows::{address, family},
    sequence::PacketLimits,
};
use crate::{ChildSa, Encapsulation, PlaneError};
use evergate_model::{Mark, Mode};
use netlink_packet_xfrm as xfrm;
use netlink_packet_xfrm::{XfrmAttrs, state};
use std::net::IpAddr;
use zeroize::Zeroizing;

/// The largest anti-replay window of the kernel, in packets (`XFRMA_REPLAY_ESN_MAX`).
pub(super) const MAX_WINDOW: u32 = 4096;
/// Number of received packets after which the kernel reports a state's replay edge.
const REPLAY_THRESHOLD: u32 = 32_768;
/// Time after which the kernel reports the edge anyway, in kernel ticks: 100 ms at the usual 250
/// Hz.
const REPLAY_TICKS: u32 = 25;
evergate_catalog::limits! {
    /// Interval between kernel reports that a Child SA is sending, in ticks. That is 5 s on most
    /// kernels, and 12.5 s at 100 Hz; the reports avoid polling every SA.
    const SENDING_TICKS: u32 = 1250;
}
/// Interval between reports of the same changed peer address, in seconds. A further move is always
/// reported.
const MAPPING_SECONDS: u32 = 1;
/// ESP's IP protocol.
const ESP: u8 = 50;

/// The key of a kernel state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct StateId {
    pub(super) destination: IpAddr,
    pub(super) spi: u32,
}

impl StateId {
    /// The key of a Child SA's inbound state.
    pub(super) fn inbound(sa: &ChildSa) -> Self {
        Self {
            destination: sa.outer.local.ip(),
            spi: sa.spi_in,
        }
    }

    /// The key of a Child SA's outbound state.
    pub(super) fn outbound(sa: &ChildSa) -> Self {
        Self {
            destination: sa.outer.remote.ip(),
            spi: sa.spi_out,
        }
    }

    pub(super) fn of(id: &xfrm::UserSaId) -> Self {
        Self {
            destination: address(&id.daddr, id.family),
            spi: id.spi,
        }
    }

    pub(super) fn of_info(info: &xfrm::UserSaInfo) -> Self {
        Self {
            destination: address(&info.id.daddr, info.family),
            spi: info.id.spi,
        }
    }

    /// Builds a request that makes an outbound state continue at `next`, with these counters.
    pub(super) fn renumber(self, next: u64, counted: &StateReport) -> xfrm::NewAsyncEventMessage {
        let counters = xfrm::Lifetime {
            bytes: counted.bytes,
            packets: counted.packets,
            ..xfrm::Lifetime::default()
        };
        xfrm::NewAsyncEventMessage {
            id: xfrm::AsyncEventId {
                sa_id: self.request().user_sa_id,
                ..xfrm::AsyncEventId::default()
            },
            nlas: vec![last_sent(next - 1), XfrmAttrs::LifetimeBytes(counters)],
        }
    }

    /// Builds a get or delete request for the state.
    pub(super) fn request(self) -> state::DelGetMessage {
        state::DelGetMessage {
            user_sa_id: xfrm::UserSaId {
                daddr: xfrm::Address::from_ip(&self.destination),
                spi: self.spi,
                family: family(self.destination),
                proto: ESP,
            },
            nlas: Vec::new(),
        }
    }
}

/// The parameters for both kernel states of a Child SA.
pub(super) struct StateParams<'a> {
    pub(super) sa: &'a ChildSa,
    pub(super) reqid: u32,
    pub(super) tag: Tag,
    pub(super) nat_port: u16,
}

impl StateParams<'_> {
    /// Builds the inbound state, which rejects all numbers up to `edge`.
    pub(super) fn inbound(&self, edge: u64) -> Result<state::ModifyMessage, PlaneError> {
        let sa = self.sa;
        let from = sa.outer.remote.ip();
        let to = sa.outer.local.ip();
        let mut message = self.state(StateId::inbound(sa), from, &sa.key_in)?;
        debug_assert_eq!(StateId::of_info(&message.user_sa_info).destination, to);
        if sa.headers.dscp_in {
            message.user_sa_info.flags |= xfrm::XFRM_STATE_DECAP_DSCP;
        }
        message.nlas.extend(set_mark(sa.marks.set_mark_in));
        let window = match sa.replay_window {
            // The kernel has no extended numbers without a window.
            0 if sa.esn => MAX_WINDOW,
            size => size.min(MAX_WINDOW),
        };
        message.nlas.extend([
            XfrmAttrs::ReplayStateEsn(xfrm::ReplayEsn {
                seq: low(edge),
                seq_hi: high(edge),
                // Treat the whole window below a known edge as received.
                bmp: vec![if edge > 0 { u32::MAX } else { 0 }; words(window)],
                ..replay(window)
            }),
            XfrmAttrs::ReplayThreshold(REPLAY_THRESHOLD),
            XfrmAttrs::EventTimeThreshold(REPLAY_TICKS),
        ]);
        if sa.outer.encapsulation == Encapsulation::Udp {
            message.nlas.extend([
                self.encapsulation(sa.outer.remote.port(), self.nat_port),
                XfrmAttrs::MappingTimeThreshold(MAPPING_SECONDS),
            ]);
        }
        Ok(message)
    }

    /// Builds the outbound state with these limits.
    pub(super) fn outbound(
        &self,
        limits: PacketLimits,
    ) -> Result<state::ModifyMessage, PlaneError> {
        let sa = self.sa;
        let mut message = self.state(StateId::outbound(sa), sa.outer.local.ip(), &sa.key_out)?;
        if !sa.headers.df {
            message.user_sa_info.flags |= xfrm::XFRM_STATE_NOPMTUDISC;
        }
        message.user_sa_info.lifetime_cfg.soft_packet_limit = limits.soft;
        message.user_sa_info.lifetime_cfg.hard_packet_limit = limits.hard;
        message.nlas.extend([
            last_sent(limits.before),
            // No reports by packet count: reaching a limit has its own event.
            XfrmAttrs::ReplayThreshold(0),
            XfrmAttrs::EventTimeThreshold(SENDING_TICKS),
        ]);
        message.nlas.extend(set_mark(self.outer_mark()));
        if !sa.headers.dscp_out {
            message
                .nlas
                .push(XfrmAttrs::ExtraFlags(xfrm::XFRM_SA_XFLAG_DONT_ENCAP_DSCP));
        }
        if sa.outer.encapsulation == Encapsulation::Udp {
            let encapsulation = self.encapsulation(self.nat_port, sa.outer.remote.port());
            message.nlas.push(encapsulation);
        }
        Ok(message)
    }

    fn state(
        &self,
        id: StateId,
        source: IpAddr,
        key: &[u8],
    ) -> Result<state::ModifyMessage, PlaneError> {
        let mut info = xfrm::UserSaInfo {
            reqid: self.reqid,
            mode: xfrm::XFRM_MODE_TUNNEL,
            // The inner and outer address families may differ.
            flags: xfrm::XFRM_STATE_AF_UNSPEC,
            ..xfrm::UserSaInfo::default()
        };
        info.source(&source);
        info.destination(&id.destination);
        info.id.spi = id.spi;
        info.id.proto = ESP;
        if self.sa.esn {
            info.flags |= xfrm::XFRM_STATE_ESN;
        }
        if !self.sa.headers.ecn {
            info.flags |= xfrm::XFRM_STATE_NOECN;
        }
        if self.sa.mode != Mode::Tunnel {
            return Err(PlaneError::Unsupported(
                "the kernel's data plane has neither transport mode nor IP-TFS",
            ));
        }
        let mut nlas = algorithms::attributes(self.sa.cipher, key)?;
        nlas.push(XfrmAttrs::IfId(self.tag.if_id_of(self.sa.interface)));
        Ok(state::ModifyMessage {
            user_sa_info: info,
            nlas,
        })
    }

    /// Returns the mark for outer packets: ours, which keeps them out of the tunnel's routes,
    /// combined with the requested one. With a requested mark, bits outside both masks come from
    /// the cleartext packet; without one they are cleared.
    fn outer_mark(&self) -> Mark {
        let Tag { mark: ours, .. } = self.tag;
        let set = self.sa.marks.set_mark_out;
        match set.is_none() {
            true => Mark {
                value: ours.value,
                mask: u32::MAX,
            },
            false => Mark {
                value: ours.value | set.value & !ours.mask,
                mask: ours.mask | set.mask,
            },
        }
    }

    fn encapsulation(&self, from: u16, to: u16) -> XfrmAttrs {
        XfrmAttrs::EncapsulationTemplate(xfrm::EncapTmpl {
            encap_type: xfrm::UDP_ENCAP_ESPINUDP,
            encap_sport: from,
            encap_dport: to,
            encap_oa: xfrm::Address::default(),
        })
    }
}

/// Returns the attributes that set a mark on a state's packets.
fn set_mark(mark: Mark) -> Vec<XfrmAttrs> {
    match mark.is_none() {
        true => Vec::new(),
        false => vec![
            XfrmAttrs::MarkVal(mark.value),
            XfrmAttrs::MarkMask(mark.mask),
        ],
    }
}

/// Returns the attribute that makes an outbound state continue after this number.
fn last_sent(number: u64) -> XfrmAttrs {
    XfrmAttrs::ReplayStateEsn(xfrm::ReplayEsn {
        oseq: low(number),
        oseq_hi: high(number),
        // An outbound state receives nothing, but extended sequence numbers require a window.
        bmp: vec![0; words(1)],
        ..replay(1)
    })
}

fn replay(window: u32) -> xfrm::ReplayEsn {
    xfrm::ReplayEsn {
        bmp_len: u32::try_from(words(window)).unwrap_or(u32::MAX),
        replay_window: window,
        ..xfrm::ReplayEsn::default()
    }
}

/// Returns the number of bitmap words for a window.
fn words(window: u32) -> usize {
    window.div_ceil(32) as usize
}

fn low(number: u64) -> u32 {
    u32::try_from(number & u64::from(u32::MAX)).unwrap_or(u32::MAX)
}

fn high(number: u64) -> u32 {
    low(number >> 32)
}

/// A state's values as reported by the kernel.
#[derive(Default)]
pub(super) struct StateReport {
    pub(super) if_id: u32,
    pub(super) packets: u64,
    pub(super) bytes: u64,
    /// The highest number that was received.
    pub(super) edge: u64,
    /// The last number that was sent.
    pub(super) last_sent: u64,
    /// Packets that had been received before, or were too old.
    pub(super) replayed: u64,
    /// Packets that were not authentic.
    pub(super) forged: u64,
    /// Whether a network card encrypts or decrypts.
    pub(super) offloaded: bool,
    /// Keys in the format of [`ChildSa`]; empty if the kernel omits them.
    pub(super) key: Zeroizing<Vec<u8>>,
}

impl StateReport {
    pub(super) fn of(info: &xfrm::UserSaInfo, attributes: &mut [XfrmAttrs]) -> Self {
        let mut report = Self {
            packets: info.lifetime_cur.packets,
            bytes: info.lifetime_cur.bytes,
            replayed: u64::from(info.stats.replay) + u64::from(info.stats.replay_window),
            forged: info.stats.integrity_failed.into(),
            key: Zeroizing::new(algorithms::material(attributes)),
            ..Self::default()
        };
        algorithms::wipe(attributes);
        report.read(attributes);
        report
    }

    /// Whether this is a placeholder that the kernel created for a packet and that has no keys yet.
    pub(super) fn is_embryonic(&self) -> bool {
        self.key.is_empty()
    }

    /// Reads the attributes common to events and replies.
    pub(super) fn read(&mut self, attributes: &[XfrmAttrs]) {
        for attribute in attributes {
            match attribute {
                XfrmAttrs::IfId(id) => self.if_id = *id,
                XfrmAttrs::OffloadDevice(_) => self.offloaded = true,
                XfrmAttrs::ReplayStateEsn(r) => {
                    self.edge = u64::from(r.seq_hi) << 32 | u64::from(r.seq);
                    self.last_sent = u64::from(r.oseq_hi) << 32 | u64::from(r.oseq);
                }
                XfrmAttrs::ReplayState(r) => {
                    (self.edge, self.last_sent) = (r.seq.into(), r.oseq.into());
                }
                XfrmAttrs::LifetimeBytes(l) => (self.packets, self.bytes) = (l.packets, l.bytes),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
#[path = "tests/states.rs"]
mod tests;
