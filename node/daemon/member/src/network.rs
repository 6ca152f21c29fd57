//! Watches this host's addresses, routes and nftables tables, so that IKE SAs can change paths and
//! settings removed by other programs are restored.

use crate::{cluster::MemberContext, marked};
use evergate_catalog::log;
use evergate_host::{NetworkWatch, drift::DriftPart, host_addresses, let_in};
use evergate_ike::protected_prefixes::CoveredPeers;
use evergate_state::Topic;
use evergate_tasks::Task;
use std::{
    io,
    sync::{Arc, Weak},
    thread,
    time::Duration,
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

evergate_catalog::limits! {
    /// Debounce time for address and route changes. They come in bursts.
    const SETTLE: Duration = Duration::from_millis(100);
}

/// Interval at which the watcher thread repeats a change that has failed, and checks for shutdown.
const RETRY: Duration = Duration::from_millis(500);

/// Watches addresses and routes until cancelled.
pub(crate) async fn watch(context: MemberContext, tun: String, stop: CancellationToken) {
    let (tell, mut changes) = mpsc::channel(1);
    if let Err(e) = spawn(&context, &tun, tell, stop.clone()) {
        log!(
            NetworkWatchFailed,
            "cannot watch addresses, routes and rules for changes: {e}"
        );
        return;
    }
    let mut applied = context.replica.follow(Topic::Cluster);
    let mut policy = Weak::new();
    let mut peers = CoveredPeers::default();
    loop {
        let present = context.replica.read(|state| Arc::clone(state.policy()));
        if !policy.ptr_eq(&Arc::downgrade(&present)) {
            policy = Arc::downgrade(&present);
            peers.follow(&present);
            let_in(&peers.addresses(), marked::current());
        }
        let changed = tokio::select! {
            Ok(()) = applied.changed() => continue,
            () = stop.cancelled() => return,
            () = context.health.halted().cancelled() => return,
            changed = changes.recv() => changed,
        };
        match changed {
            Some(()) => look(&context, &tun).await,
            None => return,
        }
        let_in(&peers.addresses(), marked::current());
    }
}

/// Starts the thread that waits for kernel notifications. It exits when the member stops or the
/// receiver is dropped.
fn spawn(
    context: &MemberContext,
    tun: &str,
    tell: mpsc::Sender<()>,
    stop: CancellationToken,
) -> io::Result<()> {
    let watch = NetworkWatch::open(tun, context.gateways.parts.plane.port())?.with_tables()?;
    let context = context.clone();
    let wait = move || {
        // The tables are older than the watch.
        keep_tables(&context);
        while !stop.is_cancelled() && !tell.is_closed() {
            match watch.wait(RETRY) {
                Ok(heard) => {
                    // Restore immediately: until then, protected packets may leak.
                    if heard.tables && !stop.is_cancelled() {
                        keep_tables(&context);
                    }
                    let is_lacking = || {
                        context.drift.is_broken(DriftPart::Protection)
                            || context.gateways.parts.plane.needs_restore()
                    };
                    let has_interfaces =
                        || !context.gateways.parts.policy.load().interfaces.is_empty();
                    let is_ours = heard.own || (heard.addresses && has_interfaces());
                    if !stop.is_cancelled() && (is_ours || is_lacking()) {
                        restore(&context);
                    }
                    if heard.addresses || heard.own {
                        context.coordinator.look_at_addresses();
                    }
                    if heard.anything() {
                        thread::sleep(SETTLE);
                    }
                    if heard.network {
                        // If the channel is full, the pending notification is enough.
                        let _ = tell.try_send(());
                    }
                }
                Err(e) => {
                    log!(
                        NetworkWatchFailed,
                        "no longer watching addresses, routes and rules for changes: {e}"
                    );
                    return;
                }
            }
        }
    };
    Task::essential("evergate-net").spawn_thread(wait).map(drop)
}

/// Has each owner of nftables tables put back those that another program has removed.
fn keep_tables(context: &MemberContext) {
    context.coordinator.look_at_tables();
    if context.gateways.parts.plane.check_tables() {
        restore(context);
    }
}

/// Restores leak protection that other programs removed. If the tunnel device is gone, the data
/// plane has failed permanently.
fn restore(context: &MemberContext) {
    let restored = context.gateways.parts.plane.restore();
    let back = &restored.back;
    let failed = &restored.failed;
    context.drift.note(DriftPart::Protection, back, failed);
    if restored.deviceless {
        context.health.fail(&"the tunnel device was removed");
    }
}

async fn look(context: &MemberContext, tun: &str) {
    let addresses = host_addresses(tun);
    log!(
        NetworkChanged,
        addresses = addresses
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(" "),
        "addresses or routes of this host changed"
    );
    let gateways = &context.gateways;
    gateways.set_host_addresses(addresses);
    for service in gateways.all() {
        service.network_changed().await;
    }
}
