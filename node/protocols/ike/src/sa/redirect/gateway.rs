//! Redirects as gateway. The caller decides where a peer goes.

use super::{NotRedirectable, RedirectPlace};
use crate::{
    policy::{Connection, RedirectPolicy},
    record::{AnyPhase, Record, RedirectStage, RedirectSupport, RequestKind},
    sa::{
        IkeEvent,
        context::{EstablishedContext, StepContext, notify},
        init::reply_to,
    },
    wire::{self, ExchangeType, GatewayIdentity, NotifyType, Payload},
};
use evergate_model::UnixMillis;
use std::time::Duration;

evergate_catalog::limits! {
    /// Time between two redirects of one IKE SA. The peer is not redirected again meanwhile,
    /// because it might set up an IKE SA for each redirect.
    const TIME_TO_LEAVE: Duration = Duration::from_secs(30);
}

/// The time that a client has to delete an IKE SA which was redirected in IKE_AUTH. The SA carries
/// nothing, and Libreswan never deletes it.
const TIME_TO_DELETE: Duration = Duration::from_secs(10);

/// Answers a first message with a redirect (RFC 5685 §3), if its sender supports that, was not just
/// redirected, and `choose` names a gateway. This takes no cryptography and leaves no state.
pub fn redirect_init(
    request: &[u8],
    choose: impl FnOnce() -> Option<GatewayIdentity>,
) -> Option<Vec<u8>> {
    let mut support = RedirectSupport::None;
    let (header, nonce) = wire::skim(request, |kind| support = support.max(announced_by(kind)))?;
    if support != RedirectSupport::Announced {
        return None;
    }
    let redirect = notify(NotifyType::REDIRECT, choose()?.emit(nonce));
    let response = reply_to(header, &[redirect]);
    // The source may be forged, so never amplify.
    (response.len() <= request.len()).then_some(response)
}

/// Returns the redirect support that a first message announces.
pub(in crate::sa) fn support(payloads: &[Payload]) -> RedirectSupport {
    let each = payloads.iter().map(|payload| match payload {
        Payload::Notify(notify) => announced_by(notify.kind),
        _ => RedirectSupport::None,
    });
    each.max().unwrap_or_default()
}

fn announced_by(kind: NotifyType) -> RedirectSupport {
    match kind {
        NotifyType::REDIRECT_SUPPORTED => RedirectSupport::Announced,
        NotifyType::REDIRECTED_FROM => RedirectSupport::Redirected,
        _ => RedirectSupport::None,
    }
}

impl<P: AnyPhase> Record<P> {
    /// Checks that the established peer may be redirected now.
    ///
    /// # Errors
    /// If the peer may not be redirected.
    pub fn check_redirectable(&self, now: UnixMillis) -> Result<(), NotRedirectable> {
        if self.phase.established().is_some_and(|e| e.initiated) {
            Err(NotRedirectable::Initiated)
        } else if self.redirect.support == RedirectSupport::None {
            Err(NotRedirectable::Unsupported)
        } else if self.is_peer_leaving(now) {
            Err(NotRedirectable::Recent)
        } else {
            Ok(())
        }
    }

    /// Whether we have just redirected the peer, or the redirect has yet to reach the peer.
    pub(in crate::sa) fn is_peer_leaving(&self, now: UnixMillis) -> bool {
        let sent = self.redirect.sent();
        self.redirect.is_turned_away()
            || self.outbound.tasks().any(|t| *t == RequestKind::Redirect)
            || sent.is_some_and(|(_, at)| now < at + TIME_TO_LEAVE)
    }
}

impl StepContext<'_, '_> {
    /// Whether a peer that has authenticated for this connection may still have to be redirected.
    pub(in crate::sa) fn may_belong_elsewhere(&self, connection: &Connection) -> bool {
        let policy = self.env.policy;
        let ends = self.record.path.ends();
        let redirects = connection.redirect != RedirectPolicy::No;
        // A gateway may be drained, regardless of the connection's redirect policy.
        self.record.redirect.support == RedirectSupport::Announced
            && (redirects && policy.redirects_by_identity(ends) || policy.serves_by_identity(ends))
    }
}

impl EstablishedContext<'_, '_> {
    /// Returns the redirect for the last IKE_AUTH response (RFC 5685 §6). We delete the SA if the
    /// client does not.
    pub(in crate::sa) fn turn_away(&mut self, to: GatewayIdentity) -> Payload {
        let redirect = notify(NotifyType::REDIRECT, to.emit(&[]));
        self.record.redirect.stage = Some(Box::new(RedirectStage::TurnedAway));
        let e = &mut self.record.phase;
        // The response announces no extensions.
        (e.message_id_sync, e.replay_counter_sync) = (false, false);
        e.rekey_at = None;
        e.expires_at = Some(self.env.now + TIME_TO_DELETE);
        let place = RedirectPlace::Auth;
        self.report(IkeEvent::RedirectSent { to, place });
        redirect
    }

    /// Starts the peer's time to leave, which may be long after we first asked.
    pub(in crate::sa) fn redirect_acknowledged(&mut self) {
        if let Some(RedirectStage::Sent { at, .. }) = self.record.redirect.stage.as_deref_mut() {
            *at = self.env.now;
        }
        self.commit();
    }

    /// Asks the peer to leave (RFC 5685 §5). We never delete the SA for that: a peer that cannot
    /// reach the other gateway keeps its tunnel (invariant 10).
    pub(in crate::sa) fn ask_to_leave(&mut self, to: GatewayIdentity) {
        let at = self.env.now;
        if let Err(why) = self.record.check_redirectable(at) {
            return self.fail(why.into());
        }
        let redirect = notify(NotifyType::REDIRECT, to.emit(&[]));
        self.request(
            ExchangeType::INFORMATIONAL,
            &[redirect],
            RequestKind::Redirect,
        );
        self.record.redirect.stage = Some(Box::new(RedirectStage::Sent { to: to.clone(), at }));
        self.commit();
        let place = RedirectPlace::Established;
        self.report(IkeEvent::RedirectSent { to, place });
    }
}
