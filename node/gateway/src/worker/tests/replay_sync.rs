//! Jumps of sequence numbers (RFC 6311 §5.2) go through reservations.

use super::{lab::until, tunnel};
use crate::reservations::skip;
use evergate_ike::{record::ReplayEdge, sa::SaCommand};

#[tokio::test]
async fn a_successor_starts_beyond_what_was_skipped() {
    let (net, a, b) = tunnel().await;
    let (sa, spi_in) = a.only();
    let before = b.plane.reservations.lock().unwrap()[0].1.end;
    let edges = vec![ReplayEdge { spi_in, number: 7 }];
    a.service
        .workers
        .command(sa, SaCommand::SyncReplayCounters(edges))
        .await;
    let edge = || a.plane.children.lock().unwrap()[&spi_in].replay_edge;
    until("the window is closed", || edge().is_some()).await;
    let delta = edge().unwrap() - 7;
    assert_eq!(*b.plane.skipped.lock().unwrap(), [(b.only().1, delta)]);
    let b = b.killed_and_started(&net).await;
    assert_eq!(
        b.plane.reservations.lock().unwrap()[0].1.start,
        before + delta
    );
}

#[tokio::test]
async fn a_child_sa_that_cannot_skip_that_far_is_rekeyed() {
    for (deltas, skips) in [
        (&[u64::MAX][..], 0),
        (&[u32::MAX.into()], 0),
        (&[1 << 30; 4], 3),
    ] {
        let (_net, _a, b) = tunnel().await;
        let (_, spi_in) = b.only();
        for delta in deltas {
            skip(&b.service, spi_in, *delta).await;
        }
        assert_eq!(b.plane.skipped.lock().unwrap().len(), skips);
        until("another Child SA sends", || {
            b.sending().iter().any(|(spi, _)| *spi != spi_in)
        })
        .await;
    }
}
