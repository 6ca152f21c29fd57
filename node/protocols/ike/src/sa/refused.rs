//! Fallbacks for when the peer refuses a rekey or a new Child SA.
//!
//! Repeating the request gets the same answer. Some peers rekey themselves but refuse our rekeys
//! (Windows behind a NAT), some create Child SAs only in IKE_AUTH, and some require a key exchange
//! that we lack. The peer therefore gets time to rekey first. Before expiry we reauthenticate,
//! make-before-break, since a Child SA in IKE_AUTH has no key exchange to disagree on. Only the
//! original initiator can reauthenticate (RFC 4478 §2). If that is the peer, we leave everything to
//! it. Its refusals prolong the SA, but not beyond [`LONGEST_LIFE`], `reauth_time` or a `life_time`
//! that the operator has set (invariant 11).
//!
//! An SA that reached its volume limit gets no grace period: we reauthenticate immediately, or ask
//! the peer to.
//!
//! An SA with no expiry and within its volume limit was rekeyed only for a fresh key exchange
//! (`compensate_missing_pfs`). It is left alone: reauthentication would create Child SAs with the
//! same deficiency, in an endless loop.

use super::{IkeEvent, SaCommand, agenda::OVERLAP, context::EstablishedContext};
use crate::{
    policy::{Connection, Unique},
    record::{ChildRecord, ChildState},
    wire::NotifyType,
};
use evergate_model::UnixMillis;
use std::time::Duration;

evergate_catalog::limits! {
    /// Interval between new IKE SAs initiated because the peer rejects Child SAs on the existing
    /// one. If that attempt fails too, the two ends are incompatible.
    const NEW_IKE_SA_BACKOFF: Duration = Duration::from_secs(120);
}

/// The age up to which an SA is prolonged for a peer that refuses our rekeys. Built-in clients
/// rekey by themselves within this time.
const LONGEST_LIFE: Duration = Duration::from_secs(25 * 3600);

evergate_catalog::limits! {
    /// Retry delay for a rejected rekey that was due by volume, if no rekey time is configured. The
    /// peer may start its own rekey.
    const VOLUME_REKEY_RETRY: Duration = Duration::from_secs(600);
}

impl EstablishedContext<'_, '_> {
    /// Handles a Child SA (by inbound SPI) or the IKE SA (`None`) reaching its volume limit.
    /// Idempotent.
    pub(super) fn volume_limit_reached(&mut self, what: Option<u32>) {
        if self.runtime.rekey.spent.contains(&what) {
            return;
        }
        let now = self.env.now;
        let est = self.established();
        let there: Vec<u32> = est.children.iter().map(|c| c.spi_in).collect();
        let due = match what {
            None => est.replaced_by.is_none().then_some(&mut est.rekey_at),
            Some(spi) => {
                let mut live = est
                    .children
                    .iter_mut()
                    .filter(|c| c.state == ChildState::Live);
                let child = live.find(|c| c.spi_in == spi);
                child.map(|c| &mut c.rekey_at)
            }
        };
        let Some(due) = due else { return };
        *due = Some(due.map_or(now, |at| at.min(now)));
        let known = &mut self.runtime.rekey.spent;
        known.retain(|spi| spi.is_none_or(|spi| there.contains(&spi)));
        known.push(what);
        self.commit();
    }

    /// Handles a failed Child SA rekey. If the rekey was commanded rather than due, the requester
    /// is only notified.
    pub(super) fn child_not_replaced(&mut self, spi_in: u32) {
        let now = self.env.now;
        let policy = self.env.policy;
        let connection = policy.connection(&self.record.connection);
        let is_spent = self.runtime.rekey.spent.contains(&Some(spi_in));
        let est = self.established();
        let initiated = est.initiated;
        let is_due =
            |c: &&mut ChildRecord| c.spi_in == spi_in && c.rekey_at.is_some_and(|at| at <= now);
        let Some(child) = est.children.iter_mut().find(is_due) else {
            return;
        };
        let config = connection.and_then(|c| c.child(&child.name));
        let (rekey, life) = config.map_or((Duration::ZERO, Duration::ZERO), |c| {
            (c.rekey_time, c.life_time)
        });
        if !initiated {
            child.rekey_at = time_to_ask_again(now, rekey, is_spent);
            let is_strict = config.is_none_or(|c| c.is_life_time_strict);
            let prolonged = (now + life).min(child.created + LONGEST_LIFE);
            if !is_strict {
                child.expires_at = child.expires_at.map(|at| at.max(prolonged));
            }
            let cannot_wait = child.expires_at.is_some_and(|at| at < now + life);
            self.want_authentication(is_spent || cannot_wait);
            return self.commit();
        }
        let margin = life.saturating_sub(rekey);
        let wait = time_for_the_peer(now, child.expires_at, margin);
        child.rekey_at = wait.filter(|_| !is_spent);
        let has_to_go = is_spent || child.expires_at.is_some() || !rekey.is_zero();
        let is_over = has_to_go && child.rekey_at.is_none();
        let name = child.name.clone();
        self.commit();
        if !is_over {
            return;
        }
        match connection.filter(|c| self.allows_parallel_ike_sa(c, &name)) {
            Some(connection) => self.start_parallel_ike_sa(connection, &name),
            // Starts once no other request is pending.
            None => self.established().reauth_at = Some(now),
        }
    }

    /// Handles a failed IKE SA rekey.
    pub(super) fn ike_not_replaced(&mut self) {
        let now = self.env.now;
        let policy = self.env.policy;
        let connection = policy.connection(&self.record.connection);
        let is_spent = self.runtime.rekey.spent.contains(&None);
        let est = self.established();
        let is_due = est.rekey_at.is_some_and(|at| at <= now);
        let (Some(connection), true) = (connection, is_due) else {
            return;
        };
        if est.initiated {
            let wait = time_for_the_peer(now, est.expires_at, connection.over_time);
            est.rekey_at = wait.filter(|_| !is_spent);
            let has_to_go = is_spent || est.expires_at.is_some();
            if has_to_go && est.rekey_at.is_none() {
                est.reauth_at = Some(now);
            }
        } else {
            let authenticated = est.authenticated;
            let (_, expires_at) = self.ike_times(connection, authenticated);
            let longest = self.record.created + LONGEST_LIFE;
            let est = self.established();
            est.rekey_at = time_to_ask_again(now, connection.rekey_time, is_spent);
            let longest = est.expires_at.map_or(longest, |at| at.max(longest));
            est.expires_at = expires_at.map(|at| at.min(longest));
            self.want_authentication(is_spent);
        }
        self.commit();
    }

    /// Asks the initiating peer to reauthenticate if an SA must go and it has not been asked yet.
    fn want_authentication(&mut self, must_go: bool) {
        let now = self.env.now;
        if must_go && !self.established().reauthenticates(now) {
            self.runtime.commands.enqueue(SaCommand::Reauthenticate);
        }
    }

    /// Retries a refused Child SA in the IKE_AUTH of a new IKE SA. Skipped if a child of that name
    /// exists, since the new IKE SA would only duplicate it.
    pub(super) fn child_not_created(&mut self, name: &str, why: NotifyType) {
        let now = self.env.now;
        let policy = self.env.policy;
        let Some(connection) = policy.connection(&self.record.connection) else {
            return;
        };
        let anywhere = [
            NotifyType::TS_UNACCEPTABLE,
            NotifyType::SINGLE_PAIR_REQUIRED,
            NotifyType::INTERNAL_ADDRESS_FAILURE,
            NotifyType::FAILED_CP_REQUIRED,
        ];
        let est = self.established();
        let ours = est.initiated && !est.reauthenticates(now);
        let mut children = est.children.iter();
        let has_one = children.any(|c| c.name == name && c.state == ChildState::Live);
        if has_one || anywhere.contains(&why) || !ours || now < self.runtime.rekey.anew_after {
            return;
        }
        let is_alone = !self.has_others(name);
        if is_alone {
            self.runtime.rekey.anew_after = now + NEW_IKE_SA_BACKOFF;
            self.authenticate_anew(Some(name));
        } else if self.allows_parallel_ike_sa(connection, name) {
            self.start_parallel_ike_sa(connection, name);
        }
    }

    /// Starts a separate IKE SA for one Child SA. The others stay, since the peer might refuse them
    /// on the new IKE SA.
    fn start_parallel_ike_sa(&mut self, connection: &Connection, name: &str) {
        self.runtime.rekey.anew_after = self.env.now + NEW_IKE_SA_BACKOFF;
        match self.new_ike_sa(connection, name, None, vec![name.to_owned()]) {
            Ok(by) => {
                self.commit();
                self.report(IkeEvent::Reauthenticating { by });
            }
            Err(failure) => self.fail(failure),
        }
    }

    fn has_others(&mut self, name: &str) -> bool {
        let mut children = self.established().children.iter();
        children.any(|c| c.name != name && c.state == ChildState::Live)
    }

    /// Whether other Child SAs exist and a parallel IKE SA is allowed. Not with virtual addresses,
    /// since the new SA would get different ones.
    fn allows_parallel_ike_sa(&mut self, connection: &Connection, name: &str) -> bool {
        let several = matches!(connection.unique, Unique::No | Unique::Never);
        several && self.established().our_vips.is_empty() && self.has_others(name)
    }
}

/// The retry time after a refusal by a peer that initiated the IKE SA.
fn time_to_ask_again(now: UnixMillis, rekey: Duration, is_spent: bool) -> Option<UnixMillis> {
    match rekey.is_zero() {
        true => is_spent.then(|| now + VOLUME_REKEY_RETRY),
        false => Some(now + rekey / 2),
    }
}

/// The retry time after a refusal, which gives the peer half the remaining lifetime to rekey
/// itself. `None` if it has had that time or the SA never expires: then we must act.
fn time_for_the_peer(
    now: UnixMillis,
    expires_at: Option<UnixMillis>,
    margin: Duration,
) -> Option<UnixMillis> {
    let left = expires_at?.since(now);
    (left > margin * 3 / 4 && left > 2 * OVERLAP).then(|| now + left / 2)
}
