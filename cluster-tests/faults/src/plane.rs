//! A decorator for the data plane.

use evergate_dataplane::{
    Activation, Capabilities, Capture, CaptureFilter, ChildSa, ChildStats, DataPlane, Directory,
    HeldPacket, Hold, HoldScope, LastPackets, OuterDatagram, OuterEndpoints, PlaneError,
    StandbyPlane, Totals,
};
use evergate_gateway::service::ServiceParts;
use evergate_host::{
    guard::GuardRules,
    interfaces::InterfaceSpec,
    protection::{ProtectedPrefix, Restored},
};
use evergate_model::{Endpoints, TcpEnd};
use ipnet::IpNet;
use std::{
    net::{IpAddr, SocketAddr},
    ops::Range,
    sync::Arc,
    time::Duration,
};

type PlaneResult = Result<(), PlaneError>;
type InstallHook = dyn Fn(&mut ChildSa) + Send + Sync;
type RemoveHook = dyn Fn(&dyn DataPlane, u32, Duration) -> PlaneResult + Send + Sync;
type HoldHook = dyn Fn(&dyn DataPlane, &HoldScope, &Arc<Hold>) + Send + Sync;
type SendHook = dyn Fn(&dyn DataPlane, Endpoints, &[u8]) -> PlaneResult + Send + Sync;

/// Lets `install` see and change every Child SA before it is installed. None is preinstalled then.
pub(crate) fn on_install(
    parts: &mut ServiceParts,
    install: impl Fn(&mut ChildSa) + Send + Sync + 'static,
) {
    parts.plane = Arc::new(InterceptedPlane {
        install: Some(Box::new(install)),
        ..InterceptedPlane::around(parts)
    });
}

/// Tells `start` the inbound SPI of every Child SA before it is installed or activated.
pub(crate) fn on_start(parts: &mut ServiceParts, start: impl Fn(u32) + Send + Sync + 'static) {
    parts.plane = Arc::new(InterceptedPlane {
        start: Box::new(start),
        ..InterceptedPlane::around(parts)
    });
}

/// Routes every removal of a Child SA through `remove`, which is given the wrapped plane.
pub(crate) fn on_remove(
    parts: &mut ServiceParts,
    remove: impl Fn(&dyn DataPlane, u32, Duration) -> PlaneResult + Send + Sync + 'static,
) {
    parts.plane = Arc::new(InterceptedPlane {
        remove: Box::new(remove),
        ..InterceptedPlane::around(parts)
    });
}

/// Lets `feed` change the packets that other members have relayed.
pub(crate) fn on_feed(parts: &mut ServiceParts, feed: fn(&mut Vec<HeldPacket>)) {
    parts.plane = Arc::new(InterceptedPlane {
        feed,
        ..InterceptedPlane::around(parts)
    });
}

/// Routes every hold through `hold`, which is given the wrapped plane.
pub(crate) fn on_hold(
    parts: &mut ServiceParts,
    hold: impl Fn(&dyn DataPlane, &HoldScope, &Arc<Hold>) + Send + Sync + 'static,
) {
    parts.plane = Arc::new(InterceptedPlane {
        hold: Box::new(hold),
        ..InterceptedPlane::around(parts)
    });
}

/// Routes every outgoing IKE datagram through `send`, which is given the wrapped plane.
pub(crate) fn on_send(
    parts: &mut ServiceParts,
    send: impl Fn(&dyn DataPlane, Endpoints, &[u8]) -> PlaneResult + Send + Sync + 'static,
) {
    parts.plane = Arc::new(InterceptedPlane {
        send: Box::new(send),
        ..InterceptedPlane::around(parts)
    });
}

struct InterceptedPlane {
    inner: Arc<dyn DataPlane>,
    install: Option<Box<InstallHook>>,
    start: Box<dyn Fn(u32) + Send + Sync>,
    remove: Box<RemoveHook>,
    feed: fn(&mut Vec<HeldPacket>),
    hold: Box<HoldHook>,
    send: Box<SendHook>,
}

impl InterceptedPlane {
    /// Wraps the plane of `parts` without changing anything.
    fn around(parts: &ServiceParts) -> Self {
        Self {
            inner: Arc::clone(&parts.plane),
            install: None,
            start: Box::new(|_| {}),
            remove: Box::new(|plane, spi_in, grace| plane.remove(spi_in, grace)),
            feed: |_| {},
            hold: Box::new(|plane, scope, hold| plane.hold(scope, hold)),
            send: Box::new(|plane, ends, message| plane.send_ike(ends, message)),
        }
    }

    fn inner_standby(&self) -> &dyn StandbyPlane {
        let standby = self.inner.standby();
        standby.expect("it is offered only if the wrapped plane has one")
    }
}

impl StandbyPlane for InterceptedPlane {
    fn preinstall(&self, child: ChildSa) -> PlaneResult {
        self.inner_standby().preinstall(child)
    }

    fn activate(&self, spi_in: u32, activation: Activation) -> PlaneResult {
        (self.start)(spi_in);
        self.inner_standby().activate(spi_in, activation)
    }

    fn set_source_hint(&self, spi_in: u32, source: IpAddr) {
        self.inner_standby().set_source_hint(spi_in, source);
    }

    fn discard(&self, spi_in: u32) {
        self.inner_standby().discard(spi_in);
    }
}

macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name(&self, $($argument: $type),*) $(-> $result)? {
            self.inner.$name($($argument),*)
        })*
    };
}

// A default method that is not forwarded would silently hide the wrapped plane's own.
#[deny(clippy::missing_trait_methods)]
impl DataPlane for InterceptedPlane {
    fn install(&self, mut child: ChildSa) -> PlaneResult {
        self.install.iter().for_each(|install| install(&mut child));
        (self.start)(child.spi_in);
        self.inner.install(child)
    }

    fn standby(&self) -> Option<&dyn StandbyPlane> {
        (self.install.is_none() && self.inner.standby().is_some()).then_some(self)
    }

    fn remove(&self, spi_in: u32, grace: Duration) -> PlaneResult {
        (self.remove)(&*self.inner, spi_in, grace)
    }

    fn send_ike(&self, ends: Endpoints, message: &[u8]) -> PlaneResult {
        (self.send)(&*self.inner, ends, message)
    }

    fn feed(&self, mut packets: Vec<HeldPacket>) {
        (self.feed)(&mut packets);
        self.inner.feed(packets);
    }

    fn hold(&self, scope: &HoldScope, hold: &Arc<Hold>) {
        (self.hold)(&*self.inner, scope, hold);
    }

    forward! {
        fn capabilities() -> Capabilities;
        fn cpus() -> u16;
        fn announce_spi(spi_in: u32);
        fn set_outbound(spi_in: u32, active: bool) -> PlaneResult;
        fn move_child(spi_in: u32, outer: OuterEndpoints) -> PlaneResult;
        fn set_rights(changes: &[(u32, Option<Arc<evergate_model::rights::Rights>>)]);
        fn check_rights(is_needed: bool) -> Result<bool, PlaneError>;
        fn extend(spi_in: u32, range: Range<u64>) -> PlaneResult;
        fn skip(spi_in: u32, count: u64) -> PlaneResult;
        fn raise_replay_edge(spi_in: u32, edge: u64) -> PlaneResult;
        fn stats(spi_in: u32) -> Option<ChildStats>;
        fn last_packets(spi_in: u32) -> Option<LastPackets>;
        fn replay_edges(spis: &[u32]) -> Vec<(u32, u64)>;
        fn totals() -> Totals;
        fn has_stuck_thread() -> bool;
        fn protect(prefixes: Vec<ProtectedPrefix>) -> PlaneResult;
        fn unprotect_all() -> PlaneResult;
        fn protect_more(prefixes: &[ProtectedPrefix]) -> PlaneResult;
        fn unprotect(prefixes: &[IpNet]) -> PlaneResult;
        fn change_rules(change: &evergate_host::rule_set::RuleChange) -> PlaneResult;
        fn exempt(exemptions: &evergate_host::Exemptions);
        fn guard(rules: &GuardRules);
        fn set_interfaces(interfaces: &[InterfaceSpec]) -> PlaneResult;
        fn restore() -> Restored;
        fn needs_restore() -> bool;
        fn check_tables() -> bool;
        fn leak_filter_failure() -> Option<String>;
        fn restrict_fast_path(obstacles: evergate_dataplane::FastPathObstacles);
        fn fast_path() -> Vec<evergate_dataplane::FastPathStatus>;
        fn port() -> u32;
        fn assign_address(address: IpAddr) -> PlaneResult;
        fn release_address(address: IpAddr) -> PlaneResult;
        fn claim(owner: u64, local: SocketAddr, remote: SocketAddr, end: TcpEnd);
        fn release_claim(owner: u64);
        fn keepalive(local: SocketAddr, remote: SocketAddr) -> PlaneResult;
        fn queue() -> Arc<Hold>;
        fn unhold(scope: &HoldScope, hold: &Arc<Hold>);
        fn resume(scope: &HoldScope, hold: &Arc<Hold>);
        fn directory() -> Option<&Directory>;
        fn send_reply(datagram: &OuterDatagram);
        fn report_too_big(local: IpAddr, message: &[u8]);
        fn lost_in_handover(packets: usize);
        fn source_to(from: Option<IpAddr>, to: IpAddr) -> Option<IpAddr>;
        fn capture(subjects: CaptureFilter, snaplen: usize) -> Result<Capture, PlaneError>;
        fn shutdown();
    }
}
