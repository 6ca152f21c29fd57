//! The tunnel survives temporary path outages, at a start or takeover and later. A member's
//! reaction to unanswered liveness checks must not end an IKE SA that is merely waiting.

use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::{Capture, now};
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::connection::Connection;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::{Family::V4, GATEWAY, Lab};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::wire::{Exchange, Kind, cut, different, sent};
use evergate_cluster_tests::{Result, secs, until};

const G: &str = "g1";

/// Configures frequent checks and fast retransmission, shrinking the usual half minute to a second.
fn is_impatient(c: &mut Connection) {
    c.dpd = 1;
    c.retransmit = "timeout = \"100ms\"\nbase = 1.4\ntries = 14".into();
}

/// Number of retransmissions by the gateway that an outage must last.
const IN_VAIN: usize = 6;

/// The kind of outage.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Broken {
    /// The path is cut, and neither end is notified.
    Path,
    /// The peer's own interface is down.
    Interface,
}

impl Broken {
    fn set(self, lab: &Lab, broken: bool) -> Result<()> {
        match self {
            Self::Path => cut(lab, &V4.outer(1), broken),
            Self::Interface => {
                let state = if broken { "down" } else { "up" };
                lab.ip("peer1", &format!("link set up0 {state}"))
            }
        }
    }
}

/// Number of INFORMATIONAL requests the gateway has retransmitted.
fn repeated(capture: &Capture) -> Result<usize> {
    let gateway = V4.outer(GATEWAY);
    let all = sent(capture, &gateway, Exchange::Informational, Kind::Request)?;
    Ok(all.len() - different(&all))
}

/// Waits until the gateway has retransmitted several times.
fn lasts(capture: &Capture) -> Result<()> {
    let before = repeated(capture)?;
    until(secs(30), "the gateway asks in vain", || {
        Ok(repeated(capture)? >= before + IN_VAIN)
    })
}

/// Waits until the peer has answered an INFORMATIONAL request.
fn answers(capture: &Capture) -> Result<()> {
    capture.wait_for(&V4.outer(1), Exchange::Informational, Kind::Response)
}

fn at_and_after_a_start(esp: Esp) -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.esp = esp;
    is_impatient(&mut setup.gateway);
    let mut duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let spis = duo.agree(1)?;
    let established = now();
    answers(&duo.capture)?;
    duo.member.kill9()?;
    Broken::Path.set(&duo.lab, true)?;
    duo.member.start_again(&[])?;
    for broken in [Broken::Path, Broken::Interface, Broken::Path] {
        broken.set(&duo.lab, true)?;
        lasts(&duo.capture)?;
        broken.set(&duo.lab, false)?;
        answers(&duo.capture)?;
        duo.keeps(&spis)?;
    }
    let flow = duo.traffic(V4, 5)?;
    flow.runs(50, secs(20))?;
    flow.stop().is_lossless()?;
    duo.member.rekey_child(C1)?;
    duo.agree_on(1, |now| now.child.is_disjoint(&spis.child))?;
    duo.finish()?.nobody_authenticated_after(established)
}

#[drill(idle)]
fn at_and_after_a_start_with_strongswan_5_9() -> Result<()> {
    at_and_after_a_start(Esp::InUdp)
}

#[drill(everything, idle)]
fn at_and_after_a_start_with_strongswan_6_1() -> Result<()> {
    at_and_after_a_start(Esp::Plain)
}

fn at_and_after_a_takeover(esp: Esp) -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, esp, &[Gateway::usual()], |c| {
        is_impatient(c);
        (c.dpd, c.remote_dpd) = (0, Some(1));
    })?;
    let (spis, established): (Spis, u64) = (trio.up(G)?, now());
    answers(&trio.capture)?;
    Broken::Path.set(&trio.lab, true)?;
    let active = trio.active(G)?;
    trio.members[active].kill9()?;
    trio.active(G)?;
    for broken in [Broken::Path, Broken::Interface] {
        broken.set(&trio.lab, true)?;
        lasts(&trio.capture)?;
        broken.set(&trio.lab, false)?;
        answers(&trio.capture)?;
        trio.keeps(G, &spis)?;
    }
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(20))?;
    flow.stop().is_lossless()?;
    trio.finish()?.nobody_authenticated_after(established)
}

#[drill(everything)]
fn at_and_after_a_takeover_with_strongswan_5_9() -> Result<()> {
    at_and_after_a_takeover(Esp::InUdp)
}

#[drill]
fn at_and_after_a_takeover_with_strongswan_6_1() -> Result<()> {
    at_and_after_a_takeover(Esp::Plain)
}
