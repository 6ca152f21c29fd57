//! Clients with virtual addresses are redirected, in a cluster that is set up as the manual
//! advises.

use super::laptop::{LOCAL, Laptop, USERS, apply, ctl, policy};
use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::libreswan::{Libreswan, Release, Setup};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};

/// A pool for each gateway, and how their addresses begin.
const OWN_POOLS: &str = "[pools.a]\naddrs = '10.99.1.0/24'\ngateway = 'g1'\n\
                         [pools.b]\naddrs = '10.99.2.0/24'\ngateway = 'g2'\n";
const AT_G1: &str = "10.99.1.";
const AT_G2: &str = "10.99.2.";

/// Pools for both gateways, on the protected link.
const SHARED_POOLS: &str = "[pools.a]\naddrs = '10.10.2.128/26'\nproxy_arp = true\n\
                            [pools.b]\naddrs = '10.10.2.192/27'\nproxy_arp = true\n";

/// A connection for other identities, beside which only a login tells where a peer belongs.
const OTHERS: &str = "[connections.others]\nremote.id = '*.example'\n";

/// Two gateways, to each of which the protected network routes its pool.
fn cluster() -> Result<Trio> {
    let mut gateways = Gateway::several(2);
    gateways[1].inner = vec!["10.10.2.2/24".into()];
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &gateways, |_| {})?;
    trio.peer.process().kill9()?;
    trio.lab
        .ip("host", "route add 10.99.2.0/24 via 10.10.2.2")?;
    Ok(trio)
}

#[drill]
fn strongswan_keeps_a_working_tunnel_in_every_way() -> Result<()> {
    let mut trio = cluster()?;
    let laptops = [
        Laptop::of(&mut trio.lab, 3, Esp::InUdp, "carol")?,
        Laptop::of(&mut trio.lab, 4, Esp::Plain, "dave")?,
    ];
    let set = |lines: &str, tables: &str| {
        let people = policy(&format!("{LOCAL}\npools = ['a', 'b']\n{lines}"));
        apply(&trio.members, &format!("{people}{USERS}{tables}"))
    };
    let work = |prefix: &str| -> Result<Vec<String>> {
        laptops.iter().map(|l| l.works(&trio.lab, prefix)).collect()
    };
    let reconnect = |laptops: &[Laptop]| {
        for laptop in laptops {
            drop(laptop.charon.terminate("home"));
            laptop.connect();
        }
    };
    let both_leave = |line: &str| -> Result<()> {
        let report = ctl(&trio.members[0], line)?;
        ensure!(have_left(&report) == 2, "{line}: {report}");
        Ok(())
    };
    set("", OWN_POOLS)?;
    reconnect(&laptops);
    let first = work(AT_G1)?;
    both_leave("redirect --gateway g1 --to g2 --wait 30s")?;
    work(AT_G2)?;
    both_leave("drain --redirect --gateway g2")?;
    assert_eq!(work(AT_G1)?, first, "who comes back has the same address");
    ctl(&trio.members[0], "drain --redirect --gateway g2 --undo")?;

    // In IKE_SA_INIT, and after the login.
    for others in ["", OTHERS] {
        set("redirect = 'g2'", &format!("{OWN_POOLS}{others}"))?;
        reconnect(&laptops);
        work(AT_G2)?;
    }
    // strongSwan 5.9 cannot follow in IKE_AUTH.
    set(
        "redirect = 'g2'\nredirect_in_auth = true",
        &format!("{OWN_POOLS}{OTHERS}"),
    )?;
    reconnect(&laptops[1..]);
    work(AT_G2)?;
    set("redirect = 'load'", OWN_POOLS)?;
    reconnect(&laptops);
    work("10.99.")?;

    set("", SHARED_POOLS)?;
    reconnect(&laptops);
    let before = work("10.10.2.")?;
    both_leave("redirect --gateway g1 --to g2")?;
    assert_eq!(work("10.10.2.")?, before);
    trio.lab.passed();
    Ok(())
}

#[drill]
fn libreswan_has_a_child_sa_for_its_new_address() -> Result<()> {
    let mut trio = cluster()?;
    let people = policy("pools = ['a', 'b']").replace("remote.eap_id = '%any'\n", "");
    apply(&trio.members, &format!("{people}{OWN_POOLS}"))?;
    let lines = "authby=secret left=192.0.2.1 leftsubnet=0.0.0.0/0 leftmodecfgclient=yes \
                 narrowing=yes rightsubnet=10.10.2.0/24 accept-redirect=yes";
    let lines: Vec<&str> = lines.split(' ').collect();
    let shipped = Setup {
        options: &[],
        ..Setup::new(Release::V5, &lines)
    };
    let client = Libreswan::start(&trio.lab, &shipped)?;
    let member = &trio.members[0];
    let is_at = |prefix: &str| {
        until(secs(30), prefix, || {
            let mut children = member.sas()?.into_iter().flat_map(|sa| sa.children);
            Ok(children.any(|child| child.remote_ts.concat().starts_with(prefix)))
        })?;
        client.agrees(member, 1, |_| true)
    };
    client.whack("--initiate")?;
    is_at(AT_G1)?;
    let report = ctl(member, "redirect --gateway g1 --to g2")?;
    ensure!(have_left(&report) == 1, "{report}");
    let before = is_at(AT_G2)?;
    // It answers our rekey with its old address, and then asks for a Child SA itself.
    drop(member.rekey_child("net"));
    client.agrees(member, 1, |now| now.child != before.child)?;
    is_at(AT_G2)?;
    trio.lab.passed();
    Ok(())
}

fn have_left(report: &serde_json::Value) -> usize {
    let peers = report.as_array().into_iter().flatten();
    peers
        .filter(|peer| peer["outcome"] == "REDIRECT_OUTCOME_LEFT")
        .count()
}
