//! What members have observed of sites, so that no move, takeover or restart forgets it.

use crate::{Outcome, State};
use evergate_ike::policy::{Connection, Policy};
use serde::{Deserialize, Serialize};

/// What is known to have passed the tunnel of a site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRecord {
    /// Whether ESP has ever arrived from the site.
    pub has_sent_esp: bool,
    /// Whether the site answers probes through the tunnel. If so, its silence is an outage.
    pub answers_probes: bool,
    /// The same for large probes.
    pub answers_large_probes: bool,
}

/// Whether both have the same peer and the same networks, on which the answers to probes depend.
fn is_same_site(one: &Connection, other: &Connection) -> bool {
    let [own, others] =
        [one, other].map(|c| c.children.iter().map(|c| (&c.local_ts, &c.remote_ts)));
    one.remote_addrs == other.remote_addrs
        && one.remote_names == other.remote_names
        && own.eq(others)
}

impl State {
    /// What is known of the site of a connection.
    pub fn site(&self, connection: &str) -> Option<SiteRecord> {
        self.body.sites.get(connection).copied()
    }

    pub(crate) fn note_sites(&mut self, all: &[(String, SiteRecord)]) -> Outcome {
        for (name, record) in all {
            if self.policy().connection(name).is_some() {
                self.body.sites.insert(name.clone(), *record);
            }
        }
        Outcome::Applied
    }

    /// Forgets the sites that the next policy removes or replaces.
    pub(crate) fn forget_sites(&mut self, next: &Policy) {
        if self.body.sites.is_empty() {
            return;
        }
        let present = &self.body.revisions.current.policy;
        for changed in present.connections.difference(&next.connections).entries() {
            let name = &changed.name;
            let both = present.connection(name).zip(next.connection(name));
            if !both.is_some_and(|(before, after)| is_same_site(before, after)) {
                self.body.sites.remove(name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Entry};
    use evergate_ike::samples;
    use evergate_model::UnixMillis;
    use std::sync::Arc;

    #[test]
    fn a_record_lasts_as_long_as_its_peer_is_the_same() {
        let record = SiteRecord {
            answers_probes: true,
            ..SiteRecord::default()
        };
        let site = samples::connection();
        let name = site.name.clone();
        let disabled = Connection {
            disabled: true,
            ..site.clone()
        };
        let moved = Connection {
            remote_addrs: vec!["198.51.100.77/32".parse().unwrap()],
            ..site.clone()
        };
        let set = |version, connection: Option<Connection>| {
            let policy = Policy {
                connections: connection.into_iter().collect(),
                ..Policy::default()
            };
            Command::unguarded_policy(version, Arc::new(policy))
        };
        for (next, is_kept) in [(Some(disabled), true), (Some(moved), false), (None, false)] {
            let notes = vec![(name.clone(), record), ("unknown".to_owned(), record)];
            let commands = vec![
                set(0, Some(site.clone())),
                Command::NoteSites(notes),
                set(1, next),
            ];
            let mut state = State::new();
            let at = UnixMillis(0);
            state.apply(&Entry { at, commands });
            assert_eq!(state.site(&name), is_kept.then_some(record));
            assert_eq!(state.site("unknown"), None);
        }
    }
}
