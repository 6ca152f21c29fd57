//! Limits on what unauthenticated peers can cause: the number and length of log lines, and other
//! rate-limited events.

use evergate_sync::Mutex;
use std::{
    fmt::{self, Write},
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Characters in a log line caused by an unauthenticated peer. Enough for a name of normal
    /// length, but not one of thousands.
    const MAX_LINE: usize = 240;

    /// Characters logged of proposals, selectors or a certificate. The peer chooses their length;
    /// this is enough for the long default proposals of common peers.
    const MAX_DETAIL: usize = 600;
}

/// Truncates the description of what a peer offered, or of what we would have accepted.
pub(crate) fn truncated_detail(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(MAX_DETAIL) {
        text.replace_range(end.., "…");
    }
    text
}

/// Truncates text that unauthenticated peers can influence.
pub(crate) struct TruncatedText<T>(pub(crate) T);

impl<T: fmt::Display> fmt::Display for TruncatedText<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        struct Cut<'a, 'f>(&'a mut fmt::Formatter<'f>, usize);
        impl Write for Cut<'_, '_> {
            fn write_str(&mut self, text: &str) -> fmt::Result {
                for letter in text.chars() {
                    // The error also aborts formatting of the rest.
                    self.1 = self.1.checked_sub(1).ok_or(fmt::Error)?;
                    self.0.write_char(letter)?;
                }
                Ok(())
            }
        }
        match write!(Cut(f, MAX_LINE), "{}", self.0) {
            Ok(()) => Ok(()),
            Err(fmt::Error) => f.write_char('…'),
        }
    }
}

/// Allows a fixed number of events per second and counts the rest.
#[derive(Debug)]
pub struct PerSecondLimit {
    per_second: u32,
    state: Mutex<Second>,
}

#[derive(Debug)]
struct Second {
    began: Instant,
    passed: u32,
    suppressed: u64,
}

impl PerSecondLimit {
    /// Creates a limit with its full budget.
    pub fn new(per_second: u32) -> Self {
        Self {
            per_second,
            state: Mutex::new(Second {
                began: Instant::now(),
                passed: 0,
                suppressed: 0,
            }),
        }
    }

    /// If the event is allowed, returns the number suppressed since the last allowed one.
    pub fn pass(&self, now: Instant) -> Option<u64> {
        let mut state = self.state.lock();
        if now.saturating_duration_since(state.began) >= Duration::from_secs(1) {
            state.began = now;
            state.passed = 0;
        }
        if state.passed == self.per_second {
            state.suppressed += 1;
            return None;
        }
        state.passed += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_unauthenticated_peers_is_truncated() {
        assert_eq!(TruncatedText("ä name").to_string(), "ä name");
        let long = TruncatedText("ä".repeat(2000)).to_string();
        assert_eq!(long, "ä".repeat(MAX_LINE) + "…");
        let detail = truncated_detail("ä".repeat(2000));
        assert_eq!(detail, "ä".repeat(MAX_DETAIL) + "…");
    }

    #[test]
    fn a_rate_limit_tells_how_much_it_held_back() {
        let limit = PerSecondLimit::new(2);
        let now = Instant::now();
        assert_eq!(
            [
                limit.pass(now),
                limit.pass(now),
                limit.pass(now),
                limit.pass(now)
            ],
            [Some(0), Some(0), None, None]
        );
        let later = now + Duration::from_secs(2);
        assert_eq!(
            [limit.pass(later), limit.pass(later), limit.pass(later)],
            [Some(2), Some(0), None]
        );
    }
}
