//! Liveness checks from both sides just before a kill. Harmless exchanges are not committed before
//! the reply, yet the SAs survive.

use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::{Capture, now};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Family::V4, GATEWAY, Lab, PROTECTED};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::outage;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::wire::{Exchange, Kind};
use evergate_cluster_tests::{Result, millis, secs, until};

/// Host numbers of the two sides. Each sends its checks in a separate run: with equal timers, one
/// side's checks would suppress the other's.
pub(crate) const ASKERS: [u8; 2] = [1, GATEWAY];

/// The messages after which the member is killed: the request and the response.
pub(crate) fn moments(asker: u8) -> [(String, Kind); 2] {
    let other = if asker == 1 { GATEWAY } else { 1 };
    [
        (V4.outer(asker), Kind::Request),
        (V4.outer(other), Kind::Response),
    ]
}

/// Kills the member at both points of a liveness check by `asker`, and verifies that checks are
/// answered afterwards.
fn kills(asker: u8, capture: &Capture, mut kill: impl FnMut() -> Result<()>) -> Result<()> {
    for (from, kind) in moments(asker) {
        capture.wait_for(&from, Exchange::Informational, kind)?;
        kill()?;
        for (from, kind) in moments(asker) {
            capture.wait_for(&from, Exchange::Informational, kind)?;
        }
    }
    Ok(())
}

#[drill(everything)]
fn with_strongswan_5_9() -> Result<()> {
    ASKERS
        .into_iter()
        .try_for_each(|asker| with_strongswan(Esp::InUdp, asker))
}

#[drill]
fn with_strongswan_6_1() -> Result<()> {
    ASKERS
        .into_iter()
        .try_for_each(|asker| with_strongswan(Esp::Plain, asker))
}

fn with_strongswan(esp: Esp, asker: u8) -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = esp;
    if asker == 1 {
        setup.peer.dpd = 1;
    } else {
        setup.gateway.dpd = 1;
    }
    let mut duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let spis = duo.agree(1)?;
    let established = now();
    let Duo {
        peer,
        member,
        capture,
        ..
    } = &mut duo;
    kills(asker, capture, || {
        member.kill9()?;
        member.start_again(&[])?;
        until(secs(30), "both sides have the same SAs as before", || {
            Ok(Spis::of(&member.sas()?) == spis && Spis::of(&peer.sas()?).mirrored() == spis)
        })
    })?;
    let flow = duo.traffic(V4, 5)?;
    flow.runs(50, secs(20))?;
    flow.stop().is_lossless()?;
    // Message IDs agree: both sides can change something.
    duo.peer.rekey_child(C1)?;
    until(secs(60), "the peer's rekey", || {
        Ok(duo.spis()?.child.is_disjoint(&spis.child))
    })?;
    duo.member.rekey_ike(C1)?;
    duo.agree(1)?;
    duo.finish()?.nobody_authenticated_after(established)?;
    Ok(())
}

/// Two members, one as the peer, none with RFC 6311.
struct Twins {
    peer: Member,
    member: Member,
    capture: Capture,
    lab: Lab,
}

impl Twins {
    fn start(asker: u8) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let capture = Capture::start(&lab)?;
        let mut peer = Connection::peer(1, V4);
        peer.message_id_sync = false;
        let mut gateway = peer.mirrored();
        if asker == 1 {
            peer.dpd = 1;
        } else {
            gateway.dpd = 1;
        }
        let member = Member::start(&lab, "gw", &[gateway], &[])?;
        let peer = Member::start(&lab, "peer1", &[peer], &[])?;
        Ok(Self {
            peer,
            member,
            capture,
            lab,
        })
    }

    fn agree(&self) -> Result<Spis> {
        let mut agreed = Spis::default();
        until(secs(30), "both members agree", || {
            agreed = Spis::of(&self.member.sas()?);
            let peer = Spis::of(&self.peer.sas()?).mirrored();
            if agreed == peer && agreed.child.len() == 1 {
                return Ok(true);
            }
            anyhow::bail!("member: {agreed:x?}, peer: {peer:x?}")
        })?;
        Ok(agreed)
    }
}

#[drill]
fn with_a_peer_that_has_no_message_id_synchronisation() -> Result<()> {
    ASKERS.into_iter().try_for_each(without_synchronisation)
}

fn without_synchronisation(asker: u8) -> Result<()> {
    let mut twins = Twins::start(asker)?;
    twins.peer.initiate(C1, C1)?;
    let spis = twins.agree()?;
    let established = now();
    let Twins {
        peer,
        member,
        capture,
        ..
    } = &mut twins;
    kills(asker, capture, || {
        member.kill9()?;
        member.start_again(&[])?;
        until(secs(30), "both members have the same SAs as before", || {
            Ok(Spis::of(&member.sas()?) == spis && Spis::of(&peer.sas()?).mirrored() == spis)
        })
    })?;
    let inside = evergate_cluster_tests::lab::inside(1);
    let ends = (("peer1", inside[0].as_str()), ("host", PROTECTED[0]));
    let flow = Flow::start(&twins.lab, ends.0, ends.1, millis(5), 200)?;
    flow.runs(50, secs(20))?;
    flow.stop().is_lossless()?;
    twins.peer.rekey_child(C1)?;
    twins.member.rekey_ike(C1)?;
    let last = twins.agree()?;
    assert!(last.child.is_disjoint(&spis.child) && last.ike.is_disjoint(&spis.ike));
    let Twins {
        peer,
        member,
        capture,
        mut lab,
    } = twins;
    drop((peer, member));
    let found = capture.check(&[])?;
    found.verdict()?;
    found.nobody_authenticated_after(established)?;
    lab.passed();
    Ok(())
}

#[drill(idle, long)]
fn a_dead_peer_is_noticed() -> Result<()> {
    let setup = Setup::new(V4).both(|c| c.dpd = 1);
    let mut duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(1)?;
    duo.peer.process().kill9()?;
    outage::is_reported(&duo.member, || outage::is_answered(&duo.lab))?;
    until(secs(240), "the member gives the peer up", || {
        Ok(duo.spis()? == Spis::default())
    })?;
    duo.finish()?;
    Ok(())
}
