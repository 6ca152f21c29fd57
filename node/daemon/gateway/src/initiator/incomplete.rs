//! Children that are configured to be up, but have no Child SA for some of their networks.

use crate::initiator::down::Target;
use evergate_ike::sa::MissingPairs;
use evergate_sync::Mutex;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The networks that each such child lacks, with the time since which they have been missing, for
/// reporting to operators.
#[derive(Debug, Default)]
pub struct IncompleteChildren(Mutex<BTreeMap<Target, (Instant, String)>>);

impl IncompleteChildren {
    /// Replaces the list. A child that stays in it keeps its time.
    pub(crate) fn replace<'a>(&self, all: impl Iterator<Item = (&'a Target, &'a MissingPairs)>) {
        let mut known = self.0.lock();
        let now = all.map(|(target, missing)| {
            let since = known.get(target).map_or_else(Instant::now, |(at, _)| *at);
            (target.clone(), (since, missing.to_string()))
        });
        *known = now.collect();
    }

    /// The children that have lacked networks for at least this long, each with a description.
    pub fn lasting(&self, least: Duration) -> Vec<(Target, String)> {
        let known = self.0.lock();
        let long = known.iter().filter(|(_, (at, _))| at.elapsed() >= least);
        long.map(|(target, (_, what))| (target.clone(), what.clone()))
            .collect()
    }
}
