//! Connections that the member starts: on traffic, again when they ended, at another address, and
//! by name.

use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::{Family::V4, Lab, PROTECTED, inside};
use evergate_cluster_tests::member::{HOSTS, Member};
use evergate_cluster_tests::outage;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::StrongSwan;
use evergate_cluster_tests::{Result, secs, until};

fn up(duo: &Duo) -> Result<Spis> {
    until(secs(90), "it comes up", || {
        Ok(!duo.spis()?.child.is_empty())
    })?;
    duo.agree(1)
}

/// Sends `tries` echo requests, and more if none is answered.
fn pings(duo: &Duo, tries: &str) -> Result<()> {
    pings_within(duo, tries, 30)
}

/// The same with a timeout in seconds.
fn pings_within(duo: &Duo, tries: &str, patience: u64) -> Result<()> {
    let to = &inside(1)[0];
    let command = [
        "ping",
        "-c",
        tries,
        "-i",
        "0.2",
        "-W",
        "1",
        "-I",
        PROTECTED[0],
        to,
    ];
    until(secs(patience), "an answer", || {
        duo.lab.exec("host", &command).map(|_| true)
    })
}

#[drill(finds("panic", Invariant::Sound))]
fn the_first_packet_brings_the_tunnel_up() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.actions = "start_action = \"trap\"".into();
    let mut duo = Duo::start(&setup)?;
    std::thread::sleep(secs(2));
    assert_eq!(duo.spis()?, Spis::default(), "nobody asked for it");
    pings(&duo, "20")?;
    let first = up(&duo)?;
    // It waits for traffic again after the peer has closed it, and after a restart.
    duo.peer.terminate(C1)?;
    until(secs(20), "it is closed", || {
        Ok(duo.spis()? == Spis::default())
    })?;
    std::thread::sleep(secs(2));
    assert_eq!(duo.spis()?, Spis::default());
    duo.member.kill9()?;
    duo.member.start_again(&[])?;
    pings(&duo, "20")?;
    let second = up(&duo)?;
    assert!(second.ike.is_disjoint(&first.ike));
    // Packets dropped meanwhile never left in the clear: there is no route for them.
    duo.finish()?;
    Ok(())
}

/// Kills the peer, and restarts it without its SAs when `once` returns.
fn comes_back(
    duo: Duo,
    setup: &Setup,
    once: impl FnOnce(&Member, &Lab) -> Result<()>,
) -> Result<Duo> {
    let Duo {
        mut peer,
        member,
        capture,
        lab,
        connection,
    } = duo;
    peer.process().kill9()?;
    std::fs::remove_file(lab.dir_of("peer1")?.join("vici.sock"))?;
    drop(peer);
    once(&member, &lab)?;
    let peer = StrongSwan::start(&lab, "peer1", setup.esp, std::slice::from_ref(&setup.peer))?;
    Ok(Duo {
        peer,
        member,
        capture,
        lab,
        connection,
    })
}

#[drill]
fn it_is_started_again_when_its_peer_died_and_came_back() -> Result<()> {
    let mut setup = Setup::new(V4).both(|c| c.dpd = 1);
    setup.gateway.actions = "start_action = \"start\"\ndpd_action = \"restart\"".into();
    setup.gateway.retransmit = "timeout = \"300ms\"\nbase = 1.5\ntries = 4".into();
    let duo = Duo::start(&setup)?;
    let first = up(&duo)?;
    let duo = comes_back(duo, &setup, |member, lab| {
        outage::is_reported(member, || outage::is_answered(lab))?;
        until(secs(60), "the silent peer is given up", || {
            Ok(Spis::of(&member.sas()?) == Spis::default())
        })
    })?;
    assert!(up(&duo)?.ike.is_disjoint(&first.ike));
    pings(&duo, "3")?;
    outage::is_cleared(&duo.member, || outage::is_answered(&duo.lab))?;
    duo.finish()?;
    Ok(())
}

/// Without `dpd_delay`, unanswered traffic triggers a liveness check.
#[drill(idle)]
fn a_peer_that_forgot_everything_is_noticed_by_its_silence() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.actions = "start_action = \"start\"".into();
    setup.gateway.retransmit = "timeout = \"300ms\"\nbase = 1.5\ntries = 4".into();
    let duo = Duo::start(&setup)?;
    let first = up(&duo)?;
    pings(&duo, "1")?;
    let duo = comes_back(duo, &setup, |_, _| Ok(()))?;
    pings_within(&duo, "1", 120)?;
    assert!(up(&duo)?.ike.is_disjoint(&first.ike));
    duo.finish().map(drop)
}

#[drill]
fn what_the_peer_closed_rests_if_the_configuration_says_so() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.actions = "start_action = \"start\"\nclose_action = \"none\"".into();
    let duo = Duo::start(&setup)?;
    up(&duo)?;
    duo.peer.terminate(C1)?;
    until(secs(20), "it is closed", || {
        Ok(duo.spis()? == Spis::default())
    })?;
    std::thread::sleep(secs(3));
    assert_eq!(duo.spis()?, Spis::default(), "it was started again");
    duo.finish()?;
    Ok(())
}

#[drill]
fn the_second_address_is_used_when_the_first_is_dead() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.remote = "192.0.2.99,192.0.2.1".into();
    setup.gateway.actions = "start_action = \"start\"".into();
    setup.gateway.retransmit = "timeout = \"300ms\"".into();
    let duo = Duo::start(&setup)?;
    up(&duo)?;
    assert!(duo.member.log()?.contains("trying the peer at 192.0.2.1"));
    duo.finish()?;
    Ok(())
}

#[drill]
fn a_name_is_looked_up() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.remote = "branch.evergate.test".into();
    setup.gateway.actions = "start_action = \"start\"".into();
    let hosts = tempfile::NamedTempFile::new()?;
    std::fs::write(
        hosts.path(),
        "127.0.0.1 localhost\n192.0.2.99 branch.evergate.test\n192.0.2.1 branch.evergate.test\n",
    )?;
    setup.gateway.retransmit = "timeout = \"300ms\"".into();
    let path = hosts.path().to_str().unwrap_or_default();
    let duo = Duo::start_with(&setup, &[(HOSTS, path)])?;
    up(&duo)?;
    pings(&duo, "3")?;
    duo.finish()?;
    Ok(())
}

/// Both children share one IKE SA, at startup and after the peer closes them, so no IKE SA sends
/// INITIAL_CONTACT while another exists.
#[drill]
fn children_that_start_together_are_in_one_ike_sa() -> Result<()> {
    let mut setup = Setup::new(V4).both(|c| c.split = true);
    setup.gateway.actions = "start_action = \"start\"".into();
    let duo = Duo::start(&setup)?;
    for _ in 0..3 {
        until(secs(90), "both are up", || Ok(duo.spis()?.child.len() == 2))?;
        let spis = duo.agree(2)?;
        assert_eq!(spis.ike.len(), 1, "{spis:?}");
        duo.peer.terminate(C1)?;
    }
    duo.finish().map(drop)
}
