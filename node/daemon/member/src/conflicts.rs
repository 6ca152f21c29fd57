//! Watches the links for other hosts that use the addresses of this member's gateways.

use crate::machine::{Conflict, ConflictDetector};
use arc_swap::ArcSwap;
use evergate_host::{AddressUse, AssignedAddress, ConflictSocket};
use evergate_ike::policy::GatewayConfig;
use evergate_model::GatewayId;
use evergate_tasks::Task;
use futures::{
    FutureExt,
    future::{BoxFuture, select_all},
};
use std::{
    collections::BTreeMap,
    future::{pending, ready},
    io,
    net::IpAddr,
    os::fd::AsFd,
    sync::Arc,
    time::Duration,
};
use tokio::{io::Interest, net::UdpSocket, runtime::Handle, time::sleep};

/// The pauses after the first probes. An owner that may have missed an announcement waits for these
/// pauses to pass.
const FIRST_PAUSES: [Duration; 2] = [Duration::from_millis(100); 2];

/// The pause after each later probe. Switches limit the rate of ARP on a port.
const PAUSE: Duration = Duration::from_secs(1);

/// The interfaces of the addresses of each gateway that this process has served. Clones share the
/// map.
#[derive(Clone, Default)]
pub(crate) struct GatewayLinks(Arc<ArcSwap<BTreeMap<GatewayId, Vec<AssignedAddress>>>>);

impl GatewayLinks {
    /// Notes where a gateway's addresses are now.
    pub(crate) fn set(&self, gateway: GatewayId, places: Vec<AssignedAddress>) {
        let mut all = BTreeMap::clone(&self.0.load());
        all.insert(gateway, places);
        self.0.store(Arc::new(all));
    }
}

impl ConflictDetector for GatewayLinks {
    fn watch(&mut self, gateway: &GatewayConfig) -> Option<BoxFuture<'static, Conflict>> {
        let blind = |error: io::Error| Conflict::Blind(error.to_string());
        let watch = match LinkWatch::open(self.0.load().get(&gateway.id)?, AddressUse::Claim) {
            Ok(watch) => watch,
            Err(error) => return Some(ready(blind(error)).boxed()),
        };
        let is_on_link = gateway.outer.iter().all(|net| watch.covers(net.addr()));
        let conflict = async move {
            tokio::select! {
                seen = watch.address_use() => seen.map_or_else(blind, Conflict::InUse),
                error = watch.keep_probing() => blind(error),
            }
        };
        is_on_link.then(|| conflict.boxed())
    }
}

/// Sockets for the addresses that neighbours resolve by ARP or neighbour discovery. Each socket has
/// a duplicate, through which the runtime learns that the socket is readable.
pub(crate) struct LinkWatch(Vec<(ConflictSocket, UdpSocket)>);

impl LinkWatch {
    pub(crate) fn open(places: &[AssignedAddress], wanted: AddressUse) -> io::Result<Self> {
        let mut watch = Self(Vec::new());
        for place in places {
            if let Some(socket) = ConflictSocket::open(place, wanted)? {
                let readable = UdpSocket::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
                watch.0.push((socket, readable));
            }
        }
        Ok(watch)
    }

    /// Waits for a packet from another host, and returns the address that the packet concerns.
    pub(crate) async fn address_use(&self) -> io::Result<IpAddr> {
        if self.0.is_empty() {
            return pending().await;
        }
        let each = self.0.iter().map(|(socket, readable)| {
            Box::pin(async {
                while !(readable.async_io(Interest::READABLE, || socket.receive())).await? {}
                Ok(socket.address())
            })
        });
        select_all(each).await.0
    }

    /// Discards the packets that have been received.
    pub(crate) fn discard(&self) {
        while let Some(Ok(_)) = self.address_use().now_or_never() {}
    }

    fn covers(&self, address: IpAddr) -> bool {
        self.0.iter().any(|(socket, _)| socket.address() == address)
    }

    async fn keep_probing(&self) -> io::Error {
        let mut pauses = FIRST_PAUSES.into_iter();
        let mut failures = 0;
        loop {
            match self.0.iter().try_for_each(|(socket, _)| socket.probe()) {
                Ok(()) => failures = 0,
                // A full queue may drop a probe now and then.
                Err(_) if failures < FIRST_PAUSES.len() => failures += 1,
                Err(error) => return error,
            }
            sleep(pauses.next().unwrap_or(PAUSE)).await;
        }
    }
}

impl Drop for LinkWatch {
    /// Closes the sockets on another thread: the caller may urgently have to stop a gateway from
    /// sending.
    fn drop(&mut self) {
        let sockets: Vec<_> = self.0.drain(..).map(|(socket, _)| socket).collect();
        if let Ok(runtime) = Handle::try_current() {
            Task::contained("close-sockets")
                .on(&runtime)
                .spawn_blocking(move || drop(sockets));
        }
    }
}
