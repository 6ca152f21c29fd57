//! Real-time priority and locked memory for the threads that keep leases (`cluster.realtime`).

use evergate_catalog::log;
use evergate_config::RealtimeSetting;
use evergate_host::realtime;
use evergate_sync::{Mutex, MutexGuard};
use std::{collections::BTreeSet, io, sync::Arc};

/// Whether this process asks for real-time treatment, and which requests the system refused. The
/// process keeps running after a refusal. Clones share the refusals.
#[derive(Clone, Debug)]
pub struct Realtime {
    setting: RealtimeSetting,
    refused: Arc<Mutex<BTreeSet<String>>>,
}

impl Realtime {
    pub(crate) fn new(setting: RealtimeSetting) -> Self {
        Self {
            setting,
            refused: Arc::default(),
        }
    }

    /// Returns the requests that the system has refused, and how to allow them.
    pub fn refusals(&self) -> Vec<String> {
        self.refused().iter().cloned().collect()
    }

    /// Raises the priority of the calling thread.
    pub(super) fn raise_thread(&self) {
        if self.setting == RealtimeSetting::IfPermitted {
            return drop(realtime::raise_thread());
        }
        self.ask(
            realtime::raise_thread,
            "the threads that keep leases have no real-time priority",
            "CAP_SYS_NICE or an RLIMIT_RTPRIO of 10, and a control group that allows it",
        );
    }

    pub(super) fn lock_memory(&self) {
        self.ask(
            realtime::lock_memory,
            "the member's memory is not locked",
            "CAP_IPC_LOCK or an unlimited RLIMIT_MEMLOCK",
        );
    }

    fn ask(&self, call: fn() -> io::Result<()>, lack: &str, needs: &str) {
        let Some(Err(error)) = (self.setting == RealtimeSetting::Required).then(call) else {
            return;
        };
        let text = format!(
            "{lack} ({error}), so a busy host may cost the member a lease: the member needs {needs}"
        );
        if self.refused().insert(text.clone()) {
            log!(RealtimeRefused, "{text}");
        }
    }

    fn refused(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.refused.lock()
    }
}
