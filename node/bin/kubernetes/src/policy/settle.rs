//! Finds the best document that the member accepts, and has it applied.
//!
//! Most refusals name an entry, and its source then gives a version up. Some name none, or one that
//! is in force and has not changed. The source that causes such a conflict is found by bisection,
//! and gives its version up too, or else stays as it is in force. So no object holds up another.

use super::{
    document::Blame,
    merge::{Inputs, Merged},
    setbacks::{Choice, Conflict, Setbacks},
};
use anyhow::{Context, ensure};
use evergate_proto::admin::ApplyConfigResponse;

/// The member, as far as it takes documents.
pub(super) trait Applier {
    /// Applies a document, or only tries it. The inner error is a refusal that will last.
    async fn apply(
        &self,
        merged: &Merged,
        is_dry_run: bool,
    ) -> anyhow::Result<Result<ApplyConfigResponse, String>>;
}

/// A document, and the member's response to it.
pub(super) type Settled = (Merged, ApplyConfigResponse);

pub(super) async fn settle(inputs: &Inputs<'_>, member: &impl Applier) -> anyhow::Result<Settled> {
    let count = inputs.offers.len();
    let mut setbacks = Setbacks::default();
    // Each pass ends the loop, refuses a version, pins a source, or drops an entry.
    loop {
        let mut conflict = match attempt(inputs, setbacks.clone(), member, false).await? {
            Ok(settled) => return Ok(settled),
            Err(conflict) => conflict,
        };
        if let Some(of_deletions) = conflict_among(0, inputs, &setbacks, member).await? {
            let why = &of_deletions.reason;
            ensure!(
                setbacks.drop_blamed(&of_deletions),
                "even the objects in force are refused: {why}"
            );
            continue;
        }
        let (mut good, mut bad) = (0, count);
        while bad - good > 1 {
            let middle = good.midpoint(bad);
            match conflict_among(middle, inputs, &setbacks, member).await? {
                None => good = middle,
                Some(found) => (bad, conflict) = (middle, found),
            }
        }
        let offer = inputs.offers.get(good).context("there is no object")?;
        let victim = conflict.blames.first().filter(|blame| blame.source != good);
        let reason = match victim.map(|blame| &inputs.offers[blame.source].object) {
            Some(object) => format!("this would make {object} invalid: {}", conflict.reason),
            None => conflict.reason.clone(),
        };
        match conflict.choices[good] {
            // What the source takes away must not wait, so it gets its fallback first.
            Choice::Version(at) if inputs.can_fall_back(good) || at + 1 < offer.versions.len() => {
                setbacks.refuse(at, &Blame::whole(good, reason));
            }
            // The source only takes away, such as a pool or a CA, as if it were deleted.
            Choice::Fallback | Choice::Nothing if setbacks.drop_blamed(&conflict) => {}
            _ => {
                let former = setbacks.pinned.insert(good, reason);
                ensure!(former.is_none(), "the member's refusals keep changing");
            }
        }
    }
}

/// The conflict that arises if only the first `count` sources change.
async fn conflict_among(
    count: usize,
    inputs: &Inputs<'_>,
    setbacks: &Setbacks,
    member: &impl Applier,
) -> anyhow::Result<Option<Conflict>> {
    let mut setbacks = setbacks.clone();
    let later = count..inputs.offers.len();
    setbacks
        .pinned
        .extend(later.map(|source| (source, String::new())));
    Ok(attempt(inputs, setbacks, member, true).await?.err())
}

/// Gives up the versions that the member blames, until it accepts a document.
async fn attempt(
    inputs: &Inputs<'_>,
    mut setbacks: Setbacks,
    member: &impl Applier,
    is_dry_run: bool,
) -> anyhow::Result<Result<Settled, Conflict>> {
    loop {
        let merged = match inputs.merge(&setbacks) {
            Ok(merged) => merged,
            Err(conflict) => return Ok(Err(conflict)),
        };
        let refusal = match member.apply(&merged, is_dry_run).await? {
            Ok(applied) => return Ok(Ok((merged, applied))),
            Err(refusal) => refusal,
        };
        let blames = merged.document.blamed_in(&refusal);
        if let Err(conflict) = setbacks.give_up(&merged.choices, blames, &refusal) {
            return Ok(Err(conflict));
        }
    }
}
