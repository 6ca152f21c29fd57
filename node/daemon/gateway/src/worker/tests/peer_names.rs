//! Peers that only the host names in their connections tell apart.

use super::{
    lab::{A, B, Host, config},
    net::Net,
    up,
};
use crate::service::peer_names::recognize;
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

const ELSEWHERE: &str = "198.51.100.1";

/// A gateway whose connections `c0`, `c1` and so on take any identity, from these addresses.
async fn gateway(net: &Arc<Net>, peers: &[&str], hosts: [(&str, &str); 2]) -> Host {
    let connections = peers.iter().enumerate().map(|(n, peer)| {
        format!(
            "[connections.c{n}]\nremote_addrs = ['{peer}']\nlocal.id = 'b.test'\n\
             proposals = ['aes256gcm16-prfsha256-x25519']\nchildren.x = {{}}\n"
        )
    });
    let text = Vec::from_iter(connections).concat() + "[secrets.s]\nsecret = 'secret'\n";
    let host = Host::start(net, B, &text).await;
    set_hosts(&host, hosts);
    host
}

fn set_hosts(host: &Host, hosts: [(&str, &str); 2]) {
    let hosts = hosts.map(|(name, address)| (name.to_owned(), address.parse().unwrap()));
    *host.rules.hosts.lock() = hosts.into();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_gets_the_connection_that_has_its_address() {
    for (peers, expected) in [
        (&["there.test", "here.test"][..], "c1"),
        (&["here.test", "there.test"], "c0"),
        (&["unknown.test", "there.test", "here.test"], "c2"),
        (&["there.test", A], "c1"),
        // A name may lag behind the address, so it keeps nobody out.
        (&["there.test", "unknown.test"], "c0"),
        (&["there.test", "192.0.2.0/24", "here.test"], "c0"),
        (&["192.0.2.0/24", "here.test"], "c0"),
    ] {
        let net = Arc::new(Net::default());
        let a = Host::start(&net, A, &config(A, B, "")).await;
        let b = gateway(&net, peers, [("here.test", A), ("there.test", ELSEWHERE)]).await;
        up(&a).await.unwrap();
        assert_eq!(b.established()[0].connection, expected, "{peers:?}");
    }
}

#[tokio::test]
async fn names_are_followed_at_a_bounded_rate_and_outlast_a_failure_of_dns() {
    let net = Arc::new(Net::default());
    let names = ["one.test", "two.test"];
    let b = gateway(&net, &names, [(names[0], ELSEWHERE), (names[1], A)]).await;
    let ask = || {
        let connections = vec!["c0".to_owned(), "c1".to_owned()];
        recognize(Arc::clone(&b.service), A.parse().unwrap(), connections)
    };
    let lookups = || b.rules.lookups.lock().len();
    for _ in 0..100 {
        assert_eq!(ask().await.as_deref(), Some("c1"));
    }
    assert!(lookups() < 10);

    let follows = async {
        set_hosts(&b, [(names[0], A), (names[1], ELSEWHERE)]);
        while ask().await.as_deref() != Some("c0") {
            sleep(Duration::from_millis(50)).await;
        }
        b.rules.hosts.lock().clear();
        let before = lookups();
        while lookups() == before {
            assert_eq!(ask().await.as_deref(), Some("c0"));
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(20), follows).await.unwrap();
}
