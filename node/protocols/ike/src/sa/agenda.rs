//! Scheduling of an SA's own actions. A single agenda determines both the next timeout and the
//! action to take.

use super::{
    Failure, SaCommand, Timer, context::EstablishedContext, per_cpu,
    reauthentication::ReauthAction, replacement, runtime::SaRuntime, unconfirmed,
};
use crate::{
    policy::{Connection, Policy},
    record::{
        ChildRecord, ChildState, Deadline, Established, MAX_IN_FLIGHT, MobikePurpose, Phase,
        Record, RequestKind, RequestScope,
    },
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
enum AgendaItem {
    Command,
    DeleteIke,
    DeleteChild(u32),
    RekeyIke,
    Reauthenticate,
    /// Advance a reauthentication, on the old or the new IKE SA.
    ContinueReauth(ReauthAction),
    FollowRedirect,
    RekeyChild(u32),
    /// Ask for the next missing pair of networks of this child.
    CompleteChild(String),
    /// Ask for another per-CPU Child SA of this child, beside this fallback SA.
    AddCpu(String, u32),
    RequestTicket,
    Liveness,
    /// A liveness check that only serves the observation of the tunnel.
    Observation,
    /// Give the peer a new QCD token.
    QcdToken,
    /// Send a MOBIKE request.
    Mobike(MobikePurpose),
    SyncReplayCounters,
}

impl AgendaItem {
    fn timer(&self) -> Timer {
        match self {
            Self::DeleteIke | Self::DeleteChild(_) => Timer::Expire,
            Self::Command
            | Self::Mobike(_)
            | Self::CompleteChild(_)
            | Self::AddCpu(..)
            | Self::FollowRedirect
            | Self::QcdToken
            | Self::SyncReplayCounters => Timer::Retry,
            Self::RekeyIke => Timer::RekeyIke,
            Self::Reauthenticate | Self::ContinueReauth(_) => Timer::Reauthenticate,
            Self::RekeyChild(_) => Timer::RekeyChild,
            Self::RequestTicket => Timer::Retry,
            Self::Liveness | Self::Observation => Timer::Liveness,
        }
    }

    /// Whether the SA works equally well without this action.
    fn is_optional(&self, runtime: &SaRuntime) -> bool {
        let mut commands = runtime.commands.waiting.iter();
        match self {
            Self::SyncReplayCounters | Self::AddCpu(..) | Self::Observation => true,
            Self::Command => commands.all(|c| matches!(c, SaCommand::Redirect(_))),
            _ => false,
        }
    }

    /// The scope of the resulting request; `None` if no request is sent.
    fn scope<P>(
        &self,
        e: &Established,
        record: &Record<P>,
        runtime: &SaRuntime,
    ) -> Option<RequestScope> {
        match self {
            Self::ContinueReauth(ReauthAction::Retire | ReauthAction::Poll) => None,
            // Reauthentication takes over all existing Child SAs.
            Self::DeleteIke | Self::RekeyIke | Self::Reauthenticate | Self::Mobike(_) => {
                Some(RequestScope::IkeSa)
            }
            Self::FollowRedirect | Self::QcdToken => Some(RequestScope::IkeSa),
            Self::Liveness if super::mobike::watches_nat(e, &record.path) => {
                Some(RequestScope::IkeSa)
            }
            Self::Liveness | Self::Observation => Some(RequestScope::Empty),
            Self::SyncReplayCounters => Some(RequestScope::children(Vec::new())),
            Self::RequestTicket => Some(RequestScope::IkeSa),
            Self::DeleteChild(spi) | Self::RekeyChild(spi) => {
                Some(RequestScope::children(vec![*spi]))
            }
            Self::ContinueReauth(ReauthAction::Child(name))
            | Self::CompleteChild(name)
            | Self::AddCpu(name, _) => Some(RequestScope::child(name, None)),
            Self::Command => match runtime.commands.waiting.front()? {
                SaCommand::CreateChild(name) => Some(RequestScope::child(name, None)),
                SaCommand::RekeyChild(spi) => Some(RequestScope::children(vec![*spi])),
                SaCommand::RekeyIke
                | SaCommand::Reauthenticate
                | SaCommand::Redirect(_)
                | SaCommand::Delete => Some(RequestScope::IkeSa),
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
    runtime: &SaRuntime,
    policy: &Policy,
) -> Vec<(UnixMillis, AgendaItem)> {
    if runtime.message_ids.sync_retransmit.is_some() && e.sync_request.is_some() {
        return Vec::new();
    }
    let mut wanted = requests(e, record, runtime, policy);
    retain_startable(&mut wanted, e, record, runtime);
    wanted
}

/// Keeps only the actions that can run alongside pending requests. To avoid starvation, an action
/// that needs the whole SA blocks those due after it.
fn retain_startable<P>(
    wanted: &mut Vec<(UnixMillis, AgendaItem)>,
    e: &Established,
    record: &Record<P>,
    runtime: &SaRuntime,
) {
    let outbound = &record.outbound;
    if outbound.pending.is_empty() {
        return;
    }
    if runtime.message_ids.uncertain {
        // An empty request takes priority over all other due requests.
        wanted.retain(|_| outbound.admits(&RequestScope::Empty));
        return;
    }
    let mut alone: Option<UnixMillis> = None;
    let scoped: Vec<Option<RequestScope>> = wanted
        .iter()
        .map(|(at, due)| {
            let scope = due.scope(e, record, runtime);
            if scope == Some(RequestScope::IkeSa) {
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
    runtime: &SaRuntime,
    policy: &Policy,
) -> Vec<(UnixMillis, AgendaItem)> {
    let mut due = Vec::new();
    if runtime.probe_due && e.replaced_by.is_none() {
        due.push((UnixMillis(0), AgendaItem::Liveness));
    }
    // Address updates come first, since other requests depend on a working path.
    if let Some(purpose) = super::mobike::wanted(e, &record.path, runtime) {
        due.push((UnixMillis(0), AgendaItem::Mobike(purpose)));
    }
    let decided = e.decided_end().and_then(Deadline::delete_at);
    let checked = runtime.rekey.evidence.delete_not_before();
    let expiry = e
        .expires_at
        .zip(checked)
        .map(|(at, checked)| at.max(checked));
    if let Some(at) = expiry.into_iter().chain(decided).min() {
        due.push((at, AgendaItem::DeleteIke));
    }
    child_deletions(&mut due, e, record);
    if e.replaced_by.is_none() {
        let connection = policy.connection(&record.connection);
        let is_ready = match runtime.commands.waiting.front() {
            Some(SaCommand::RekeyChild(spi)) => !replacement::has_predecessor(e, *spi),
            command => command.is_some(),
        };
        if is_ready {
            due.push((
                runtime.commands.not_before.unwrap_or_default(),
                AgendaItem::Command,
            ));
        }
        let wait = runtime.pacing.not_before.unwrap_or_default();
        ike_renewals(&mut due, e, record, runtime, connection);
        child_renewals(&mut due, e, runtime, connection);
        if e.qcd.is_token_due(record.path.local.ip()) {
            due.push((wait, AgendaItem::QcdToken));
        }
        let delay = connection.map_or(Duration::ZERO, |c| c.dpd_delay);
        if !delay.is_zero() {
            due.push(((runtime.heard + delay).max(wait), AgendaItem::Liveness));
        }
    }
    if !runtime.stale_edges.is_empty() {
        due.push((UnixMillis(0), AgendaItem::SyncReplayCounters));
    }
    if runtime.observation_due && e.replaced_by.is_none() {
        due.push((UnixMillis(0), AgendaItem::Observation));
    }
    if let Some(blocked) = runtime.message_ids.blocked_until {
        let waits = |due: &AgendaItem| {
            runtime.message_ids.uncertain
                || matches!(due, AgendaItem::Liveness | AgendaItem::Observation)
        };
        let waiting = due.iter_mut().filter(|(_, due)| waits(due));
        waiting.for_each(|(at, _)| *at = (*at).max(blocked));
    }
    due
}

/// Adds the deletions of Child SAs that are replaced, will end or have ended.
fn child_deletions<P>(
    due: &mut Vec<(UnixMillis, AgendaItem)>,
    e: &Established,
    record: &Record<P>,
) {
    let deleting = record.outbound.deleting();
    let there = e.children.iter().filter(|c| !deleting.contains(&c.spi_in));
    let ends = there.filter_map(|child| {
        let at_end = child.end().and_then(Deadline::delete_at);
        let replaced = replacement::deletion_time(e, child);
        Some((at_end.into_iter().chain(replaced).min()?, child.spi_in))
    });
    let owed = e.owed_deletes.iter().filter(|spi| !deleting.contains(spi));
    let ends = ends.chain(owed.map(|spi| (UnixMillis(0), *spi)));
    due.extend(ends.map(|(at, spi_in)| (at, AgendaItem::DeleteChild(spi_in))));
}

/// Adds the actions that replace or renew the IKE SA.
fn ike_renewals<P>(
    due: &mut Vec<(UnixMillis, AgendaItem)>,
    e: &Established,
    record: &Record<P>,
    runtime: &SaRuntime,
    connection: Option<&Connection>,
) {
    let wait = runtime.pacing.not_before.unwrap_or_default();
    if let Some((at, step)) = super::reauthentication::wanted(e, record, runtime) {
        due.push((at, AgendaItem::ContinueReauth(step)));
    }
    if record.redirect.is_due(runtime) && e.successor.is_none() && record.succeeds.is_none() {
        due.push((UnixMillis(0), AgendaItem::FollowRedirect));
    }
    if let (Some(at), None) = (e.rekey_at, e.successor) {
        let at = at.max(runtime.rekey.ike_not_before);
        due.push((at.max(wait), AgendaItem::RekeyIke));
    }
    if let (Some(at), None, true) = (e.reauth_at, e.successor, e.initiated) {
        due.push((at.max(wait), AgendaItem::Reauthenticate));
    }
    if let Some(at) = super::resumption::renewal_time(e) {
        due.push((at.max(wait), AgendaItem::RequestTicket));
    }
    let ask = connection.and_then(|c| super::reauthentication::time_to_ask(e, record, c));
    if let Some(at) = ask {
        due.push((at.max(wait), AgendaItem::Reauthenticate));
    }
}

/// Adds Child SA rekeys, and requests for the additional Child SAs that their children need.
fn child_renewals(
    due: &mut Vec<(UnixMillis, AgendaItem)>,
    e: &Established,
    runtime: &SaRuntime,
    connection: Option<&Connection>,
) {
    let wait = runtime.pacing.not_before.unwrap_or_default();
    for child in e.children.iter().filter(|c| c.state == ChildState::Live) {
        // Skip SAs that the peer is already rekeying.
        let taken = e.children.iter().any(|c| c.replaces == Some(child.spi_in));
        if let (Some(at), false, None) = (child.rekey_at, taken, child.deadline)
            && !replacement::has_predecessor(e, child.spi_in)
        {
            due.push((at.max(wait), AgendaItem::RekeyChild(child.spi_in)));
        }
    }
    for name in runtime.coverage.due().filter(|_| e.successor.is_none()) {
        due.push((wait, AgendaItem::CompleteChild(name.clone())));
    }
    for (at, c) in per_cpu::wanted(e, runtime, connection) {
        due.push((at.max(wait), AgendaItem::AddCpu(c.name.clone(), c.spi_in)));
    }
}

/// The SA's next timeout and its reason.
pub(super) fn next_timeout(
    record: &Record,
    runtime: &SaRuntime,
    policy: &Policy,
) -> Option<(UnixMillis, Timer)> {
    let repeat = runtime.requests.retransmits.values().map(|r| r.at).min();
    let always = earliest([
        (repeat, Timer::Retransmit),
        // Reassembly timeout.
        (runtime.reassembly.expires_at(), Timer::Expire),
    ]);
    let of_phase = match &record.phase {
        Phase::HalfOpen(h) => Some((h.expires_at, Timer::Expire)),
        Phase::Closed(c) => Some((c.expires_at, Timer::Expire)),
        Phase::InitSent(_) | Phase::Intermediate(_) | Phase::AuthSent(_) => None,
        Phase::Established(e) => {
            let sync = runtime
                .message_ids
                .sync_retransmit
                .filter(|_| e.sync_request.is_some());
            let esp = runtime.roaming.as_ref().and_then(|r| r.follow_at());
            let contest = runtime.retirement.contest.map(|contest| contest.next_at);
            let childless = super::childless::deletion_time(e, record.outbound.tasks());
            let promotions = replacement::promotions(e, record, runtime);
            let fixed = earliest([
                (promotions.map(|(at, _)| at).min(), Timer::Expire),
                (unconfirmed::next_look(record, runtime), Timer::Expire),
                (sync.map(|repeat| repeat.at), Timer::Retransmit),
                (runtime.pacing.keepalive_at, Timer::Keepalive),
                // A rate-limited address update from ESP is pending.
                (esp, Timer::Retry),
                (
                    runtime.postponed.as_ref().map(|_| UnixMillis(0)),
                    Timer::Retry,
                ),
                (childless, Timer::Expire),
                (contest, Timer::Liveness),
                (e.deadlines().min(), Timer::Expire),
            ]);
            let due = agenda(e, record, runtime, policy).into_iter();
            due.map(|(at, due)| (at, due.timer())).chain(fixed).min()
        }
    };
    always.into_iter().chain(of_phase).min()
}

/// The first of the timers that are set.
fn earliest<const N: usize>(
    timers: [(Option<UnixMillis>, Timer); N],
) -> Option<(UnixMillis, Timer)> {
    timers
        .into_iter()
        .filter_map(|(at, timer)| Some((at?, timer)))
        .min()
}

impl EstablishedContext<'_, '_> {
    /// After a takeover, sends the empty request that the predecessor may have sent alongside the
    /// pending ones, before another request can take its Message ID.
    pub(super) fn probe_after_takeover(&mut self) {
        let outbound = &self.record.outbound;
        let may_ask = !outbound.pending.is_empty() && outbound.admits(&RequestScope::Empty);
        if self.runtime.message_ids.uncertain && may_ask {
            let is_sync = |task: &RequestKind| matches!(task, RequestKind::SyncReplayCounters(_));
            let is_optional = !self.runtime.probe_due && outbound.tasks().all(is_sync);
            self.runtime.message_ids.optional_probe = is_optional.then_some(outbound.next);
            self.liveness_if_allowed();
        }
    }

    /// Starts due actions in priority order, as far as pending requests allow.
    pub(super) fn start_next_exchange(&mut self) {
        // Obsolete commands are dropped.
        for _ in 0..=self.runtime.commands.waiting.len() + usize::from(MAX_IN_FLIGHT) {
            if self.is_closed() {
                return;
            }
            let before = (
                self.record.outbound.next,
                self.runtime.commands.waiting.len(),
            );
            let now = self.env.now;
            let record = &self.record;
            let agenda = agenda(&record.phase, record, self.runtime, self.env.policy);
            let Some((_, due)) = agenda.into_iter().find(|(at, _)| *at <= now) else {
                return;
            };
            if self.runtime.message_ids.uncertain {
                let is_optional = due.is_optional(self.runtime);
                self.runtime.message_ids.optional_probe = is_optional.then_some(before.0);
                return self.liveness_if_allowed();
            }
            match due {
                AgendaItem::DeleteIke => self.delete_ike_or_check(),
                AgendaItem::DeleteChild(_) => self.start_deletions_due_by(now),
                AgendaItem::RekeyIke => self.start_ike_rekey(),
                AgendaItem::RequestTicket => self.request_ticket(),
                AgendaItem::Reauthenticate => self.start_reauthentication(),
                AgendaItem::ContinueReauth(step) => self.continue_reauth(step),
                AgendaItem::FollowRedirect => self.follow_redirect(),
                AgendaItem::RekeyChild(spi) => self.rekey_child(spi),
                AgendaItem::CompleteChild(name) => self.ask_for_next_pair(&name),
                AgendaItem::AddCpu(_, fallback) => self.ask_for_cpu(fallback),
                AgendaItem::Command => self.next_command(),
                AgendaItem::QcdToken => self.send_token(),
                AgendaItem::Mobike(purpose) => self.ask_mobike(purpose),
                AgendaItem::SyncReplayCounters => self.start_replay_sync(),
                // Behind a NAT, the liveness check also detects mapping changes (RFC 4555 §3.8).
                AgendaItem::Liveness
                    if super::mobike::watches_nat(&self.record.phase, &self.record.path) =>
                {
                    self.ask_mobike(MobikePurpose::NatProbe);
                }
                AgendaItem::Liveness => self.liveness_if_allowed(),
                AgendaItem::Observation => {
                    self.liveness_if_allowed();
                    if self.record.outbound.next != before.0 {
                        self.runtime.message_ids.optional_probe = Some(before.0);
                    }
                }
            }
            if before
                == (
                    self.record.outbound.next,
                    self.runtime.commands.waiting.len(),
                )
            {
                return; // nothing came of it yet
            }
        }
    }

    /// Sends one Delete for all Child SAs whose deletion is due by `time`, as far as pending
    /// requests allow.
    pub(super) fn start_deletions_due_by(&mut self, time: UnixMillis) {
        let record = &self.record;
        let agenda = agenda(&record.phase, record, self.runtime, self.env.policy);
        let due = agenda.into_iter().filter_map(|item| match item {
            (at, AgendaItem::DeleteChild(spi_in)) if at <= time => Some(spi_in),
            _ => None,
        });
        let spis: Vec<u32> = due.collect();
        if !spis.is_empty() && !self.runtime.message_ids.uncertain {
            self.delete_children(spis);
        }
    }

    /// Whether request `id` serves only a redirect, replay counter synchronisation, another
    /// per-CPU SA or an observation, and blocks nothing else. Without this request we would not
    /// have noticed that the peer is unreachable, so its timeout must not close the SA
    /// (invariant 10).
    pub(super) fn is_optional(&self, id: u32) -> bool {
        let record = &self.record;
        let serves_option = match record.outbound.get(id).map(|p| &p.task) {
            Some(RequestKind::SyncReplayCounters(_) | RequestKind::Redirect) => true,
            Some(RequestKind::CreateChild(offer)) => {
                per_cpu::enlarged_by(&record.phase, offer).is_some()
            }
            Some(RequestKind::Liveness) => self.runtime.message_ids.optional_probe == Some(id),
            _ => false,
        };
        serves_option
            && requests(&record.phase, record, self.runtime, self.env.policy)
                .iter()
                .all(|(at, item)| *at > self.env.now || item.is_optional(self.runtime))
    }

    /// Sends an empty request only if committed state accounts for all earlier ones, so that a
    /// successor is unsure of at most one Message ID.
    fn liveness_if_allowed(&mut self) {
        if self.runtime.message_ids.committed >= self.record.outbound.next {
            self.runtime.message_ids.blocked_until = None;
            self.check_liveness();
        } else {
            self.runtime.message_ids.blocked_until = Some(self.env.now + UNTIL_COMMITTED);
        }
    }

    fn rekey_child(&mut self, spi_in: u32) {
        let children = &self.established().children;
        let live = |c: &&ChildRecord| c.spi_in == spi_in && c.state == ChildState::Live;
        let taken = children.iter().any(|c| c.replaces == Some(spi_in));
        match children.iter().find(live).map(|c| c.name.clone()) {
            Some(_) if taken => self.fail(Failure::CHILD_REPLACED),
            Some(name) => self.start_child(&name, Some(spi_in)),
            None => self.fail(Failure::CHILD_GONE),
        }
    }

    fn next_command(&mut self) {
        match self.runtime.commands.waiting.pop_front() {
            Some(SaCommand::CreateChild(name)) => self.create_child(&name),
            Some(SaCommand::RekeyChild(spi)) => self.rekey_child(spi),
            Some(SaCommand::RekeyIke) => self.start_ike_rekey(),
            Some(SaCommand::Reauthenticate) => self.start_reauthentication(),
            Some(SaCommand::Redirect(to)) => self.ask_to_leave(to),
            Some(SaCommand::Delete) => self.delete_ike(),
            _ => {} // the others never wait
        }
    }
}
