use super::*;
use evergate_config::parse;
use evergate_ike::{
    policy::{ChildConfig, Connection},
    record::{ChildRecord, Phase},
    samples,
};
use std::path::Path;

fn policy(text: &str) -> Policy {
    parse(text, Path::new(".")).unwrap().policy
}

fn range(first: &str, last: &str) -> TrafficSelector {
    TrafficSelector {
        protocol: 0,
        start_port: 0,
        end_port: u16::MAX,
        start: first.parse().unwrap(),
        end: last.parse().unwrap(),
    }
}

fn text(entries: &[ProtectedPrefix]) -> Vec<String> {
    let shown = |p: &ProtectedPrefix| format!("{}{}", if p.bypass { "!" } else { "" }, p.prefix);
    entries.iter().map(shown).collect()
}

#[test]
fn the_networks_of_an_interface_stay_closed_while_the_policy_changes() {
    let of = |text: &str| Vec::from_iter(policy(text).interfaces.iter().map(spec));
    let routed = of("[interfaces.a]\nroutes = ['10.7.0.0/16']");
    let closed = of("[interfaces.a]\nblackholes = ['10.7.0.0/16']");
    assert_eq!(still_closed(&routed, &[]), closed);
    assert_eq!(still_closed(&routed, &of("[interfaces.a]")), closed);
    assert_eq!(still_closed(&routed, &routed), routed);
}

#[test]
fn another_policy_does_not_open_what_a_child_sa_needs() {
    let p = policy(
        "[connections.a.children.x]\nlocal_ts = ['10.1.0.0/16']\nremote_ts = ['10.0.0.0/8']\n[secrets.s]\nsecret = 'k'",
    );
    let mut inner = TrackerState {
        policy: ProtectedPrefixes::of(&p),
        ..TrackerState::default()
    };
    inner.hold(1, &[range("10.2.0.0", "10.2.0.7")]);
    assert_eq!(text(&inner.all()), ["10.0.0.0/8", "!10.1.0.0/16"]);
    inner.policy = ProtectedPrefixes::default();
    assert_eq!(text(&inner.all()), ["10.2.0.0/29"]);
    assert_eq!(inner.release(1).gone, ["10.2.0.0/29".parse().unwrap()]);
    assert!(inner.all().is_empty() && inner.held.is_empty());
}

#[test]
fn what_child_sas_share_is_protected_until_the_last_goes() {
    let p = policy(
        "[connections.a.children.x]\nlocal_ts = ['10.1.0.0/16']\nremote_ts = ['10.0.0.0/8']\n[secrets.s]\nsecret = 'k'",
    );
    let mut inner = TrackerState {
        policy: ProtectedPrefixes::of(&p),
        ..TrackerState::default()
    };
    let host = range("192.0.2.9", "192.0.2.9");
    assert_eq!(text(&inner.hold(1, &[host, host])), ["192.0.2.9/32"]);
    assert_eq!(text(&inner.hold(1, &[host])), [""; 0], "has it already");
    assert_eq!(text(&inner.hold(2, &[host])), [""; 0], "is protected");
    assert_eq!(
        text(&inner.hold(3, &[range("10.2.0.0", "10.2.0.7")])),
        [""; 0],
        "by the policy"
    );
    // A Child SA wins over an exception as long as it is there.
    let ours = range("10.1.0.0", "10.1.255.255");
    assert_eq!(text(&inner.hold(4, &[ours])), ["10.1.0.0/16"]);
    assert_eq!(
        text(&inner.all()),
        ["10.0.0.0/8", "!10.1.0.0/16", "10.1.0.0/16", "192.0.2.9/32"]
    );
    let released = inner.release(1);
    assert!(released.gone.is_empty() && released.again.is_empty());
    assert_eq!(inner.release(2).gone, ["192.0.2.9/32".parse().unwrap()]);
    let released = inner.release(4);
    assert_eq!(text(&released.again), ["!10.1.0.0/16"]);
    assert!(released.gone.is_empty());
    for spi in 1..5 {
        assert!(inner.release(spi).gone.is_empty(), "is gone already");
    }
    assert!(inner.held.is_empty() && inner.children.is_empty());
}
fn needs_of(all: &[(u64, &[&str])]) -> Needs {
    let nets = |texts: &[&str]| texts.iter().map(|t| t.parse().unwrap()).collect();
    all.iter().map(|(id, t)| (SaId(*id), nets(t))).collect()
}

#[test]
fn what_sas_of_other_members_need_is_protected_here() {
    let p = policy(
        "[connections.a.children.x]\nlocal_ts = ['10.1.0.0/16']\nremote_ts = ['10.0.0.0/8']\n[secrets.s]\nsecret = 'k'",
    );
    let mut inner = TrackerState {
        policy: ProtectedPrefixes::of(&p),
        ..TrackerState::default()
    };
    let dave = "192.0.2.9/32";
    let site = "10.2.0.0/16";
    let (more, _) = inner.update(needs_of(&[(1, &[dave]), (2, &[site])]));
    assert_eq!(text(&more), [dave], "the policy covers the other");
    let (more, released) = inner.update(needs_of(&[(1, &[dave])]));
    assert!(more.is_empty() && released.gone.is_empty(), "as it was");
    // The peer moves, and another takes its old address.
    let (more, released) = inner.update(needs_of(&[(1, &["192.0.2.10/32"]), (3, &[dave])]));
    assert_eq!(text(&more), ["192.0.2.10/32", dave]);
    assert!(released.gone.is_empty());
    // This member serves it by now, and its data plane holds it a little longer.
    inner.hold(7, &[range("192.0.2.9", "192.0.2.9")]);
    let (_, released) = inner.update(needs_of(&[(3, &[])]));
    assert!(released.gone.is_empty());
    assert_eq!(inner.release(7).gone, [dave.parse().unwrap()]);
    // Another policy covers less.
    inner.policy = ProtectedPrefixes::default();
    inner.update_all(needs_of(&[(2, &[site])]));
    assert_eq!(text(&inner.all()), [site]);
    inner.update_all(Vec::new());
    assert!(inner.all().is_empty() && inner.held.is_empty());
}

#[test]
fn a_fixed_address_is_protected_until_it_is_neither_kept_nor_in_use() {
    let mut inner = TrackerState::default();
    let carol = "10.8.0.1/32";
    let (more, _) = inner.update_fixed((1, [carol.parse().unwrap()].into()));
    assert_eq!(text(&more), [carol]);
    inner.update(needs_of(&[(1, &[carol])]));
    assert!(inner.update_all(Vec::new()).1.gone.is_empty());
    let (_, released) = inner.update_fixed((0, BTreeSet::new()));
    assert_eq!(released.gone, [carol.parse().unwrap()]);
}

/// An IKE SA of a connection, with a Child SA for a network.
fn record(id: u64, connection: &str, net: &str) -> (SaId, Option<Arc<Record>>) {
    let child = ChildRecord {
        remote_ts: [TrafficSelector::network(net.parse().unwrap())]
            .into_iter()
            .collect(),
        ..samples::child(256)
    };
    let phase = Phase::Established(Box::new(samples::established(vec![child])));
    let record = Record {
        connection: connection.into(),
        ..samples::record(id, phase)
    };
    (record.id, Some(Arc::new(record)))
}

#[test]
fn a_difference_leads_to_the_same_entries_as_the_whole_policy() {
    let networks = [
        "none",
        "10.0.0.0/8",
        "10.1.0.0/16",
        "10.1.2.0/24",
        "10.2.0.0/16",
        "10.2.0.9/32",
        "10.77.0.11/32",
    ];
    let site = |(name, net): (&str, &str)| {
        let child = ChildConfig {
            local_ts: vec!["10.1.0.0/16".parse().unwrap()],
            remote_ts: vec![net.parse().ok()?],
            ..samples::child_config()
        };
        Some(Connection {
            name: name.to_owned(),
            children: vec![child],
            ..samples::connection()
        })
    };
    let of = |pair: [&str; 2]| {
        ProtectedPrefixes::of(&Policy {
            connections: ["a", "b"].into_iter().zip(pair).filter_map(site).collect(),
            ..Policy::default()
        })
    };
    let policies = Vec::from_iter(networks.iter().flat_map(|a| networks.map(|b| of([a, b]))));
    let sas = vec![
        record(1, "a", "10.2.0.9/32"),
        record(2, "b", "10.1.2.0/25"),
        record(3, "c", "10.2.0.0/16"),
    ];
    let whole = |policy: &ProtectedPrefixes| {
        let mut inner = TrackerState {
            policy: policy.clone(),
            members: ["10.77.0.11/32".parse().unwrap()].into(),
            ..TrackerState::default()
        };
        inner.hold(1, &[range("10.4.0.9", "10.4.0.9")]);
        inner.update_all(needs(policy, sas.clone()));
        inner
    };
    let entries = |all: Vec<ProtectedPrefix>| {
        BTreeMap::from_iter(all.into_iter().map(|p| (p.prefix, p.bypass)))
    };
    let mut differences = 0;
    for former in &policies {
        for now in &policies {
            let Some(change) = former.change_to(now) else {
                continue;
            };
            differences += 1;
            let mut inner = whole(former);
            let mut in_plane = entries(inner.all());
            inner.policy = now.clone();
            let mut changed = sas.clone();
            changed.retain(|(_, r)| {
                change
                    .connections
                    .contains(&*r.as_ref().unwrap().connection)
            });
            let (more, released) = inner.change(&change.prefixes, needs(now, changed));
            in_plane.extend(entries([more, released.again].concat()));
            in_plane.retain(|prefix, _| !released.gone.contains(prefix));
            assert_eq!(in_plane, entries(whole(now).all()), "{change:?}");
        }
    }
    assert!(differences > policies.len().pow(2) / 2);
}

#[test]
fn members_stay_reachable_whatever_is_protected() {
    let p =
        policy("[connections.a.children.x]\nremote_ts = ['0.0.0.0/0']\n[secrets.s]\nsecret = 'k'");
    let member: IpNet = "10.77.0.11/32".parse().unwrap();
    let mut inner = TrackerState {
        policy: ProtectedPrefixes::of(&p),
        members: [member].into(),
        ..TrackerState::default()
    };
    assert_eq!(text(&inner.all()), ["0.0.0.0/0", "!10.77.0.11/32"]);
    let p = policy("[connections.a.children.x]\nremote_ts = ['10.77.0.11']");
    inner.policy = ProtectedPrefixes::of(&p);
    let this = range("10.77.0.11", "10.77.0.11");
    assert!(inner.hold(1, &[this]).is_empty());
    assert_eq!(text(&inner.all()), ["!10.77.0.11/32"]);
    let released = inner.release(1);
    assert!(released.gone.is_empty() && released.again.is_empty());
}
