//! Tells the host whether the policy has a portal, so that every member runs one (invariant 17).

use evergate_catalog::log;
use evergate_handle::MemberHandle;
use evergate_host::until_tick;
use evergate_monitor::PERIOD;
use evergate_proto::PORTAL_MARKER;
use std::{fs, os::unix::net::UnixListener, path::PathBuf, sync::Arc};

/// Keeps the marker beside this socket up to date. It stays when the member stops.
pub(crate) async fn keep(node: Arc<MemberHandle>, socket: PathBuf) {
    let marker = socket.with_file_name(PORTAL_MARKER);
    let mut is_failing = false;
    loop {
        let is_wanted = node
            .replica
            .read(|state| state.policy().access.portal.is_some());
        let changed = match (is_wanted, marker.exists()) {
            // Landlock lets the member create only sockets there.
            (true, false) => UnixListener::bind(&marker).map(drop),
            (false, true) => fs::remove_file(&marker),
            _ => Ok(()),
        };
        if let Err(error) = &changed
            && !is_failing
        {
            log!(
                ConsoleSocketFailed,
                "cannot change {}: {error}",
                marker.display()
            );
        }
        is_failing = changed.is_err();
        tokio::time::sleep(until_tick(PERIOD)).await;
    }
}
