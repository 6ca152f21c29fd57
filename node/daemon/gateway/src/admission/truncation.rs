//! Limits on the length of the log lines that unauthenticated peers cause.

use std::fmt::{self, Write};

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
}
