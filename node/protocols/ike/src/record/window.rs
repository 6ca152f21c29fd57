//! The window of the peer's requests (RFC 7296 §2.2, §2.3).

use super::Datagrams;
use evergate_model::ShortList;
use serde::{Deserialize, Serialize};

/// A response cached for retransmission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedResponse {
    /// The request's Message ID.
    pub id: u32,
    /// The response.
    #[serde(with = "super::datagrams")]
    pub response: Datagrams,
}

/// The peer's Message IDs and our cached responses.
///
/// The peer may fill our announced window with requests in any order. Requests that overtake a
/// missing one go into `answered`, and the gap stays open. An exchange without side effects from an
/// earlier epoch may be missing from `answered`; if its request is retransmitted, it gets a new,
/// equivalent response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboundWindow {
    /// The lowest Message ID not yet received.
    pub next: u32,
    /// Number of requests the peer may have in flight; at least one.
    pub size: u8,
    /// Responses to requests that may be retransmitted, in order: the last `size` Message IDs, up
    /// to the highest answered.
    pub answered: ShortList<CachedResponse>,
}

impl Default for InboundWindow {
    fn default() -> Self {
        Self {
            next: 0,
            size: 1,
            answered: ShortList::default(),
        }
    }
}

impl InboundWindow {
    /// The window after the first request has been answered.
    pub fn after_first(response: Datagrams) -> Self {
        let mut window = Self::default();
        window.answer(0, response);
        window
    }

    /// Resets the window after Message ID synchronisation.
    pub fn restart(&mut self, next: u32) {
        self.next = next;
        self.answered.clear();
    }

    /// The cached response to a request, if any.
    pub fn response(&self, id: u32) -> Option<&Datagrams> {
        let found = self.answered.iter().find(|a| a.id == id);
        found.map(|a| &a.response)
    }

    /// Whether a request is a retransmission: already answered, and still within the window.
    pub fn is_retransmission(&self, id: u32) -> bool {
        let end = self.end();
        self.response(id).is_some()
            || (id < self.next && id.saturating_add(self.size.into()) >= end)
    }

    /// The distance of a request beyond the window, assuming we received everything the peer sent;
    /// `None` if it is below the next expected Message ID.
    pub fn ahead(&self, id: u32) -> Option<u32> {
        let last = self.end().saturating_add(u32::from(self.size) - 1);
        (id >= self.next).then(|| id.saturating_sub(last))
    }

    /// The Message ID after the highest that was answered.
    pub fn end(&self) -> u32 {
        let highest = self.answered.last().map_or(0, |a| a.id.saturating_add(1));
        highest.max(self.next)
    }

    /// Caches a response. Drops responses that the peer must have received, and gaps that it can no
    /// longer fill.
    pub fn answer(&mut self, id: u32, response: Datagrams) {
        let end = self.end().max(id.saturating_add(1));
        let oldest = end.saturating_sub(u32::from(self.size));
        // Older responses go first, so that a window of one needs no allocation.
        self.answered.retain(|a| a.id != id && a.id >= oldest);
        if id >= oldest {
            let at = self.answered.partition_point(|a| a.id < id);
            self.answered.insert(at, CachedResponse { id, response });
        }
        self.next = self.next.max(oldest);
        self.pass_answered();
    }

    /// Advances `next` past answered requests, stopping at the last Message ID (RFC 7296 §2.2).
    fn pass_answered(&mut self) {
        while self.next < u32::MAX && self.response(self.next).is_some() {
            self.next += 1;
        }
    }

    /// Marks requests below `next` as answered by another member, whose responses are unknown.
    pub fn skip_to(&mut self, next: u32) {
        if next > self.next {
            self.next = next;
            let oldest = self.end().saturating_sub(u32::from(self.size));
            self.answered.retain(|a| a.id >= oldest);
            self.pass_answered();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(size: u8) -> InboundWindow {
        InboundWindow {
            size,
            ..InboundWindow::default()
        }
    }

    fn answer(window: &mut InboundWindow, id: u32) {
        let byte = u8::try_from(id % 256).unwrap();
        window.answer(id, vec![vec![byte]]);
    }

    fn known(window: &InboundWindow) -> Vec<u32> {
        window.answered.iter().map(|a| a.id).collect()
    }

    #[test]
    fn a_window_of_one_knows_the_last_response() {
        let mut w = window(1);
        for id in 0..5 {
            assert_eq!(w.ahead(id), Some(0));
            answer(&mut w, id);
            assert_eq!((w.next, known(&w)), (id + 1, vec![id]));
            assert!(w.is_retransmission(id) && !w.is_retransmission(id + 1));
            assert!(id == 0 || !w.is_retransmission(id - 1));
        }
        assert_eq!(w.ahead(6), Some(1), "one is left out");
        answer(&mut w, 7);
        assert_eq!((w.next, known(&w)), (8, vec![7]));
    }

    #[test]
    fn requests_come_in_any_order_and_holes_stay_open() {
        let mut w = window(4);
        for id in [2, 0, 3] {
            assert_eq!(w.ahead(id), Some(0), "{id}");
            answer(&mut w, id);
        }
        assert_eq!((w.next, known(&w)), (1, vec![0, 2, 3]));
        assert!(w.is_retransmission(0) && w.is_retransmission(2) && !w.is_retransmission(1));
        assert_eq!(w.response(2), Some(&vec![vec![2]]));
        answer(&mut w, 1);
        assert_eq!((w.next, known(&w)), (4, vec![0, 1, 2, 3]));
        // The next request moves the first out of the window.
        answer(&mut w, 4);
        assert_eq!(known(&w), [1, 2, 3, 4]);
        assert!(!w.is_retransmission(0) && w.is_retransmission(1));
    }

    #[test]
    fn a_hole_that_cannot_be_filled_is_closed() {
        let mut w = window(4);
        for id in [0, 2, 3, 4] {
            answer(&mut w, id);
        }
        assert_eq!(w.next, 1, "it may still come");
        answer(&mut w, 5);
        assert_eq!(
            w.next, 6,
            "the peer has its answer, or it could not have sent 5"
        );
        assert_eq!(w.ahead(1), None);
    }

    #[test]
    fn what_was_answered_unseen_is_skipped() {
        let mut w = window(4);
        for id in [0, 3] {
            answer(&mut w, id);
        }
        w.skip_to(3);
        assert_eq!((w.next, known(&w)), (4, vec![0, 3]));
        w.skip_to(2);
        assert_eq!(w.next, 4);
    }

    #[test]
    fn the_last_message_ids_do_not_wrap() {
        let mut w = InboundWindow {
            next: u32::MAX - 1,
            size: 16,
            answered: ShortList::default(),
        };
        answer(&mut w, u32::MAX - 1);
        assert_eq!(w.ahead(u32::MAX), Some(0));
        answer(&mut w, u32::MAX);
        assert_eq!(w.next, u32::MAX);
        assert!(w.is_retransmission(u32::MAX));
    }
}
