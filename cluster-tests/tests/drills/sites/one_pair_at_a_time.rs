//! A peer that takes one pair of networks for each Child SA: here strongSwan with a child for IPv4
//! and one for IPv6, where the member has one for both.

use crate::ike::establish::both_families;
use anyhow::ensure;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::invariant::refused;
use evergate_cluster_tests::lab::{Family::V4, inside};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};

fn split_peer(action: &str) -> Setup {
    let mut setup = Setup::new(V4);
    setup.peer.split = true;
    setup.gateway.actions = format!("start_action = \"{action}\"");
    setup
}

#[drill]
fn all_pairs_come_up_and_stay_up() -> Result<()> {
    let duo = Duo::start(&split_peer("start"))?;
    let first = duo.agree_on(2, |now| now.child.len() == 2)?;
    both_families(&duo)?;
    duo.member.initiate(C1, C1)?;
    duo.keeps(&first)?;
    duo.member.reauthenticate(C1)?;
    let second = duo.agree_on(2, |now| {
        now.child.len() == 2 && now.child.is_disjoint(&first.child)
    })?;
    duo.peer.terminate_child("c1-v6")?;
    duo.agree_on(2, |now| now.child.len() == 2 && now.child != second.child)?;
    both_families(&duo)?;
    duo.finish().map(drop)
}

#[drill]
fn a_packet_gets_its_own_pair_first() -> Result<()> {
    let duo = Duo::start(&split_peer("trap"))?;
    until(secs(30), "an answer over IPv6", || {
        let ping = ["ping", "-c", "1", "-W", "1", &inside(1)[1]];
        duo.lab.exec("host", &ping).map(|_| true)
    })?;
    duo.agree(2)?;
    let log = duo.peer.log()?;
    ensure!(log.contains("CHILD_SA c1-v6{1} established"), "{log}");
    duo.finish().map(drop)
}

#[drill]
fn what_the_peer_lacks_is_named() -> Result<()> {
    let mut setup = split_peer("start");
    setup.gateway.remote_ts.push("10.11.1.0/24".into());
    let duo = Duo::start(&setup)?;
    let up = duo.agree_on(2, |now| now.child.len() == 2)?;
    let missing = "child \"c1\" has no Child SA for 10.10.2.0/24 to 10.11.1.0/24";
    until(secs(60), "log and doctor say what is missing", || {
        let doctor = duo.member.ctl(&["doctor"]);
        let doctor = doctor.unwrap_or_else(|said| said.to_string());
        Ok(doctor.contains(missing) && duo.member.log()?.contains(missing))
    })?;
    let refusal = refused(duo.member.initiate(C1, C1))?.to_string();
    ensure!(refusal.contains(missing), "{refusal}");
    duo.keeps(&up)?;
    duo.finish().map(drop)
}
