//! The default proposals, and profiles. Every other algorithm is in `tests/interop/algorithms.rs`.

use crate::ike::establish::both_families;
use anyhow::ensure;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::pages::{self, Block};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::wire::{Exchange, Kind};
use evergate_cluster_tests::{Result, invariant, secs, until};

/// The initiator.
#[derive(Clone, Copy, PartialEq, Debug)]
enum By {
    Peer,
    Member,
}

/// The default proposals use ML-KEM if the peer supports it, and work without it otherwise.
#[drill]
fn the_defaults_are_hybrid_where_the_peer_is() -> Result<()> {
    for (esp, ike, intermediate) in [
        (
            Esp::Plain,
            "aes256gcm16-prfsha384-x25519-ke1_mlkem768",
            true,
        ),
        (Esp::InUdp, "aes256gcm16-prfsha384-x25519", false),
    ] {
        for by in [By::Peer, By::Member] {
            let mut setup = Setup::new(V4);
            setup.esp = esp;
            setup.gateway.proposals = vec!["default".into()];
            setup.gateway.esp = vec!["default".into()];
            setup.peer.proposals = vec![ike.into()];
            let duo = Duo::start(&setup)?;
            match by {
                By::Peer => duo.peer.initiate(C1, C1)?,
                By::Member => duo.member.initiate(C1, C1)?,
            }
            duo.agree(1)?;
            both_families(&duo)?;
            let initiator = V4.outer(if by == By::Peer { 1 } else { 2 });
            let found = duo.finish()?;
            let seen = found.count(&initiator, Exchange::Intermediate, Kind::Request);
            assert_eq!(seen > 0, intermediate);
        }
    }
    Ok(())
}

/// Runs the commands under a heading of the manual's page.
fn follow(duo: &Duo, heading: &str) -> Result<String> {
    let blocks = pages::section("docs/reference/algorithms.md", heading)?;
    let mut said = String::new();
    for line in blocks.iter().flat_map(Block::commands) {
        said += &duo.member.ctl(&Vec::from_iter(line.split(' ').skip(2)))?;
    }
    Ok(said)
}

#[drill]
fn a_profile_ends_and_refuses_a_peer_without_ml_kem() -> Result<()> {
    const FIND: &str = "Finding the peers that a profile would refuse";
    let mut setup = Setup::new(V4);
    setup.esp = Esp::Plain;
    setup.gateway.proposals = vec!["default".into()];
    setup.peer.proposals = vec!["aes256gcm16-prfsha384-x25519".into()];
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    let found = follow(&duo, FIND)?;
    ensure!(found.contains("refuses 1 of 1 tunnel"), "{found}");
    let conflict = duo.member.ctl(&["set", "algorithms", "profile=cnsa2"]);
    ensure!(conflict.is_err_and(|e| e.to_string().contains("does not fit the algorithm profile")));
    duo.agree(1)?;

    let said = follow(&duo, "Setting a profile")?;
    ensure!(said.contains("1 SA would lose access"), "{said}");
    until(secs(20), "the tunnel ends", || {
        Ok(duo.peer.sas()?.is_empty())
    })?;
    invariant::refused(duo.peer.initiate(C1, C1))?;

    setup.peer.proposals = vec!["aes256gcm16-prfsha384-x25519-ke1_mlkem768".into()];
    duo.peer.load(&[setup.peer])?;
    duo.peer.initiate(C1, C1)?;
    both_families(&duo)?;
    let found = follow(&duo, FIND)?;
    ensure!(found.contains("refuses 0 of 1 tunnel"), "{found}");
    duo.finish().map(drop)
}
