//! The active member dies during an exchange and another completes it: both sides agree, traffic
//! flows, and neither reauthenticates. As in every drill, no IV is reused.

use crate::ike::liveness::{ASKERS, moments};
use evergate_cluster_tests::Verdict;
use evergate_cluster_tests::capture::now;
use evergate_cluster_tests::cluster::{Gateway, Pace, Trio};
use evergate_cluster_tests::connection::{Auth, Connection};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::invariant::Invariant;
use evergate_cluster_tests::lab::Family::{V4, V6};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::wire::{Exchange, Kind, Loss, lose};
use evergate_cluster_tests::{Result, millis, secs, until};
use nix::sys::signal::Signal;

const G: &str = "g1";

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum By {
    Peer,
    Member,
}

/// The exchange in progress when the member kills itself.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum During {
    Establish,
    CreateChild,
    RekeyChild,
    RekeyIke,
    DeleteChild,
    DeleteIke,
}

/// The child for IPv6 where the two families have one each.
const SECOND: &str = "c1-v6";

fn drive(side: &dyn Endpoint, during: During) -> Result<()> {
    match during {
        During::Establish => side.initiate(C1, C1),
        During::CreateChild => side.initiate(C1, SECOND),
        During::RekeyChild => side.rekey_child(C1),
        During::RekeyIke => side.rekey_ike(C1),
        During::DeleteChild => side.terminate_child(C1),
        During::DeleteIke => side.terminate(C1),
    }
}

/// Selects the strongSwan version: only the newer one has ML-KEM.
fn peer_of(change: impl Fn(&mut Connection)) -> Esp {
    let mut connection = Connection::peer(1, V4);
    change(&mut connection);
    match connection.proposals.iter().any(|p| p.contains("mlkem")) {
        true => Esp::Plain,
        false => Esp::InUdp,
    }
}

/// Starts three members and returns the index of the active one, which will die at `point`. The
/// failure point must be set at startup, before any SA is established.
pub(crate) fn armed(point: &str, change: impl Fn(&mut Connection)) -> Result<(Trio, usize)> {
    let mut trio = Trio::start(Pace::Patient, peer_of(&change), &[Gateway::usual()], change)?;
    let dying = (trio.active(G)? + 1) % trio.members.len();
    trio.members[dying].stop()?;
    trio.members[dying].start_again(&[("EVERGATE_FAILPOINT", point)])?;
    let name = format!("m{}", dying + 1);
    until(secs(60), "the gateway moves", || {
        if trio.active(G)? == dying {
            return Ok(true);
        }
        trio.members[dying].ctl(&["move", G, &name])?;
        Ok(false)
    })?;
    Ok((trio, dying))
}

/// The active member kills itself at `point` of an exchange.
fn at_failpoint(by: By, during: During, point: &str) -> Result<()> {
    at_failpoint_with(by, during, point, |_| {})
}

/// The same with a connection that is not the usual one.
pub(crate) fn at_failpoint_with(
    by: By,
    during: During,
    point: &str,
    change: impl Fn(&mut Connection),
) -> Result<()> {
    let (mut trio, dying) = armed(point, change)?;
    let (flow, before) = until_dead(&mut trio, dying, by, during)?;
    afterwards(trio, dying, by, during, flow, before)
}

/// Runs the exchange in which the active member dies. Returns the running flow and the exchange's
/// start time.
fn until_dead(
    trio: &mut Trio,
    dying: usize,
    by: By,
    during: During,
) -> Result<(Option<Flow>, u64)> {
    let mut flow = None;
    if during == During::Establish {
        // Make the peer retransmit its first IKE_AUTH, so that the step with the failure point
        // comes earlier.
        let lost = Loss {
            from: &V4.outer(1),
            exchange: Exchange::Auth,
            kind: Kind::Request,
            count: 1,
        };
        lose(&trio.lab, &[lost])?;
    } else {
        trio.up(G)?;
        let running = trio.traffic(V4, 5)?;
        running.runs(20, secs(20))?;
        flow = Some(running);
    }
    let before = now();
    let Trio { peer, members, .. } = trio;
    let member = &mut members[dying];
    std::thread::scope(|scope| -> Result<()> {
        let peer = &*peer;
        let driver = match by {
            // This blocks until the exchange completes, which needs the successor.
            By::Peer => Some(scope.spawn(move || drive(peer, during))),
            By::Member => {
                let _dies_with_the_member = drive(member, during);
                None
            }
        };
        member.wait_for_failpoint()?;
        match driver {
            Some(driver) => driver.join().map_err(|_| anyhow::anyhow!("driver"))?,
            None => Ok(()),
        }
    })?;
    Ok((flow, before))
}

/// Checks the state after the active member's death.
fn afterwards(
    mut trio: Trio,
    dying: usize,
    by: By,
    during: During,
    flow: Option<Flow>,
    before: u64,
) -> Result<()> {
    let active = trio.active(G)?;
    assert_ne!(active, dying, "the dead member serves");
    settle(&mut trio, active, by, during)?;
    if let Some(flow) = flow {
        if !matches!(during, During::DeleteChild | During::DeleteIke) {
            flow.runs(100, secs(20))?;
        }
        flow.stop().has_no_duplicate()?;
    }
    let found = trio.finish()?;
    if during != During::Establish {
        found.nobody_authenticated_after(before)?;
    }
    Ok(())
}

/// Waits for the successor to complete the dead member's exchange, leaving `children` Child SAs. An
/// uncommitted exchange never started, so it is requested again.
fn comes_up(member: &Member, during: During, children: usize) -> Result<()> {
    std::thread::sleep(secs(3));
    let comes = until(secs(15), "what was begun comes to its end", || {
        Ok(Spis::of(&member.sas()?).child.len() >= children)
    });
    comes.or_else(|_| drive(member, during))
}

/// Both sides end up with the same SAs, and can go on.
fn settle(trio: &mut Trio, active: usize, by: By, during: During) -> Result<()> {
    match during {
        During::DeleteChild | During::DeleteIke => {
            // An uncommitted exchange never started, so request it again.
            let member = &trio.members[active];
            if by == By::Member && !Spis::of(&member.sas()?).child.is_empty() {
                drive(member, during).ok();
            }
            until(secs(30), "both sides have deleted it", || {
                let member = Spis::of(&member.sas()?);
                let peer = Spis::of(&trio.peer.sas()?);
                let ike = usize::from(during == During::DeleteChild);
                if member == peer.mirrored() && member.child.is_empty() && member.ike.len() == ike {
                    return Ok(true);
                }
                anyhow::bail!("member: {member:x?}, peer: {peer:x?}")
            })
        }
        During::Establish => {
            if by == By::Member {
                comes_up(&trio.members[active], during, 1)?;
            }
            let spis = trio.agree(G, 1)?;
            assert_eq!(spis.ike.len(), 1, "{spis:x?}");
            let flow = trio.traffic(V4, 5)?;
            flow.runs(50, secs(10))?;
            flow.stop().is_lossless()
        }
        During::CreateChild => {
            if by == By::Member {
                comes_up(&trio.members[active], during, 2)?;
            }
            trio.agree(G, 2)?;
            let flow = trio.traffic(V6, 5)?;
            flow.runs(50, secs(10))?;
            flow.stop().is_lossless()
        }
        During::RekeyChild | During::RekeyIke => {
            // Let interrupted exchanges finish first.
            std::thread::sleep(secs(2));
            let spis = trio.agree(G, 1)?;
            assert_eq!(spis.ike.len(), 1, "{spis:x?}");
            trio.peer.rekey_child(C1)?;
            // A rekey that collides with a pending exchange is refused, and strongSwan retries it
            // later.
            until(secs(60), "a rekey afterwards", || {
                let member = Spis::of(&trio.members[active].sas()?);
                Ok(member.child.is_disjoint(&spis.child))
            })?;
            trio.agree(G, 1).map(drop)
        }
    }
}

macro_rules! failpoints {
    ($($(#[drill($($class:tt)*)])? $name:ident: $by:expr, $during:ident, $point:literal;)*) => {$(
        #[drill$(($($class)*))?]
        fn $name() -> Result<()> {
            at_failpoint($by, During::$during, $point)
        }
    )*};
}

// A failure point is named after the exchange about to be sent. The response to our own rekey is
// followed by the delete of the old SA.
failpoints! {
    #[drill(everything)]
    the_peers_init_before_commit: By::Peer, Establish, "before-commit:IKE_SA_INIT:1";
    the_peers_init_after_commit: By::Peer, Establish, "after-commit:IKE_SA_INIT:1";
    the_peers_auth_before_commit: By::Peer, Establish, "before-commit:IKE_AUTH:1";
    #[drill(everything)]
    the_peers_auth_after_commit: By::Peer, Establish, "after-commit:IKE_AUTH:1";
    #[drill(everything)]
    own_init_before_commit: By::Member, Establish, "before-commit:IKE_SA_INIT:1";
    own_init_after_commit: By::Member, Establish, "after-commit:IKE_SA_INIT:1";
    own_auth_before_commit: By::Member, Establish, "before-commit:IKE_AUTH:1";
    #[drill(everything)]
    own_auth_after_commit: By::Member, Establish, "after-commit:IKE_AUTH:1";
    #[drill(everything)]
    the_peers_child_rekey_on_arrival: By::Peer, RekeyChild, "request-arrived:CREATE_CHILD_SA:1";
    #[drill(everything)]
    the_peers_child_rekey_before_commit: By::Peer, RekeyChild, "before-commit:CREATE_CHILD_SA:1";
    #[drill(quick)]
    the_peers_child_rekey_after_commit: By::Peer, RekeyChild, "after-commit:CREATE_CHILD_SA:1";
    #[drill(everything)]
    the_delete_after_the_peers_child_rekey: By::Peer, RekeyChild, "before-commit:INFORMATIONAL:1";
    the_peers_ike_rekey_on_arrival: By::Peer, RekeyIke, "request-arrived:CREATE_CHILD_SA:1";
    #[drill(everything)]
    the_peers_ike_rekey_before_commit: By::Peer, RekeyIke, "before-commit:CREATE_CHILD_SA:1";
    #[drill(everything)]
    the_peers_ike_rekey_after_commit: By::Peer, RekeyIke, "after-commit:CREATE_CHILD_SA:1";
    the_delete_after_the_peers_ike_rekey: By::Peer, RekeyIke, "after-commit:INFORMATIONAL:1";
    #[drill(everything)]
    own_child_rekey_before_commit: By::Member, RekeyChild, "before-commit:CREATE_CHILD_SA:1";
    own_child_rekey_after_commit: By::Member, RekeyChild, "after-commit:CREATE_CHILD_SA:1";
    #[drill(everything)]
    the_answer_to_own_child_rekey: By::Member, RekeyChild, "before-commit:INFORMATIONAL:1";
    #[drill(everything)]
    after_the_answer_to_own_child_rekey: By::Member, RekeyChild, "after-commit:INFORMATIONAL:1";
    #[drill(everything)]
    own_ike_rekey_before_commit: By::Member, RekeyIke, "before-commit:CREATE_CHILD_SA:1";
    #[drill(everything)]
    own_ike_rekey_after_commit: By::Member, RekeyIke, "after-commit:CREATE_CHILD_SA:1";
    the_answer_to_own_ike_rekey: By::Member, RekeyIke, "before-commit:INFORMATIONAL:1";
    #[drill(everything)]
    after_the_answer_to_own_ike_rekey: By::Member, RekeyIke, "after-commit:INFORMATIONAL:1";
    #[drill(everything)]
    the_peers_child_delete_before_commit: By::Peer, DeleteChild, "before-commit:INFORMATIONAL:1";
    the_peers_child_delete_after_commit: By::Peer, DeleteChild, "after-commit:INFORMATIONAL:1";
    #[drill(everything)]
    the_peers_ike_delete_before_commit: By::Peer, DeleteIke, "before-commit:INFORMATIONAL:1";
    #[drill(everything)]
    the_peers_ike_delete_after_commit: By::Peer, DeleteIke, "after-commit:INFORMATIONAL:1";
    #[drill(everything)]
    own_ike_delete_before_commit: By::Member, DeleteIke, "before-commit:INFORMATIONAL:1";
    own_ike_delete_after_commit: By::Member, DeleteIke, "after-commit:INFORMATIONAL:1";
}

/// Both sides have certificates.
fn certified(by: By, point: &str) -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let peer = pki.issue("peer1.test", Key::P256)?;
    let member = pki.issue("gw.test", Key::P256)?;
    at_failpoint_with(by, During::Establish, point, |c| {
        c.local_auth = Auth::pubkey(peer.clone());
        c.remote_auth = Auth::pubkey(member.clone());
    })
}

#[drill(everything)]
fn the_peers_auth_with_certificates_before_commit() -> Result<()> {
    certified(By::Peer, "before-commit:IKE_AUTH:1")
}

#[drill]
fn the_peers_auth_with_certificates_after_commit() -> Result<()> {
    certified(By::Peer, "after-commit:IKE_AUTH:1")
}

#[drill]
fn own_auth_with_certificates_before_commit() -> Result<()> {
    certified(By::Member, "before-commit:IKE_AUTH:1")
}

#[drill(everything)]
fn own_auth_with_certificates_after_commit() -> Result<()> {
    certified(By::Member, "after-commit:IKE_AUTH:1")
}

#[drill]
fn a_half_open_sa_that_died_with_its_member_costs_the_peer_another_attempt() -> Result<()> {
    // IKE_AUTH comes at once, before the half-open SA is committed.
    let (mut trio, dying) = armed("request-arrived:IKE_AUTH:1", |_| {})?;
    let first = trio.peer.initiate_within(C1, 3);
    trio.members[dying].wait_for_failpoint()?;
    trio.active(G)?;
    if first.is_err() {
        trio.peer.terminate(C1).ok();
        trio.peer.initiate(C1, C1)?;
    }
    assert_eq!(trio.agree(G, 1)?.ike.len(), 1);
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(10))?;
    flow.stop().is_lossless()?;
    trio.finish()?;
    Ok(())
}

#[drill(everything, long)]
fn a_liveness_check_before_the_kill_with_strongswan_5_9() -> Result<()> {
    ASKERS
        .into_iter()
        .try_for_each(|asker| with_strongswan(Esp::InUdp, asker))
}

#[drill(long)]
fn a_liveness_check_before_the_kill_with_strongswan_6_1() -> Result<()> {
    ASKERS
        .into_iter()
        .try_for_each(|asker| with_strongswan(Esp::Plain, asker))
}

/// One side checks once a second.
fn asks(c: &mut Connection, asker: u8) {
    let (own, other) = if asker == 1 { (1, 0) } else { (0, 1) };
    c.dpd = own;
    c.remote_dpd = Some(other);
}

/// Kills the active member after a liveness request from `asker`, and again after a response.
fn at_each_moment(
    trio: &mut Trio,
    asker: u8,
    agree: impl Fn(&mut Trio) -> Result<Spis>,
) -> Result<()> {
    let spis = agree(trio)?;
    let established = now();
    for (from, kind) in moments(asker) {
        let active = trio.active(G)?;
        trio.capture
            .wait_for(&from, Exchange::Informational, kind)?;
        trio.members[active].kill9()?;
        agree(trio)?.are_still(&spis)?;
        // Checks are answered again.
        for (from, kind) in moments(asker) {
            trio.capture
                .wait_for(&from, Exchange::Informational, kind)?;
        }
        trio.start_again(active)?;
    }
    let flow = trio.traffic(V4, 5)?;
    flow.runs(50, secs(20))?;
    flow.stop().is_lossless()?;
    let frames = trio.capture.so_far()?;
    let anew = evergate_cluster_tests::capture::packets(&frames)
        .into_iter()
        .filter(|packet| packet.at > established)
        .filter_map(|packet| match packet.body {
            evergate_cluster_tests::packet::Body::Ike(message) => {
                evergate_cluster_tests::packet::IkeHeader::parse(&message).map(|h| h.exchange)
            }
            _ => None,
        })
        .filter(|exchange| [34, 35].contains(exchange))
        .count();
    Invariant::Sas.kept(
        anew == 0,
        format_args!("{anew} messages authenticate again"),
    )
}

fn with_strongswan(esp: Esp, asker: u8) -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, esp, &[Gateway::usual()], |c| asks(c, asker))?;
    let spis = trio.up(G)?;
    at_each_moment(&mut trio, asker, |trio| trio.agree(G, 1))?;
    // Message IDs agree: both sides can change something.
    trio.peer.rekey_child(C1)?;
    let active = trio.active(G)?;
    until(secs(60), "the peer's rekey", || {
        let member = Spis::of(&trio.members[active].sas()?);
        Ok(member.child.is_disjoint(&spis.child))
    })?;
    trio.members[active].rekey_ike(C1)?;
    assert!(trio.agree(G, 1)?.ike.is_disjoint(&spis.ike));
    trio.finish()?;
    Ok(())
}

#[drill(long)]
fn a_liveness_check_before_the_kill_without_message_id_synchronisation() -> Result<()> {
    ASKERS.into_iter().try_for_each(without_synchronisation)
}

fn without_synchronisation(asker: u8) -> Result<()> {
    let change = |c: &mut Connection| {
        asks(c, asker);
        c.message_id_sync = false;
    };
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], change)?;
    // Replace strongSwan with a standalone member.
    trio.peer.process().stop(Signal::SIGTERM)?;
    let mut connection = Connection::peer(1, V4);
    change(&mut connection);
    let peer = Member::start(&trio.lab, "peer1", &[connection], &[])?;
    peer.initiate(C1, C1)?;
    let agree = |trio: &mut Trio| -> Result<Spis> {
        let active = trio.active(G)?;
        let mut agreed = Spis::default();
        until(secs(30), "both sides agree on their SAs", || {
            agreed = Spis::of(&trio.members[active].sas()?);
            let other = Spis::of(&peer.sas()?).mirrored();
            if agreed == other && agreed.child.len() == 1 {
                return Ok(true);
            }
            anyhow::bail!("member: {agreed:x?}, peer: {other:x?}")
        })?;
        Ok(agreed)
    };
    let spis = agree(&mut trio)?;
    at_each_moment(&mut trio, asker, agree)?;
    peer.rekey_child(C1)?;
    std::thread::sleep(millis(500));
    let active = trio.active(G)?;
    trio.members[active].rekey_ike(C1)?;
    let last = agree(&mut trio)?;
    assert!(last.child.is_disjoint(&spis.child) && last.ike.is_disjoint(&spis.ike));
    drop(peer);
    trio.finish()?;
    Ok(())
}
