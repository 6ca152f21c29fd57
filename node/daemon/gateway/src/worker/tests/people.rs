//! Peers that log in.

use super::{
    lab::{A, B, Host, config, until},
    net::Net,
    *,
};
use crate::worker::tombstones::MAX_TOMBSTONES;
use std::sync::atomic::Ordering;

#[tokio::test]
async fn an_address_outside_every_pool_has_no_tunnel_before_its_rules() {
    let net = Arc::new(Net::default());
    let dynamic = |text: String, side: &str| text.replace(&format!("{side}_ts = ['{A}']"), "");
    let login = "vips = ['0.0.0.0']\nlocal.auth = 'eap-mschapv2'\nlocal.password = 'right'";
    let a = Host::start(&net, A, &dynamic(config(A, B, login), "local")).await;
    let people = "pools = ['p']\nremote.auth = 'eap-mschapv2'\n\
                  [pools.p]\naddrs = '10.9.0.0/24'\nclient_to_client = false\n\
                  [users.'a.test']\npassword = 'right'\naddresses = ['10.8.0.7']";
    let b = Host::start(&net, B, &dynamic(config(B, A, people), "remote")).await;
    let make_rules = async {
        let are_awaited = || b.rules.are_awaited.load(Ordering::Relaxed);
        until("the gateway waits for its rules", are_awaited).await;
        assert_eq!(
            b.established()[0].peer_vips(),
            [IpAddr::from([10, 8, 0, 7])]
        );
        assert!(b.sending().is_empty() && a.established().is_empty());
        b.rules.made.cancel();
    };
    tokio::join!(up(&a), make_rules).0.unwrap();
    agree(&a, &b).await;
    // Only the end that gave the address holds its peer's ICMP errors to it.
    for (host, has_client) in [(&a, false), (&b, true)] {
        let children = host.plane.children.lock();
        assert!(children.values().all(|c| c.peer_is_client == has_client));
    }
}

#[tokio::test]
async fn a_peer_that_comes_and_goes_in_a_loop_leaves_a_bounded_number_of_records() {
    let (_net, a, b) = pair_with("x25519").await;
    let limit = b.service.workers.count() * MAX_TOMBSTONES;
    for _ in 0..limit + 20 {
        up(&a).await.unwrap();
        down(&a).await;
    }
    let records = || b.service.parts.log.read(|state| state.sas().len());
    until("the oldest are gone", || records() <= limit).await;
    assert!(records() >= MAX_TOMBSTONES);
}

#[tokio::test]
async fn a_child_sa_is_installed_with_the_rights_of_its_principal() {
    use evergate_model::rights::{Payload, UDP, Way};
    for (setting, has_the_group) in [("", false), ("local_users = true", true)] {
        let net = Arc::new(Net::default());
        let dynamic = |text: String, side: &str| text.replace(&format!("{side}_ts = ['{A}']"), "");
        let client = config(A, B, "vips = ['0.0.0.0']");
        let a = Host::start(&net, A, &dynamic(client, "local")).await;
        let ruled = format!(
            "pools = ['p']\naccess_rules = true\nroute_all = true\n{setting}\n\
             [pools.p]\naddrs = '10.9.0.0/24'\n\
             [users.'a.test']\npassword = 'unused'\ngroups = ['admins']\n\
             [access.servers]\ngroups = ['admins']\nto = ['{B}']"
        );
        let b = Host::start(&net, B, &dynamic(config(B, A, &ruled), "remote")).await;
        up(&a).await.unwrap();
        agree(&a, &b).await;
        let children = b.plane.children.lock();
        let rights = children.values().next().unwrap().rights.as_ref().unwrap();
        let passes = rights.allow(
            Way::FromClient,
            B.parse().unwrap(),
            UDP,
            Payload::Start(&[1; 8]),
        );
        assert_eq!(passes, has_the_group);
    }
}
