//! The geometry of the charts. A chart is 100 units wide and high, and is stretched to its place.

use crate::pages::show;
use evergate_proto::admin::{GetHistoryResponse, HistorySample};
use std::fmt::Write;

/// The spans of the time axis in minutes. The shortest that holds all samples is used.
const SPANS: [u64; 4] = [2, 5, 15, 60];

pub(super) struct Chart {
    pub(super) title: &'static str,
    /// The present value.
    pub(super) value: String,
    /// The labels of the top of the chart, and of its left end.
    pub(super) top: String,
    pub(super) span: String,
    pub(super) series: Vec<Series>,
    /// The horizontal positions of takeovers.
    pub(super) marks: Vec<String>,
}

pub(super) struct Series {
    /// The entry in the legend; empty for a chart's only series.
    pub(super) label: &'static str,
    /// SVG paths: the line, and the area below it.
    pub(super) line: String,
    pub(super) area: String,
}

/// A series' label, and its value in a sample.
type Measure = (&'static str, fn(&HistorySample) -> u64);

/// Throughput, tunnels and handshakes. `takeovers` are times, as those of the samples.
pub(super) fn all(history: &GetHistoryResponse, tunnels: u32, takeovers: &[u64]) -> [Chart; 3] {
    let axis = TimeAxis::new(history);
    let last = history.samples.last().copied().unwrap_or_default();
    let recent = history
        .samples
        .iter()
        .filter(|s| s.time_ms.saturating_add(60_000) > last.time_ms);
    let last_minute: u64 = recent.map(|sample| u64::from(sample.handshakes)).sum();
    let chart = |title, value, measures: &[Measure], top_label: &dyn Fn(u64) -> String| {
        let values = measures
            .iter()
            .flat_map(|(_, of)| history.samples.iter().map(of));
        let top = round_up(values.max().unwrap_or(0));
        Chart {
            title,
            value,
            top: top_label(top),
            span: show::span(axis.span_ms),
            series: measures
                .iter()
                .map(|measure| axis.series(*measure, top))
                .collect(),
            marks: takeovers.iter().filter_map(|at| axis.mark(*at)).collect(),
        }
    };
    let throughput = last
        .bits_in_per_second
        .saturating_add(last.bits_out_per_second);
    let directions: [Measure; 2] = [
        ("From peers", |s| s.bits_in_per_second),
        ("To peers", |s| s.bits_out_per_second),
    ];
    let per_step = |top| format!("{} in {}", show::count(top), show::span(history.step_ms));
    [
        chart(
            "Throughput, both ways",
            show::rate(throughput),
            &directions,
            &show::rate,
        ),
        chart(
            "Tunnels",
            show::count(tunnels),
            &[("", |s| s.ike_sas.into())],
            &show::count,
        ),
        chart(
            "Handshakes",
            format!("{}\u{a0}a minute", show::count(last_minute)),
            &[("", |s| s.handshakes.into())],
            &per_step,
        ),
    ]
}

/// The least of 1, 2, 5, 10, 20 and so on that is above a value.
fn round_up(value: u64) -> u64 {
    let powers = (0..19).map(|exponent| 10_u64.pow(exponent));
    let mut steps = powers.flat_map(|power| [power, power * 2, power * 5]);
    steps.find(|step| *step > value).unwrap_or(u64::MAX)
}

struct TimeAxis<'a> {
    history: &'a GetHistoryResponse,
    end_ms: u64,
    span_ms: u64,
}

impl<'a> TimeAxis<'a> {
    fn new(history: &'a GetHistoryResponse) -> Self {
        let times = || history.samples.iter().map(|sample| sample.time_ms);
        let end_ms = times().max().unwrap_or(0);
        let covered = end_ms - times().min().unwrap_or(0);
        let spans = SPANS.map(|minutes| minutes * 60_000);
        let span_ms = spans.into_iter().find(|span| *span >= covered);
        Self {
            history,
            end_ms,
            span_ms: span_ms.unwrap_or(spans[SPANS.len() - 1]),
        }
    }

    fn x(&self, time_ms: u64) -> f64 {
        100.0 - self.end_ms.saturating_sub(time_ms) as f64 / self.span_ms as f64 * 100.0
    }

    fn mark(&self, time_ms: u64) -> Option<String> {
        let x = self.x(time_ms);
        (x >= 0.0).then(|| format!("{x:.2}"))
    }

    /// The line is interrupted where samples are missing.
    fn series(&self, (label, of): Measure, top: u64) -> Series {
        let is_adjacent = |a: &HistorySample, b: &HistorySample| {
            a.time_ms.abs_diff(b.time_ms) < self.history.step_ms * 2
        };
        let mut line = String::new();
        let mut area = String::new();
        for run in self.history.samples.chunk_by(is_adjacent) {
            let mut points = String::new();
            for sample in run {
                let y = 100.0 - of(sample) as f64 / top as f64 * 100.0;
                let _ = write!(points, " {:.2},{y:.1}", self.x(sample.time_ms));
            }
            let _ = write!(line, "M{points}h0");
            let _ = write!(area, "M{points}V100H{:.2}Z", self.x(run[0].time_ms));
        }
        Series { label, line, area }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_samples_are_a_gap_and_not_a_slope() {
        let sample = |seconds: u64, ike_sas| HistorySample {
            time_ms: seconds * 1000,
            ike_sas,
            ..HistorySample::default()
        };
        let samples = vec![sample(1000, 1), sample(1010, 4), sample(1120, 2)];
        let history = GetHistoryResponse {
            samples,
            step_ms: 10_000,
        };
        let [_, tunnels, _] = all(&history, 2, &[1_060_000, 900_000]);
        assert_eq!(tunnels.top, "5");
        assert_eq!(
            tunnels.series[0].line,
            "M 0.00,80.0 8.33,20.0h0M 100.00,60.0h0"
        );
        assert_eq!(tunnels.marks, ["50.00"]);
    }
}
