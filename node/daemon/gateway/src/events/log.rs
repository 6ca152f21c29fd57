//! Logs SA events, one structured line each.

use super::{EventBus, SaEvent};
use evergate_catalog::log;
use evergate_ike::{
    record::{AnyPhase, CloseReason, Role},
    sa::IkeEvent,
};
use std::time::Instant;
use tracing::{Level, enabled};

/// Logs an event, except a failure: see [`FailureLog`](super::FailureLog). Lines caused by
/// unauthenticated peers are rate-limited.
pub(super) fn write(event: &SaEvent, is_unauthenticated: bool, bus: &EventBus) {
    let record = &event.record;
    let sa = record.id;
    let connection = record.connection.as_str();
    let peer = record.path.remote;
    match &event.what {
        IkeEvent::IkeEstablished {
            connection,
            remote_id,
        } => {
            let resumed = record.phase.established().and_then(|e| e.resumed);
            let how = resumed.map_or("established", |_| "resumed");
            log!(IkeEstablished, %sa, connection, %peer, %remote_id, "IKE SA {how} with {remote_id}");
        }
        IkeEvent::ChildEstablished {
            name,
            spi_in,
            spi_out,
            replaces,
        } => child_established(event, name, (*spi_in, *spi_out), *replaces),
        IkeEvent::ChildClosed {
            name,
            spi_in,
            reason,
        } => {
            let reason = reason_name(*reason);
            let spi_in = format_args!("{spi_in:08x}");
            log!(ChildClosed, %sa, connection, %peer, child = name, spi_in, reason, "Child SA closed");
        }
        IkeEvent::IkeRekeyed { by } => {
            log!(IkeRekeyed, %sa, connection, %peer, %by, "IKE SA rekeyed")
        }
        IkeEvent::Reauthenticating { by } => {
            log!(IkeReauthenticating, %sa, connection, %peer, %by, "reauthenticating")
        }
        IkeEvent::AskedToReauthenticate => {
            log!(IkeReauthenticationAsked, %sa, connection, %peer, "asking the peer, which initiated the IKE SA, to reauthenticate")
        }
        IkeEvent::AskedToSkip { delta } => {
            log!(ReplayCounterSync, %sa, connection, %peer, delta, "the peer has failed over, and asks to skip {delta} sequence numbers")
        }
        IkeEvent::Postponed { why } => {
            log!(RequestPostponed, %sa, connection, %peer, "answered a request with TEMPORARY_FAILURE: {why}")
        }
        IkeEvent::IkeClosed { .. } if is_unauthenticated => {}
        IkeEvent::IkeClosed { reason } => ike_closed(event, *reason, bus),
        IkeEvent::Displaced => {
            log!(IkeDisplaced, %sa, connection, %peer, "the peer has a newer IKE SA; deleting this one")
        }
        IkeEvent::RedirectSent { .. }
        | IkeEvent::RedirectFollowed { .. }
        | IkeEvent::PeerMoved { .. }
        | IkeEvent::NextAddress { .. }
        | IkeEvent::Resuming { .. }
        | IkeEvent::NotResumed { .. }
        | IkeEvent::OverTcp { .. }
        | IkeEvent::Moved { .. } => other_way(event),
        IkeEvent::Ignored { what } => {
            if enabled!(Level::DEBUG)
                && let Some(suppressed) = bus.unauth_log_limit.pass(Instant::now())
            {
                log!(IkeIgnored, %sa, connection, %peer, suppressed, "ignored a message: {what}");
            }
        }
        IkeEvent::Failed { .. } => {}
    }
}

/// Logs that the peer is reached in another way: at other addresses, by TCP, or with a ticket.
fn other_way(event: &SaEvent) {
    let record = &event.record;
    let sa = record.id;
    let connection = record.connection.as_str();
    let peer = record.path.remote;
    match &event.what {
        IkeEvent::RedirectSent { to, place } => {
            log!(RedirectSent, %sa, connection, %peer, %to, place = place.label(), "redirecting the peer to {to}")
        }
        IkeEvent::RedirectFollowed { to, place } => {
            log!(RedirectFollowed, %sa, connection, %to, place = place.label(), "following a redirect to {to}")
        }
        IkeEvent::PeerMoved { to } => {
            log!(PeerMoved, %sa, connection, %peer, %to, "the peer's address changed")
        }
        IkeEvent::NextAddress { from, to, why } => {
            log!(NextAddress, %sa, connection, %from, %to, "trying the peer at {to}: {why}")
        }
        IkeEvent::Resuming { by } => {
            log!(ResumptionRetried, %sa, connection, %peer, %by, "the peer answers now; presenting the resumption ticket again")
        }
        IkeEvent::NotResumed { by, why } => {
            log!(ResumptionFailed, %sa, connection, %peer, %by, "the session is not resumed: {why}; starting a full handshake")
        }
        IkeEvent::OverTcp { by } => {
            log!(TcpFallback, %sa, connection, %peer, %by, "the peer does not answer by UDP; trying TCP")
        }
        IkeEvent::Moved {
            local,
            remote,
            transport,
        } => {
            let tcp = transport.is_tcp();
            log!(IkeMoved, %sa, connection, %local, %remote, tcp, "switched this IKE SA to other addresses")
        }
        _ => {}
    }
}

/// Logs the end of an IKE SA. Any failure was already logged as a warning, and an attempt that
/// fails like the one before it adds no information.
fn ike_closed(event: &SaEvent, reason: CloseReason, bus: &EventBus) {
    let record = &event.record;
    let sa = record.id;
    let connection = record.connection.as_str();
    let peer = record.path.remote;
    let was_up = event
        .ended
        .as_ref()
        .is_some_and(|r| r.phase.established().is_some());
    let is_attempt = record.role == Role::Initiator && !was_up;
    let reason = reason_name(reason);
    if is_attempt && bus.failures.connections.is_retried(connection) {
        log!(IkeRetryClosed, %sa, connection, %peer, reason, "IKE SA closed");
    } else {
        log!(IkeClosed, %sa, connection, %peer, reason, "IKE SA closed");
    }
}

fn child_established(
    event: &SaEvent,
    name: &str,
    (spi_in, spi_out): (u32, u32),
    replaces: Option<u32>,
) {
    let record = &event.record;
    let sa = record.id;
    let connection = record.connection.as_str();
    let peer = record.path.remote;
    let spi_in = format_args!("{spi_in:08x}");
    let spi_out = format_args!("{spi_out:08x}");
    match replaces {
        None => {
            log!(ChildEstablished, %sa, connection, %peer, child = name, spi_in, spi_out, "Child SA established")
        }
        Some(old) => {
            let replaces = format_args!("{old:08x}");
            log!(ChildRekeyed, %sa, connection, %peer, child = name, spi_in, spi_out, replaces, "Child SA rekeyed");
        }
    }
}

/// Logs that a slow subscriber missed events and reads the state instead.
pub(crate) fn missed(subscriber: &str, missed: u64) {
    log!(
        EventsMissed,
        subscriber,
        missed,
        "event queue overflow: {subscriber} missed {missed} events, and read the state instead"
    );
}

/// The name of a reason in logs.
pub fn reason_name(reason: CloseReason) -> &'static str {
    match reason {
        CloseReason::DeletedByPeer => "deleted-by-peer",
        CloseReason::DeletedByUs => "deleted-by-us",
        CloseReason::PeerSilent => "peer-silent",
        CloseReason::PeerLostState => "peer-lost-state",
        CloseReason::Rekeyed => "rekeyed",
        CloseReason::Childless => "childless",
        CloseReason::Withdrawn => "withdrawn",
        CloseReason::Evicted => "max-devices",
        CloseReason::Displaced => "displaced",
        CloseReason::Reauthenticated => "reauthenticated",
        CloseReason::Redirected => "redirected",
        CloseReason::Expired => "expired",
        CloseReason::SetupFailed => "setup-failed",
    }
}
