//! Commit latencies, as shown by `status`.

use evergate_proto::admin::Commits;

/// Returns a percentile of proposal latency in microseconds, or zero if there were no proposals.
fn percentile(commits: &Commits, percent: u64) -> u64 {
    let total: u64 = commits.latencies.iter().map(|l| l.count).sum();
    let mut below = 0_u64;
    let found = commits.latencies.iter().find(|latency| {
        below = below.saturating_add(latency.count);
        below.saturating_mul(100) >= total.saturating_mul(percent)
    });
    found.map_or(0, |latency| latency.micros)
}

/// Formats the statistics as one line.
pub(super) fn text(commits: &Commits) -> String {
    let ms = |percent| percentile(commits, percent) as f64 / 1000.0;
    format!(
        "{} entries, {} snapshots; a proposal took {:.1} ms (median), {:.1} ms (99 %), {:.1} ms (worst)",
        commits.entries,
        commits.snapshots,
        ms(50),
        ms(99),
        ms(100)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_proto::admin::Latency;

    #[test]
    fn the_histogram_is_shown_in_a_line() {
        let latency = |(micros, count)| Latency { micros, count };
        let commits = Commits {
            entries: 7,
            snapshots: 1,
            latencies: [(1000, 98), (5000, 1), (90_000, 1)].map(latency).into(),
        };
        assert_eq!(
            text(&commits),
            "7 entries, 1 snapshots; a proposal took 1.0 ms (median), 5.0 ms (99 %), 90.0 ms (worst)"
        );
    }
}
