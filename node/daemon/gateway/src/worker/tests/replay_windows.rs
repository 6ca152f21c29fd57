//! Jumps of sequence numbers (RFC 6311 §5.2) go through reservations.

use super::{
    lab::{A, B, Host, config, until},
    tunnel, up,
};
use crate::{
    children::reservations::skip,
    takeover::replay_windows::{LOOK, SETTLE, close_window},
};
use evergate_dataplane::PlaneError;
use evergate_ike::{record::ReplayEdge, sa::SaCommand};
use futures::future::join_all;
use std::{sync::Arc, time::Instant};

#[tokio::test]
async fn a_successor_starts_beyond_what_was_skipped() {
    let (net, a, b) = tunnel().await;
    let (sa, spi_in) = a.only();
    let before = b.plane.reservations.lock()[0].1.end;
    let edges = vec![ReplayEdge { spi_in, number: 7 }];
    a.service
        .workers
        .command(sa, SaCommand::SyncReplayCounters(edges))
        .await;
    let edge = || a.plane.children.lock()[&spi_in].replay_edge;
    until("the window is closed", || edge().is_some()).await;
    let delta = edge().unwrap() - 7;
    assert_eq!(*b.plane.skipped.lock(), [(b.only().1, delta)]);
    let b = b.killed_and_started(&net).await;
    assert_eq!(b.plane.reservations.lock()[0].1.start, before + delta);
}

#[tokio::test]
async fn a_child_sa_that_cannot_skip_that_far_is_rekeyed() {
    for (deltas, skips) in [
        (&[u64::MAX][..], 0),
        (&[u32::MAX.into()], 0),
        (&[1 << 30; 4], 3),
    ] {
        let net = Arc::default();
        let without_esn = config(A, B, "").replace(
            "local_ts",
            "esp_proposals = ['aes256gcm16-noesn']\nlocal_ts",
        );
        let a = Host::start(&net, A, &without_esn).await;
        let b = Host::start(&net, B, &config(B, A, "")).await;
        up(&a).await.unwrap();
        let (_, spi_in) = b.only();
        for delta in deltas {
            skip(&b.service, spi_in, *delta).await;
        }
        assert_eq!(b.plane.skipped.lock().len(), skips);
        until("another Child SA sends", || {
            b.sending().iter().any(|(spi, _)| *spi != spi_in)
        })
        .await;
    }
}

#[tokio::test]
async fn a_child_sa_whose_window_cannot_be_closed_is_rekeyed() {
    let (_net, _a, b) = tunnel().await;
    let (_, spi_in) = b.only();
    *b.plane.edge_error.lock() = Some(PlaneError::Limit("states"));
    close_window(Arc::clone(&b.service), ReplayEdge { spi_in, number: 7 }).await;
    until("another Child SA sends", || {
        b.sending().iter().any(|(spi, _)| *spi != spi_in)
    })
    .await;
}

#[tokio::test]
async fn closed_windows_are_looked_at_one_after_the_other() {
    let (_net, _a, b) = tunnel().await;
    let (_, spi_in) = b.only();
    b.plane.stats.lock().replay_edge = 8;
    let close = |_| close_window(Arc::clone(&b.service), ReplayEdge { spi_in, number: 7 });
    let began = Instant::now();
    join_all((0..50).map(close)).await;
    assert!(began.elapsed() >= SETTLE + 50 * LOOK);
}
