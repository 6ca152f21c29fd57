//! One IKE SA of another member, and which of its Child SAs are preinstalled.

use crate::children::ChildSettings;
use evergate_dataplane::StandbyPlane;
use evergate_ike::{
    policy::Policy,
    record::{ChildRecord, ChildState, Record},
};
use std::{collections::BTreeMap, sync::Arc};

/// How far a Child SA has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Waiting,
    Preinstalled,
    /// It is left to the takeover.
    Skipped,
}

/// A record, with the settings and the progress of each of its Child SAs.
pub(super) struct StandbySa {
    pub(super) record: Arc<Record>,
    children: Vec<(ChildSettings, Progress)>,
}

impl StandbySa {
    /// `policies` are those of [`ChildSettings::of`].
    pub(super) fn new(record: Arc<Record>, policies: (&Policy, &Policy)) -> Self {
        let path = record.children_path();
        let children = record.children().iter().map(|child| {
            let progress = match child.state {
                ChildState::Live => Progress::Waiting,
                // These last for one exchange of a rekey.
                ChildState::Standby | ChildState::Replaced => Progress::Skipped,
            };
            let settings = ChildSettings::of(policies, child, &path, &record.connection);
            (settings, progress)
        });
        Self {
            children: children.collect(),
            record,
        }
    }

    /// Takes over those preinstalled Child SAs of an earlier version that are unchanged.
    pub(super) fn keep_of(&mut self, before: &mut Self) {
        let all = before.record.children().iter().zip(&mut before.children);
        let mut earlier: BTreeMap<u32, _> = all.map(|each| (each.0.spi_in, each)).collect();
        for (child, now) in self.record.children().iter().zip(&mut self.children) {
            if let Some((was, then)) = earlier.remove(&child.spi_in)
                && (was, then.0) == (child, now.0)
            {
                now.1 = std::mem::replace(&mut then.1, Progress::Skipped);
            }
        }
    }

    /// Lets `preinstall` try the next waiting Child SA, and returns whether it succeeded. `None` if
    /// none waits.
    pub(super) fn advance(
        &mut self,
        preinstall: impl FnOnce(&ChildRecord, ChildSettings) -> bool,
    ) -> Option<bool> {
        let mut all = self.record.children().iter().zip(&mut self.children);
        let (child, (settings, progress)) = all.find(|(_, (_, p))| *p == Progress::Waiting)?;
        let is_done = preinstall(child, *settings);
        *progress = match is_done {
            true => Progress::Preinstalled,
            false => Progress::Skipped,
        };
        Some(is_done)
    }

    /// Its preinstalled Child SAs.
    pub(super) fn preinstalled(&self) -> impl Iterator<Item = &ChildRecord> {
        let all = self.record.children().iter().zip(&self.children);
        all.filter_map(|(child, (_, p))| (*p == Progress::Preinstalled).then_some(child))
    }

    /// The number of its preinstalled Child SAs.
    pub(super) fn count(&self) -> usize {
        self.preinstalled().count()
    }

    /// Takes its preinstalled Child SAs out of the plane.
    pub(super) fn discard(self, plane: &dyn StandbyPlane) {
        (self.preinstalled()).for_each(|child| plane.discard(child.spi_in));
    }
}
