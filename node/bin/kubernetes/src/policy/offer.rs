//! What one source wants to contribute to the policy.

use super::fragment::{Entry, Fragment, FragmentError};
use std::collections::BTreeSet;

/// The candidate contribution of one source.
#[derive(Default)]
pub(super) struct Offer {
    /// The name by which the member knows the source: `VpnConnection branch`.
    pub(super) object: String,
    /// The source's versions, newest first.
    pub(super) versions: Vec<Result<Fragment, FragmentError>>,
    /// Whether the source may cut off the peers of others, or have a hook that cannot run.
    pub(super) is_forced: bool,
    /// The text of a ConfigMap, in lower case. It has no status that could hold an earlier version.
    pub(super) text: Option<String>,
}

impl Offer {
    /// The newest version, if it can be read.
    pub(super) fn newest(&self) -> Option<&Fragment> {
        self.versions.first()?.as_ref().ok()
    }

    /// The version of a resource that was accepted last.
    pub(super) fn accepted(&self) -> Option<&Fragment> {
        self.versions.iter().flatten().rfind(|own| own.is_accepted)
    }

    /// The text of a ConfigMap, if it is unknown which entries that is meant to define.
    pub(super) fn unreadable(&self) -> Option<Unreadable<'_>> {
        let is_known = self.newest().is_some_and(|own| own.unknown.is_empty());
        let text = self.text.as_deref().filter(|_| !is_known)?;
        let start = |line: &str| {
            let start = line.split(['=', '#']).next().unwrap_or_default();
            start.replace(['[', ']', '"', '\'', ' ', '\t'], "") + "."
        };
        let starts = text.lines().map(start).collect();
        Some(Unreadable { text, starts })
    }
}

/// The text of a ConfigMap that cannot be taken as tables of the policy.
pub(super) struct Unreadable<'a> {
    text: &'a str,
    /// The header or the key of each line, without quotes, and with a dot at its end.
    starts: BTreeSet<String>,
}

impl Unreadable<'_> {
    /// Whether the name of an entry is anywhere in the text.
    pub(super) fn mentions(&self, entry: &Entry) -> bool {
        self.text.contains(&entry.name.to_lowercase())
    }

    /// Whether a line of the text begins to define an entry.
    pub(super) fn defines(&self, entry: &Entry) -> bool {
        let wanted = format!("{}.{}.", entry.table, entry.name.to_lowercase()).replace(' ', "");
        let next = self.starts.range(wanted.clone()..).next();
        next.is_some_and(|start| start.starts_with(&wanted))
    }
}
