//! The window of our requests (RFC 7296 §2.2, §2.3), and the rules for concurrent requests.

use super::{AgreedSa, PendingRequest, RequestKind};
use serde::{Deserialize, Serialize};

evergate_catalog::limits! {
    /// Our requests in flight per IKE SA. Each is stored in the record in full; a peer may allow
    /// any number.
    pub const MAX_IN_FLIGHT: u8 = 8;
}

/// Our Message IDs and pending requests.
///
/// Responses arrive in any order. Every non-empty request is committed before it is sent, and the
/// result of its response is committed too. The member serving the SA retransmits any request in
/// `pending`; all others below `next` are complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboundWindow {
    /// The Message ID of our next request.
    pub next: u32,
    /// The peer's window size: at least one, and at most [`MAX_IN_FLIGHT`].
    pub size: u8,
    /// Unanswered requests, ordered by Message ID.
    pub pending: Vec<PendingRequest>,
}

impl Default for OutboundWindow {
    fn default() -> Self {
        Self {
            next: 0,
            size: 1,
            pending: Vec::new(),
        }
    }
}

impl OutboundWindow {
    /// The pending request with this Message ID.
    pub fn get(&self, id: u32) -> Option<&PendingRequest> {
        self.pending.iter().find(|p| p.id == id)
    }

    /// The tasks of all pending requests.
    pub fn tasks(&self) -> impl Iterator<Item = &RequestKind> {
        self.pending.iter().map(|p| &p.task)
    }

    /// Our inbound SPIs of the Child SAs that are being deleted.
    pub fn deleting(&self) -> Vec<u32> {
        let spis = self.tasks().filter_map(|task| match task {
            RequestKind::DeleteChildren(spis) => Some(spis),
            _ => None,
        });
        spis.flatten().copied().collect()
    }

    /// The Message ID of the last request. During setup, only one is in flight at a time.
    pub(crate) fn last_id(&self) -> u32 {
        self.next.wrapping_sub(1)
    }

    /// Sets the next Message ID and drops all pending requests.
    pub(crate) fn restart(&mut self, next: u32) {
        self.next = next;
        self.pending.clear();
    }

    /// Adds a request about to be sent, whose Message ID is [`Self::next`].
    pub(crate) fn push(&mut self, request: PendingRequest) {
        self.next = request.id.wrapping_add(1);
        self.pending.push(request);
    }

    /// Removes and returns an answered request.
    pub(crate) fn take(&mut self, id: u32) -> Option<PendingRequest> {
        let at = self.pending.iter().position(|p| p.id == id)?;
        Some(self.pending.remove(at))
    }

    /// Whether the peer has answered any request, according to this record.
    pub(crate) fn has_answers(&self) -> bool {
        u32::try_from(self.pending.len()).is_ok_and(|pending| pending < self.next)
    }

    /// Applies the peer's window size, which can only grow (RFC 7296 §2.3).
    pub(crate) fn widen(&mut self, size: u32) {
        let size = u8::try_from(size).unwrap_or(u8::MAX).min(MAX_IN_FLIGHT);
        self.size = self.size.max(size);
    }

    /// Whether another request fits in the window, treating `answered` as complete. The window
    /// starts at the oldest pending request, so out-of-order responses free no room.
    pub(crate) fn has_room_without(&self, answered: Option<u32>) -> bool {
        let oldest = self.pending.iter().map(|p| p.id);
        let oldest = oldest.filter(|id| Some(*id) != answered).min();
        let oldest = oldest.unwrap_or(self.next);
        self.next.wrapping_sub(oldest) < u32::from(self.size)
    }

    /// Whether a request with this scope may be sent now.
    pub fn admits(&self, scope: &RequestScope) -> bool {
        self.has_room_without(None) && self.has_no_conflict(scope)
    }

    /// Whether no pending request conflicts with this scope.
    pub(crate) fn has_no_conflict(&self, scope: &RequestScope) -> bool {
        let mut tasks = self.tasks();
        tasks.all(|task| RequestScope::of(task).is_disjoint(scope))
    }

    /// The Message ID below which every request is complete or can be retransmitted from this
    /// record. Only an empty request, which changes nothing, can have been answered since without a
    /// commit.
    pub fn accounted(&self) -> u32 {
        let mut empty = self
            .pending
            .iter()
            .filter(|p| p.task == RequestKind::Liveness);
        empty.next().map_or(self.next, |p| p.id)
    }

    /// Marks empty requests below `accounted` as answered, as reported by a member that served the
    /// SA.
    pub fn skip_to(&mut self, accounted: u32) {
        self.next = self.next.max(accounted);
        self.pending
            .retain(|p| p.task != RequestKind::Liveness || p.id >= accounted);
    }
}

/// The state that a pending request holds exclusively. Determines which requests may run
/// concurrently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestScope {
    /// The whole IKE SA: setup, rekey, deletion or address change. These would change the meaning
    /// of any concurrent request, in either processing order.
    IkeSa,
    /// Child SAs.
    Children {
        /// Existing Child SAs being rekeyed or deleted, by inbound SPI.
        spis: Vec<u32>,
        /// The configured name of a Child SA being created.
        new: Option<String>,
    },
    /// Nothing: the request is empty. Only one is allowed at a time, so that a successor is unsure
    /// of at most one Message ID.
    Empty,
}

impl RequestScope {
    /// The scope of a task.
    pub fn of(task: &RequestKind) -> Self {
        match task {
            RequestKind::Connect
            | RequestKind::Ticket
            | RequestKind::RekeyIke(_)
            | RequestKind::QcdToken
            | RequestKind::DeleteIke
            | RequestKind::Mobike(_)
            | RequestKind::Redirect
            | RequestKind::AskToReauthenticate => Self::IkeSa,
            RequestKind::Liveness => Self::Empty,
            RequestKind::CreateChild(offer) => Self::child(&offer.name, offer.replaces),
            RequestKind::FollowUp(follow_up, _) => match &follow_up.goal {
                AgreedSa::Ike(_) => Self::IkeSa,
                AgreedSa::Child(goal) => Self::child(&goal.name, goal.replaces),
            },
            RequestKind::DeleteChildren(spis) => Self::children(spis.clone()),
            RequestKind::SyncReplayCounters(_) => Self::children(Vec::new()),
        }
    }

    /// The scope of creating or rekeying a Child SA.
    pub fn child(name: &str, replaces: Option<u32>) -> Self {
        match replaces {
            Some(spi) => Self::children(vec![spi]),
            None => Self::Children {
                spis: Vec::new(),
                new: Some(name.to_owned()),
            },
        }
    }

    /// A scope covering existing Child SAs.
    pub fn children(spis: Vec<u32>) -> Self {
        Self::Children { spis, new: None }
    }

    fn is_disjoint(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::IkeSa, _) | (_, Self::IkeSa) | (Self::Empty, Self::Empty) => false,
            (Self::Empty, Self::Children { .. }) | (Self::Children { .. }, Self::Empty) => true,
            (
                Self::Children { spis, new },
                Self::Children {
                    spis: others,
                    new: another,
                },
            ) => (new.is_none() || new != another) && spis.iter().all(|spi| !others.contains(spi)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(id: u32, task: RequestKind) -> PendingRequest {
        PendingRequest {
            id,
            datagrams: vec![vec![1]],
            task,
            deleted: Vec::new(),
        }
    }

    fn window(size: u8, tasks: Vec<RequestKind>) -> OutboundWindow {
        let mut window = OutboundWindow {
            next: 5,
            size,
            pending: Vec::new(),
        };
        for task in tasks {
            window.push(request(window.next, task));
        }
        window
    }

    fn delete(spi: u32) -> RequestKind {
        RequestKind::DeleteChildren(vec![spi])
    }

    #[test]
    fn what_was_answered_out_of_order_makes_no_room() {
        let mut w = window(3, vec![delete(1), delete(2), delete(3)]);
        assert!(!w.has_room_without(None));
        assert!(!w.has_room_without(Some(6)) && w.has_room_without(Some(5)));
        assert!(w.take(6).is_some() && w.take(6).is_none());
        assert!(
            !w.admits(&RequestScope::Empty),
            "request 8 waits for the answer to 5"
        );
        w.take(5);
        assert!(w.admits(&RequestScope::Empty));
        w.push(request(8, delete(4)));
        w.push(request(9, delete(5)));
        assert!(!w.has_room_without(None), "7 is not answered");
    }

    #[test]
    fn a_peer_that_says_nothing_is_asked_one_thing_at_a_time() {
        let w = window(1, vec![delete(1)]);
        assert!(!w.admits(&RequestScope::Empty) && !w.admits(&RequestScope::children(vec![2])));
        assert!(window(1, vec![]).admits(&RequestScope::IkeSa));
    }

    #[test]
    fn a_window_only_grows_and_has_our_bound() {
        let mut w = window(1, vec![]);
        for (said, size) in [(4, 4), (0, 4), (2, 4), (5, 5), (1 << 20, MAX_IN_FLIGHT)] {
            w.widen(said);
            assert_eq!(w.size, size);
        }
    }

    #[test]
    fn the_ike_sa_is_for_one_and_each_child_sa_too() {
        let several = window(8, vec![delete(1), RequestKind::Liveness]);
        assert!(
            !several.admits(&RequestScope::IkeSa),
            "it waits until all are done"
        );
        assert!(
            !several.admits(&RequestScope::Empty),
            "there is one already"
        );
        assert!(several.admits(&RequestScope::children(vec![2])));
        assert!(!several.admits(&RequestScope::children(vec![2, 1])));
        assert!(several.admits(&RequestScope::child("net", None)));
        assert!(several.admits(&RequestScope::child("net", Some(2))));
        assert!(!several.admits(&RequestScope::child("net", Some(1))));
        let alone = window(8, vec![RequestKind::DeleteIke]);
        assert!(
            !alone.admits(&RequestScope::Empty) && !alone.admits(&RequestScope::children(vec![2]))
        );
        let net = RequestScope::child("net", None);
        assert!(!net.is_disjoint(&net) && net.is_disjoint(&RequestScope::child("other", None)));
    }

    #[test]
    fn only_empty_requests_are_answered_unseen() {
        let mut w = window(4, vec![delete(1), RequestKind::Liveness, delete(2)]);
        assert_eq!(w.accounted(), 6);
        w.skip_to(6);
        assert_eq!((w.next, w.pending.len()), (8, 3));
        w.skip_to(8);
        let left: Vec<u32> = w.pending.iter().map(|p| p.id).collect();
        assert_eq!((w.next, left), (8, vec![5, 7]));
        w.skip_to(9);
        assert_eq!((w.next, w.accounted()), (9, 9));
    }
}
