//! Measurements of the traffic between the peer and the protected network. That traffic is always
//! offered, every two or three milliseconds in each direction.

use crate::{
    conductor::{self, MILLI},
    packet::Esp,
    traffic::flow_from,
    world::world,
};
use std::time::Duration;

/// The time that a packet gets to arrive. A handover may hold it back.
const UNDER_WAY: u64 = 500 * MILLI;

/// A measurement in progress. A packet that arrives twice ends the run at once.
#[derive(Debug)]
pub struct Traffic {
    began: u64,
    /// The number of the last packet before the measurement.
    before: u32,
    /// The packets that nobody could send before the measurement.
    unsent: usize,
}

/// The result of a measurement, for both directions.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// The number of packets that did not arrive.
    pub lost: usize,
    /// The longest time in which one direction delivered nothing.
    pub longest_gap: Duration,
}

impl Traffic {
    /// Begins a measurement.
    pub fn measure() -> Self {
        let scene = world().scene();
        Self {
            began: conductor::now(),
            before: scene.ids,
            unsent: scene.unsent,
        }
    }

    /// The deliveries of this measurement's packets, with their times, for each direction.
    fn deliveries(&self) -> [Vec<(u64, Esp)>; 2] {
        let scene = world().scene();
        let all = &scene.direction.as_ref().expect("a directed run").deliveries;
        let recent = &all[all.partition_point(|(at, _)| *at < self.began)..];
        [flow_from(0), flow_from(0) + 1].map(|flow| {
            let is_own = |esp: &Esp| esp.flow() == flow && esp.number() > self.before;
            let own = recent.iter().filter(|(_, esp)| is_own(esp));
            own.copied().collect()
        })
    }

    /// The number of packets that have arrived so far, in the direction with fewer of them.
    pub fn arrived(&self) -> usize {
        let [forth, back] = self.deliveries();
        forth.len().min(back.len())
    }

    /// Ends the measurement. That takes half a second, for the packets that are under way.
    pub fn stop(self) -> Report {
        let end = Self::measure();
        world().run_until(end.began + UNDER_WAY);
        let ways = self.deliveries();
        let all = ways.iter().flatten();
        let arrived = all.filter(|(_, esp)| esp.number() <= end.before).count();
        let sent = (end.before - self.before) as usize;
        let gaps = ways.iter().map(|way| {
            let times = way.iter().map(|(at, _)| *at).filter(|at| *at < end.began);
            let times = Vec::from_iter([self.began].into_iter().chain(times).chain([end.began]));
            times.windows(2).map(|pair| pair[1] - pair[0]).max()
        });
        Report {
            lost: sent - arrived + end.unsent - self.unsent,
            longest_gap: Duration::from_nanos(gaps.flatten().max().unwrap_or_default()),
        }
    }
}
