//! The announcements that may have taken effect, in a file from which the next process learns what
//! to withdraw.

use crate::Announcement;
use evergate_catalog::log;
use evergate_files::{Readers, write_anew};
use evergate_sync::Mutex;
use evergate_tasks::Task;
use std::{fs, io, path::PathBuf, sync::Arc, time::Duration};
use tokio::time::timeout;

evergate_catalog::limits! {
    /// Time that a route hook waits for its announcement to be recorded on disk. A disk that hangs
    /// must not keep traffic away.
    const WRITE_WAIT: Duration = Duration::from_millis(100);
}

/// The last attempted announcement of each gateway, until it is withdrawn.
pub(crate) struct Record {
    file: PathBuf,
    attempted: Mutex<Vec<Announcement>>,
    /// Held during a write, so that the last write has the latest list.
    writing: Mutex<()>,
}

impl Record {
    pub(crate) fn open(file: PathBuf) -> Self {
        let read =
            || -> io::Result<Vec<Announcement>> { Ok(serde_json::from_slice(&fs::read(&file)?)?) };
        let attempted = read().unwrap_or_else(|e| {
            if e.kind() != io::ErrorKind::NotFound {
                log!(RouteHookUnrecorded, "cannot read {}: {e}", file.display());
            }
            Vec::new()
        });
        Self {
            file,
            attempted: Mutex::new(attempted),
            writing: Mutex::new(()),
        }
    }

    pub(crate) fn all(&self) -> Vec<Announcement> {
        self.attempted.lock().clone()
    }

    pub(crate) fn get(&self, gateway: &str) -> Option<Announcement> {
        let attempted = self.attempted.lock();
        attempted.iter().find(|a| a.gateway == gateway).cloned()
    }

    /// Replaces a gateway's entry at once, and then writes the file.
    pub(crate) async fn set(self: &Arc<Self>, gateway: &str, entry: Option<Announcement>) {
        {
            let mut attempted = self.attempted.lock();
            attempted.retain(|known| known.gateway != gateway);
            attempted.extend(entry);
        }
        let record = Arc::clone(self);
        let written = Task::contained("route-hook-record").spawn_blocking(move || {
            if let Err(e) = record.write() {
                let file = record.file.display();
                log!(RouteHookUnrecorded, "cannot write {file}: {e}");
            }
        });
        let _ = timeout(WRITE_WAIT, written).await;
    }

    fn write(&self) -> io::Result<()> {
        let _writing = self.writing.lock();
        let bytes = serde_json::to_vec(&self.all())?;
        write_anew(&self.file, &bytes, Readers::Owner)
    }
}
