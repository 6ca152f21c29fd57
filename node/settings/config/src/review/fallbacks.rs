//! Finds connections whose peers, once they lose access to the connection, match a later connection
//! with more networks. The cluster suspends such a local user. It cannot suspend peers of which it
//! has no list.

use super::connections::{contain, contains_id};
use evergate_ike::{
    identity::IdPattern,
    policy::{Connection, EapServer, Policy},
};

fn groups(connection: &Connection) -> &[String] {
    connection.remote_eap().map_or(&[], |eap| &eap.groups)
}

/// Whether `next` takes the peers of `lost` in any group, and gives them other networks.
fn widens(lost: &Connection, next: &Connection) -> bool {
    let logins = lost.remote_eap().zip(next.remote_eap());
    !matches!(next.remote_id, IdPattern::Exact(_))
        && groups(next).is_empty()
        && contains_id(&next.remote_id, &lost.remote_id)
        && logins.is_none_or(|(lost, next)| contains_id(&next.id, &lost.id))
        && contain(&next.local_addrs, &lost.local_addrs)
        && contain(&next.remote_addrs, &lost.remote_addrs)
        && next.local_id == lost.local_id
        && next.has_trust_of(lost)
        && !lost.has_networks_of(next)
}

/// The later connections that take the peers of `lost`, and give them other networks.
fn fallbacks<'a>(policy: &'a Policy, lost: &'a Connection) -> impl Iterator<Item = &'a Connection> {
    let all = &policy.connections;
    let rivals = all.for_peers_of(lost);
    rivals.filter(|next| widens(lost, next) && all.precedes(&lost.name, &next.name))
}

/// The connections for groups of a RADIUS server, each with a later one that gives other networks
/// to a user who loses the group. That happens at the server, unseen by the cluster.
pub fn radius_fallbacks(policy: &Policy) -> impl Iterator<Item = (&Connection, &Connection)> {
    let has_radius_groups = |connection: &&Connection| {
        let server = connection.remote_eap().map(|eap| &eap.server);
        matches!(server, Some(EapServer::Radius(_))) && !groups(connection).is_empty()
    };
    let confining = policy.connections.logins().filter(has_radius_groups);
    confining.filter_map(|lost| Some((lost, fallbacks(policy, lost).next()?)))
}

/// Warnings about the connections that a change removes, or takes a group, identities or the access
/// rules from.
pub fn widenings(before: &Policy, after: &Policy) -> Vec<String> {
    let kept = &after.connections;
    let mut all = Vec::new();
    for lost in before.connections.difference(kept).old {
        if lost.access_rules && kept.get(&lost.name).is_some_and(|now| !now.access_rules) {
            all.push(format!(
                "warning: connection {:?} no longer has access_rules: its users reach all of local_ts, and devices of the portal cannot log in",
                lost.name
            ));
        }
        let keeps_peers = |now: &Connection| {
            let logins = now.remote_eap().zip(lost.remote_eap());
            (groups(now).is_empty() || groups(lost).iter().all(|g| groups(now).contains(g)))
                && contains_id(&now.remote_id, &lost.remote_id)
                && logins.is_none_or(|(now, lost)| contains_id(&now.id, &lost.id))
        };
        if kept.get(&lost.name).is_some_and(keeps_peers) {
            continue;
        }
        if let Some(next) = fallbacks(before, lost).find(|c| kept.get(&c.name).is_some()) {
            all.push(format!(
                "warning: peers that lose connection {:?} match connection {:?}, which has other networks; only local users are suspended",
                lost.name, next.name
            ));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse;

    #[test]
    fn a_fall_to_more_networks_is_pointed_out() {
        let policy = |text: &str| {
            let server = "[radius.r]\nservers = ['192.0.2.5']\nsecret = 'a secret of some length'";
            let config = parse(&format!("{server}\n{text}"), ".".as_ref());
            config.unwrap().policy
        };
        let connection = |name: &str, groups: &str, network: &str| {
            format!(
                "[connections.{name}]\nremote = {{ auth = 'eap-radius'{groups} }}\n\
                 children.a.local_ts = ['{network}']\n"
            )
        };
        let general = connection("all", "", "10.1.0.0/16");
        for (network, warnings) in [("10.1.3.0/24", 1), ("10.0.0.0/8", 0)] {
            let both = policy(&(connection("some", ", groups = ['g']", network) + &general));
            assert_eq!(radius_fallbacks(&both).count(), warnings);
            assert_eq!(widenings(&both, &policy(&general)).len(), warnings);
            let one = connection("some", ", groups = ['g'], eap_id = 'carol'", network) + &general;
            assert_eq!(widenings(&both, &policy(&one)).len(), warnings);
            assert!(widenings(&both, &both).is_empty());
        }
    }
}
