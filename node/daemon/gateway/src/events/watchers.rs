//! Watchers that wait for the outcome of a command.
//!
//! A command to an IKE SA has one outcome, and the caller must receive it however busy the process
//! is. Nothing is queued here: an [`OutcomeWatcher`] sees each event as it is published, and the
//! first decisive one produces the outcome.

use evergate_ike::sa::IkeEvent;
use evergate_model::SaId;
use evergate_sync::{Mutex, MutexGuard};
use std::{collections::HashMap, fmt};
use tokio::sync::oneshot;

evergate_catalog::limits! {
    /// Calls of the API that wait for one IKE SA. Only operators make such calls.
    const MAX_WATCHERS: usize = 16;
}

/// Waits for the outcome of a command. If the IKE SA stops being served first, the watcher is
/// dropped, which notifies the receiver.
pub(crate) struct OutcomeWatcher(Box<dyn WatchOutcome>);

trait WatchOutcome: Send {
    /// Handles an IKE SA event. Returns whether to keep watching.
    fn sees(&mut self, sa: SaId, event: &IkeEvent) -> bool;

    /// Whether the outcome was delivered or its receiver dropped.
    fn is_over(&self) -> bool;
}

struct Decision<T, F> {
    decide: F,
    outcome: Option<oneshot::Sender<T>>,
}

impl<T, F> WatchOutcome for Decision<T, F>
where
    T: Send,
    F: Fn(SaId, &IkeEvent) -> Option<T> + Send,
{
    fn sees(&mut self, sa: SaId, event: &IkeEvent) -> bool {
        if let Some(decided) = (self.decide)(sa, event)
            && let Some(outcome) = self.outcome.take()
        {
            let _ = outcome.send(decided);
        }
        !self.is_over()
    }

    fn is_over(&self) -> bool {
        self.outcome.as_ref().is_none_or(oneshot::Sender::is_closed)
    }
}

impl fmt::Debug for OutcomeWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutcomeWatcher").finish_non_exhaustive()
    }
}

impl OutcomeWatcher {
    /// Creates a watcher and the receiver for its outcome. `decide` returns the outcome for the
    /// decisive event. `decide` runs on the IKE SA's worker and must not block.
    pub(crate) fn new<T: Send + 'static>(
        decide: impl Fn(SaId, &IkeEvent) -> Option<T> + Send + 'static,
    ) -> (Self, oneshot::Receiver<T>) {
        let (sender, outcome) = oneshot::channel();
        let decision = Decision {
            decide,
            outcome: Some(sender),
        };
        (Self(Box::new(decision)), outcome)
    }
}

/// The watchers of all IKE SAs.
#[derive(Debug, Default)]
pub(super) struct Watchers(Mutex<HashMap<SaId, Vec<OutcomeWatcher>>>);

impl Watchers {
    fn lock(&self) -> MutexGuard<'_, HashMap<SaId, Vec<OutcomeWatcher>>> {
        self.0.lock()
    }

    /// Adds a watcher. Returns false if the IKE SA has too many watchers.
    pub(super) fn watch(&self, sa: SaId, watcher: OutcomeWatcher) -> bool {
        let mut all = self.lock();
        all.retain(|_, of_sa| {
            of_sa.retain(|watcher| !watcher.0.is_over());
            !of_sa.is_empty()
        });
        let of_sa = all.entry(sa).or_default();
        let has_room = of_sa.len() < MAX_WATCHERS;
        if has_room {
            of_sa.push(watcher);
        }
        has_room
    }

    /// Passes an event to the IKE SA's watchers. If the SA is replaced, the watchers move to its
    /// successor.
    pub(super) fn notify(&self, sa: SaId, event: &IkeEvent) {
        let mut all = self.lock();
        let Some(mut of_sa) = all.remove(&sa) else {
            return;
        };
        of_sa.retain_mut(|watcher| watcher.0.sees(sa, event));
        if !of_sa.is_empty() {
            let next = match event {
                IkeEvent::IkeRekeyed { by }
                | IkeEvent::OverTcp { by }
                | IkeEvent::Resuming { by }
                | IkeEvent::NotResumed { by, .. } => *by,
                _ => sa,
            };
            all.entry(next).or_default().append(&mut of_sa);
        }
    }

    /// Drops the watchers of an IKE SA.
    pub(super) fn forget(&self, sa: SaId) {
        self.lock().remove(&sa);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::record::CloseReason;

    const OLD: SaId = SaId(1);
    const NEW: SaId = SaId(2);

    fn closed() -> IkeEvent {
        IkeEvent::IkeClosed {
            reason: CloseReason::DeletedByUs,
        }
    }

    /// Waits until an IKE SA is closed, and returns its ID.
    fn end() -> (OutcomeWatcher, oneshot::Receiver<SaId>) {
        OutcomeWatcher::new(|sa, event| matches!(event, IkeEvent::IkeClosed { .. }).then_some(sa))
    }

    #[test]
    fn an_outcome_is_known_as_soon_as_it_happens_also_of_the_next_ike_sa() {
        let watchers = Watchers::default();
        let (watcher, mut outcome) = end();
        assert!(watchers.watch(OLD, watcher));
        watchers.notify(OLD, &IkeEvent::IkeRekeyed { by: NEW });
        watchers.notify(OLD, &closed());
        assert!(outcome.try_recv().is_err(), "it waits for the new one");
        // Any number of events may come first.
        for _ in 0..100_000 {
            watchers.notify(NEW, &IkeEvent::Displaced);
        }
        watchers.notify(NEW, &closed());
        assert_eq!(outcome.try_recv(), Ok(NEW));
        assert!(watchers.lock().is_empty());
    }

    #[test]
    fn who_waits_for_what_is_served_no_longer_learns_that() {
        let watchers = Watchers::default();
        let (watcher, mut outcome) = end();
        assert!(watchers.watch(OLD, watcher));
        watchers.forget(OLD);
        let over = oneshot::error::TryRecvError::Closed;
        assert_eq!(outcome.try_recv(), Err(over));
    }

    #[test]
    fn who_has_gone_makes_room_for_others() {
        let watchers = Watchers::default();
        let all: Vec<_> = (0..MAX_WATCHERS)
            .map(|_| {
                let (watcher, outcome) = end();
                assert!(watchers.watch(OLD, watcher));
                outcome
            })
            .collect();
        let (one_more, _outcome) = end();
        assert!(!watchers.watch(OLD, one_more));
        drop(all);
        let (watcher, _outcome) = end();
        assert!(watchers.watch(OLD, watcher));
        assert_eq!(watchers.lock()[&OLD].len(), 1);
    }
}
