//! `[algorithms]`: the profile that limits the proposals of all connections.
//!
//! The policy holds the proposals as the profile leaves them, so whatever reads a connection gets
//! the algorithms that are negotiated.

use super::child::for_window;
use crate::{
    Severity,
    exporter::Exporter,
    schema::{keywords, table},
    validator::Validator,
};
use evergate_ike::{
    policy::{Connection, Internable, Interned, Policy},
    proposal::{AlgorithmProfile, Objection},
};

table! {
    /// `[algorithms]`: the [algorithms](algorithms.md) that all connections may use.
    pub(crate) struct AlgorithmsTable {
        /// Proposals are narrowed to this profile, and SAs outside it are ended.
        #[default(AlgorithmProfile::None)]
        profile: AlgorithmProfile,
    }
}

keywords!(AlgorithmProfile, "an algorithm profile":
    "none" => None,
    "rfc8247" => Rfc8247,
    "bsi-tr-02102-3" => Bsi,
    "post-quantum" => PostQuantum,
    "cnsa2" => Cnsa2,
);

/// A connection that its algorithm profile refuses, even with narrowed proposals.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("connection {connection:?} does not fit the algorithm profile {profile}: {objection}")]
pub struct ProfileConflict {
    /// The name of the connection.
    pub connection: String,
    /// The profile.
    pub profile: AlgorithmProfile,
    /// The reason.
    pub objection: Objection,
}

/// The connections of a policy that would keep this profile from being set, in order.
pub fn profile_conflicts(policy: &Policy, profile: AlgorithmProfile) -> Vec<ProfileConflict> {
    let objection = |connection: &Connection| {
        let mut narrow = connection.clone();
        narrow_connection(&mut narrow, policy.algorithms, profile);
        profile.check_connection(&narrow).err()
    };
    if profile.is_none() {
        return Vec::new();
    }
    let refused = policy.connections.with_settings(|c| objection(c).is_some());
    let conflicts = refused.into_iter().filter_map(|connection| {
        Some(ProfileConflict {
            connection: connection.name.clone(),
            profile,
            objection: objection(connection)?,
        })
    });
    conflicts.collect()
}

/// Narrows all connections to the policy's profile. Their `default` stands for the proposals of the
/// `former` profile so far.
pub(crate) fn narrow_connections(policy: &mut Policy, former: AlgorithmProfile) {
    let profile = policy.algorithms;
    if former.is_none() && profile.is_none() {
        return;
    }
    let narrow = |connection: &mut Connection| narrow_connection(connection, former, profile);
    let differs = |connection: &Connection| {
        let mut changed = connection.clone();
        narrow(&mut changed);
        changed != *connection
    };
    policy.connections.update(differs, narrow);
}

fn narrow_connection(c: &mut Connection, former: AlgorithmProfile, profile: AlgorithmProfile) {
    replace_defaults(c, former, profile);
    let profile = profile.of(c);
    narrow_list(&mut c.proposals, |p| profile.narrow_ike(p));
    for child in &mut c.children {
        narrow_list(&mut child.esp_proposals, |p| profile.narrow_esp(p));
    }
}

/// A list of which nothing would be left stays as it is, and is a [`ProfileConflict`].
fn narrow_list<P: Internable>(list: &mut Interned<P>, narrow: impl Fn(&P) -> Option<P>) {
    let left = Vec::from_iter(list.iter().filter_map(narrow));
    if !left.is_empty() {
        *list = left.into();
    }
}

/// Has `default` stand for the proposals of another profile.
fn replace_defaults(c: &mut Connection, former: AlgorithmProfile, profile: AlgorithmProfile) {
    let both = [former, profile].map(|each| each.of(c));
    c.proposals = replaced(&c.proposals, both.map(AlgorithmProfile::default_ike)).into();
    for child in &mut c.children {
        let defaults = both.map(|each| for_window(child.replay_window, each.default_esp()));
        child.esp_proposals = replaced(&child.esp_proposals, defaults).into();
    }
}

/// The list with `new` in the place of each run of `old`.
fn replaced<P: Clone + PartialEq>(mut rest: &[P], [old, new]: [Vec<P>; 2]) -> Vec<P> {
    let mut all = Vec::new();
    while let Some((first, others)) = rest.split_first() {
        if let Some(after) = rest.strip_prefix(&old[..]) {
            all.extend_from_slice(&new);
            rest = after;
        } else {
            all.push(first.clone());
            rest = others;
        }
    }
    all
}

impl Validator<'_> {
    /// Puts the profile of the table in force in the policy of a document. Without the table, the
    /// document is only checked against the profile in force.
    pub(crate) fn algorithms(&mut self, table: Option<AlgorithmsTable>, policy: &mut Policy) {
        let given = table.map(|table| table.profile);
        let profile = given.or(self.present.map(|present| present.algorithms));
        if let Some(profile) = profile.filter(|profile| !profile.is_none()) {
            // Connections that are alike have the same problem, and one report is enough for them.
            for connection in policy.connections.representatives() {
                self.check_against(profile, connection);
            }
        }
        policy.algorithms = given.unwrap_or_default();
        narrow_connections(policy, AlgorithmProfile::None);
    }

    /// Reports a connection, as it was written, if the profile narrows or refuses it.
    fn check_against(&mut self, profile: AlgorithmProfile, written: &Connection) {
        let mut connection = written.clone();
        replace_defaults(&mut connection, AlgorithmProfile::None, profile);
        let Err(objection) = profile.check_connection(&connection) else {
            return;
        };
        let name = written.name.clone();
        let mut tables = self.names.iter();
        let own = tables.find(|((kind, own), _)| *kind == "connection" && *own == name);
        let at = own.map_or(0, |(_, at)| *at);
        narrow_connection(&mut connection, profile, profile);
        match profile.check_connection(&connection) {
            Ok(()) => {
                let what = format!(
                    "the algorithm profile {profile} leaves out a part of the proposals of connection {name:?}: {objection}"
                );
                self.problem(at..at, Severity::Warning, what);
            }
            Err(objection) => {
                let conflict = ProfileConflict {
                    connection: name,
                    profile,
                    objection,
                };
                self.error(at..at, conflict.to_string());
            }
        }
    }
}

impl Exporter<'_> {
    pub(crate) fn algorithms(profile: AlgorithmProfile) -> AlgorithmsTable {
        AlgorithmsTable { profile }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PolicyTable, parse, schema::Defaults};
    use std::path::Path;

    const SITES: &str = "[connections.a.children.x]\nreplay_window = 0\n\
        [connections.b]\nproposals = ['aes256-sha256-modp2048', 'aes256-sha1-sha256-ecp256']\n";

    fn profile(profile: AlgorithmProfile) -> String {
        format!("[algorithms]\nprofile = '{profile}'\n")
    }

    /// The policy after each of these documents was applied.
    fn after(texts: &[&str]) -> Policy {
        texts.iter().fold(Policy::default(), |present, text| {
            let config = parse(text, Path::new(".")).unwrap();
            config.present_tables.merge(&config.policy, &present)
        })
    }

    #[test]
    fn a_profile_narrows_the_connections_of_any_document() {
        let bsi = profile(AlgorithmProfile::Bsi);
        let whole = after(&[&format!("{SITES}{bsi}")]);
        assert_eq!(after(&[SITES, &bsi]), whole);
        assert_eq!(after(&[&bsi, SITES]), whole);
        let config = parse(&format!("{SITES}{bsi}"), Path::new(".")).unwrap();
        let warnings = config.warnings.iter().map(|warning| &warning.message);
        let narrowed = Vec::from_iter(warnings.filter(|text| text.contains("leaves out")));
        assert!(matches!(narrowed[..], [only] if only.ends_with("modp2048 is not allowed")));
        let proposals = |name| &whole.connection(name).unwrap().proposals[..];
        assert_eq!(proposals("a"), AlgorithmProfile::Bsi.default_ike());
        assert_eq!(proposals("b"), ["aes256-sha256-ecp256".parse().unwrap()]);
    }

    #[test]
    fn the_default_follows_the_profile_and_is_shown_as_the_default() {
        let site = "[connections.a.children.x]\nreplay_window = 0\n";
        let shown = |policy| PolicyTable::Connections.export(&policy, None, Defaults::Omitted);
        for each in AlgorithmProfile::ALL {
            let narrow = after(&[site, &profile(each)]);
            assert_eq!(narrow.algorithms, each);
            assert_eq!(shown(narrow), shown(after(&[site])), "{each}");
            let lifted = after(&[site, &profile(each), "[algorithms]"]);
            assert_eq!(lifted, after(&[site]), "{each}");
        }
    }

    #[test]
    fn a_connection_of_which_nothing_is_left_is_an_error_unless_it_is_disabled() {
        let quantum = profile(AlgorithmProfile::PostQuantum);
        let mut problems = parse(&format!("{SITES}{quantum}"), Path::new(".")).unwrap_err();
        problems.retain(|problem| problem.severity == Severity::Error);
        assert_eq!((problems.len(), problems[0].line), (1, 3));
        assert!(problems[0].message.contains("no key exchange by ML-KEM"));
        let conflicts = |text: &str, profile| {
            let all = profile_conflicts(&after(&[text]), profile).into_iter();
            Vec::from_iter(all.map(|conflict| conflict.connection))
        };
        assert_eq!(conflicts(SITES, AlgorithmProfile::PostQuantum), ["b"]);
        assert_eq!(conflicts(SITES, AlgorithmProfile::Cnsa2), ["a", "b"]);
        for way_out in [
            "disabled = true",
            "ppk_required = true\n[ppks.k]\nids = ['k']\nsecret = 'k'",
        ] {
            let text = format!("{SITES}{way_out}\n");
            assert!(conflicts(&text, AlgorithmProfile::PostQuantum).is_empty());
            assert!(parse(&format!("{text}{quantum}"), Path::new(".")).is_ok());
        }
    }
}
