//! Checks of member logs, and the timestamps of their events.

use crate::Result;
use anyhow::ensure;

/// Warnings that the test bed causes: the build for drills, a kernel without some feature, and a
/// CPU that is shared with other drills.
const OF_THE_TEST_BED: [&str; 7] = [
    "key-log",
    "config-warning",
    "unconfined",
    "realtime-refused",
    "holdover",
    "majority-awaited",
    "majority-lost",
];

/// Checks that no event dumps a Rust value, or names a gateway by its number.
pub fn is_readable(log: &str) -> Result<()> {
    let has_dump = |line: &str| {
        let dumps = ["GatewayId(", "tonic::", "Os { code", "Some("];
        dumps.iter().any(|dump| line.contains(dump))
    };
    // Names are quoted.
    let has_number = |line: &str| {
        let value = line.split_once(" gateway=").map_or("", |(_, value)| value);
        value.starts_with(|c: char| c.is_ascii_digit())
    };
    let events = log.lines().filter(|line| line.contains(" event="));
    let bad: Vec<_> = events.filter(|l| has_dump(l) || has_number(l)).collect();
    ensure!(bad.is_empty(), "unreadable log lines:\n{}", bad.join("\n"));
    Ok(())
}

/// Checks that a log has no warning or error, of the member or of a library.
pub fn has_no_warning(log: &str) -> Result<()> {
    let is_expected = |line: &str| {
        let mut events = OF_THE_TEST_BED.iter();
        events.any(|event| line.contains(&format!("event=\"{event}\"")))
    };
    let is_warning = |line: &&str| matches!(line.split_whitespace().nth(1), Some("WARN" | "ERROR"));
    let warnings = log.lines().filter(is_warning);
    let bad: Vec<_> = warnings.filter(|line| !is_expected(line)).collect();
    ensure!(bad.is_empty(), "unexpected warnings:\n{}", bad.join("\n"));
    Ok(())
}

/// Returns the time of an event's first occurrence later than `after`, in microseconds of Unix
/// time.
#[must_use]
pub fn first(log: &str, event: &str, after: u64) -> Option<u64> {
    let name = format!("event=\"{event}\"");
    let lines = log.lines().filter(|line| line.contains(&name));
    lines.filter_map(timestamp).filter(|at| *at > after).min()
}

/// The time at the beginning of a log line, 2026-01-02T03:04:05.678901Z, in microseconds of Unix
/// time.
fn timestamp(line: &str) -> Option<u64> {
    let field = |from: usize, to: usize| line.get(from..to)?.parse::<u64>().ok();
    let year = field(0, 4)?;
    let month = field(5, 7)?;
    let day = field(8, 10)?;
    // Days since 1970, with years that begin in March.
    let (y, m) = if month > 2 {
        (year, month - 3)
    } else {
        (year.checked_sub(1)?, month + 9)
    };
    let days =
        (365 * y + y / 4 - y / 100 + y / 400 + (153 * m + 2) / 5 + day).checked_sub(719_469)?;
    let seconds = ((days * 24 + field(11, 13)?) * 60 + field(14, 16)?) * 60 + field(17, 19)?;
    Some(seconds * 1_000_000 + field(20, 26)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_of_log_lines_are_read() {
        let at = |line| timestamp(line);
        assert_eq!(at("1970-01-01T00:00:00.000001Z  INFO"), Some(1));
        assert_eq!(
            at("2024-02-29T12:30:15.250000Z x"),
            Some(1_709_209_815_250_000)
        );
        assert_eq!(
            at("2026-03-01T00:00:00.000000Z"),
            Some(1_772_323_200_000_000)
        );
        assert_eq!(at("not a log line"), None);
    }

    #[test]
    fn dumps_and_numbers_of_gateways_are_found() {
        assert!(is_readable(r#"T INFO serving event="gateway-taken" gateway="g1""#).is_ok());
        assert!(is_readable(r#"T INFO serving event="gateway-taken" gateway=5468732"#).is_err());
        assert!(is_readable(r#"T WARN Os { code: 111 } event="relay-failed""#).is_err());
    }

    #[test]
    fn warnings_are_found_unless_the_test_bed_causes_them() {
        assert!(has_no_warning("T  INFO serving\nT  WARN keys event=\"key-log\"").is_ok());
        assert!(has_no_warning("T ERROR RaftCore stopped").is_err());
        assert!(has_no_warning("T  WARN refused event=\"negotiation-failed\"").is_err());
    }

    #[test]
    fn the_first_line_after_a_time_counts() {
        let log = "1970-01-01T00:00:01.000000Z event=\"leader-elected\"\n\
                   1970-01-01T00:00:02.000000Z event=\"assigning\"\n\
                   1970-01-01T00:00:03.000000Z event=\"leader-elected\"";
        assert_eq!(first(log, "leader-elected", 0), Some(1_000_000));
        assert_eq!(first(log, "leader-elected", 1_000_000), Some(3_000_000));
        assert_eq!(first(log, "leader-elected", 3_000_000), None);
    }
}
