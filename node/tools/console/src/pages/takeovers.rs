//! Takeovers, each as a timeline of its phases.

use evergate_proto::admin::{Takeover, TakeoverPhase};

/// The width of the shortest bar, in percent.
const LEAST_WIDTH: f64 = 0.6;

pub(super) struct Timeline {
    pub(super) takeover: Takeover,
    pub(super) bars: Vec<Bar>,
}

/// A phase, with its position and width in percent.
pub(super) struct Bar {
    pub(super) phase: TakeoverPhase,
    pub(super) x: String,
    pub(super) width: String,
}

impl Timeline {
    pub(super) fn new(mut takeover: Takeover) -> Self {
        let phases = std::mem::take(&mut takeover.phases);
        let ends = phases
            .iter()
            .map(|phase| phase.offset_us.saturating_add(phase.duration_us));
        let length = ends.max().unwrap_or(0).max(1);
        let percent = |micros: u64| micros as f64 / length as f64 * 100.0;
        let bar = |phase: TakeoverPhase| Bar {
            x: format!("{:.2}%", percent(phase.offset_us).min(100.0 - LEAST_WIDTH)),
            width: format!("{:.2}%", percent(phase.duration_us).max(LEAST_WIDTH)),
            phase,
        };
        Self {
            takeover,
            bars: phases.into_iter().map(bar).collect(),
        }
    }
}
