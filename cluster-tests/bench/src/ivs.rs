//! Peer-side detection of IV reuse in received IKE messages and ESP packets.

use evergate_observer::{
    packet::IkeHeader,
    seen::{Comparison, Seen},
};

/// Maximum number of IKE IVs remembered, about 100 MB: several times enough for a hundred takeovers
/// of a thousand SAs. Further IVs are only counted.
const MOST: usize = 2_000_000;

/// The IVs of IKE messages, and the message each was used for.
#[derive(Debug, Default)]
pub(super) struct IkeIvs {
    /// Keyed by both SPIs and the IV.
    seen: Seen<((u64, u64), [u8; 8])>,
    /// Number of IVs reused for a different message.
    pub(super) twice: u64,
    /// Number of IVs not checked because the table was full.
    pub(super) unchecked: u64,
}

impl IkeIvs {
    /// Records a message from the gateway. An identical copy counts as a retransmission.
    pub(super) fn see(&mut self, message: &[u8]) {
        let header = IkeHeader::parse(message);
        let Some(name) = header.and_then(|h| Some((h.spis, h.iv(message)?))) else {
            return;
        };
        if self.seen.names() >= MOST && !self.seen.knows(&name) {
            self.unchecked += 1;
        } else if self.seen.see(name, message) == Comparison::Other {
            self.twice += 1;
        }
    }
}

/// The received sequence numbers of one Child SA, which are also its IVs.
#[derive(Debug, Default)]
pub(super) struct Numbers {
    /// Contiguous ranges of received numbers, as (first, last), in ascending order.
    runs: Vec<(u64, u64)>,
}

impl Numbers {
    /// Records a sequence number. Returns false if it is a duplicate.
    pub(super) fn see(&mut self, number: u64) -> bool {
        // Fast path: most numbers arrive in order.
        if let Some((_, last)) = self.runs.last_mut()
            && *last + 1 == number
        {
            *last = number;
            return true;
        }
        let at = self.runs.partition_point(|(first, _)| *first <= number);
        if at > 0 && self.runs[at - 1].1 >= number {
            return false;
        }
        let joins_left = at > 0 && self.runs[at - 1].1 + 1 == number;
        let joins_right = self.runs.get(at).is_some_and(|(f, _)| *f == number + 1);
        match (joins_left, joins_right) {
            (true, true) => self.runs[at - 1].1 = self.runs.remove(at).1,
            (true, false) => self.runs[at - 1].1 = number,
            (false, true) => self.runs[at].0 = number,
            (false, false) => self.runs.insert(at, (number, number)),
        }
        true
    }

    /// Whether the sequence number with these low 32 bits has been received.
    pub(super) fn has(&self, low: u32) -> bool {
        let top = self.runs.last().map_or(0, |(_, last)| *last >> 32);
        let number = top << 32 | u64::from(low);
        let at = self.runs.partition_point(|(first, _)| *first <= number);
        at > 0 && self.runs[at - 1].1 >= number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_iv_over_two_messages_is_found_and_a_retransmission_is_none() {
        let mut message = vec![7; 60];
        message[16] = 46; // the Encrypted payload comes first
        message[24..28].copy_from_slice(&60_u32.to_be_bytes());
        let mut ivs = IkeIvs::default();
        ivs.see(&message);
        ivs.see(&message);
        assert_eq!(ivs.twice, 0);
        let mut other_sa = message.clone();
        other_sa[0] = 8;
        ivs.see(&other_sa);
        assert_eq!(ivs.twice, 0);
        message[50] = 8;
        ivs.see(&message);
        assert_eq!(ivs.twice, 1);
        message[16] = 33;
        ivs.see(&message);
        ivs.see(&message[..30]);
        assert_eq!((ivs.twice, ivs.unchecked), (1, 0));
    }

    #[test]
    fn a_number_is_new_once_in_whatever_order_they_come() {
        let mut numbers = Numbers::default();
        let order = [5, 6, 9, 7, 100, 8, 1, 99, 3, 2];
        assert!(order.iter().all(|n| numbers.see(*n)));
        assert!(!order.iter().any(|n| numbers.see(*n)));
        assert_eq!(numbers.runs, [(1, 3), (5, 9), (99, 100)]);
        assert!(numbers.has(99) && !numbers.has(4) && !numbers.has(98) && !numbers.has(0));
        assert!(numbers.see((1 << 32) + 4) && numbers.has(4) && !numbers.has(5));
    }
}
