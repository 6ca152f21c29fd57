//! A peer that speaks IKEv1 is told that we do not, and our operator what to change there.

use anyhow::ensure;
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::libreswan::{self, Libreswan, Release};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};

fn names_the_peer_and_the_remedy(member: &Member) -> Result<()> {
    until(secs(30), "the log has one line about IKEv1", || {
        let log = member.log()?;
        let lines: Vec<&str> = log.lines().filter(|l| l.contains("speaks IKEv1")).collect();
        let parts = ["peer=192.0.2.1:", "version = 2", "keyexchange=ikev2"];
        Ok(lines.len() == 1 && parts.iter().all(|part| lines[0].contains(part)))
    })
}

#[drill]
fn strongswan_gives_up_at_once_and_connects_after_the_advised_change() -> Result<()> {
    let setup = Setup::new(V4).both(|c| c.proposals = vec!["aes256-sha256-modp2048".into()]);
    let duo = Duo::start(&setup)?;
    let (connection, secret) = setup.peer.swanctl();
    for mode in ["version = 1", "version = 1\n aggressive = yes"] {
        let old = connection.replace("version = 2", mode);
        let text = format!("connections {{\n{old}}}\nsecrets {{\n{secret}}}\n");
        duo.peer.load_text(&text)?;
        let said = format!("{:?}", duo.peer.initiate(C1, C1));
        let understood = "received INVALID_MAJOR_VERSION error notify";
        ensure!(said.contains(understood), "{said}");
        until(secs(30), "it gives up", || Ok(duo.peer.sas()?.is_empty()))?;
    }
    names_the_peer_and_the_remedy(&duo.member)?;
    duo.peer.load(std::slice::from_ref(&setup.peer))?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    duo.finish().map(drop)
}

/// Libreswan acts on no notification that is not protected, but names it.
#[drill]
fn libreswan_logs_the_answer() -> Result<()> {
    for (release, version) in [
        (Release::V4, "ikev2=no"),
        (Release::V5, "keyexchange=ikev1"),
    ] {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let lines = ["authby=secret", "left=192.0.2.1", version];
        let setup = libreswan::Setup {
            options: &["dnssec-enable=no", "ikev1-policy=accept"],
            ..libreswan::Setup::new(release, &lines)
        };
        let peer = Libreswan::start(&lab, &setup)?;
        let member = Member::start(&lab, "gw", &[Connection::peer(1, V4).mirrored()], &[])?;
        peer.whack("--initiate")?;
        peer.logs("informational payload INVALID_MAJOR_VERSION", 1)?;
        names_the_peer_and_the_remedy(&member)?;
        drop((peer, member));
        lab.passed();
    }
    Ok(())
}
