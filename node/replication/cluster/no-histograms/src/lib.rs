//! Switches off the histograms of openraft's runtime statistics.
//!
//! openraft fills them even without its feature `runtime-stats`, and their library spends 26 MB on
//! tables when the first one is made (`findings/openraft-builds-unused-histogram-tables.sh`). That
//! was most of a small member's anonymous memory, and a third of the time that a restart takes. The
//! workspace therefore patches this crate in. This crate has the names that openraft uses, and
//! records nothing. Drop this crate once openraft makes the library optional.

use std::{fmt, marker::PhantomData};

/// A histogram that stays empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Discards a sample.
    pub fn record(&mut self, _value: u64) {}

    /// Discards equal samples.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Reports that there are no samples.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The number of samples and their percentiles, all zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say which percentile")]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}

/// A chart of empty histograms.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates an empty chart.
    pub fn new() -> Self {
        Self
    }

    /// Returns the chart unchanged.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    /// Cargo only warns if another version of openraft asks for another version of the library.
    #[test]
    fn the_library_itself_is_not_in_the_build() {
        let lock = include_str!("../../../../../Cargo.lock");
        let mut packages = lock.split("[[package]]");
        let is_library = |p: &str| p.contains("name = \"base2histogram\"") && p.contains("source");
        assert!(!packages.any(is_library));
    }
}
