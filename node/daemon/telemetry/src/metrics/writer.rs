//! Writes families of metrics from values that are at hand.

use evergate_store::Latencies;
use prometheus_client::{
    encoding::{
        DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, EncodeLabelSet, NoLabelSet,
    },
    metrics::MetricType,
};
use std::{fmt, ops::RangeInclusive, time::Duration};

/// The bounds of histogram buckets as powers of two of a microsecond: 0.26 ms to 17 s. The buckets
/// of [`Latencies`] end there too, so no sample is counted in the wrong one.
const BOUNDS: RangeInclusive<u32> = 8..=24;

/// The output of one scrape. Names are given without the prefix, and those of counters without
/// `_total`.
pub(super) struct MetricWriter<'a>(pub(super) DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    pub(super) fn gauge(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeGaugeValue,
    ) -> fmt::Result {
        self.gauges(name, help, [(NO_LABELS, value)])
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.counters(name, help, [(NO_LABELS, value)])
    }

    pub(super) fn gauges(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (impl EncodeLabelSet, impl EncodeGaugeValue)>,
    ) -> fmt::Result {
        let mut family = self
            .0
            .encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, value) in series {
            family.encode_family(&labels)?.encode_gauge(&value)?;
        }
        Ok(())
    }

    pub(super) fn counters(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (impl EncodeLabelSet, u64)>,
    ) -> fmt::Result {
        self.counter_family(name, help, series)
    }

    /// Writes counters of time, in seconds.
    pub(super) fn times(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (impl EncodeLabelSet, Duration)>,
    ) -> fmt::Result {
        let seconds = |(labels, time): (_, Duration)| (labels, time.as_secs_f64());
        self.counter_family(name, help, series.into_iter().map(seconds))
    }

    fn counter_family<V: EncodeCounterValue>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (impl EncodeLabelSet, V)>,
    ) -> fmt::Result {
        let mut family = self
            .0
            .encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, value) in series {
            let mut one = family.encode_family(&labels)?;
            one.encode_counter::<NoLabelSet, V, u64>(&value, None)?;
        }
        Ok(())
    }

    /// Writes histograms of durations, in seconds.
    pub(super) fn histograms(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (impl EncodeLabelSet, Latencies)>,
    ) -> fmt::Result {
        let mut family = self
            .0
            .encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (labels, samples) in series {
            let sum = samples.sum().as_secs_f64();
            let count = samples.total();
            let mut one = family.encode_family(&labels)?;
            one.encode_histogram::<NoLabelSet>(sum, count, &buckets(&samples), None)?;
        }
        Ok(())
    }
}

/// The labels of a family that has one series.
pub(super) const NO_LABELS: [(&str, &str); 0] = [];

/// Each bound in seconds, with the number of samples between the one before and it.
fn buckets(samples: &Latencies) -> Vec<(f64, u64)> {
    let mut rest = samples.counts().iter().peekable();
    let bucket = |power: u32| {
        let micros = 1_u32 << power;
        let bound = Duration::from_micros(micros.into());
        let within = std::iter::from_fn(|| rest.next_if(|(took, _)| *took < bound));
        (f64::from(micros) / 1e6, within.map(|(_, n)| n).sum())
    };
    BOUNDS.map(bucket).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_store::Histogram;

    #[test]
    fn samples_fall_on_the_right_side_of_each_bound() {
        let histogram = Histogram::default();
        for micros in [0, 255, 257, 1023, 1025, 1026, 60_000_000] {
            histogram.count(Duration::from_micros(micros));
        }
        let samples = histogram.read();
        let buckets = buckets(&samples);
        let first = [
            (0.000_256, 2),
            (0.000_512, 1),
            (0.001_024, 1),
            (0.002_048, 2),
        ];
        assert_eq!(buckets[..4], first);
        assert!(buckets[4..].iter().all(|(_, n)| *n == 0));
        assert_eq!(samples.total(), 7);
        assert_eq!(samples.sum(), Duration::from_micros(60_003_586));
    }
}
