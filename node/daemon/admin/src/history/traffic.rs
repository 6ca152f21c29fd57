//! Traffic, IKE SAs and handshakes in steps of time.
//!
//! Each process divides the growth of its own counters among the steps, so a restart makes no
//! spike.

use evergate_proto::{admin::HistorySample, forward::TrafficSample};
use std::{collections::BTreeMap, time::Duration};

/// The length of a step. Steps end at its multiples on the cluster's clock.
pub(super) const STEP_MS: u64 = 10_000;

evergate_catalog::limits! {
    /// Time for which members keep the history of traffic. It is kept in memory, and in one file.
    const KEPT: Duration = Duration::from_secs(3_600);
}

/// [`KEPT`] in milliseconds.
pub(super) const KEPT_MS: u64 = KEPT.as_secs() * 1000;

/// The totals of this process at one time.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    /// The cluster's clock; 0 while it is unknown.
    pub(super) at_ms: u64,
    /// The same time by the calendar.
    pub(super) date_ms: u64,
    /// Bytes from peers, bytes to peers, and handshakes.
    pub(super) counters: [u64; 3],
    /// The established IKE SAs of the cluster.
    pub(super) ike_sas: u32,
}

/// The samples of all processes.
#[derive(Default)]
pub(super) struct Samples {
    /// By the end of the step and the process, each with the number of its last change.
    all: BTreeMap<(u64, u64), (u64, TrafficSample)>,
    last: Option<Reading>,
}

impl Samples {
    /// Divides what was counted since the last reading among the steps, in proportion to time.
    pub(super) fn count(&mut self, process: u64, now: Reading, change: u64) {
        let Some(before) = self.last.replace(now).filter(|before| before.at_ms > 0) else {
            return;
        };
        let mut left = [0, 1, 2].map(|i| now.counters[i].saturating_sub(before.counters[i]));
        let mut from_ms = before.at_ms.max(now.at_ms.saturating_sub(KEPT_MS));
        while from_ms < now.at_ms {
            let end_ms = (from_ms + 1).next_multiple_of(STEP_MS);
            let until_ms = end_ms.min(now.at_ms);
            let share = left.map(|n| n.saturating_mul(until_ms - from_ms) / (now.at_ms - from_ms));
            left = [0, 1, 2].map(|i| left[i] - share[i]);
            let (changed, sample) = self.all.entry((end_ms, process)).or_default();
            *changed = change;
            *sample = TrafficSample {
                process,
                end_ms,
                until_ms,
                bytes_in: sample.bytes_in.saturating_add(share[0]),
                bytes_out: sample.bytes_out.saturating_add(share[1]),
                handshakes: sample.handshakes.saturating_add(share[2]),
                ike_sas: now.ike_sas,
                date_ms: (now.date_ms + end_ms).saturating_sub(now.at_ms),
            };
            from_ms = until_ms;
        }
        self.all = self.all.split_off(&(now.at_ms.saturating_sub(KEPT_MS), 0));
    }

    /// Adopts the samples that have counted further than the known ones.
    pub(super) fn merge(&mut self, samples: Vec<TrafficSample>, change: u64) {
        for sample in samples {
            let known = self.all.entry((sample.end_ms, sample.process)).or_default();
            if sample.until_ms > known.1.until_ms {
                *known = (change, sample);
            }
        }
    }

    pub(super) fn changed_after(&self, change: u64) -> Vec<TrafficSample> {
        let changed = self.all.values().filter(|(changed, _)| *changed > change);
        changed.map(|(_, sample)| *sample).collect()
    }

    /// The samples of a process that its last reading can have changed.
    pub(super) fn latest_of(&self, process: u64) -> Vec<TrafficSample> {
        let newest_first = self.all.values().rev().map(|(_, sample)| *sample);
        let own = newest_first.filter(|sample| sample.process == process);
        own.take(2).collect()
    }

    /// Sums up the steps that have ended by this time on the cluster's clock, oldest first.
    pub(super) fn list(&self, until_ms: u64) -> Vec<HistorySample> {
        let ended = self.all.range(..=(until_ms, u64::MAX));
        let ended: Vec<TrafficSample> = ended.map(|(_, (_, sample))| *sample).collect();
        let steps = ended.chunk_by(|a, b| a.end_ms == b.end_ms);
        steps.filter_map(sum).collect()
    }
}

fn sum(step: &[TrafficSample]) -> Option<HistorySample> {
    let latest = step.iter().max_by_key(|sample| sample.until_ms)?;
    let total = |of: fn(&TrafficSample) -> u64| step.iter().map(of).fold(0, u64::saturating_add);
    let rate = |bytes: u64| bytes.saturating_mul(8) / (STEP_MS / 1000);
    Some(HistorySample {
        time_ms: date(step)?,
        bits_in_per_second: rate(total(|s| s.bytes_in)),
        bits_out_per_second: rate(total(|s| s.bytes_out)),
        ike_sas: latest.ike_sas,
        handshakes: u32::try_from(total(|s| s.handshakes)).unwrap_or(u32::MAX),
    })
}

/// The median of the dates that the processes give a step, since a member's calendar may be wrong.
///
/// Of two in the middle, the earlier counts. The cluster's clock stands still while all members are
/// down, so each member's next process may count into the same step, with a later date.
fn date(step: &[TrafficSample]) -> Option<u64> {
    let mut dates: Vec<u64> = step.iter().map(|sample| sample.date_ms).collect();
    dates.sort_unstable();
    dates.get(dates.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(readings: impl IntoIterator<Item = (u64, u64)>) -> Samples {
        let mut samples = Samples::default();
        for (at_ms, total) in readings {
            let reading = Reading {
                at_ms,
                date_ms: at_ms,
                counters: [total, 0, total],
                ike_sas: 7,
            };
            samples.count(1, reading, 1);
        }
        samples
    }

    #[test]
    fn a_reading_is_divided_among_the_steps_that_it_spans() {
        let samples = counted([(8_000, 900), (13_000, 1_400), (20_000, 1_401)]);
        let figures = |s: &HistorySample| (s.time_ms, s.bits_in_per_second, s.handshakes);
        let steps: Vec<_> = samples.list(20_000).iter().map(figures).collect();
        assert_eq!(steps, [(10_000, 160, 200), (20_000, 240, 301)]);
        assert_eq!(samples.list(19_999).len(), 1);
    }

    #[test]
    fn a_reset_or_an_unknown_clock_makes_no_spike() {
        let samples = counted([(0, 0), (10_000, 1 << 40), (20_000, 5)]);
        assert_eq!(samples.list(u64::MAX)[0].bits_in_per_second, 0);
    }

    #[test]
    fn a_step_keeps_its_date_when_the_cluster_restarts_within_it() {
        let mut samples = counted([(2_000, 0), (7_000, 0)]);
        samples.last = None;
        for at_ms in [6_000, 11_000] {
            let reading = Reading {
                at_ms,
                date_ms: at_ms + 60_000,
                counters: [0; 3],
                ike_sas: 7,
            };
            samples.count(2, reading, 2);
        }
        let dates = samples.list(u64::MAX).into_iter().map(|s| s.time_ms);
        assert_eq!(Vec::from_iter(dates), [10_000, 80_000]);
    }

    #[test]
    fn one_wrong_calendar_of_three_misdates_no_step() {
        const RIGHT: u64 = 2 * KEPT_MS;
        for wrong in [RIGHT - KEPT_MS, RIGHT + KEPT_MS] {
            for wrong_process in 1..=3 {
                let step = [1, 2, 3].map(|process| TrafficSample {
                    process,
                    date_ms: if process == wrong_process {
                        wrong
                    } else {
                        RIGHT
                    },
                    ..TrafficSample::default()
                });
                assert_eq!(sum(&step).map(|sum| sum.time_ms), Some(RIGHT));
            }
        }
    }

    #[test]
    fn an_hour_is_kept() {
        let samples = counted((1..2_000).map(|n| (n * 5_000, n)));
        assert_eq!(samples.list(u64::MAX).len(), 361);
    }
}
