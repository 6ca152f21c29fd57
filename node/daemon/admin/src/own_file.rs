//! The member's configuration file, as its next start would read it.
//!
//! Reading a file with 50,000 sites takes longer than another member waits for a diagnosis. So the
//! file is read only if it has changed, and a diagnosis does not wait long for that.

use evergate_config::{Config, TableLocations};
use evergate_ike::policy::Policy;
use evergate_member::policy_file;
use evergate_tasks::Task;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Mutex, task::JoinHandle, time::timeout};

/// The longest time for which a diagnosis waits for the file.
const PATIENCE: Duration = Duration::from_secs(1);

/// A valid file.
pub(crate) struct ValidFile {
    /// The configuration. Its policy is empty unless the policy `has_changed`.
    pub(crate) config: Config,
    /// Whether the policy differed from the one that the member had noted, when the file was read.
    pub(crate) has_changed: bool,
}

impl ValidFile {
    fn new(mut config: Config, has_changed: bool) -> Arc<Self> {
        config.locations = TableLocations::default();
        if !has_changed {
            config.policy = Policy::default();
        }
        Arc::new(Self {
            config,
            has_changed,
        })
    }
}

/// A valid file, or the first error of an invalid one.
pub(crate) type Reading = Result<Arc<ValidFile>, String>;

fn read(path: &Path) -> Reading {
    let config = evergate_config::load(path).map_err(|error| {
        let error = error.to_string();
        let first = error.lines().find(|line| line.contains("error"));
        first.unwrap_or(&error).to_owned()
    })?;
    let member = config.member.as_ref();
    let has_changed = member.is_some_and(|member| policy_file::has_changed(&config, member));
    Ok(ValidFile::new(config, has_changed))
}

/// The configuration file of a running member.
pub struct OwnFile {
    /// The path of the main file.
    pub(crate) path: PathBuf,
    readings: Mutex<Readings>,
}

struct Readings {
    /// The last valid file.
    last: Option<Arc<ValidFile>>,
    /// A reading whose result nobody has taken yet.
    begun: Option<JoinHandle<Reading>>,
}

impl OwnFile {
    /// The file of the configuration with which a member has just started; `None` if there is none.
    pub fn of(config: &Config) -> Option<Self> {
        let path = config.file.clone()?;
        let is_noted = policy_file::is_noted_as_it_is(&path, &config.member.as_ref()?.state_dir);
        let readings = Readings {
            last: is_noted.then(|| ValidFile::new(config.clone(), false)),
            begun: None,
        };
        Some(Self {
            path,
            readings: Mutex::new(readings),
        })
    }

    /// The file as it is now; `None` if it is still being read. A later call has the result.
    pub(crate) async fn reading(&self) -> Option<Reading> {
        timeout(PATIENCE, self.read_by(read)).await.ok()
    }

    async fn read_by(&self, read: fn(&Path) -> Reading) -> Reading {
        let mut readings = self.readings.lock().await;
        loop {
            let is_current = |file: &Arc<ValidFile>| file.config.stamps.are_current(&self.path);
            if let Some(file) = readings.last.clone().filter(is_current) {
                return Ok(file);
            }
            let is_new = readings.begun.is_none();
            let begun = readings.begun.get_or_insert_with(|| {
                let path = self.path.clone();
                Task::contained("own-file").spawn_blocking(move || read(&path))
            });
            let reading = begun.await;
            readings.begun = None;
            let file = reading.map_err(|_| "the file could not be checked".to_owned())??;
            readings.last = Some(Arc::clone(&file));
            // The file may have changed since an earlier call began to read it.
            if is_new {
                return Ok(file);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::{
        fs,
        sync::atomic::{AtomicUsize, Ordering::SeqCst},
    };

    static READINGS: AtomicUsize = AtomicUsize::new(0);
    static GATE: Mutex<()> = Mutex::const_new(());

    fn slowly(path: &Path) -> Reading {
        let reading = read(path);
        READINGS.fetch_add(1, SeqCst);
        drop(GATE.blocking_lock());
        reading
    }

    #[tokio::test]
    async fn a_file_is_read_once_for_each_change_and_never_reported_as_it_was() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("evergate.toml");
        fs::write(&path, "dataplane.mtu = 1300").unwrap();
        let readings = Readings {
            last: None,
            begun: None,
        };
        let own = OwnFile {
            path: path.clone(),
            readings: Mutex::new(readings),
        };
        let closed = GATE.lock().await;
        assert!(own.read_by(slowly).now_or_never().is_none());
        let has_read = async {
            while READINGS.load(SeqCst) == 0 {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(60), has_read).await.unwrap();
        fs::write(&path, "dataplane.mtu = 1301 # changed").unwrap();
        drop(closed);

        // The stamps of a file count only once the file is some milliseconds old.
        let is_kept = async {
            loop {
                let before = READINGS.load(SeqCst);
                let file = own.read_by(slowly).await.unwrap();
                assert_eq!(file.config.inherited["dataplane.mtu"], "1301");
                if READINGS.load(SeqCst) == before {
                    break;
                }
            }
        };
        timeout(Duration::from_secs(60), is_kept).await.unwrap();
        fs::write(&path, "dataplane.mtu = 'many'").unwrap();
        assert!(own.read_by(slowly).await.is_err());
    }
}
