//! Scheduling of an SA's own actions. A single agenda determines both the next timeout and the
//! action to take.

use super::{
    Command, Failure, Timer, reauthentication::Succeed, session::Session, turn::EstablishedTurn,
};
use crate::{
    config::Policy,
    record::{Child, Established, Fate, MAX_UNDER_WAY, MobikePurpose, Phase, Record, Scope},
};
use evergate_model::UnixMillis;
use std::time::Duration;

/// Delay before deleting a replaced Child SA or a reauthenticated IKE SA. Packets sent on the old
/// SA are still in flight when the new one starts, on the network and inside the peer: it processes
/// ESP and IKE separately, and may drop queued packets on a Delete.
pub(super) const OVERLAP: Duration = Duration::from_secs(1);

/// Polling interval while waiting for our last request's completion to be committed.
const UNTIL_COMMITTED: Duration = Duration::from_millis(30);

/// A scheduled or commanded action of an established SA. Each leads to an exchange or a question to
/// the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Due {
    Command,
    DeleteIke,
    DeleteChildren(Vec<u32>),
    RekeyIke,
    Reauthenticate,
    /// Advance a reauthentication, on the old or the new IKE SA.
    Succeed(Succeed),
    RekeyChild(u32),
    Liveness,
    /// Send a MOBIKE request.
    Mobike(MobikePurpose),
}

impl Due {
    fn timer(&self) -> Timer {
        match self {
            Self::DeleteIke | Self::DeleteChildren(_) => Timer::Expire,
            Self::Command | Self::Mobike(_) => Timer::Retry,
            Self::RekeyIke => Timer::RekeyIke,
            Self::Reauthenticate | Self::Succeed(_) => Timer::Reauthenticate,
            Self::RekeyChild(_) => Timer::RekeyChild,
            Self::Liveness => Timer::Liveness,
        }
    }

    /// The scope of the resulting request; `None` if no request is sent.
    fn scope<P>(&self, e: &Established, record: &Record<P>, session: &Session) -> Option<Scope> {
        match self {
            Self::Succeed(Succeed::Retire | Succeed::Look) => None,
            // Reauthentication takes over all existing Child SAs.
            Self::DeleteIke | Self::RekeyIke | Self::Reauthenticate | Self::Mobike(_) => {
                Some(Scope::IkeSa)
            }
            Self::Liveness if super::mobike::watches_nat(e, &record.path) => Some(Scope::IkeSa),
            Self::Liveness => Some(Scope::Empty),
            Self::DeleteChildren(spis) => Some(Scope::children(spis.clone())),
            Self::RekeyChild(spi) => Some(Scope::children(vec![*spi])),
            Self::Succeed(Succeed::Child(name)) => Some(Scope::child(name, None)),
            Self::Command => match session.commands.waiting.front()? {
                Command::CreateChild(name) => Some(Scope::child(name, None)),
                Command::RekeyChild(spi) | Command::DeleteChild(spi) => {
                    Some(Scope::children(vec![*spi]))
                }
                Command::RekeyIke | Command::Reauthenticate | Command::Delete => Some(Scope::IkeSa),
                _ => None, // it is done at once
            },
        }
    }
}

/// The actions of an established SA with their due times, in priority order. Empty during Message
/// ID synchronisation.
fn agenda<P>(
    e: &Established,
    record: &Record<P>,
    session: &Session,
    policy: &Policy,
) -> Vec<(UnixMillis, Due)> {
    if session.message_ids.sync_repeat.is_some() && e.sync_request.is_some() {
        return Vec::new();
    }
    let mut wanted = requests(e, record, session, policy);
    retain_startable(&mut wanted, e, record, session);
    wanted
}

/// Keeps only the actions that can run alongside pending requests. To avoid starvation, an action
/// that needs the whole SA blocks those due after it.
fn retain_startable<P>(
    wanted: &mut Vec<(UnixMillis, Due)>,
    e: &Established,
    record: &Record<P>,
    session: &Session,
) {
    let outbound = &record.outbound;
    if outbound.pending.is_empty() {
        return;
    }
    if session.message_ids.uncertain {
        // Whatever is due, an empty request comes first.
        wanted.retain(|_| outbound.admits(&Scope::Empty));
        return;
    }
    let mut alone: Option<UnixMillis> = None;
    let scoped: Vec<Option<Scope>> = wanted
        .iter()
        .map(|(at, due)| {
            let scope = due.scope(e, record, session);
            if scope == Some(Scope::IkeSa) {
                alone = Some(alone.map_or(*at, |before| before.min(*at)));
            }
            scope
        })
        .collect();
    let mut scopes = scoped.into_iter();
    wanted.retain(|(at, _)| match scopes.next().flatten() {
        None => true,
        Some(scope) => alone.is_none_or(|since| *at < since) && outbound.admits(&scope),
    });
}

/// The requests that an established SA wants to make.
fn requests<P>(
    e: &Established,
    record: &Record<P>,
    session: &Session,
    policy: &Policy,
) -> Vec<(UnixMillis, Due)> {
    let mut due = Vec::new();
    if session.speak && e.replaced_by.is_none() {
        due.push((UnixMillis(0), Due::Liveness));
    }
    // Address updates come first, since other requests depend on a working path.
    if let Some(purpose) = super::mobike::wanted(e, &record.path, session) {
        due.push((UnixMillis(0), Due::Mobike(purpose)));
    }
    if let Some(at) = e.expires_at {
        due.push((at, Due::DeleteIke));
    }
    let deleting = record.outbound.deleting();
    let there = || (e.children.iter()).filter(|c| !deleting.contains(&c.spi_in));
    let replaced: Vec<u32> = there()
        .filter(|c| c.fate == Fate::Replaced)
        .map(|c| c.spi_in)
        .collect();
    if !replaced.is_empty() {
        due.push((session.pacing.overlaps_until, Due::DeleteChildren(replaced)));
    }
    for child in there() {
        if let Some(at) = child.expires_at {
            due.push((at, Due::DeleteChildren(vec![child.spi_in])));
        }
    }
    if e.replaced_by.is_none() {
        let connection = policy.connection(&record.connection);
        if !session.commands.waiting.is_empty() {
            due.push((
                session.commands.not_before.unwrap_or_default(),
                Due::Command,
            ));
        }
        let wait = session.pacing.not_before.unwrap_or_default();
        if let Some((at, step)) = super::reauthentication::wanted(e, record, session) {
            due.push((at, Due::Succeed(step)));
        }
        if let (Some(at), None) = (session.retirement.displaced_at, e.successor) {
            due.push((at, Due::DeleteIke));
        }
        if let (Some(at), None) = (e.rekey_at, e.successor) {
            due.push((at.max(wait), Due::RekeyIke));
        }
        if let (Some(at), None, true) = (e.reauth_at, e.successor, e.initiated) {
            due.push((at.max(wait), Due::Reauthenticate));
        }
        let ask = connection.and_then(|c| super::reauthentication::time_to_ask(e, record, c));
        if let Some(at) = ask {
            due.push((at.max(wait), Due::Reauthenticate));
        }
        for child in e.children.iter().filter(|c| c.fate == Fate::Live) {
            // Skip SAs that the peer is already rekeying.
            let taken = e.children.iter().any(|c| c.replaces == Some(child.spi_in));
            if let (Some(at), false) = (child.rekey_at, taken) {
                due.push((at.max(wait), Due::RekeyChild(child.spi_in)));
            }
        }
        let delay = connection.map_or(Duration::ZERO, |c| c.dpd_delay);
        if !delay.is_zero() {
            due.push(((session.heard + delay).max(wait), Due::Liveness));
        }
    }
    if let Some(blocked) = session.message_ids.blocked_until {
        let waits = |due: &Due| session.message_ids.uncertain || *due == Due::Liveness;
        let waiting = due.iter_mut().filter(|(_, due)| waits(due));
        waiting.for_each(|(at, _)| *at = (*at).max(blocked));
    }
    due
}

/// The SA's next timeout and its reason.
pub(super) fn next_timeout(
    record: &Record,
    session: &Session,
    policy: &Policy,
) -> Option<(UnixMillis, Timer)> {
    let repeat = session.requests.repeats.values().map(|r| r.at).min();
    let mut timers = vec![
        (repeat, Timer::Retransmit),
        // Reassembly timeout.
        (session.reassembly.expires_at(), Timer::Expire),
    ];
    match &record.phase {
        Phase::HalfOpen(h) => timers.push((Some(h.expires_at), Timer::Expire)),
        Phase::Closed(c) => timers.push((Some(c.expires_at), Timer::Expire)),
        Phase::InitSent(_) | Phase::Intermediate(_) | Phase::AuthSent(_) => {}
        Phase::Established(e) => {
            let sync = session
                .message_ids
                .sync_repeat
                .filter(|_| e.sync_request.is_some());
            let esp = session.roaming.as_ref().and_then(|r| r.follow_at());
            let contest = session.retirement.contest.map(|contest| contest.until());
            timers.extend([
                (sync.map(|repeat| repeat.at), Timer::Retransmit),
                (session.pacing.keepalive_at, Timer::Keepalive),
                // A rate-limited address update from ESP is pending.
                (esp, Timer::Retry),
                // Deadline of the uniqueness liveness check.
                (contest, Timer::Liveness),
            ]);
            let due = agenda(e, record, session, policy).into_iter();
            timers.extend(due.map(|(at, due)| (Some(at), due.timer())));
        }
    }
    timers
        .into_iter()
        .filter_map(|(at, timer)| Some((at?, timer)))
        .min()
}

impl EstablishedTurn<'_, '_> {
    /// After a takeover, sends the empty request that the predecessor may have sent alongside the
    /// pending ones, before another request can take its Message ID.
    pub(super) fn probe_beside(&mut self) {
        let outbound = &self.record.outbound;
        let may_ask = !outbound.pending.is_empty() && outbound.admits(&Scope::Empty);
        if self.session.message_ids.uncertain && may_ask {
            self.liveness_if_allowed();
        }
    }

    /// Starts due actions in priority order, as far as pending requests allow.
    pub(super) fn pursue(&mut self) {
        // Obsolete commands are dropped.
        for _ in 0..=self.session.commands.waiting.len() + usize::from(MAX_UNDER_WAY) {
            if self.is_closed() {
                return;
            }
            let before = (
                self.record.outbound.next,
                self.session.commands.waiting.len(),
            );
            let (now, record) = (self.env.now, &self.record);
            let agenda = agenda(&record.phase, record, self.session, self.env.policy);
            let Some((_, due)) = agenda.into_iter().find(|(at, _)| *at <= now) else {
                return;
            };
            if self.session.message_ids.uncertain {
                return self.liveness_if_allowed();
            }
            match due {
                Due::DeleteIke => self.delete_ike(),
                Due::DeleteChildren(spis) => self.delete_children(spis),
                Due::RekeyIke => self.start_ike_rekey(),
                Due::Reauthenticate => self.start_reauthentication(),
                Due::Succeed(step) => self.succeed(step),
                Due::RekeyChild(spi) => self.rekey_child(spi),
                Due::Command => self.next_command(),
                Due::Mobike(purpose) => self.ask_mobike(purpose),
                // Behind a NAT, the liveness check also detects mapping changes (RFC 4555 §3.8).
                Due::Liveness
                    if super::mobike::watches_nat(&self.record.phase, &self.record.path) =>
                {
                    self.ask_mobike(MobikePurpose::NatProbe);
                }
                Due::Liveness => self.liveness_if_allowed(),
            }
            if before
                == (
                    self.record.outbound.next,
                    self.session.commands.waiting.len(),
                )
            {
                return; // nothing came of it yet
            }
        }
    }

    /// Sends an empty request only if committed state accounts for all earlier ones, so that a
    /// successor is unsure of at most one Message ID.
    fn liveness_if_allowed(&mut self) {
        if self.session.message_ids.committed >= self.record.outbound.next {
            self.session.message_ids.blocked_until = None;
            self.check_liveness();
        } else {
            self.session.message_ids.blocked_until = Some(self.env.now + UNTIL_COMMITTED);
        }
    }

    fn rekey_child(&mut self, spi_in: u32) {
        let children = &self.established().children;
        let live = |c: &&Child| c.spi_in == spi_in && c.fate == Fate::Live;
        let taken = children.iter().any(|c| c.replaces == Some(spi_in));
        match children.iter().find(live).map(|c| c.name.clone()) {
            Some(_) if taken => self.fail(Failure::Command(
                "the peer is replacing this Child SA already",
            )),
            Some(name) => self.start_child(&name, Some(spi_in)),
            None => self.fail(Failure::Command("there is no such Child SA to rekey")),
        }
    }

    fn next_command(&mut self) {
        match self.session.commands.waiting.pop_front() {
            Some(Command::CreateChild(name)) => self.start_child(&name, None),
            Some(Command::RekeyChild(spi)) => self.rekey_child(spi),
            Some(Command::RekeyIke) => self.start_ike_rekey(),
            Some(Command::Reauthenticate) => self.start_reauthentication(),
            // Nothing to do if the SA is already gone.
            Some(Command::DeleteChild(spi))
                if self.record.children().iter().any(|c| c.spi_in == spi) =>
            {
                self.delete_children(vec![spi]);
            }
            Some(Command::Delete) => self.delete_ike(),
            _ => {} // the others never wait
        }
    }
}
