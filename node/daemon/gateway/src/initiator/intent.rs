//! The desired state and retry schedule of one Child SA.

use crate::initiator::{PERIOD, down::Retries, narrowing, siblings::REPORT_WAIT};
use evergate_ike::{
    policy::{ChildConfig, Connection, StartAction},
    record::CloseReason,
    sa::TriggerFlow,
};
use evergate_model::SaId;
use std::time::{Duration, Instant};

evergate_catalog::limits! {
    /// Initial retry delay for `start_action`. The delay doubles with each failure.
    const FIRST_WAIT: Duration = Duration::from_secs(1);
    /// Maximum retry delay for `start_action`. A peer that is back is noticed within a minute.
    const LONGEST_WAIT: Duration = Duration::from_secs(60);
    /// Time that the peer of a connection with `always_up` gets to start a child. If both ends
    /// started at once, there would be two tunnels.
    const PEERS_TURN: Duration = Duration::from_secs(5);
}

/// The desired state of a Child SA, from least to most active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IntentMode {
    /// Stay down until requested.
    Idle,
    /// Come up on traffic.
    Trapped,
    /// Stay up.
    Wanted,
}

impl From<StartAction> for IntentMode {
    fn from(action: StartAction) -> Self {
        match action {
            StartAction::None => Self::Idle,
            StartAction::Trap => Self::Trapped,
            StartAction::Start => Self::Wanted,
        }
    }
}

/// The configured actions of a Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Actions {
    start: StartAction,
    close: StartAction,
    dpd: StartAction,
    /// Maximum consecutive attempts; zero means unlimited.
    tries: u32,
    /// Whether the child is wanted, whatever the actions say.
    always_up: bool,
}

impl Actions {
    pub(super) fn of(connection: &Connection, child: &ChildConfig) -> Self {
        Self {
            start: child.start_action,
            close: child.close_action,
            dpd: child.dpd_action,
            tries: if connection.always_up {
                0
            } else {
                connection.keyingtries
            },
            always_up: connection.always_up && connection.can_call_peer(),
        }
    }

    pub(super) fn any(self) -> bool {
        self.always_up || [self.start, self.close, self.dpd] != [StartAction::None; 3]
    }

    /// Returns the mode after the SA closed. A configured trap stays in place. If the reason was
    /// missed, the most active configured mode applies: nothing stays down that should restart,
    /// though an operator may have to terminate the SA again, as after a takeover.
    pub(super) fn after(self, why: Option<CloseReason>) -> IntentMode {
        let mode = match why {
            None => [self.start, self.close, self.dpd]
                .map(IntentMode::from)
                .into_iter()
                .fold(IntentMode::Idle, IntentMode::max),
            Some(CloseReason::PeerSilent | CloseReason::PeerLostState) => self.dpd.into(),
            Some(CloseReason::DeletedByUs) => IntentMode::Idle,
            Some(_) => self.close.into(),
        };
        match (mode, self.start) {
            (IntentMode::Idle, StartAction::Trap) => IntentMode::Trapped,
            (mode, _) => mode,
        }
    }
}

/// The current status of a Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ChildStatus {
    Down,
    /// The child's IKE SA is up and idle, so the Child SA can be created in it.
    IkeUp(SaId),
    Pending,
    Up,
}

impl ChildStatus {
    /// The IKE SA in which the Child SA can be created.
    pub(super) fn ike_sa(self) -> Option<SaId> {
        match self {
            Self::IkeUp(sa) => Some(sa),
            Self::Down | Self::Pending | Self::Up => None,
        }
    }
}

/// What has happened to a child since the last check.
#[derive(Debug, Default)]
pub(super) struct ChildNews {
    /// The reason why a Child SA has ended.
    pub(super) ended: Option<CloseReason>,
    /// Whether events were missed, so that a Child SA may have ended for any reason.
    pub(super) missed: bool,
    /// Packets that had no Child SA.
    pub(super) traffic: Vec<TriggerFlow>,
}

/// The desired state and retry state of a configured child.
#[derive(Debug)]
pub(super) struct ChildIntent {
    pub(super) actions: Actions,
    pub(super) mode: IntentMode,
    pub(super) news: ChildNews,
    /// The packet that triggered an acquire, if any.
    pub(super) triggered: Option<TriggerFlow>,
    /// Backoff for packets that requested additional Child SAs.
    pub(super) backoff: narrowing::AcquireBackoff,
    /// Whether this gateway initiates the child now, and not a sibling.
    pub(super) acts: bool,
    /// The time until which a sibling's report of why the Child SA has ended is awaited.
    reason_due: Option<Instant>,
    /// The time since which a child with `always_up` is down.
    missing_since: Option<Instant>,
    /// Whether an attempt is being started.
    pub(super) busy: bool,
    pub(super) attempts: u32,
    /// Whether all attempts are used up.
    pub(super) gave_up: bool,
    /// Whether the child was up at the last check.
    pub(super) was_up: bool,
    /// The earliest time of the next attempt, and the delay leading up to it.
    pub(super) next: Option<(Instant, Duration)>,
}

impl ChildIntent {
    pub(super) fn new(actions: Actions) -> Self {
        Self {
            actions,
            mode: actions.start.into(),
            news: ChildNews::default(),
            triggered: None,
            backoff: narrowing::AcquireBackoff::default(),
            acts: true,
            reason_due: None,
            missing_since: None,
            busy: false,
            attempts: 0,
            gave_up: false,
            was_up: false,
            next: None,
        }
    }

    /// Applies the news. If the child is still up, any closed SA was replaced.
    pub(super) fn take_news(&mut self, status: ChildStatus) {
        let news = std::mem::take(&mut self.news);
        let was_up = std::mem::replace(&mut self.was_up, status == ChildStatus::Up);
        if status >= ChildStatus::Pending {
            return;
        }
        if news.ended.is_some() || (news.missed && was_up) {
            self.up();
            self.mode = self.actions.after(news.ended);
        }
        self.triggered = news.traffic.last().copied().or(self.triggered);
    }

    /// Carries out `dpd_action` beside a Child SA that is kept although its peer does not answer.
    /// That Child SA takes all packets, so a trap would never fire.
    pub(super) fn doubt(&mut self) {
        if std::mem::take(&mut self.was_up) {
            self.mode = match self.actions.after(Some(CloseReason::PeerSilent)) {
                IntentMode::Idle => IntentMode::Idle,
                IntentMode::Trapped | IntentMode::Wanted => IntentMode::Wanted,
            };
        }
    }

    pub(super) fn up(&mut self) {
        self.triggered = None;
        self.gave_up = false;
        self.attempts = 0;
        self.next = None;
        self.reason_due = None;
        self.missing_since = None;
    }

    /// Delays the next attempt, because the Child SA has ended and the reason is not known yet.
    pub(super) fn await_reason(&mut self, now: Instant, has_siblings: bool) {
        self.reason_due = has_siblings.then_some(now + REPORT_WAIT);
        self.next = Some((self.reason_due.unwrap_or(now + PERIOD), FIRST_WAIT));
    }

    /// Treats a reason as missed once it is overdue.
    pub(super) fn give_up_on_reason(&mut self, now: Instant) {
        if self.reason_due.take_if(|due| *due <= now).is_some() {
            self.mode = self.actions.after(None);
        }
    }

    /// Makes a missing child with `always_up` wanted, once the peer has had its turn. A packet for
    /// a trap does not wait for that.
    pub(super) fn insist(&mut self, now: Instant) {
        if self.actions.always_up && *self.missing_since.get_or_insert(now) + PEERS_TURN <= now {
            self.mode = IntentMode::Wanted;
        }
    }

    /// Whether each pair of networks should have a Child SA, also without traffic.
    pub(super) fn wants_all_networks(&self) -> bool {
        self.actions.always_up || self.mode == IntentMode::Wanted
    }

    /// Whether an attempt is due.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let has_traffic = self.triggered.is_some();
        let wanted =
            self.mode == IntentMode::Wanted || (self.mode == IntentMode::Trapped && has_traffic);
        wanted && !self.busy && self.next.is_none_or(|(at, _)| at <= now)
    }

    /// Counts an attempt, and doubles the delay. `jitter`, from 0 to 1, spreads out children that
    /// failed together.
    pub(super) fn attempt(&mut self, now: Instant, jitter: f64) {
        let wait = match self.next {
            Some((_, wait)) => (wait * 2).min(LONGEST_WAIT),
            None => FIRST_WAIT,
        };
        self.next = Some((now + wait.mul_f64(0.75 + jitter / 2.0), wait));
        self.attempts = self.attempts.saturating_add(1);
        // Continuing traffic triggers again.
        self.triggered = None;
    }

    /// The next time after `now` at which something may be due without any news.
    pub(super) fn next_check(&self, now: Instant) -> Option<Instant> {
        let retry = self.next.map(|(at, _)| at);
        let turn = self.missing_since.map(|since| since + PEERS_TURN);
        let times = [retry, turn, self.reason_due].into_iter().flatten();
        times.filter(|at| *at > now && !self.is_at_rest()).min()
    }

    /// Whether nothing is due until traffic arrives or the replicated state changes.
    pub(super) fn is_at_rest(&self) -> bool {
        let is_wanted =
            self.actions.always_up || self.mode == IntentMode::Wanted || self.triggered.is_some();
        !self.busy && self.reason_due.is_none() && (self.was_up || !is_wanted)
    }

    /// Whether the child should be up but is down.
    pub(super) fn is_missing(&self, status: ChildStatus) -> bool {
        status != ChildStatus::Up && (self.mode == IntentMode::Wanted || self.gave_up)
    }

    pub(super) fn retries(&self) -> Retries {
        Retries {
            made: self.attempts,
            next: self.next.map(|(at, _)| at),
            gave_up: self.gave_up,
        }
    }

    /// Whether all attempts are used up.
    pub(super) fn exhausted(&self) -> bool {
        self.mode == IntentMode::Wanted
            && self.actions.tries != 0
            && self.attempts >= self.actions.tries
    }

    pub(super) fn give_up(&mut self) {
        self.up();
        self.gave_up = true;
        self.mode = match self.actions.start {
            StartAction::Trap => IntentMode::Trapped,
            _ => IntentMode::Idle,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use StartAction::{None as Nothing, Start, Trap};
    use evergate_model::selector::TrafficSelector;

    fn actions(start: StartAction, close: StartAction, dpd: StartAction) -> Actions {
        Actions {
            start,
            close,
            dpd,
            tries: 0,
            always_up: false,
        }
    }

    impl ChildIntent {
        /// Makes an attempt if one is due.
        fn due(&mut self, now: Instant, jitter: f64) -> bool {
            self.is_due(now)
                .then(|| self.attempt(now, jitter))
                .is_some()
        }
    }

    #[test]
    fn what_ended_unheard_comes_up_again_if_it_may_be_wanted() {
        for (all, expected) in [
            (actions(Nothing, Trap, Start), IntentMode::Wanted),
            (actions(Start, Nothing, Nothing), IntentMode::Wanted),
            (actions(Trap, Nothing, Trap), IntentMode::Trapped),
        ] {
            let mut intent = ChildIntent::new(all);
            // An operator's termination was seen, so it stays idle whatever is missed later.
            intent.mode = IntentMode::Idle;
            intent.news.missed = true;
            intent.take_news(ChildStatus::Down);
            assert_eq!(intent.mode, IntentMode::Idle);
            // It was up at the last check and is down now.
            intent.take_news(ChildStatus::Up);
            intent.news.missed = true;
            intent.take_news(ChildStatus::Down);
            assert_eq!(intent.mode, expected);
        }
    }

    #[test]
    fn an_end_counts_only_while_there_is_no_other() {
        let mut intent = ChildIntent::new(actions(Start, Start, Start));
        for (status, expected) in [
            (ChildStatus::Up, IntentMode::Wanted),
            (ChildStatus::IkeUp(SaId(1)), IntentMode::Idle),
        ] {
            intent.news.ended = Some(CloseReason::DeletedByUs);
            intent.take_news(status);
            assert_eq!(intent.mode, expected);
        }
    }

    #[test]
    fn a_child_is_at_rest_unless_it_should_be_up_and_is_not() {
        assert!(ChildIntent::new(actions(Trap, Start, Start)).is_at_rest());
        let mut intent = ChildIntent::new(actions(Start, Nothing, Nothing));
        assert!(!intent.is_at_rest());
        intent.was_up = true;
        assert!(intent.is_at_rest());
        (intent.was_up, intent.mode) = (false, IntentMode::Idle);
        intent.await_reason(Instant::now(), true);
        assert!(!intent.is_at_rest());
    }

    #[test]
    fn waits_double_up_to_a_minute_and_begin_anew_after_success() {
        let mut intent = ChildIntent::new(actions(Start, Start, Start));
        let mut now = Instant::now();
        let mut waits = Vec::new();
        for _ in 0..8 {
            assert!(intent.due(now, 0.5));
            let at = intent.next_check(now).unwrap();
            assert!(!intent.due(at - Duration::from_millis(1), 0.5));
            waits.push((at - now).as_secs());
            now = at;
        }
        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60]);
        intent.up();
        assert!(intent.due(now, 0.5));
    }

    #[test]
    fn a_child_restarts_if_no_sibling_says_why_it_has_ended() {
        let mut intent = ChildIntent::new(actions(Nothing, Nothing, Start));
        let now = Instant::now();
        intent.await_reason(now, true);
        for (at, expected) in [(now + PERIOD, false), (now + REPORT_WAIT, true)] {
            intent.give_up_on_reason(at);
            assert_eq!(intent.due(at, 0.5), expected);
        }
    }

    #[test]
    fn a_child_that_is_always_up_is_called_after_the_peers_turn() {
        let mut intent = ChildIntent::new(Actions {
            always_up: true,
            ..actions(Trap, Trap, Trap)
        });
        let now = Instant::now();
        for (at, expected) in [(now, false), (now + PEERS_TURN, true)] {
            intent.insist(at);
            assert_eq!(intent.next_check(now), Some(now + PEERS_TURN));
            assert_eq!(intent.due(at, 0.5), expected);
        }
    }

    #[test]
    fn waits_are_spread_by_a_quarter() {
        for (jitter, expected) in [(0.0, 750), (1.0, 1250)] {
            let mut intent = ChildIntent::new(actions(Start, Start, Start));
            let now = Instant::now();
            assert!(intent.due(now, jitter));
            let (at, _) = intent.next.unwrap();
            assert_eq!((at - now).as_millis(), expected);
        }
    }

    #[test]
    fn what_is_wanted_after_an_end_follows_from_why() {
        let all = actions(Nothing, Trap, Start);
        assert_eq!(all.after(Some(CloseReason::PeerSilent)), IntentMode::Wanted);
        assert_eq!(
            all.after(Some(CloseReason::DeletedByPeer)),
            IntentMode::Trapped
        );
        assert_eq!(all.after(Some(CloseReason::Expired)), IntentMode::Trapped);
        assert_eq!(all.after(Some(CloseReason::DeletedByUs)), IntentMode::Idle);
        // A trap that the configuration sets stays set.
        let trap = actions(Trap, Nothing, Nothing);
        for why in [
            CloseReason::PeerSilent,
            CloseReason::DeletedByPeer,
            CloseReason::DeletedByUs,
        ] {
            assert_eq!(trap.after(Some(why)), IntentMode::Trapped);
        }
        assert_eq!(
            actions(Start, Nothing, Nothing).after(Some(CloseReason::PeerSilent)),
            IntentMode::Idle
        );
    }

    #[test]
    fn a_trap_waits_for_traffic_and_each_time_is_one_attempt() {
        let mut intent = ChildIntent::new(actions(Trap, Nothing, Nothing));
        let selector = TrafficSelector::network("10.1.0.1/32".parse().unwrap());
        let flow = TriggerFlow {
            local: selector,
            remote: selector,
        };
        let now = Instant::now();
        assert!(!intent.due(now, 0.5));
        intent.triggered = Some(flow);
        assert!(intent.due(now, 0.5));
        assert!(!intent.due(now + LONGEST_WAIT * 2, 0.5), "no traffic since");
        intent.triggered = Some(flow);
        assert!(!intent.due(now, 0.5), "it has just been tried");
        assert!(intent.due(now + LONGEST_WAIT, 0.5));
    }

    #[test]
    fn attempts_are_counted_until_it_is_up() {
        let mut intent = ChildIntent::new(Actions {
            tries: 2,
            ..actions(Start, Start, Start)
        });
        let mut now = Instant::now();
        for expected in [false, true] {
            assert!(intent.due(now, 0.5));
            assert_eq!(intent.exhausted(), expected);
            now += LONGEST_WAIT;
        }
        assert!(intent.is_missing(ChildStatus::Down) && !intent.is_missing(ChildStatus::Up));
        intent.give_up();
        assert!(!intent.due(now, 0.5));
        assert!(intent.is_missing(ChildStatus::Down), "it is still missed");
    }
}
