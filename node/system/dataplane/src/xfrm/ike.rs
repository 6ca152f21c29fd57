//! Receives IKE, which uses sockets in this plane too.

use super::XfrmContext;
use crate::{
    DatagramKind, DropReason, HeldPacket, OuterDatagram,
    counters::forward_ike,
    sockets::{OuterSocket, SocketRole},
    sys::RecvBatch,
};
use evergate_esp::udp;
use evergate_model::Endpoints;
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsFd,
    sync::Arc,
};

/// The thread that reads the sockets.
pub(super) struct Receiver {
    shared: Arc<XfrmContext>,
    batch: RecvBatch,
}

impl Receiver {
    pub(super) fn new(shared: Arc<XfrmContext>) -> Self {
        Self {
            shared,
            batch: RecvBatch::new(),
        }
    }

    /// Runs until the plane stops.
    pub(super) fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let sockets = shared.sockets.of(0).all();
        let fds: Vec<&dyn AsFd> = sockets.iter().map(|s| s as &dyn AsFd).collect();
        while let Some(ready) = shared.stop.wait(&fds, None) {
            for (index, socket) in sockets.iter().enumerate() {
                if ready & (1 << index) != 0 {
                    self.read(socket);
                }
            }
        }
    }

    fn read(&mut self, socket: &OuterSocket) {
        if let Err(error) = self.batch.recv(socket.as_fd()) {
            tracing::trace!(role = ?socket.role, %error, "nothing received");
            return;
        }
        let lost = socket.newly_lost(&self.batch);
        let traffic = &self.shared.traffic;
        traffic.dropped_many(DropReason::Overrun, lost);
        let any: IpAddr = match socket.ipv4 {
            true => Ipv4Addr::UNSPECIFIED.into(),
            false => Ipv6Addr::UNSPECIFIED.into(),
        };
        for (received, bytes) in self.batch.arrived() {
            let local = SocketAddr::new(received.local.unwrap_or(any), socket.port);
            let message = match socket.role {
                SocketRole::Nat => match udp::classify(bytes) {
                    udp::NatDatagram::Ike(message) => message,
                    // Besides IKE there are keepalives, and ESP that the kernel has counted but not
                    // passed to a state.
                    udp::NatDatagram::Keepalive => {
                        self.shared.control.keepalives_in.add(1);
                        continue;
                    }
                    udp::NatDatagram::Esp(_) | udp::NatDatagram::Unknown => {
                        self.shared.traffic.dropped(DropReason::MalformedOuter);
                        continue;
                    }
                },
                _ => bytes,
            };
            let held = self.shared.holds();
            match held.of(local.ip()) {
                Some(hold) => hold.push(HeldPacket::Outer(OuterDatagram {
                    kind: DatagramKind::Ike,
                    local,
                    remote: received.remote,
                    traffic_class: received.traffic_class,
                    bytes: message.to_vec(),
                    via: None,
                })),
                None => deliver(&self.shared, local, received.remote, message),
            }
        }
    }
}

/// Forwards an IKE message to the event queue.
pub(super) fn deliver(shared: &XfrmContext, local: SocketAddr, remote: SocketAddr, message: &[u8]) {
    let ends = Endpoints::udp(local, remote);
    forward_ike(
        &shared.events,
        &shared.control,
        &shared.traffic,
        ends,
        message,
    );
}
