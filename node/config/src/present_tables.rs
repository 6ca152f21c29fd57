//! The policy tables present in a file. Absent tables are left unchanged: a member's own file may
//! hold no policy at all, and applying a connection must not remove virtual gateways. An empty
//! table clears that part.

use super::document::ConfigFile;
use evergate_ike::policy::Policy;
use serde::{Deserialize, Serialize};

/// The policy tables present in a document.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PresentTables {
    gateways: bool,
    connections: bool,
    secrets: bool,
    ppks: bool,
    radius: bool,
    authorities: bool,
    pools: bool,
    users: bool,
    interfaces: bool,
    retransmit: bool,
}

impl PresentTables {
    /// Every table, for a policy that replaces the current one as a whole.
    pub const ALL: Self = Self {
        gateways: true,
        connections: true,
        secrets: true,
        ppks: true,
        radius: true,
        authorities: true,
        pools: true,
        users: true,
        interfaces: true,
        retransmit: true,
    };

    pub(super) fn in_document(document: &ConfigFile) -> Self {
        Self {
            gateways: document.gateways.is_some(),
            connections: document.connections.is_some(),
            secrets: document.secrets.is_some(),
            ppks: document.ppks.is_some(),
            radius: document.radius.is_some(),
            authorities: document.authorities.is_some(),
            pools: document.pools.is_some(),
            users: document.users.is_some(),
            interfaces: document.interfaces.is_some(),
            retransmit: document.retransmit.is_some(),
        }
    }

    /// Merges a document into the current policy, whose revocations stay.
    pub fn merge(self, given: &Policy, present: &Policy) -> Policy {
        fn choose<T: Clone>(in_file: bool, given: &T, present: &T) -> T {
            if in_file { given } else { present }.clone()
        }
        let mut merged = Policy {
            former_authorities: Vec::new(),
            connections: choose(self.connections, &given.connections, &present.connections),
            secrets: choose(self.secrets, &given.secrets, &present.secrets),
            ppks: choose(self.ppks, &given.ppks, &present.ppks),
            radius: choose(self.radius, &given.radius, &present.radius),
            // Private keys are defined in the secrets table.
            private_keys: choose(self.secrets, &given.private_keys, &present.private_keys),
            authorities: choose(self.authorities, &given.authorities, &present.authorities),
            pools: choose(self.pools, &given.pools, &present.pools),
            interfaces: choose(self.interfaces, &given.interfaces, &present.interfaces),
            retransmit: choose(self.retransmit, &given.retransmit, &present.retransmit),
            gateways: choose(self.gateways, &given.gateways, &present.gateways),
            users: choose(self.users, &given.users, &present.users),
        };
        merged.keep_revocations(present);
        merged
    }
}

#[cfg(test)]
mod tests {
    use crate::parse;
    use evergate_ike::policy::Policy;
    use std::path::Path;

    /// The policy after each of these documents was applied.
    fn after(texts: &[&str]) -> Policy {
        texts.iter().fold(Policy::default(), |present, text| {
            let config = parse(text, Path::new(".")).unwrap();
            config.present_tables.merge(&config.policy, &present)
        })
    }

    #[test]
    fn what_a_file_does_not_say_stays() {
        let all = "[gateways.east]\nouter = ['192.0.2.2/24']\n[connections.a.children.x]\nlocal_ts = ['10.1.0.0/16']\n\
                   [secrets.s]\nsecret = 'k'\n[pools.p]\naddrs = '10.9.0.4-10.9.0.7'\n[retransmit]\ntries = 3";
        let before = after(&[all]);
        assert_eq!(after(&[all, "[member]\nname = 'm'"]), before);
        let other = after(&[all, "[secrets.t]\nsecret = 'l'"]);
        assert_eq!(other.secrets[0].name, "t");
        assert_eq!(
            (&other.gateways, &other.connections),
            (&before.gateways, &before.connections)
        );
        assert_eq!(
            (&other.pools, other.retransmit),
            (&before.pools, before.retransmit)
        );
    }

    #[test]
    fn an_empty_table_says_that_there_is_to_be_nothing() {
        let two = "[secrets.s]\nsecret = 'k'\n[pools.p]\naddrs = '10.9.0.4-10.9.0.7'";
        let left = after(&[two, "[pools]"]);
        assert!(left.pools.is_empty() && left.secrets.len() == 1);
    }
}
