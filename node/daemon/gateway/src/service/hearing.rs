//! Whether a gateway's service would hear its peers.

use super::GatewayService;
use evergate_ike::sa::Hearing;
use std::sync::atomic::Ordering;

impl GatewayService {
    /// Says whether this member's uplink for the gateway has failed.
    pub fn set_deaf(&self, is_deaf: bool) {
        self.is_deaf.store(is_deaf, Ordering::Relaxed);
    }

    /// What a peer's silence is worth now. This reads the replicated state.
    pub(crate) fn hearing(&self) -> Hearing {
        let now = self.parts.local.clock.now();
        if self.is_deaf.load(Ordering::Relaxed) || !self.may_send() {
            Hearing::Deaf
        } else if self
            .parts
            .log
            .read(|state| state.has_former_owner(self.gateway, now))
        {
            Hearing::Contested
        } else {
            Hearing::Good
        }
    }
}
