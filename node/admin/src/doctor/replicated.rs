//! Checks of the replicated state: exhausted pools, addresses that two have, and SAs whose
//! configuration was removed. Large tables are read piece by piece.

use crate::{pools, subject::Subject, walk};
use evergate_ike::{
    policy::{Connection, Policy},
    record::Phase,
};
use evergate_member::running::RunningMember;
use evergate_proto::admin::Pool;
use evergate_state::State;
use std::collections::BTreeMap;

/// Returns the subject and text of each finding.
pub(super) async fn troubles(node: &RunningMember, policy: &Policy) -> Vec<(Subject, String)> {
    let mut of_pools = Vec::from_iter(pools::list(node).await.iter().filter_map(scarce));
    of_pools.extend(node.replica.read(contested));
    let mut orphans = Orphans::of(policy);
    walk::each_sa(node, |record| {
        if let Phase::Established(established) = &record.phase {
            let children = established.children.iter().map(|c| &c.name[..]);
            orphans.count(&record.connection, children);
        }
    })
    .await;
    let of_pools = of_pools.into_iter().map(|text| (Subject::Pool, text));
    let orphans = orphans.described().map(|text| (Subject::Policy, text));
    of_pools.chain(orphans).collect()
}

/// Describes a pool of which less than a tenth is left.
fn scarce(pool: &Pool) -> Option<String> {
    let (name, size, left) = (&pool.name, pool.size, pool.size.saturating_sub(pool.leased));
    (left < size.div_ceil(10)).then(|| {
        format!(
            "pool {name:?} has {left} of {size} addresses left: when it is exhausted, new peers get no response until an address is free"
        )
    })
}

/// Describes the addresses that a member got while a peer had them.
fn contested(state: &State) -> Vec<String> {
    let said = state.member_addresses().filter_map(|(member, address)| {
        let peer = state.lease_of(address)?.identity();
        Some(format!(
            "{address} is leased to {peer}, and is an address of {member} too: `ctl terminate` that peer, which then gets another"
        ))
    });
    said.collect()
}

/// Counts the SAs of connections and children that are not configured any more.
struct Orphans<'a> {
    known: BTreeMap<&'a str, &'a Connection>,
    /// By connection, and by child if the connection is known.
    gone: BTreeMap<(String, Option<String>), usize>,
}

impl<'a> Orphans<'a> {
    fn of(policy: &'a Policy) -> Self {
        let connections = policy.connections.iter();
        Self {
            known: connections.map(|c| (&c.name[..], c)).collect(),
            gone: BTreeMap::new(),
        }
    }

    /// Looks at an established IKE SA, given its connection and the names of its children.
    fn count<'c>(&mut self, name: &str, children: impl Iterator<Item = &'c str>) {
        let Some(connection) = self.known.get(name) else {
            *self.gone.entry((name.to_owned(), None)).or_default() += 1;
            return;
        };
        for child in children.filter(|child| connection.child(child).is_none()) {
            let key = (name.to_owned(), Some(child.to_owned()));
            *self.gone.entry(key).or_default() += 1;
        }
    }

    fn described(self) -> impl Iterator<Item = String> {
        self.gone.into_iter().map(|((name, child), count)| {
            let what = match child {
                Some(child) => format!("child {child:?} of connection {name:?}"),
                None => format!("connection {name:?}"),
            };
            format!(
                "{what} is no longer configured, but its SAs ({count}) remain until their next rekey: `ctl terminate --connection {name}` ends them now"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_config::parse;
    use std::path::Path;

    #[test]
    fn a_pool_that_is_nearly_used_up_is_found() {
        let said = |leased| {
            scarce(&Pool {
                size: 20,
                leased,
                ..Pool::default()
            })
        };
        assert_eq!(said(18), None);
        assert!(said(19).unwrap().contains("has 1 of 20 addresses left"));
    }

    #[test]
    fn what_carries_packets_without_being_configured_is_found() {
        let text = "[connections.a.children.x]\n[connections.a.children.y]\n";
        let policy = parse(text, Path::new(".")).unwrap().policy;
        let mut orphans = Orphans::of(&policy);
        for (connection, children) in [
            ("a", vec!["x", "z"]),
            ("b", vec!["x"]),
            ("b", vec![]),
            ("a", vec!["y"]),
        ] {
            orphans.count(connection, children.into_iter());
        }
        let said: Vec<String> = orphans.described().collect();
        assert!(
            said.len() == 2
                && said[0].starts_with("child \"z\" of connection \"a\"")
                && said[1].starts_with("connection \"b\" is no longer configured, but its SAs (2)"),
            "{said:?}"
        );
    }
}
