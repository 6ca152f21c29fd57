//! Installs Child SAs from records into the data plane.

pub(crate) mod counters;
pub mod protection;
pub mod reservations;
pub(crate) mod transport;

use crate::{accounting, service::GatewayService, takeover::recent_edge};
use evergate_dataplane::{Activation, ChildSa, Gate, InboundActivity, OuterEndpoints, PlaneError};
use evergate_host::local_address_within;
use evergate_ike::{
    policy::Policy,
    record::{ChildRecord, ChildState, GIVES_WAY, Path, Phase, Record},
};
use evergate_model::{HeaderPolicy, HwOffload, Marks, SaId, UnixMillis, selector::TrafficSelector};
use evergate_state::State;
use std::{net::IpAddr, sync::Arc, time::Duration};
use zeroize::Zeroizing;

/// Anti-replay window, in packets, of a Child SA that is no longer in the policy.
const DEFAULT_WINDOW: u32 = 1024;

/// The settings that a Child SA gets from its IKE SA's path and from the policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChildSettings {
    outer: OuterEndpoints,
    replay_window: u32,
    headers: HeaderPolicy,
    priority: u32,
    marks: Marks,
    offload: HwOffload,
    peer_is_client: bool,
}

impl ChildSettings {
    /// `in_force` is the policy for negotiations. That policy omits features that some data planes
    /// lack. An existing SA must not silently lose such features, so they are taken from the
    /// `committed` policy.
    pub(crate) fn of(
        (in_force, committed): (&Policy, &Policy),
        child: &ChildRecord,
        path: &Path,
        connection: &str,
        peer_is_client: bool,
    ) -> Self {
        let [config, wanted] =
            [in_force, committed].map(|policy| policy.connection(connection)?.child(&child.name));
        let (marks, offload) = wanted.map_or_else(Default::default, |c| (c.marks, c.hw_offload));
        Self {
            outer: outer(path),
            replay_window: config.map_or(DEFAULT_WINDOW, |c| c.replay_window),
            headers: config.map_or_else(HeaderPolicy::default, |c| c.headers),
            priority: config.map_or(0, |c| c.priority),
            marks,
            offload,
            peer_is_client,
        }
    }

    /// Returns the Child SA for the data plane, without an [`Activation`], a source hint or rights.
    pub(crate) fn child_sa(
        self,
        child: &ChildRecord,
        gate: &Arc<Gate>,
        activity: &Arc<InboundActivity>,
    ) -> ChildSa {
        let inactive = Activation::default();
        ChildSa {
            spi_in: child.spi_in,
            spi_out: child.spi_out,
            cipher: child.suite.cipher(),
            key_in: Zeroizing::new(child.key_in.expose().to_vec()),
            key_out: Zeroizing::new(child.key_out.expose().to_vec()),
            esn: child.suite.esn,
            wesp: child.suite.wesp,
            replay_window: self.replay_window,
            replay_edge: inactive.replay_edge,
            mode: child.mode,
            outer: self.outer,
            source_hint: None,
            local_ts: child.local_ts.to_vec(),
            remote_ts: child.remote_ts.to_vec(),
            aliases: child.aliases.clone(),
            outbound_active: child.state == ChildState::Live,
            created_at: child.created.0,
            defer_for: inactive.defer_for,
            reservation: inactive.reservation,
            headers: self.headers,
            marks: self.marks,
            interface: child.interface,
            priority: self.priority,
            per_cpu: child.per_cpu,
            offload: self.offload,
            peer_is_client: self.peer_is_client,
            rights: None,
            gate: Arc::clone(gate),
            activity: Arc::clone(activity),
        }
    }
}

/// Returns what a Child SA starts with in a service's epoch.
pub(crate) fn activation(
    state: &State,
    service: &GatewayService,
    child: &ChildRecord,
    now: UnixMillis,
) -> Activation {
    // Only this epoch's sequence numbers are ours: a process that has taken over since then has its
    // own reservation.
    let reservation = state.reservation_in(child.spi_in, service.epoch);
    Activation {
        reservation: reservation.unwrap_or(Activation::default().reservation),
        replay_edge: state
            .replay_edge(child.spi_in)
            .max(recent_edge(service, child)),
        defer_for: gives_way(child, now),
    }
}

/// Installs or updates the data plane's SA pair to match the record.
///
/// # Errors
/// If the data plane rejects the SA.
pub(crate) fn install(
    service: &GatewayService,
    ike: SaId,
    child: &ChildRecord,
    path: &Path,
    connection: &str,
) -> Result<(), PlaneError> {
    if let Some(so_far) = service.parts.plane.stats(child.spi_in) {
        accounting::watch(service, child.spi_in, Some(&so_far));
        return service
            .parts
            .plane
            .set_outbound(child.spi_in, child.state == ChildState::Live);
    }
    let policy = service.parts.policy.load();
    let now = service.parts.local.clock.now();
    let (settings, activation) = service.parts.log.read(|state| {
        let is_client = state.sa(ike).is_none_or(|sa| !sa.peer_vips().is_empty());
        let settings = ChildSettings::of(
            (&policy, state.policy()),
            child,
            path,
            connection,
            is_client,
        );
        (settings, activation(state, service, child, now))
    });
    let sa = settings.child_sa(child, &service.gate, &service.replay.activity);
    let parts = &service.parts;
    let source_hint = protect(service, connection, child);
    parts.rights.with(parts, child.spi_in, |rights| {
        parts.plane.install(ChildSa {
            source_hint,
            rights,
            ..sa.with(activation)
        })
    })?;
    accounting::watch(service, child.spi_in, None);
    Ok(())
}

/// Performs the steps that the activation of a preinstalled Child SA has left out. The peer's
/// traffic does not wait for these steps, because every member protects the networks of all
/// records.
pub(crate) fn complete(service: &GatewayService, connection: &str, child: &ChildRecord) {
    if let (Some(source), Some(plane)) = (
        protect(service, connection, child),
        service.parts.plane.standby(),
    ) {
        plane.set_source_hint(child.spi_in, source);
    }
}

/// Protects a Child SA's remote networks for as long as it is installed. Returns the preferred
/// source for the routes to them.
fn protect(service: &GatewayService, connection: &str, child: &ChildRecord) -> Option<IpAddr> {
    // The operator manages the routes into a tunnel interface.
    if child.interface.is_some() {
        return None;
    }
    service
        .parts
        .protection
        .hold(&service.parts.plane, connection, child);
    source_hint(&child.local_ts)
}

/// Returns the remaining time for which a Child SA leaves sending to others.
pub fn gives_way(child: &ChildRecord, now: UnixMillis) -> Duration {
    match (child.state, child.initiated) {
        // Defer until the peer sends on this SA, or deletes the SA that it replaces (RFC 7296
        // §2.8).
        (ChildState::Standby, _) => GIVES_WAY,
        (ChildState::Replaced, _) | (ChildState::Live, true) => Duration::ZERO,
        (ChildState::Live, false) => GIVES_WAY.saturating_sub(now.since(child.created)),
    }
}

/// Takes a Child SA out of the data plane.
///
/// # Errors
/// If the Child SA is not installed.
pub(crate) fn remove(
    service: &GatewayService,
    spi_in: u32,
    grace: Duration,
) -> Result<(), PlaneError> {
    service.meter.retire(&*service.parts.plane, spi_in);
    service.volumes.retire(&*service.parts.plane, spi_in);
    let removed = service.parts.plane.remove(spi_in, grace);
    if grace.is_zero() {
        // After a move, a sibling in this process may install the same SPI, and counts it.
        service.volumes.unwatch(spi_in);
    }
    service
        .parts
        .protection
        .release(&service.parts.plane, spi_in);
    removed
}

/// Removes an IKE SA's state from the data plane, as another process may serve the SA now.
pub fn uninstall(service: &GatewayService, record: &Record) {
    service.parts.plane.release_claim(record.id.0);
    for child in record.children() {
        let _ = remove(service, child.spi_in, Duration::ZERO);
    }
    if let Phase::Established(established) = &record.phase {
        for address in &established.our_vips {
            let _ = service.parts.plane.release_address(*address);
        }
    }
}

/// Converts a path to the data plane's outer addresses.
pub(crate) fn outer(path: &Path) -> OuterEndpoints {
    OuterEndpoints {
        local: path.local,
        remote: path.remote,
        encapsulation: transport::encapsulation(path),
    }
}

/// Returns the source address for locally generated tunnel traffic: a host address within the local
/// selectors, if any.
fn source_hint(local_ts: &[TrafficSelector]) -> Option<IpAddr> {
    let ranges: Vec<_> = local_ts.iter().map(TrafficSelector::range).collect();
    local_address_within(&ranges, false).or_else(|| local_address_within(&ranges, true))
}
