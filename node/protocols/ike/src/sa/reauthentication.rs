//! Make-before-break reauthentication (RFC 7296 §2.8.3, RFC 4478): a new IKE SA is fully
//! authenticated and gets its Child SAs before the old one is deleted.
//!
//! The two records refer to each other, and each SA polls the other, so reauthentication survives a
//! crash at any point.

use super::{
    Effect, Failure, IkeEvent, Question, SaCommand,
    agenda::OVERLAP,
    auth::{randomised, subtract_jitter},
    context::{EstablishedContext, StepContext, find_notify, notify},
    init_client::first_record,
    runtime::SaRuntime,
};
use crate::{
    policy::Connection,
    record::{ChildState, Established, ReauthState, Record, RequestKind, RequestScope},
    wire::{ExchangeType, NotifyType, Payload},
};
use evergate_model::{SaId, UnixMillis};
use std::{net::IpAddr, time::Duration};

/// Interval at which the two IKE SAs poll each other.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Delay after a reauthentication failed or was requested of the peer.
const RETRY: Duration = Duration::from_secs(30);

/// Maximum number of times a peer is asked to reauthenticate before its SA expires.
const MAX_REAUTH_REQUESTS: u32 = 10;

/// Minimum reauthentication interval, however short a lifetime the peer announces.
const MIN_REAUTH_INTERVAL: Duration = Duration::from_secs(2);

/// The next action of a reauthentication in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReauthAction {
    /// The new IKE SA lacks a Child SA that the old one has.
    Child(String),
    /// The new IKE SA is complete: retire the old one, if it still exists.
    Retire,
    /// The old IKE SA checks that the new one still exists.
    Poll,
}

/// The SA's next reauthentication action and its due time.
pub(super) fn wanted<P>(
    e: &Established,
    record: &Record<P>,
    runtime: &SaRuntime,
) -> Option<(UnixMillis, ReauthAction)> {
    let Some(succession) = &record.succeeds else {
        return e
            .successor
            .map(|_| (runtime.pacing.poll_at, ReauthAction::Poll));
    };
    let is_missing = |name: &&String| !e.children.iter().any(|c| c.name == **name);
    let mut missing = succession.children.iter().filter(is_missing).peekable();
    if missing.peek().is_none() {
        let is_complete = runtime.coverage.due().next().is_none();
        return is_complete.then_some((runtime.pacing.poll_at, ReauthAction::Retire));
    }
    let next = missing.find(|name| {
        record
            .outbound
            .has_no_conflict(&RequestScope::child(name, None))
    })?;
    let wait = runtime.pacing.not_before.unwrap_or_default();
    Some((wait, ReauthAction::Child(next.clone())))
}

/// The time at which to ask an initiating peer to reauthenticate, if ever (RFC 4478 §2). The
/// lifetime is not announced in advance: strongSwan subtracts its own margin and, if nothing is
/// left, reauthenticates immediately in an endless loop.
pub(super) fn time_to_ask<P>(
    e: &Established,
    record: &Record<P>,
    c: &Connection,
) -> Option<UnixMillis> {
    if e.initiated {
        return None;
    }
    // The upper half of an SPI for IKE is random.
    let random = u32::try_from(record.id.0 >> 32).unwrap_or(u32::MAX);
    let scheduled = (!c.reauth_time.is_zero())
        .then(|| e.authenticated + subtract_jitter(c.reauth_time, c.rand_time, random));
    let renew_at = e.basis.as_ref().and_then(|basis| basis.renew_at);
    let due = scheduled.into_iter().chain(renew_at).min()?;
    Some(e.reauth_at.map_or(due, |again| again.max(due)))
}

impl StepContext<'_, '_> {
    /// The reauthentication time of an SA that we initiate.
    pub(super) fn time_to_authenticate(
        &mut self,
        c: &Connection,
        authenticated: UnixMillis,
    ) -> Option<UnixMillis> {
        (!c.reauth_time.is_zero())
            .then(|| authenticated + randomised(c.reauth_time, c.rand_time, self.env.rng))
    }

    /// The virtual addresses to request, substituting our current ones where the configuration
    /// accepts any.
    pub(super) fn requested_addresses(&self, config: &Connection) -> Vec<IpAddr> {
        let inherited = self.record.succeeds.as_ref().map(|s| &s.addresses[..]);
        let resumed = self.record.resumes().map(|s| &s.addresses[..]);
        let had = inherited.or(resumed).unwrap_or_default();
        let same = |wanted: &IpAddr| {
            let found = had.iter().find(|a| a.is_ipv4() == wanted.is_ipv4());
            found
                .filter(|_| wanted.is_unspecified())
                .copied()
                .unwrap_or(*wanted)
        };
        config.vips.iter().map(same).collect()
    }
}

impl EstablishedContext<'_, '_> {
    // ---- the old IKE SA ----

    /// Starts a replacement IKE SA with the same children and addresses.
    pub(super) fn start_reauthentication(&mut self) {
        self.authenticate_anew(None);
    }

    /// Starts reauthentication, optionally adding a Child SA that this IKE SA could not create.
    pub(super) fn authenticate_anew(&mut self, wanted: Option<&str>) {
        let policy = self.env.policy;
        let Some(config) = policy.connection(&self.record.connection) else {
            self.try_again_later();
            return self.fail(Failure::Unconfigured(self.record.connection.clone()));
        };
        let now = self.env.now;
        let est = self.established();
        if est.reauthenticates(now) {
            let why = "reauthentication is already in progress";
            return self.fail(Failure::Command(why));
        }
        if !est.initiated {
            return self.ask_to_reauthenticate();
        }
        match self.start_successor(config, wanted) {
            Ok(by) => {
                self.established().reauth_at = None;
                self.report(IkeEvent::Reauthenticating { by });
            }
            Err(failure) => {
                self.try_again_later();
                self.fail(failure);
            }
        }
    }

    /// Creates the IKE SA that will replace this one, with its Child SAs and the `wanted` one.
    pub(super) fn start_successor(
        &mut self,
        config: &Connection,
        wanted: Option<&str>,
    ) -> Result<SaId, Failure> {
        let est = self.established();
        let mut children: Vec<String> = wanted.map(str::to_owned).into_iter().collect();
        for child in est.children.iter().filter(|c| c.state == ChildState::Live) {
            if config.child(&child.name).is_some() && !children.contains(&child.name) {
                children.push(child.name.clone());
            }
        }
        if children.is_empty() {
            // IKE_AUTH must request some child, so fall back to the first configured one.
            children.extend(config.children.first().map(|c| c.name.clone()));
        }
        let first = children.first().cloned();
        let first = first.ok_or(Failure::Command("the connection has no child"))?;
        let by = self.new_ike_sa(config, &first, Some(self.record.id), children)?;
        self.runtime.pacing.poll_at = self.env.now + POLL_INTERVAL;
        self.established().successor = Some(by);
        self.commit();
        Ok(by)
    }

    /// Creates an IKE SA on the same addresses with these Child SAs, `first` being requested in
    /// IKE_AUTH. It replaces `old`, if given.
    pub(super) fn new_ike_sa(
        &mut self,
        config: &Connection,
        first: &str,
        old: Option<SaId>,
        children: Vec<String>,
    ) -> Result<SaId, Failure> {
        let path = self.record.path;
        let ends = (path.transport, (path.local, path.remote));
        let gateway = self.record.gateway;
        let mut new = first_record(config, (first, false), ends, &[], gateway, self.env)?;
        let by = new.id;
        new.redirect.trail = self.record.redirect.trail.clone();
        new.succeeds = Some(Box::new(ReauthState {
            old: old.unwrap_or(by),
            children,
            addresses: self.established().our_vips.clone(),
        }));
        self.created.push(new);
        Ok(by)
    }

    fn try_again_later(&mut self) {
        self.try_again_after(RETRY);
    }

    fn try_again_after(&mut self, wait: Duration) {
        let at = self.env.now + wait;
        self.established().reauth_at = Some(at);
        self.commit();
    }

    /// Schedules this SA's deletion once its replacement is complete.
    pub(super) fn retire(&mut self) {
        if self.established().successor.is_none() {
            return;
        }
        // The command is repeated until this SA is gone.
        if !self.runtime.retirement.retired {
            self.runtime.retirement.retired = true;
            self.runtime.commands.waiting.clear();
            self.runtime.commands.not_before = Some(self.env.now + OVERLAP);
        }
        self.runtime.commands.enqueue(SaCommand::Delete);
    }

    // ---- both ----

    /// Advances a reauthentication in progress.
    pub(super) fn continue_reauth(&mut self, step: ReauthAction) {
        self.runtime.pacing.poll_at = self.env.now + POLL_INTERVAL;
        let old = self.record.succeeds.as_ref().map(|s| s.old);
        match (step, old) {
            (ReauthAction::Child(name), _) => {
                let connection = self.env.policy.connection(&self.record.connection);
                if connection.is_some_and(|c| c.child(&name).is_some()) {
                    return self.start_child(&name, None);
                }
                self.commit();
                self.cannot_take_over(&name);
            }
            (ReauthAction::Retire, Some(old)) if old == self.record.id => {
                self.record.succeeds = None;
                self.commit();
            }
            (ReauthAction::Retire, Some(old)) => {
                let command = SaCommand::Retire;
                self.effects.push(Effect::SendCommand { sa: old, command });
                self.ask(Question::Exists(old));
            }
            (ReauthAction::Retire, None) => {}
            (ReauthAction::Poll, _) => {
                if let Some(by) = self.established().successor {
                    self.ask(Question::Exists(by));
                }
            }
        }
    }

    /// Handles the result of polling the other IKE SA.
    pub(super) fn exists(&mut self, other: SaId, exists: bool) {
        if exists {
            return;
        }
        if self
            .record
            .succeeds
            .as_ref()
            .is_some_and(|s| s.old == other)
        {
            self.record.succeeds = None;
            return self.commit();
        }
        let est = &mut self.record.phase;
        if est.successor == Some(other) && !self.runtime.retirement.retired {
            est.successor = None;
            if self.record.redirect.is_following() {
                return self.stay();
            }
            let has_children = !est.children.is_empty();
            let config = self.env.policy.connection(&self.record.connection);
            self.fail(Failure::NotReauthenticated);
            // An SA without children was reauthenticating only to create a requested one; the
            // requester will retry.
            match has_children || config.is_some_and(|c| !c.reauth_time.is_zero()) {
                true => self.try_again_later(),
                false => self.commit(),
            }
        }
    }

    // ---- the new IKE SA ----

    /// Gives up on an inherited Child SA that the peer refuses. If none remains, the new IKE SA is
    /// deleted and the old one stays.
    pub(super) fn cannot_take_over(&mut self, name: &str) {
        let has_part = self.record.children().iter().any(|c| c.name == name);
        let Some(succession) = self.record.succeeds.as_mut().filter(|_| !has_part) else {
            return;
        };
        succession.children.retain(|child| child != name);
        if succession.children.is_empty() {
            self.record.succeeds = None;
            self.runtime.commands.enqueue(SaCommand::Delete);
        }
    }

    // ---- authentication lifetime (RFC 4478) ----

    /// Asks the peer, as original initiator, to reauthenticate immediately by sending a lifetime of
    /// zero (RFC 4478 §2, §3). Any deadline is up to the requester. A peer asked twice may
    /// reauthenticate twice, as strongSwan does.
    fn ask_to_reauthenticate(&mut self) {
        self.end_resumption();
        let lifetime = notify(NotifyType::AUTH_LIFETIME, vec![0; 4]);
        let task = RequestKind::AskToReauthenticate;
        self.request(ExchangeType::INFORMATIONAL, &[lifetime], task);
        self.report(IkeEvent::AskedToReauthenticate);
        // The peer may be asked again after this delay.
        let connection = self.env.policy.connection(&self.record.connection);
        let patience = connection.map_or(RETRY, |c| c.over_time / MAX_REAUTH_REQUESTS);
        self.try_again_after(patience.max(RETRY));
    }

    /// Brings reauthentication forward to meet the peer's AUTH_LIFETIME, leaving a margin to
    /// complete it.
    pub(super) fn note_authentication_lifetime(&mut self, payloads: &[Payload]) {
        let Some(said) = find_notify(payloads, NotifyType::AUTH_LIFETIME) else {
            return;
        };
        let Ok(seconds) = <[u8; 4]>::try_from(&said.data[..]) else {
            return self.fail(Failure::Invalid("invalid AUTH_LIFETIME length"));
        };
        let lifetime = Duration::from_secs(u32::from_be_bytes(seconds).into());
        let policy = self.env.policy;
        let over = policy.connection(&self.record.connection);
        let margin = over.map_or(lifetime / 10, |c| c.over_time.min(lifetime / 10));
        let at = self.env.now + (lifetime - margin).max(MIN_REAUTH_INTERVAL);
        let est = self.established();
        if est.initiated && est.successor.is_none() {
            est.reauth_at = Some(est.reauth_at.map_or(at, |before| before.min(at)));
        }
    }
}
