//! Policy lints: settings that members can apply but that probably do not do what was intended.
//! Shared by `evergate check`, `ctl config apply` and `ctl doctor`.
//!
//! There is no I/O, and the time is an argument.

mod access;
mod certificates;
mod connections;
mod devices;
mod fallbacks;
mod identities;
mod masquerading;
mod radius;
mod related;
mod secrets;

pub use access::confinements;
pub use certificates::{age, renewal_overdue};
pub use connections::shadowing;
pub use fallbacks::{radius_fallbacks, widenings};

use crate::{Config, Problem, Severity, TableRef};
use evergate_ike::policy::Policy;
use evergate_model::UnixMillis;
use std::collections::HashSet;

/// A likely mistake in a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concern {
    /// The severity.
    pub severity: Severity,
    /// The table concerned.
    pub table: TableRef,
    /// The problem and its consequence, with the names needed to locate it.
    pub text: String,
}

impl Concern {
    fn new(severity: Severity, kind: &'static str, name: &str, text: String) -> Self {
        Self {
            severity,
            table: (kind, name.to_owned()),
            text,
        }
    }
}

/// Reviews a policy as of the given time.
pub fn policy(policy: &Policy, now: UnixMillis) -> Vec<Concern> {
    let mut all = secrets::review(policy);
    all.extend(connections::review(policy));
    all.extend(identities::review(policy));
    all.extend(masquerading::review(policy));
    all.extend(radius::review(policy));
    all.extend(access::review(policy, now));
    all.extend(certificates::review(policy, now));
    all
}

/// Reviews a policy that is being written. That includes the kinds of devices that it locks out,
/// which may be intended, and which the doctor therefore does not repeat.
pub(crate) fn change(policy: &Policy, now: UnixMillis) -> Vec<Concern> {
    [self::policy(policy, now), devices::review(policy)].concat()
}

/// The concerns about a policy that is being written which its predecessor did not have.
pub(crate) fn caused(before: &Policy, after: &Policy, now: UnixMillis) -> Vec<Concern> {
    let excerpts = related::excerpts(before, after);
    let [before, after] = excerpts
        .as_ref()
        .map_or([before, after], <[Policy; 2]>::each_ref);
    let earlier: HashSet<String> = change(before, now).into_iter().map(|c| c.text).collect();
    let mut concerns = change(after, now);
    concerns.retain(|concern| !earlier.contains(&concern.text));
    concerns
}

/// Warnings about a document in the context of the resulting policy, in source order.
pub fn warnings(config: &Config, policy: &Policy, now: UnixMillis) -> Vec<Problem> {
    let found = change(policy, now).into_iter();
    let placed = found.filter_map(|c| config.locations.warning(&c.table, c.text));
    let mut all: Vec<Problem> = config.warnings.iter().cloned().chain(placed).collect();
    crate::problem::in_order(&mut all);
    all
}

#[cfg(test)]
mod testing {
    use super::*;
    use crate::parse;
    use std::path::Path;

    /// The findings for a document, as table and text.
    pub(super) fn said(text: &str) -> Vec<(String, String)> {
        let policy = parse(text, Path::new(".")).unwrap().policy;
        let all = super::policy(&policy, UnixMillis(0)).into_iter();
        all.map(|c| (format!("{}.{}", c.table.0, c.table.1), c.text))
            .collect()
    }

    /// Asserts a single finding, for this table and containing this text.
    #[track_caller]
    pub(super) fn only(text: &str, table: &str, part: &str) {
        let all = said(text);
        assert!(
            all.len() == 1 && all[0].0 == table && all[0].1.contains(part),
            "{all:?}"
        );
    }

    #[track_caller]
    pub(super) fn nothing(text: &str) {
        assert_eq!(said(text), []);
    }
}
