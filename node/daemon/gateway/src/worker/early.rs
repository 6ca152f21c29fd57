//! Messages for IKE SAs that do not exist yet.
//!
//! After a rekey, the peer knows the new IKE SA before its record is committed here, and may send a
//! request on it at once (RFC 7296 §2.8). Without this queue it would get an unknown-SA error or
//! have to retransmit.

use super::slot::QueuedInput;
use evergate_model::SaId;
use std::collections::VecDeque;

evergate_catalog::limits! {
    /// Queued messages per worker for IKE SAs being created. The messages wait for one commit;
    /// stale messages are evicted.
    const MAX_EARLY: usize = 64;
}

/// Early messages, in order of arrival.
#[derive(Debug, Default)]
pub(super) struct EarlyMessages(VecDeque<(SaId, QueuedInput)>);

impl EarlyMessages {
    /// Queues a message until its SA exists. Returns whether a message was dropped for lack of
    /// room: the oldest datagram, which the peer retransmits, or the oldest message if no datagram
    /// waits.
    pub(super) fn put(&mut self, sa: SaId, message: QueuedInput) -> bool {
        let full = self.0.len() == MAX_EARLY;
        if full {
            let mut waiting = self.0.iter();
            let datagram = waiting.position(|(_, m)| matches!(m, QueuedInput::Datagram { .. }));
            self.0.remove(datagram.unwrap_or(0));
        }
        self.0.push_back((sa, message));
        full
    }

    /// Takes the messages queued for an SA that now exists.
    pub(super) fn take(&mut self, sa: SaId) -> Vec<QueuedInput> {
        let (its, others) = self.0.drain(..).partition(|(id, _)| *id == sa);
        self.0 = others;
        let its: VecDeque<_> = its;
        its.into_iter().map(|(_, message)| message).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::sa::SaCommand;
    use evergate_model::Endpoints;

    fn waiting(early: &mut EarlyMessages, sa: u64) -> Vec<bool> {
        let taken = early.take(SaId(sa));
        taken
            .iter()
            .map(|m| matches!(m, QueuedInput::Exists(_, true)))
            .collect()
    }

    #[test]
    fn each_sa_gets_its_own_in_order() {
        let mut early = EarlyMessages::default();
        for (sa, first) in [(1, true), (2, true), (1, false)] {
            assert!(!early.put(SaId(sa), QueuedInput::Exists(SaId(9), first)));
        }
        assert_eq!(waiting(&mut early, 1), [true, false]);
        assert_eq!(waiting(&mut early, 1), [false; 0]);
        assert_eq!(waiting(&mut early, 2), [true]);
    }

    #[test]
    fn datagrams_are_dropped_before_commands() {
        let address = "192.0.2.1:500".parse().unwrap();
        let datagram = || QueuedInput::Datagram {
            bytes: Vec::new(),
            ends: Endpoints::udp(address, address),
        };
        let mut early = EarlyMessages::default();
        assert!(!early.put(SaId(1), QueuedInput::Command(SaCommand::Delete)));
        let lost = (0..MAX_EARLY).filter(|_| early.put(SaId(2), datagram()));
        assert_eq!(lost.count(), 1);
        assert_eq!(early.take(SaId(1)).len(), 1);
    }

    #[test]
    fn the_oldest_of_too_many_is_lost() {
        let mut early = EarlyMessages::default();
        assert!(!early.put(SaId(1), QueuedInput::Exists(SaId(9), true)));
        let lost =
            (0..MAX_EARLY).filter(|_| early.put(SaId(2), QueuedInput::Exists(SaId(9), true)));
        assert_eq!(lost.count(), 1);
        assert_eq!(waiting(&mut early, 1), [false; 0]);
        assert_eq!(waiting(&mut early, 2).len(), MAX_EARLY);
    }
}
