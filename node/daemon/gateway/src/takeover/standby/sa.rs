//! The Child SAs of another member's IKE SA, and which of them are preinstalled.

use crate::children::ChildSettings;
use evergate_dataplane::StandbyPlane;
use evergate_ike::{
    policy::Policy,
    record::{ChildRecord, ChildState, Record},
};
use std::collections::BTreeMap;

/// The progress of a Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Waiting,
    Preinstalled,
    /// The Child SA is not preinstalled; the takeover installs it.
    Skipped,
}

struct StandbyChild {
    /// A copy. If the IKE SA's record were shared instead, applying a liveness check would have to
    /// copy the whole record.
    record: ChildRecord,
    settings: ChildSettings,
    progress: Progress,
}

/// The sending Child SAs of an IKE SA. Child SAs in other states are left out, because those states
/// last for only one exchange of a rekey.
pub(super) struct StandbySa(Vec<StandbyChild>);

impl StandbySa {
    /// `policies` are those of [`ChildSettings::of`].
    pub(super) fn new(record: &Record, policies: (&Policy, &Policy)) -> Self {
        let path = record.children_path();
        let is_client = !record.peer_vips().is_empty();
        let mut children = Vec::with_capacity(record.children().len());
        let live = record
            .children()
            .iter()
            .filter(|child| child.state == ChildState::Live);
        children.extend(live.map(|child| StandbyChild {
            record: child.clone(),
            settings: ChildSettings::of(policies, child, &path, &record.connection, is_client),
            progress: Progress::Waiting,
        }));
        Self(children)
    }

    /// Keeps the Child SAs that are unchanged from an earlier version of the IKE SA.
    pub(super) fn keep_of(&mut self, before: &mut Self) {
        let earlier = before.0.iter_mut().map(|was| (was.record.spi_in, was));
        let mut earlier: BTreeMap<u32, _> = earlier.collect();
        for child in &mut self.0 {
            if let Some(was) = earlier.remove(&child.record.spi_in)
                && (&was.record, was.settings) == (&child.record, child.settings)
            {
                child.progress = std::mem::replace(&mut was.progress, Progress::Skipped);
            }
        }
    }

    /// Lets `preinstall` try the next waiting Child SA, and returns whether it succeeded. `None` if
    /// none waits.
    pub(super) fn advance(
        &mut self,
        preinstall: impl FnOnce(&ChildRecord, ChildSettings) -> bool,
    ) -> Option<bool> {
        let child = self
            .0
            .iter_mut()
            .find(|child| child.progress == Progress::Waiting)?;
        let is_done = preinstall(&child.record, child.settings);
        child.progress = match is_done {
            true => Progress::Preinstalled,
            false => Progress::Skipped,
        };
        Some(is_done)
    }

    /// The IKE SA's preinstalled Child SAs.
    pub(super) fn preinstalled(&self) -> impl Iterator<Item = &ChildRecord> {
        let all = self.0.iter();
        all.filter_map(|child| (child.progress == Progress::Preinstalled).then_some(&child.record))
    }

    /// The number of the IKE SA's preinstalled Child SAs.
    pub(super) fn count(&self) -> usize {
        self.preinstalled().count()
    }

    /// Removes the IKE SA's preinstalled Child SAs from the data plane.
    pub(super) fn discard(self, plane: &dyn StandbyPlane) {
        self.preinstalled()
            .for_each(|child| plane.discard(child.spi_in));
    }
}
