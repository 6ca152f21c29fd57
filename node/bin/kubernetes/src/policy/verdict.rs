//! The outcome of a round for each source.

use super::{
    in_force::InForce,
    merge::{Merged, Rejection},
    offer::Offer,
};

/// The outcome for a source's present contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The contents are in force, with these warnings.
    Accepted(Vec<String>),
    Rejected(Rejection),
}

/// The verdicts on the sources after a policy was applied with these warnings of the member.
pub(super) fn of(
    offers: &[&Offer],
    in_force: &InForce,
    merged: &Merged,
    warnings: &[String],
) -> Vec<Verdict> {
    let accepted = |offer: &&Offer| {
        let held = in_force
            .held_down
            .iter()
            .filter(|(object, _)| *object == offer.object);
        let said = held.map(|(_, name)| format!("the operator has disabled {name:?}"));
        Verdict::Accepted(said.collect())
    };
    let mut verdicts = Vec::from_iter(offers.iter().map(accepted));
    for warning in warnings {
        let located = merged.document.attribute(warning, "warning");
        let located = located.map(|blame| (blame.source, blame.reason));
        // A warning without a place is about the policy as a whole.
        let (source, text) = located.unwrap_or_else(|| (0, warning.clone()));
        if let Some(Verdict::Accepted(warnings)) = verdicts.get_mut(source) {
            warnings.push(text);
        }
    }
    for (source, rejection) in &merged.rejections {
        verdicts[*source] = Verdict::Rejected(rejection.clone());
    }
    verdicts
}
