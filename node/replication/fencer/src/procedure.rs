//! The steps that a fencer takes, in order. The simulation runs this on a simulated host.

use crate::FencerError;
use evergate_catalog::log;
use std::time::Instant;

/// The outcome of the watch over a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The member is dead, and will never touch its dead-man switch again.
    Died,
    /// The member released its gateways and its exit watch, and needs no fencing.
    Left,
}

/// The host on which a fencer watches one process of a member.
pub trait FenceHost {
    /// Blocks for as long as the member lives.
    fn await_end(&mut self) -> Ending;

    /// Blocks all sending from the addresses of virtual gateways on this host, including by the
    /// kernel.
    ///
    /// # Errors
    /// If it is not certain that the addresses are blocked.
    fn fence(&mut self) -> Result<(), FencerError>;

    /// Sends the fence proof to the other members, and returns the number of addresses reached.
    fn notify_members(&mut self) -> usize;
}

/// Waits for the end of a member. The proof lets a successor use the addresses at once, so it is
/// sent only after fencing (invariant 2).
pub fn fence_and_notify(fence_host: &mut dyn FenceHost) {
    if fence_host.await_end() == Ending::Left {
        return;
    }
    let died = Instant::now();
    match fence_host.fence() {
        Ok(()) => {
            let took_us = u64::try_from(died.elapsed().as_micros()).unwrap_or(u64::MAX);
            let told = fence_host.notify_members();
            log!(
                Fenced,
                told,
                took_us,
                "the member has died and is fenced: its gateway addresses are blocked, and other members were notified at {told} addresses"
            );
        }
        Err(e) => log!(
            FenceFailed,
            "the member has died but could not be fenced, so the takeover waits for its leases: {e}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Recorder {
        ending: Ending,
        fences: bool,
        done: Vec<&'static str>,
    }

    impl FenceHost for Recorder {
        fn await_end(&mut self) -> Ending {
            self.ending
        }

        fn fence(&mut self) -> Result<(), FencerError> {
            self.done.push("fence");
            self.fences.ok_or(FencerError::Unreadable)
        }

        fn notify_members(&mut self) -> usize {
            self.done.push("notify");
            0
        }
    }

    #[test]
    fn nobody_is_told_without_a_death_and_a_fence() {
        let done = |ending, fences| {
            let done = Vec::new();
            let mut fence_host = Recorder {
                ending,
                fences,
                done,
            };
            fence_and_notify(&mut fence_host);
            fence_host.done
        };
        assert_eq!(done(Ending::Died, true), ["fence", "notify"]);
        assert_eq!(done(Ending::Died, false), ["fence"]);
        assert!(done(Ending::Left, true).is_empty());
    }
}
