//! Takeovers, each as a timeline of its phases.

use super::{Page, one, show, visit::Visit};
use askama::Template;
use evergate_proto::admin::{ListTakeoversRequest, Takeover, TakeoverPhase};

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

#[derive(Template)]
#[template(path = "takeovers.html")]
struct Takeovers<'a> {
    visit: &'a Visit,
    timelines: Vec<Timeline>,
}

pub(super) async fn page(visit: Visit) -> Page {
    let listed = one(visit.api().list_takeovers(ListTakeoversRequest::default())).await?;
    let timelines = listed.takeovers.into_iter().map(Timeline::new).collect();
    visit.render(&Takeovers {
        visit: &visit,
        timelines,
    })
}
