//! A missing answer shows that a peer is gone (RFC 7296 §2.4) only to a member that would have
//! heard the answer (invariant 10).

use super::IkeSa;
use evergate_model::UnixMillis;

evergate_catalog::limits! {
    /// Retransmissions that a peer gets after a member can hear it again, before its SA ends. The
    /// network may need some time to converge after a repair.
    const TRIES_AFTER_REPAIR: u8 = 4;
}

/// Whether the answers of a gateway's peers would arrive at this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hearing {
    /// Nothing suggests otherwise.
    Good,
    /// A former owner may be serving the peers that this member has not heard yet.
    Contested,
    /// The uplink has failed, or the member may not send.
    Deaf,
}

/// The reasons to keep an SA whose requests are unanswered.
#[derive(Debug, Default)]
pub(super) struct Silence {
    /// The retransmissions that must still go unanswered.
    pub(super) tries_owed: u8,
    /// Whether the SA has ever been kept beyond its last retransmission.
    pub(super) was_spared: bool,
}

impl IkeSa {
    /// Whether a timeout at `now` retransmits a request, or gives up on it.
    pub fn retransmits_by(&self, now: UnixMillis) -> bool {
        let mut all = self.runtime.requests.retransmits.values();
        all.any(|retransmit| retransmit.at <= now)
    }

    /// Says what the member can hear. Call this before each timeout that retransmits.
    pub fn set_hearing(&mut self, hearing: Hearing) {
        let is_excused = match hearing {
            Hearing::Good => false,
            Hearing::Contested => self.is_unheard(),
            Hearing::Deaf => true,
        };
        let owed = &mut self.runtime.silence.tries_owed;
        *owed = match is_excused {
            true => TRIES_AFTER_REPAIR + 1,
            false => owed.saturating_sub(1),
        };
    }

    /// Whether the SA has ever been kept although a request had used up its retransmissions.
    pub fn was_spared(&self) -> bool {
        self.runtime.silence.was_spared
    }

    /// Whether this process has taken the SA over, and has heard nothing of its peer since.
    pub fn is_unheard(&self) -> bool {
        self.runtime.heard <= self.runtime.pacing.resumed_at
    }
}
