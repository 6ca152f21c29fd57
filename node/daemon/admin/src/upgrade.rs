//! The progress of an upgrade, and its last step: raising the replicated format.

use crate::subject::Subject;
use evergate_api::{AdminError, commit};
use evergate_cluster::raft::Release;
use evergate_member::cluster::MemberContext;
use evergate_proto::admin::{MemberRelease, Severity, UpgradeStatus};
use evergate_state::{Command, FormatVersion, State};
use std::collections::BTreeMap;

/// The members' releases and the cluster's format.
pub(crate) struct Upgrade {
    format_version: FormatVersion,
    /// By member; `None` if the member does not answer.
    releases: BTreeMap<String, Option<Release>>,
}

/// The next step of an upgrade.
enum Step<'a> {
    /// These members run an earlier release than others.
    Replace(Vec<&'a str>),
    /// The release of these members is not known.
    Reach(Vec<&'a str>),
    /// All members support this later format.
    Finalize(FormatVersion),
    Done,
}

impl Step<'_> {
    fn describe(&self) -> String {
        match self {
            Self::Replace(members) => format!(
                "the releases are mixed: upgrade {}, one member at a time",
                members.join(", ")
            ),
            Self::Reach(members) => format!(
                "no answer from {}: start each of these members, or remove it",
                members.join(", ")
            ),
            Self::Finalize(version) => format!(
                "the upgrade is not finalised: `evergate ctl upgrade --finalize` raises the format \
                 to {version}, after which no member can go back"
            ),
            Self::Done => String::new(),
        }
    }
}

/// Orders releases by their format and number. A pre-release comes before its release.
fn rank(release: &Release) -> (FormatVersion, Vec<u64>, bool) {
    let parts = release.number.split(['.', '-', '+']).take(3);
    let numbers = parts.map(|part| part.parse().unwrap_or(0)).collect();
    let is_final = !release.number.contains('-');
    (release.format_version, numbers, is_final)
}

impl Upgrade {
    /// Asks all members.
    pub(crate) async fn survey(node: &MemberContext) -> Self {
        let releases = node.replica.releases().await;
        Self {
            format_version: node.replica.read(State::format_version),
            releases,
        }
    }

    /// The progress as the API has it.
    pub(crate) fn status(&self) -> UpgradeStatus {
        let members = self.releases.iter().map(|(name, release)| {
            let release = release.as_ref();
            MemberRelease {
                member: name.clone(),
                release: release.map(|r| r.number.clone()).unwrap_or_default(),
                format_version: release.map_or(0, |r| r.format_version.0.into()),
                behind: self.is_behind(release),
            }
        });
        let step = self.step();
        UpgradeStatus {
            format_version: self.format_version.0.into(),
            members: members.collect(),
            can_finalize: matches!(step, Step::Finalize(_)),
            next_step: step.describe(),
        }
    }

    /// What the doctor says about an unfinished upgrade. It reports silent members by itself.
    pub(crate) fn findings(&self) -> Vec<(Subject, Severity, String)> {
        match self.step() {
            Step::Reach(_) | Step::Done => Vec::new(),
            step => vec![(Subject::Version, Severity::Info, step.describe())],
        }
    }

    fn latest(&self) -> Option<&Release> {
        self.releases.values().flatten().max_by_key(|r| rank(r))
    }

    fn is_behind(&self, release: Option<&Release>) -> bool {
        let both = release.zip(self.latest());
        both.is_some_and(|(own, latest)| rank(own) < rank(latest))
    }

    fn members_with(&self, wanted: impl Fn(Option<&Release>) -> bool) -> Vec<&str> {
        let chosen = self.releases.iter().filter(|(_, r)| wanted(r.as_ref()));
        chosen.map(|(name, _)| name.as_str()).collect()
    }

    fn step(&self) -> Step<'_> {
        // No further member may be restarted while one is down.
        let silent = self.members_with(|release| release.is_none());
        if !silent.is_empty() {
            return Step::Reach(silent);
        }
        let behind = self.members_with(|release| self.is_behind(release));
        if !behind.is_empty() {
            return Step::Replace(behind);
        }
        match self.latest().map(|release| release.format_version) {
            Some(version) if version > self.format_version => Step::Finalize(version),
            _ => Step::Done,
        }
    }
}

/// Raises the format, if all members run the same release and that supports a later one.
pub(crate) async fn finalize(node: &MemberContext) -> Result<UpgradeStatus, AdminError> {
    let mut upgrade = Upgrade::survey(node).await;
    let version = match upgrade.step() {
        Step::Finalize(version) => version,
        Step::Done => return Ok(upgrade.status()),
        step => return Err(AdminError::Refused(step.describe())),
    };
    // Apply checks again, because a member may have gone back since it answered.
    commit(node, Command::RaiseFormatVersion(version)).await?;
    upgrade.format_version = version;
    Ok(upgrade.status())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The members m1, m2 and m3 in a cluster with format 2.
    fn upgrade(releases: [Option<(&str, u16)>; 3]) -> Upgrade {
        let release = |(number, format): (&str, u16)| Release {
            number: number.to_owned(),
            format_version: FormatVersion(format),
        };
        let names = ["m1", "m2", "m3"].map(str::to_owned).into_iter();
        Upgrade {
            format_version: FormatVersion::SECOND,
            releases: names.zip(releases.map(|r| r.map(release))).collect(),
        }
    }

    #[test]
    fn the_next_step_names_the_members_that_it_concerns() {
        let old = Some(("0.2.9", 2));
        let patch = Some(("0.2.10", 2));
        let candidate = Some(("0.3.0-rc.1", 3));
        let new = Some(("0.3.0", 3));
        for (releases, step, is_finding) in [
            ([old, new, old], "upgrade m1, m3,", true),
            ([patch, old, patch], "upgrade m2,", true),
            ([new, new, candidate], "upgrade m3,", true),
            ([new, None, old], "no answer from m2:", false),
            ([new, new, new], "--finalize", true),
        ] {
            let upgrade = upgrade(releases);
            let status = upgrade.status();
            assert!(status.next_step.contains(step), "{status:?}");
            assert_eq!(status.can_finalize, step == "--finalize");
            assert_eq!(upgrade.findings().len(), usize::from(is_finding));
        }
        let complete = upgrade([patch; 3]);
        assert!(complete.status().next_step.is_empty() && complete.findings().is_empty());
    }
}
