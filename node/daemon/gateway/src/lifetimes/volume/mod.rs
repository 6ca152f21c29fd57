//! Volume-based lifetimes. A Child SA is rekeyed after a number of bytes or packets; an IKE SA is
//! rekeyed or reauthenticated based on the total of its Child SAs. An SA past its hard limit is
//! deleted.
//!
//! Usage accumulates across epochs: it is reported periodically, and a successor continues from the
//! last report. Reports are advisory, like those of replay edges.

pub(crate) mod child;
pub(crate) mod ike;
pub(crate) mod users;

use std::{
    collections::HashMap,
    hash::Hash,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Retry interval for an SA replacement due by volume, and minimum time before deletion. Also
    /// the time allowed for replacing an SA past its limit before it is deleted.
    const RETRY_INTERVAL: Duration = Duration::from_secs(10);
}

/// Number of reports over an SA's lifetime: one whenever usage grows by that fraction of the limit.
const REPORTS: u64 = 64;

/// Maximum number of SAs per report, which must fit into one log entry.
const AT_ONCE: usize = 16_384;

/// An action that is due for an SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum VolumeAction {
    Rekey,
    Reauthenticate,
    Delete,
}

/// Requested actions by SA: the latest action, when it was requested, and the start of its grace
/// period.
#[derive(Debug)]
struct RequestedActions<Id>(HashMap<Id, (VolumeAction, Instant, Instant)>);

impl<Id> Default for RequestedActions<Id> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<Id: Eq + Hash> RequestedActions<Id> {
    /// Forgets the requests of all SAs except these.
    fn retain(&mut self, is_there: impl Fn(&Id) -> bool) {
        self.0.retain(|id, _| is_there(id));
    }

    /// Whether a requested action is overdue.
    fn is_late(&self, id: &Id, now: Instant) -> bool {
        let first = self.0.get(id).map(|(.., first)| *first);
        first.is_some_and(|first| now.saturating_duration_since(first) >= RETRY_INTERVAL)
    }

    /// Records a request and returns true, unless the same or a stronger action was requested
    /// recently.
    fn is_new(&mut self, id: Id, due: VolumeAction, now: Instant) -> bool {
        let before = self.0.get(&id).copied();
        let asked =
            |(before, at, _)| before >= due && now.saturating_duration_since(at) < RETRY_INTERVAL;
        if before.is_some_and(asked) {
            return false;
        }
        // Reauthentication gets its own grace period, however long ago a rekey was refused.
        let goes_on = |before: VolumeAction| before == due || due != VolumeAction::Reauthenticate;
        let before = before.filter(|(before, ..)| goes_on(*before));
        let first = before.map_or(now, |(.., first)| first);
        self.0.insert(id, (due, now, first));
        true
    }
}

/// Returns a fraction of `spread` determined by the given random number.
fn margin(spread: u64, random: u32) -> u64 {
    let margin = u128::from(spread) * u128::from(random) / u128::from(u32::MAX);
    u64::try_from(margin).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_matters_more_is_asked_for_at_once() {
        let mut asked = RequestedActions::default();
        let start = Instant::now();
        assert!(asked.is_new(1, VolumeAction::Rekey, start));
        assert!(!asked.is_new(1, VolumeAction::Rekey, start));
        assert!(asked.is_new(1, VolumeAction::Delete, start));
        assert!(!asked.is_new(1, VolumeAction::Reauthenticate, start));
        assert!(asked.is_new(2, VolumeAction::Rekey, start));
        assert!(!asked.is_late(&2, start));
        let later = start + RETRY_INTERVAL;
        assert!(asked.is_late(&2, later) && asked.is_new(2, VolumeAction::Rekey, later));
        assert!(!asked.is_new(2, VolumeAction::Rekey, later) && asked.is_late(&2, later));
        assert!(asked.is_new(2, VolumeAction::Reauthenticate, later) && !asked.is_late(&2, later));
        asked.retain(|id| *id == 1);
        assert!(asked.is_new(2, VolumeAction::Rekey, later) && !asked.is_late(&2, later));
    }

    #[test]
    fn margins_are_within_their_spread() {
        assert_eq!(margin(100, 0), 0);
        assert_eq!(margin(100, u32::MAX), 100);
        assert_eq!(margin(u64::MAX, u32::MAX), u64::MAX);
    }
}
