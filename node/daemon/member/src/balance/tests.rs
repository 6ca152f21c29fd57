//! Tests of the selection of candidate gateways.

use super::*;
use evergate_ike::policy::GatewayConfig;
use evergate_model::{Endpoints, UnixMillis};
use evergate_state::{Command, Entry};

/// Three gateways, of which the connection uses the first two.
fn policy() -> Policy {
    let text = "[connections.c]\nlocal_addrs = ['192.0.2.0/24', '2001:db8::/64']\n\
                [connections.c.children.net]\n[secrets.s]\nsecret = 'long enough to be a secret'";
    let mut policy = evergate_config::parse(text, ".".as_ref()).unwrap().policy;
    let outer = [
        &["192.0.2.2/24", "2001:db8::2/64"][..],
        &["192.0.2.3/24"],
        &["198.51.100.4/24"],
    ];
    policy
        .gateways
        .extend((0..).zip(outer).map(|(n, outer)| GatewayConfig {
            id: GatewayId(n),
            name: format!("g{n}"),
            outer: outer.iter().map(|net| net.parse().unwrap()).collect(),
            inner: Vec::new(),
            forwarded: None,
            hook: None,
            shared: false,
        }));
    policy
}

#[test]
fn an_address_fits_the_peers_family_and_connection() {
    let policy = policy();
    let addresses = |from: &str| {
        let connection = &policy.connections[0];
        let peer = from.parse().unwrap();
        let all = policy
            .gateways
            .iter()
            .filter_map(|g| policy.address_for(g.id, connection, peer));
        all.map(|address| address.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(addresses("203.0.113.1"), ["192.0.2.2", "192.0.2.3"]);
    assert_eq!(addresses("2001:db8:1::1"), ["2001:db8::2"]);
}

#[test]
fn a_gateway_is_open_while_a_current_owner_wants_it() {
    let mut state = State::new();
    let mut open_after = |commands| {
        state.apply(&Entry {
            at: UnixMillis(0),
            commands,
        });
        let all = owners(&state).into_iter().flat_map(|m| m.gateways);
        all.filter(|g| g.is_open)
            .map(|g| g.id.0)
            .collect::<Vec<_>>()
    };
    let register = |member: &str, incarnation| Command::RegisterMember {
        member: member.into(),
        incarnation,
    };
    let mut start = vec![Command::unguarded_policy(0, Arc::new(policy()))];
    for (n, member) in (0..).zip(["a", "b", "c"]) {
        start.push(register(member, 1));
        start.push(Command::AssignGateway {
            gateway: GatewayId(n),
            member: member.into(),
            incarnation: 1,
            expected_epoch: 0,
        });
    }
    assert_eq!(open_after(start), [0, 1, 2]);
    assert_eq!(open_after(vec![register("a", 2)]), [1, 2]);
    let drain = Command::SetDraining {
        member: "b".into(),
        draining: true,
    };
    assert_eq!(open_after(vec![drain]), [2]);
    let release = Command::ReleaseGateway {
        gateway: GatewayId(2),
        epoch: 1,
    };
    assert!(open_after(vec![release]).is_empty());
}

#[test]
fn a_gateway_may_have_its_own_copy_of_the_connection() {
    for (remote_id, fits) in [("%any", true), ("somebody.else", false)] {
        let mut policy = policy();
        let mut copy = policy.connections[0].clone();
        copy.local_addrs = vec!["198.51.100.4/32".parse().unwrap()];
        copy.remote_id = remote_id.parse().unwrap();
        policy.connections.push(copy);
        let connection = &policy.connections[0];
        let peer = "203.0.113.1".parse().unwrap();
        assert_eq!(
            policy.address_for(GatewayId(2), connection, peer).is_some(),
            fits
        );
    }
}

#[test]
fn a_peer_is_identified_first_if_another_gateway_lacks_one_of_its_connections() {
    let [local, remote] = ["192.0.2.2:500", "203.0.113.1:500"].map(|a| a.parse().unwrap());
    let mut policy = policy();
    policy.connections[0].redirect = RedirectPolicy::Load;
    for (at, waits) in [("192.0.2.2/32", true), ("192.0.2.3/32", false)] {
        let mut other = policy.connections[0].clone();
        other.remote_id = "somebody.else".parse().unwrap();
        other.local_addrs = vec![at.parse().unwrap()];
        policy.connections.push(other);
        assert_eq!(
            policy.serves_by_identity(Endpoints::udp(local, remote)),
            waits
        );
    }
}
