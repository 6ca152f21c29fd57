//! The sweep over the counters of a gateway's SAs.

use super::{
    lab::{A, B, Host, config, until},
    tunnel,
};
use crate::sweep::{Sweep, sweep_every};
use std::time::{Duration, SystemTime};

/// The configuration of `B`, with more keys for its connection and its child.
fn config_with(connection: &str, child: &str) -> String {
    config(B, A, connection).replace("local_ts", &format!("{child}\nlocal_ts"))
}

fn carry(host: &Host, bytes: u64) {
    let mut stats = host.plane.stats.lock();
    stats.bytes_in = bytes;
    stats.last_inbound = Some(SystemTime::now());
}

/// Runs one round. Returns whether the sweep is needed, and the reads of the data plane.
async fn round(host: &Host) -> (bool, (usize, usize)) {
    *host.plane.reads.lock() = (0, 0);
    let is_needed = Sweep::default().round(&host.service, 0..=u64::MAX).await;
    (is_needed, *host.plane.reads.lock())
}

#[tokio::test]
async fn counters_are_read_once_for_all_checks_and_only_if_one_needs_them() {
    let (_net, _a, b) = tunnel().await;
    b.stop().await;
    assert_eq!(round(&b).await, (false, (0, 0)), "nothing is limited");
    let child = "rekey_bytes = 1000000\ninactivity = '1h'\ndpd_action = 'restart'";
    b.apply(&config_with("rekey_bytes = 1000000", child)).await;
    assert_eq!(round(&b).await, (true, (0, 1)), "the Child SA is idle");
    carry(&b, 10);
    assert_eq!(round(&b).await, (true, (1, 1)));
}

#[tokio::test]
async fn each_check_alone_keeps_the_sweep_running() {
    let (_net, _a, b) = tunnel().await;
    b.stop().await;
    for (connection, child) in [
        ("rekey_bytes = 1000000", ""),
        ("", "rekey_bytes = 1000000"),
        ("", "inactivity = '1h'"),
        ("", "dpd_action = 'restart'"),
    ] {
        b.apply(&config_with(connection, child)).await;
        assert!(round(&b).await.0, "{connection}{child}");
    }
}

#[tokio::test]
async fn the_sweep_sleeps_until_a_policy_has_a_limit() {
    let (_net, _a, b) = tunnel().await;
    b.stop().await;
    let script = async {
        until("the sweep sleeps", || b.disk.watchers() == 1).await;
        *b.plane.reads.lock() = (0, 0);
        b.apply(&config_with("", "inactivity = '1h'")).await;
        until("it goes on", || b.plane.reads.lock().1 > 20).await;
    };
    tokio::select! {
        () = sweep_every(&b.service, Duration::from_millis(1)) => unreachable!("it never returns"),
        () = script => {}
    }
}

#[tokio::test]
async fn a_child_sa_at_its_volume_limit_is_rekeyed() {
    let (_net, _a, b) = tunnel().await;
    let (_, old) = b.only();
    carry(&b, 1_000_000);
    b.apply(&config_with("", "rekey_bytes = 1000000")).await;
    until("the Child SA is rekeyed", || {
        b.sending().iter().any(|(spi, _)| *spi != old)
    })
    .await;
}

#[tokio::test]
async fn an_inactive_child_sa_is_deleted() {
    let (_net, _a, b) = tunnel().await;
    b.apply(&config_with("", "inactivity = '1s'")).await;
    until("the Child SA is deleted", || b.sending().is_empty()).await;
}
