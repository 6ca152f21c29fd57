//! Typed messages between the lease keeper and the gateway supervisor.

use evergate_sync::Mutex;
use std::mem;
use tokio::sync::Notify;

/// The messages for one task, which are variants of the enum `M`. A message replaces a waiting one
/// of the same variant, so the mailbox is bounded and no sender waits.
pub(super) struct Mailbox<M> {
    waiting: Mutex<Vec<M>>,
    arrived: Notify,
}

impl<M> Mailbox<M> {
    pub(super) fn new() -> Self {
        Self {
            waiting: Mutex::default(),
            arrived: Notify::new(),
        }
    }

    pub(super) fn send(&self, message: M) {
        let mut waiting = self.waiting.lock();
        waiting.retain(|older| mem::discriminant(older) != mem::discriminant(&message));
        waiting.push(message);
        drop(waiting);
        self.arrived.notify_one();
    }

    /// Waits until a message has been sent since the last call.
    pub(super) async fn arrival(&self) {
        self.arrived.notified().await;
    }

    /// Removes and returns the waiting messages, oldest first.
    pub(super) fn take(&self) -> Vec<M> {
        mem::take(&mut self.waiting.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_message_of_each_variant_waits() {
        let mailbox = Mailbox::new();
        for message in [Some(1), None, Some(2)] {
            mailbox.send(message);
        }
        assert_eq!(mailbox.take(), [None, Some(2)]);
        assert_eq!(mailbox.take(), []);
    }
}
