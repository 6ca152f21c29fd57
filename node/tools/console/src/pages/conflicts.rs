//! The changes that others have made to a form's entries since the form was opened.

use super::{Failure, one, visit::Visit};
use evergate_proto::admin::{
    ApplyConfigResponse, DiffRevisionsRequest, ListRevisionsRequest, PolicyChange, Revision,
};

/// A version of the policy that has changed entries which the form changes too.
pub(super) struct Conflict {
    pub(super) revision: Revision,
    /// What it has done to these entries.
    pub(super) changes: Vec<PolicyChange>,
}

/// All that a form would overwrite.
#[derive(Default)]
pub(super) struct Conflicts {
    /// Newest first.
    pub(super) known: Vec<Conflict>,
    /// Whether the history is too short to tell of each version since the form was opened.
    pub(super) is_incomplete: bool,
}

impl Conflicts {
    /// The conflicts of a submitted form, whose dry run has given `effect`.
    pub(super) async fn of(visit: &Visit, effect: &ApplyConfigResponse) -> Result<Self, Failure> {
        if effect.version <= visit.opened || !effect.changed {
            return Ok(Self::default());
        }
        let listed = one(visit.api().list_revisions(ListRevisionsRequest {})).await?;
        let mut kept = listed.revisions;
        kept.retain(|revision| (visit.opened..=effect.version).contains(&revision.version));
        let is_touched = |theirs: &PolicyChange| {
            let mut ours = effect.changes.iter();
            ours.any(|our| our.table == theirs.table && our.name == theirs.name)
        };
        let mut known = Vec::new();
        for [revision, before] in kept.array_windows() {
            let request = DiffRevisionsRequest {
                from: before.version,
                to: Some(revision.version),
            };
            let mut changes = one(visit.api().diff_revisions(request)).await?.changes;
            changes.retain(is_touched);
            if !changes.is_empty() {
                let revision = revision.clone();
                known.push(Conflict { revision, changes });
            }
        }
        Ok(Self {
            known,
            is_incomplete: kept
                .last()
                .is_none_or(|oldest| oldest.version > visit.opened),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty() && !self.is_incomplete
    }

    /// Bytes that differ as soon as there is a further conflict.
    pub(super) fn fingerprint(&self) -> Vec<u8> {
        let newest = self.known.first().map_or(0, |own| own.revision.version);
        [&newest.to_be_bytes()[..], &[self.is_incomplete.into()]].concat()
    }
}
