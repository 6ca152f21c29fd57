//! Log lines for the systemd journal, which takes the priority from a prefix (`sd-daemon(3)`).

use nix::sys::stat::fstat;
use std::{env, io, sync::LazyLock};
use tracing::Level;

/// Whether standard error is the journal. The variable alone does not show that: it is also
/// inherited by processes whose output is redirected.
pub(crate) static IS_STDERR: LazyLock<bool> = LazyLock::new(|| {
    let own = fstat(io::stderr()).map(|file| format!("{}:{}", file.st_dev, file.st_ino));
    own.is_ok_and(|own| env::var("JOURNAL_STREAM").is_ok_and(|stream| stream == own))
});

/// Puts the priority of a level before each line of a text.
pub(crate) fn with_priority(level: Level, text: &[u8]) -> Vec<u8> {
    let prefix: &[u8] = match level {
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        _ => b"<7>",
    };
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines
        .flat_map(|line| [prefix, line])
        .flatten()
        .copied()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_an_event_has_its_priority() {
        assert_eq!(with_priority(Level::WARN, b"a\nb\n"), b"<4>a\n<4>b\n");
    }
}
