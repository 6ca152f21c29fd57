//! Installs Child SAs from records into the data plane.

use crate::{service::GatewayService, sessions};
use evergate_dataplane::{ChildSa, OuterEndpoints, PlaneError};
use evergate_host::local_address_within;
use evergate_ike::record::{ChildRecord, ChildState, Path, Phase, Record};
use evergate_model::{HeaderPolicy, HwOffload, Marks, selector::TrafficSelector};
use evergate_state::State;
use std::{net::IpAddr, ops::Range, sync::Arc, time::Duration};
use zeroize::Zeroizing;

/// Anti-replay window, in packets, of a Child SA that is no longer in the policy.
const DEFAULT_WINDOW: u32 = 1024;

/// Time for which a peer-initiated Child SA leaves sending to an older one for the same traffic.
/// Until the peer uses the new SA or deletes the old one, it may not have installed it (make before
/// break). A peer that missed our response retransmits within four seconds.
const GIVES_WAY: Duration = Duration::from_secs(5);

/// No sequence numbers at all.
const NOTHING: Range<u64> = 1..1;

/// What the replicated state has for a Child SA beside its record.
struct Committed {
    reservation: Range<u64>,
    replay_edge: Option<u64>,
    marks: Marks,
    offload: HwOffload,
}

impl Committed {
    fn of(state: &State, epoch: u32, connection: &str, child: &ChildRecord) -> Self {
        // The negotiation policy omits features that some data planes lack, but an existing SA must
        // not silently lose them.
        let connection = state.policy().connection(connection);
        let wanted = connection.and_then(|c| c.child(&child.name));
        let (marks, offload) = wanted.map_or_else(Default::default, |c| (c.marks, c.hw_offload));
        Self {
            // Only this epoch's numbers are ours: a process that has since taken over has others.
            reservation: state.reservation_in(child.spi_in, epoch).unwrap_or(NOTHING),
            replay_edge: state.replay_edge(child.spi_in),
            marks,
            offload,
        }
    }
}

/// Installs or updates the data plane's SA pair to match the record.
///
/// # Errors
/// If the data plane rejects the SA.
pub(crate) fn install(
    service: &GatewayService,
    child: &ChildRecord,
    path: &Path,
    connection: &str,
) -> Result<(), PlaneError> {
    let outbound_active = child.state == ChildState::Live;
    if let Some(so_far) = service.plane.stats(child.spi_in) {
        sessions::watch(service, child.spi_in, Some(&so_far));
        return service.plane.set_outbound(child.spi_in, outbound_active);
    }
    let committed = (service.log).read(|s| Committed::of(s, service.epoch, connection, child));
    let policy = service.policy.load();
    let config = policy
        .connection(connection)
        .and_then(|c| c.child(&child.name));
    // The routes into a tunnel interface are the operator's.
    let is_ours_to_route = child.interface.is_none();
    if is_ours_to_route {
        (service.protection).hold(&service.plane, child.spi_in, &child.remote_ts);
    }
    service.plane.install(ChildSa {
        spi_in: child.spi_in,
        spi_out: child.spi_out,
        cipher: child.suite.cipher(),
        key_in: Zeroizing::new(child.key_in.expose().to_vec()),
        key_out: Zeroizing::new(child.key_out.expose().to_vec()),
        esn: child.suite.esn,
        wesp: child.suite.wesp,
        replay_window: config.map_or(DEFAULT_WINDOW, |c| c.replay_window),
        replay_edge: committed.replay_edge,
        mode: child.mode,
        outer: outer(path),
        source_hint: source_hint(&child.local_ts).filter(|_| is_ours_to_route),
        local_ts: child.local_ts.clone(),
        remote_ts: child.remote_ts.clone(),
        outbound_active,
        created_at: child.created.0,
        defer_for: gives_way(service, child),
        reservation: committed.reservation,
        headers: config.map_or_else(HeaderPolicy::default, |c| c.headers),
        marks: committed.marks,
        interface: child.interface,
        priority: config.map_or(0, |c| c.priority),
        per_cpu: child.per_cpu,
        offload: committed.offload,
        gate: Arc::clone(&service.gate),
        activity: Arc::clone(&service.activity),
    })?;
    sessions::watch(service, child.spi_in, None);
    Ok(())
}

/// Returns the remaining time for which a Child SA leaves sending to others.
fn gives_way(service: &GatewayService, child: &ChildRecord) -> Duration {
    match (child.state, child.initiated) {
        // Until the peer sends on it, or deletes what it replaces (RFC 7296 §2.8).
        (ChildState::Standby, _) => GIVES_WAY,
        (ChildState::Replaced, _) | (ChildState::Live, true) => Duration::ZERO,
        (ChildState::Live, false) => {
            GIVES_WAY.saturating_sub(service.local.clock.now().since(child.created))
        }
    }
}

/// Takes a Child SA out of the data plane.
///
/// # Errors
/// If it is not installed.
pub(crate) fn remove(
    service: &GatewayService,
    spi_in: u32,
    grace: Duration,
) -> Result<(), PlaneError> {
    service.meter.retire(&*service.plane, spi_in);
    let removed = service.plane.remove(spi_in, grace);
    service.protection.release(&service.plane, spi_in);
    removed
}

/// Removes an IKE SA's state from the data plane, as another process may serve it now.
pub fn uninstall(service: &GatewayService, record: &Record) {
    service.plane.release_claim(record.id.0);
    for child in record.children() {
        let _ = remove(service, child.spi_in, Duration::ZERO);
    }
    if let Phase::Established(established) = &record.phase {
        for address in &established.our_vips {
            let _ = service.plane.release_address(*address);
        }
    }
}

/// Converts a path to the data plane's outer addresses.
pub(crate) fn outer(path: &Path) -> OuterEndpoints {
    OuterEndpoints {
        local: path.local,
        remote: path.remote,
        encapsulation: crate::transport::encapsulation(path),
    }
}

/// Returns the source address for locally generated tunnel traffic: a host address within the local
/// selectors, if any.
fn source_hint(local_ts: &[TrafficSelector]) -> Option<IpAddr> {
    let ranges: Vec<_> = local_ts.iter().map(TrafficSelector::range).collect();
    local_address_within(&ranges, false).or_else(|| local_address_within(&ranges, true))
}
