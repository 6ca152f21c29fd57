//! The default proposals. Every other algorithm is in `tests/interop/algorithms.rs`.

use crate::establish::both_families;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::wire::{Exchange, Kind};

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
