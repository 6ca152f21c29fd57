//! A post-quantum pre-shared key in IKE_INTERMEDIATE (RFC 9867) with Libreswan 5.2, and the active
//! member dies in that exchange.

use evergate_cluster_tests::cluster::Pace;
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::libreswan::{Libreswan, Release, Setup};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};

const LINES: [&str; 7] = [
    "authby=secret",
    "left=192.0.2.1",
    "leftsubnet=10.10.1.0/24",
    "rightsubnet=10.10.2.0/24",
    "ike=aes_gcm256-sha2_384;dh31",
    "intermediate=yes",
    "ppk=insist",
];

/// Moves the gateway to a member that dies once it has committed an IKE_INTERMEDIATE message, and
/// before it has sent it.
fn armed(crowd: &mut Crowd) -> Result<usize> {
    let dying = (crowd.active()? + 1) % crowd.members.len();
    let point = ("EVERGATE_FAILPOINT", "after-commit:IKE_INTERMEDIATE:1");
    crowd.members[dying].stop()?;
    crowd.members[dying].start_again(&[point])?;
    let name = format!("m{}", dying + 1);
    until(secs(60), "the gateway moves", || {
        if crowd.active()? == dying {
            return Ok(true);
        }
        crowd.members[dying].ctl(&["move", &crowd.gateway, &name])?;
        Ok(false)
    })?;
    Ok(dying)
}

/// `role` is that of Libreswan.
fn a_successor_finishes(role: &str) -> Result<()> {
    let mut crowd = Crowd::start(Pace::Patient, |c| {
        *c = Connection::peer(1, V4);
        c.local_ts = vec!["10.10.1.0/24".into()];
        c.remote_ts = vec!["10.10.2.0/24".into()];
        c.ppk = Some(true);
        c.limits = "half_open_timeout = '5m'".into();
    })?;
    crowd.lab.ip("peer1", "route add default via 192.0.2.2")?;
    let peer = Libreswan::start(&crowd.lab, &Setup::new(Release::V5, &LINES))?;
    let dying = armed(&mut crowd)?;
    if role == "initiator" {
        peer.whack("--initiate")?;
    } else {
        let _dies_with_the_member = crowd.members[dying].initiate(C1, C1);
    }
    crowd.members[dying].wait_for_failpoint()?;
    let successor = crowd.active()?;
    let successor = &crowd.members[successor];
    // Its serial number shows that the IKE SA is the first: nobody has started over.
    peer.logs(&format!("#1: PPK used in IKE_INTERMEDIATE as {role}"), 1)?;
    peer.logs(&format!("#1: {role} established IKE SA"), 1)?;
    let first = peer.agrees(successor, 1, |_| true)?;
    successor.rekey_ike(C1)?;
    peer.agrees(successor, 1, |now| now.ike != first.ike)?;
    drop(peer);
    crowd.lab.passed();
    Ok(())
}

#[drill]
fn a_successor_answers_libreswans_offer() -> Result<()> {
    a_successor_finishes("initiator")
}

#[drill]
fn a_successor_makes_our_offer_to_libreswan() -> Result<()> {
    a_successor_finishes("responder")
}
