//! The connections that the initiator must read, and the order and pace of their attempts.

use super::{down::Target, intent::ChildIntent};
use evergate_limiter::RateLimit;
use evergate_model::SaId;
use evergate_state::State;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Instant,
};

evergate_catalog::limits! {
    /// Connections for which a gateway begins attempts in a second. 50,000 sites are called within
    /// two minutes, with a part of one CPU.
    const ATTEMPTS_PER_SECOND: u32 = 500;
}

/// The order of attempts that wait. Sites that keep failing must not delay the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// Packets are being dropped for want of the Child SA, and no attempt has failed yet.
    Traffic,
    /// So many attempts have failed.
    Failures(u32),
}

impl Urgency {
    pub(super) fn of(intent: &ChildIntent) -> Self {
        match (intent.triggered, intent.attempts) {
            (Some(_), 0) => Self::Traffic,
            (_, attempts) => Self::Failures(attempts),
        }
    }
}

/// Connections, by name, for which something may have to be done.
#[derive(Debug)]
pub(super) struct Agenda {
    /// The connections to read at the next check.
    changed: BTreeSet<String>,
    /// Whether the last check has left some of them.
    is_behind: bool,
    /// The connections to read at a later time.
    timers: BTreeSet<(Instant, String)>,
    /// The connections with an attempt that is due.
    waiting: BTreeSet<(Urgency, String)>,
    pace: RateLimit,
    /// The cursor of the state's journal of IKE SAs.
    cursor: Option<u64>,
    /// The connections of the IKE SAs that were seen. The state does not know that of a removed SA.
    watched: HashMap<SaId, Arc<str>>,
}

impl Default for Agenda {
    fn default() -> Self {
        Self {
            changed: BTreeSet::new(),
            is_behind: false,
            timers: BTreeSet::new(),
            waiting: BTreeSet::new(),
            pace: RateLimit::per_second(ATTEMPTS_PER_SECOND),
            cursor: None,
            watched: HashMap::new(),
        }
    }
}

impl Agenda {
    /// Has a connection read at the next check.
    pub(super) fn add(&mut self, connection: &str) {
        self.changed.insert(connection.to_owned());
    }

    /// Has a connection read at the first check from this time on.
    pub(super) fn add_at(&mut self, connection: &str, at: Instant) {
        self.timers.insert((at, connection.to_owned()));
    }

    /// Has a connection wait for its turn.
    pub(super) fn wait(&mut self, connection: &str, urgency: Urgency) {
        self.waiting.insert((urgency, connection.to_owned()));
    }

    /// Notes the IKE SAs of a connection, so that their removal puts it on the agenda.
    pub(super) fn watch(&mut self, connection: &str, sas: impl Iterator<Item = SaId>) {
        let name = Arc::<str>::from(connection);
        for sa in sas {
            self.watched.entry(sa).or_insert_with(|| Arc::clone(&name));
        }
    }

    /// Adds the connections with intents whose IKE SAs have changed since the last call, or are
    /// among the `others`.
    pub(super) fn follow(
        &mut self,
        state: &State,
        others: Vec<SaId>,
        intents: &BTreeMap<Target, ChildIntent>,
    ) {
        let cursor = self.cursor.replace(state.changes());
        let Some(sas) = cursor.and_then(|cursor| state.changed_since(cursor)) else {
            self.watched.clear();
            let all = intents.keys().map(|(connection, _)| connection.clone());
            return self.changed.extend(all);
        };
        let has_intents = |name: &&String| {
            let mut from_here = intents.range(((*name).clone(), String::new())..);
            from_here
                .next()
                .is_some_and(|((first, _), _)| first == *name)
        };
        for sa in sas.chain(others) {
            let former = self.watched.remove(&sa);
            self.changed.extend(former.as_deref().map(str::to_owned));
            let present = state.sa(sa).map(|record| &record.connection);
            self.changed.extend(present.filter(has_intents).cloned());
        }
    }

    /// Takes up to `most` connections that are to be read now.
    pub(super) fn take_changed(&mut self, now: Instant, most: usize) -> Vec<String> {
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            self.changed
                .extend(self.timers.pop_first().map(|(_, name)| name));
        }
        let taken = std::iter::from_fn(|| self.changed.pop_first()).take(most);
        let taken = Vec::from_iter(taken);
        self.is_behind = !self.changed.is_empty();
        taken
    }

    /// Takes the connection whose turn it is, if the pace allows.
    pub(super) fn take_waiting(&mut self, now: Instant) -> Option<String> {
        self.waiting.first()?;
        self.pace.pass(now)?;
        self.waiting.pop_first().map(|(_, name)| name)
    }

    /// Whether the next check should follow at once.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Whether a connection waits for its turn.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether nothing is due until traffic arrives or the replicated state changes.
    pub(super) fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.timers.is_empty() && self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn attempts_are_paced_and_sites_that_keep_failing_go_last() {
        let mut agenda = Agenda::default();
        for n in 0..2000 {
            agenda.wait(&format!("dead{n}"), Urgency::Failures(3));
        }
        let now = Instant::now();
        let take = |agenda: &mut Agenda, at| {
            Vec::from_iter(std::iter::from_fn(|| agenda.take_waiting(at)))
        };
        assert_eq!(take(&mut agenda, now).len(), 500);
        agenda.wait("new", Urgency::Failures(0));
        agenda.wait("trapped", Urgency::Traffic);
        let next = take(&mut agenda, now + Duration::from_secs(1));
        assert_eq!(next.len(), 500);
        assert_eq!(next[..2], ["trapped", "new"]);
    }

    #[test]
    fn a_check_takes_a_piece_of_what_is_due() {
        let mut agenda = Agenda::default();
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        agenda.add("a");
        agenda.add_at("b", now);
        agenda.add_at("c", later);
        for (at, expected, is_behind) in [(now, "a", true), (now, "b", false), (later, "c", false)]
        {
            assert!(!agenda.is_empty());
            assert_eq!(agenda.take_changed(at, 1), [expected]);
            assert_eq!(agenda.is_behind(), is_behind);
        }
        assert!(agenda.is_empty());
    }
}
