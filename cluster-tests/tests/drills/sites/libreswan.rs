//! Libreswan 4.10 and 5.2 as peers. Both ends have their defaults wherever a drill says nothing.

mod impaired;

use anyhow::ensure;
use evergate_cluster_tests::connection::{Auth, Connection};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Family::V4, Lab, PROTECTED, inside};
use evergate_cluster_tests::libreswan::{Libreswan, Release, Setup};
use evergate_cluster_tests::member::{Member, Pool};
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::{Result, millis, secs, until};

const RELEASES: [Release; 2] = [Release::V4, Release::V5];

const SITE: [&str; 4] = [
    "authby=secret",
    "left=192.0.2.1",
    "leftsubnet=10.10.1.0/24",
    "rightsubnet=10.10.2.0/24",
];

/// Two networks on each side, which Libreswan turns into a connection for each pair.
const PAIRS: [&str; 4] = [
    "authby=secret",
    "left=192.0.2.1",
    "leftsubnets={10.10.1.0/24,10.11.1.0/24}",
    "rightsubnets={10.11.2.0/24,10.10.2.0/24}",
];

/// A member and pluto. Fields are in drop order.
struct Ends {
    peer: Libreswan,
    member: Member,
    lab: Lab,
}

/// The gateway's side of [`SITE`].
fn site() -> Connection {
    let mut connection = Connection::peer(1, V4).mirrored();
    connection.by_default = true;
    connection.local_ts = vec!["10.10.2.0/24".into()];
    connection.remote_ts = vec!["10.10.1.0/24".into()];
    connection
}

impl Ends {
    fn start(setup: &Setup<'_>, connection: Connection, pools: &[Pool]) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        lab.ip("peer1", "route add default via 192.0.2.2")?;
        let peer = Libreswan::start(&lab, setup)?;
        let member = Member::start(&lab, "gw", &[connection], pools)?;
        Ok(Self { peer, member, lab })
    }

    fn agree(&self, children: usize, so: impl Fn(&Spis) -> bool) -> Result<Spis> {
        self.peer.agrees(&self.member, children, so)
    }

    /// Each end rekeys the Child SA and the IKE SA, and `works` after each.
    fn rekey_all(&self, works: impl Fn() -> Result<()>) -> Result<()> {
        let steps: [(&dyn Fn() -> Result<()>, bool); 4] = [
            (&|| self.member.rekey_child(C1), false),
            (&|| self.peer.rekey_child(), false),
            (&|| self.member.rekey_ike(C1), true),
            (&|| self.peer.whack("--rekey-ike"), true),
        ];
        let mut before = self.agree(1, |_| true)?;
        for (step, is_ike) in steps {
            step()?;
            before = self.agree(1, |now| {
                (now.ike != before.ike, now.child != before.child) == (is_ike, !is_ike)
            })?;
            works()?;
        }
        Ok(())
    }

    /// Checks that the member has logged no failure.
    fn finish(mut self) -> Result<()> {
        let log = self.member.log()?;
        ensure!(!log.contains("event=\"negotiation-failed\""), "{log}");
        self.lab.passed();
        Ok(())
    }
}

#[drill]
fn defaults_last_through_all_rekeys_when_libreswan_begins() -> Result<()> {
    for release in RELEASES {
        let ends = Ends::start(&Setup::new(release, &SITE), site(), &[])?;
        ends.peer.whack("--initiate")?;
        ends.rekey_all(|| Ok(()))?;
        ends.finish()?;
    }
    Ok(())
}

#[drill]
fn defaults_last_through_all_rekeys_when_the_member_begins() -> Result<()> {
    for release in RELEASES {
        let ends = Ends::start(&Setup::new(release, &SITE), site(), &[])?;
        ends.member.initiate(C1, C1)?;
        ends.rekey_all(|| Ok(()))?;
        let before = ends.agree(1, |_| true)?;
        ends.member.reauthenticate(C1)?;
        ends.agree(1, |now| now.ike != before.ike && now.child != before.child)?;
        ends.finish()?;
    }
    Ok(())
}

#[drill(everything, guest)]
fn defaults_carry_traffic_after_each_rekey() -> Result<()> {
    for release in RELEASES {
        let setup = Setup {
            has_esp: true,
            ..Setup::new(release, &SITE)
        };
        let ends = Ends::start(&setup, site(), &[])?;
        match release {
            Release::V4 => ends.member.initiate(C1, C1)?,
            Release::V5 => ends.peer.whack("--initiate")?,
        }
        ends.rekey_all(|| {
            let [there, _] = inside(1);
            let a = ("peer1", &there[..]);
            let b = ("host", PROTECTED[0]);
            Flow::start(&ends.lab, a, b, millis(20), 200)?.runs(10, secs(20))
        })?;
        ends.finish()?;
    }
    Ok(())
}

/// Libreswan returns COOKIE2 only if the request has NAT detection notifies, too.
#[drill]
fn a_road_warrior_that_moves_keeps_its_tunnel() -> Result<()> {
    let lines = [
        "authby=secret",
        "left=%defaultroute",
        "leftsubnet=0.0.0.0/0",
        "leftmodecfgclient=yes",
        "narrowing=yes",
        "mobike=yes",
        "rightsubnet=10.10.2.0/24",
    ];
    let mut connection = site();
    (connection.by_default, connection.mobike) = (false, true);
    (connection.remote, connection.remote_ts) = ("0.0.0.0/0".into(), Vec::new());
    (connection.proposals, connection.esp) = (vec!["default".into()], vec!["default".into()]);
    connection.pools = vec!["people".into()];
    let pools = [Pool {
        name: "people".into(),
        addrs: "10.99.0.0/24".into(),
        dns: Vec::new(),
    }];
    for release in RELEASES {
        let ends = Ends::start(&Setup::new(release, &lines), connection.clone(), &pools)?;
        ends.peer.whack("--initiate")?;
        let before = ends.agree(1, |_| true)?;
        let lab = &ends.lab;
        lab.sysctl("peer1", &["net.ipv4.conf.up0.promote_secondaries=1"])?;
        lab.ip("peer1", "addr add 192.0.2.12/24 dev up0")?;
        lab.ip("peer1", "addr del 192.0.2.1/24 dev up0")?;
        lab.ip("peer1", "route replace default via 192.0.2.2")?;
        ends.peer.logs("MOBIKE response: updating IPsec SA", 1)?;
        // The rekey waits for the check of the new address.
        ends.member.rekey_child(C1)?;
        ends.agree(1, |now| now.ike == before.ike)?;
        ensure!(ends.member.ctl(&["sas"])?.contains("192.0.2.12:"));
        ends.finish()?;
    }
    Ok(())
}

/// Without `rightca`, Libreswan sends no CERTREQ.
#[drill]
fn our_certificate_reaches_a_peer_that_does_not_ask_for_it() -> Result<()> {
    let pki = Pki::new("root", Key::Rsa)?;
    let theirs = pki.issue("peer1.test", Key::Rsa)?;
    let mut connection = site();
    connection.local_auth = Auth::pubkey(pki.issue("gw.test", Key::Rsa)?);
    connection.remote_auth = Auth::pubkey(theirs.clone());
    let own = ["leftcert=own", "leftsendcert=always", "sendca=issuer"];
    let lines = [&own[..], &SITE[1..]].concat();
    for release in RELEASES {
        let setup = Setup {
            certificate: Some(&theirs),
            ..Setup::new(release, &lines)
        };
        let ends = Ends::start(&setup, connection.clone(), &[])?;
        ends.peer.whack("--initiate")?;
        ends.agree(1, |_| true)?;
        ends.finish()?;
    }
    Ok(())
}

#[drill]
fn each_pair_of_networks_gets_a_child_sa_of_its_own() -> Result<()> {
    for (release, action) in RELEASES
        .into_iter()
        .flat_map(|r| [(r, "start"), (r, "trap")])
    {
        let mut connection = site();
        connection.local_ts.insert(0, "10.11.2.0/24".into());
        connection.remote_ts.push("10.11.1.0/24".into());
        connection.tables = format!("start_action = \"{action}\"\n");
        let ends = Ends::start(&Setup::new(release, &PAIRS), connection, &[])?;
        until(secs(60), "a packet of the last pair has asked", || {
            let ping = ["ping", "-c", "1", "-W", "0.1", "10.11.1.1"];
            let _unanswered = ends.lab.exec("host", &ping);
            Ok(!Spis::of(&ends.member.sas()?).child.is_empty())
        })?;
        let first = ends.agree(4, |_| true)?;
        ends.member.initiate(C1, C1)?;
        for (spi, _) in &first.child {
            ends.member.ctl(&["rekey", "--child", &spi.to_string()])?;
        }
        ends.agree(4, |now| now.child.is_disjoint(&first.child))?;
        let children = ends.member.sas()?.into_iter().flat_map(|sa| sa.children);
        let live = children.filter(|child| child.installed);
        let mut pairs: Vec<_> = live.map(|c| (c.local_ts, c.remote_ts)).collect();
        pairs.sort();
        pairs.dedup();
        ensure!(pairs.len() == 4, "{pairs:?}");
        ends.finish()?;
    }
    Ok(())
}

#[drill]
fn the_member_calls_a_libreswan_that_announces_ike_intermediate() -> Result<()> {
    let lines = [&SITE[..], &["intermediate=yes"]].concat();
    for release in RELEASES {
        let ends = Ends::start(&Setup::new(release, &lines), site(), &[])?;
        ends.member.initiate(C1, C1)?;
        ends.agree(1, |_| true)?;
        ends.finish()?;
    }
    Ok(())
}
