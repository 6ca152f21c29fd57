//! A peer that requires a separate key exchange for Child SAs and a member whose policy has none,
//! and vice versa. IKE_AUTH does not reveal the mismatch.

use anyhow::ensure;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};

/// strongSwan has this ESP proposal, and the member its defaults.
fn insisting(esp: &str) -> Setup {
    let mut setup = Setup::new(V4);
    setup.peer.esp = vec![esp.into()];
    setup.gateway.esp = vec!["default".into()];
    setup
}

#[drill]
fn both_sides_rekey_with_a_peer_that_insists_on_one() -> Result<()> {
    let duo = Duo::start(&insisting("aes256gcm16-modp2048"))?;
    duo.member.initiate(C1, C1)?;
    let mut spis = duo.agree(1)?;
    let flow = duo.traffic(V4, 4)?;
    for round in 0..4 {
        match round % 2 {
            0 => duo.member.rekey_child(C1)?,
            _ => duo.peer.rekey_child(C1)?,
        }
        let now = duo.agree_on(1, |now| now.child.is_disjoint(&spis.child))?;
        ensure!(now.ike == spis.ike, "it took another IKE SA");
        spis = now;
    }
    flow.stop().is_lossless()?;
    duo.finish().map(drop)
}

/// The IKE SA has another one instead, and the member asks once more.
#[drill]
fn both_sides_rekey_with_a_peer_that_has_none() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.peer.esp = vec!["aes256gcm16".into()];
    setup.gateway.esp = vec!["aes256gcm16-x25519".into()];
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let first = duo.agree(1)?;
    let flow = duo.traffic(V4, 4)?;
    duo.peer.rekey_child(C1)?;
    let second = duo.agree_on(1, |now| now.child.is_disjoint(&first.child))?;
    let third = duo.agree_on(1, |now| {
        now.ike.is_disjoint(&first.ike) && now.child.is_disjoint(&second.child)
    })?;
    duo.member.rekey_child(C1)?;
    duo.agree_on(1, |now| now.child.is_disjoint(&third.child))?;
    flow.stop().is_lossless()?;
    duo.finish().map(drop)
}

/// With no common group, the Child SA can only be created along with a new IKE SA.
#[drill]
fn what_the_peer_refuses_comes_with_a_new_ike_sa() -> Result<()> {
    let duo = Duo::start(&insisting("aes256gcm16-modp1536"))?;
    duo.member.initiate(C1, C1)?;
    let first = duo.agree(1)?;
    duo.member.terminate_child(C1)?;
    until(secs(30), "there is no Child SA", || {
        Ok(duo.spis()?.child.is_empty())
    })?;
    // The member reports the peer's refusal and starts over.
    let refused = duo.member.initiate(C1, C1);
    ensure!(refused.is_err(), "the peer has made a Child SA");
    duo.agree_on(1, |now| {
        now.ike.len() == 1 && now.ike.is_disjoint(&first.ike) && now.child.len() == 1
    })?;
    duo.traffic(V4, 4)?.runs(20, secs(20))?;
    duo.finish().map(drop)
}
