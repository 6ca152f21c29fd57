//! Descriptions of an SA's events for operators.

use evergate_api::error::clipped;
use evergate_gateway::events::{SaEvent, reason_name};
use evergate_ike::{record::CloseReason, sa::IkeEvent};
use evergate_model::{SaId, UnixMillis};
use evergate_state::{Event, EventKind, EventSa};

/// The event for operators; `None` for a step that only leads up to one.
pub(super) fn describe(event: &SaEvent, at: UnixMillis, member: &str) -> Option<Event> {
    let (kind, reason, text) = told(&event.what)?;
    let record = event.ended.as_ref().unwrap_or(&event.record);
    let child = match &event.what {
        IkeEvent::ChildEstablished { name, spi_in, .. }
        | IkeEvent::ChildClosed { name, spi_in, .. } => Some((name.clone(), *spi_in)),
        _ => None,
    };
    let identity = record.identities().map(|(_, remote)| clipped(remote));
    let sa = EventSa {
        ike: record.id,
        connection: record.connection.clone(),
        remote: record.path.remote,
        remote_id: identity.unwrap_or_default(),
        peer_vips: record.peer_vips().to_vec(),
        child,
    };
    let told = Event::new(at, kind, member, text).because(reason);
    Some(Event {
        sa: Some(sa),
        ..told.of_gateway(record.gateway, event.epoch)
    })
}

/// The kind of the event, its reason as one word, and its description.
fn told(what: &IkeEvent) -> Option<(EventKind, &'static str, String)> {
    use EventKind as Kind;
    Some(match what {
        IkeEvent::IkeEstablished { .. } => (Kind::IkeUp, "", "the IKE SA is established".into()),
        IkeEvent::ChildEstablished { replaces: None, .. } => {
            (Kind::ChildUp, "", "the Child SA is established".into())
        }
        IkeEvent::ChildEstablished {
            replaces: Some(old),
            ..
        } => (
            Kind::ChildRekeyed,
            "",
            format!("the new Child SA replaces Child SA 0x{old:08x}"),
        ),
        // The tunnel stays up, and the rekey has been reported.
        IkeEvent::ChildClosed {
            reason: CloseReason::Rekeyed,
            ..
        }
        | IkeEvent::IkeClosed {
            reason: CloseReason::Rekeyed,
        } => return None,
        IkeEvent::ChildClosed { reason, .. } => (
            Kind::ChildDown,
            reason_name(*reason),
            sentence(*reason).into(),
        ),
        IkeEvent::IkeClosed { reason } => (
            Kind::IkeDown,
            reason_name(*reason),
            sentence(*reason).into(),
        ),
        IkeEvent::IkeRekeyed { by } => (Kind::IkeRekeyed, "", replaced_by(*by)),
        IkeEvent::Reauthenticating { by } => (
            Kind::IkeReauthenticating,
            "started",
            format!("IKE SA 0x{:016x} is to replace this IKE SA", by.0),
        ),
        IkeEvent::AskedToReauthenticate => (
            Kind::IkeReauthenticating,
            "asked",
            "the peer is asked to reauthenticate".into(),
        ),
        IkeEvent::RedirectSent { to, .. } => (
            Kind::IkeRedirected,
            "sent",
            clipped(&format_args!("the peer is sent to {to}")),
        ),
        IkeEvent::RedirectFollowed { to, .. } => (
            Kind::IkeRedirected,
            "followed",
            clipped(&format_args!("we are sent to {to}")),
        ),
        IkeEvent::PeerMoved { to } => (Kind::IkeMoved, "peer", format!("the peer is at {to} now")),
        IkeEvent::Moved { local, remote, .. } => (
            Kind::IkeMoved,
            "local",
            format!("we switched to {local} and {remote}"),
        ),
        IkeEvent::Failed { what } => (Kind::IkeFailed, what.reason().label(), clipped(what)),
        _ => return None,
    })
}

/// The text of an event of the kind `ike-rekeyed`. Only the text names the new SA.
pub(super) fn replaced_by(new: SaId) -> String {
    format!("IKE SA 0x{:016x} replaces this IKE SA", new.0)
}

/// The SA that [`replaced_by`] has named.
pub(super) fn successor(rekey: &Event) -> Option<SaId> {
    let (spi, _) = rekey.text.strip_prefix("IKE SA 0x")?.split_once(' ')?;
    u64::from_str_radix(spi, 16).ok().map(SaId)
}

fn sentence(reason: CloseReason) -> &'static str {
    match reason {
        CloseReason::DeletedByPeer => "the peer deleted the SA",
        CloseReason::DeletedByUs => "we deleted the SA",
        CloseReason::PeerSilent => "the peer stopped answering",
        CloseReason::PeerLostState => "the peer proved that it has lost the SA",
        CloseReason::Rekeyed => "a rekey replaced the SA",
        CloseReason::Childless => "the SA was left without a Child SA",
        CloseReason::Withdrawn => "its credential has ended, or the policy no longer admits the SA",
        CloseReason::Evicted => "the user has connected more devices than max_devices allows",
        CloseReason::Displaced => "the peer authenticated again with a new IKE SA",
        CloseReason::Reauthenticated => "we authenticated again with a new IKE SA",
        CloseReason::Redirected => "the client left for another gateway",
        CloseReason::Expired => "the SA's lifetime ended",
        CloseReason::SetupFailed => "setting up the SA failed",
    }
}
