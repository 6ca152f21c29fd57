//! The outcome of a round for each source.

use super::{
    document::{Blocked, Merged, Rejection},
    source::Source,
};

/// The outcome for a source's present contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The contents are in force, with these warnings.
    Accepted(Vec<String>),
    Rejected(Rejection),
    /// The contents wait, because this other object is invalid.
    Waiting(String),
}

/// The verdicts on `count` sources after a policy was applied with these warnings of the member.
pub(super) fn if_applied(count: usize, merged: &Merged, warnings: &[String]) -> Vec<Verdict> {
    let mut verdicts = vec![Verdict::Accepted(Vec::new()); count];
    for warning in warnings {
        let located = merged.document.attribute_problem(warning, "warning");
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

/// The verdicts while the policy stays as it is.
pub(super) fn if_blocked(sources: &[Source], Blocked { source, reason }: Blocked) -> Vec<Verdict> {
    let culprit = format!("ConfigMap {}", sources[source].name());
    let verdict = |source: &Source| match &source.resource {
        Some(resource) if resource.is_settled() => Verdict::Accepted(Vec::new()),
        _ => Verdict::Waiting(culprit.clone()),
    };
    let mut verdicts: Vec<Verdict> = sources.iter().map(verdict).collect();
    verdicts[source] = Verdict::Rejected(Rejection {
        reason,
        fell_back: true,
        disables: false,
    });
    verdicts
}
