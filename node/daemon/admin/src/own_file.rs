//! The member's configuration file, as its next start would read it.
//!
//! Reading a file with 50,000 sites takes longer than another member waits for a diagnosis, or a
//! new host for its enrolment. So the file is read only if it has changed, and nobody waits long.

use evergate_config::{Config, ConfigLoadError, FileStamps, Severity, TableLocations};
use evergate_ike::policy::Policy;
use evergate_member::policy_file;
use evergate_tasks::Task;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Mutex, task::JoinHandle, time::timeout};

/// The longest time for which a caller waits for the file.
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

/// A file that cannot be used.
#[derive(Clone, Debug)]
pub(crate) struct InvalidFile {
    /// The first error, which may quote a secret.
    pub(crate) error: String,
    /// The file and the line of that error, or the main file if the error has no line.
    pub(crate) place: String,
    stamps: FileStamps,
}

impl InvalidFile {
    fn new(main: &Path, error: &ConfigLoadError, stamps: FileStamps) -> Self {
        let mut place = main.display().to_string();
        if let ConfigLoadError::Invalid { problems, .. } = error
            && let Some(first) = problems.iter().find(|p| p.severity == Severity::Error)
        {
            place = format!("{}:{}", first.file.as_ref().unwrap_or(&place), first.line);
        }
        let error = error.to_string();
        let first = error.lines().find(|line| line.contains("error"));
        Self {
            error: first.unwrap_or(&error).to_owned(),
            place,
            stamps,
        }
    }
}

/// The result of reading the file.
pub(crate) type Reading = Result<Arc<ValidFile>, InvalidFile>;

fn read(file: &OwnFile) -> Reading {
    let config = file.load()?;
    let member = config.member.as_ref();
    let has_changed = member.is_some_and(|member| policy_file::has_changed(&config, member));
    Ok(ValidFile::new(config, has_changed))
}

/// The configuration file of a running member.
pub struct OwnFile {
    /// The path of the main file.
    pub(crate) path: PathBuf,
    readings: Mutex<Readings>,
    /// The result of the last reading, if that has failed.
    invalid: evergate_sync::Mutex<Option<InvalidFile>>,
}

struct Readings {
    /// The last valid file.
    last: Option<Arc<ValidFile>>,
    /// A reading whose result nobody has taken yet.
    begun: Option<JoinHandle<Reading>>,
}

impl OwnFile {
    /// The file of the configuration with which a member has just started; `None` if there is none.
    pub fn of(config: &Config) -> Option<Arc<Self>> {
        let path = config.file.clone()?;
        let is_noted = policy_file::is_noted_as_it_is(&path, &config.member.as_ref()?.state_dir);
        let readings = Readings {
            last: is_noted.then(|| ValidFile::new(config.clone(), false)),
            begun: None,
        };
        Some(Arc::new(Self {
            path,
            readings: Mutex::new(readings),
            invalid: evergate_sync::Mutex::new(None),
        }))
    }

    /// The whole configuration as it is now. Blocks while the file is read, which is skipped if the
    /// file is known to be invalid.
    pub(crate) fn load(&self) -> Result<Config, InvalidFile> {
        let known = self.invalid.lock().clone();
        if let Some(known) = known.filter(|known| known.stamps.are_current(&self.path)) {
            return Err(known);
        }
        let loaded = evergate_config::load_stamped(&self.path);
        let loaded = loaded.map_err(|(error, stamps)| InvalidFile::new(&self.path, &error, stamps));
        *self.invalid.lock() = loaded.as_ref().err().cloned();
        loaded
    }

    /// The file as it is now; `None` if it is still being read. A later call has the result.
    pub(crate) async fn reading(self: &Arc<Self>) -> Option<Reading> {
        timeout(PATIENCE, self.read_by(read)).await.ok()
    }

    async fn read_by(self: &Arc<Self>, read: fn(&Self) -> Reading) -> Reading {
        let mut readings = self.readings.lock().await;
        loop {
            let is_current = |file: &Arc<ValidFile>| file.config.stamps.are_current(&self.path);
            if let Some(file) = readings.last.clone().filter(is_current) {
                return Ok(file);
            }
            let is_new = readings.begun.is_none();
            let begun = readings.begun.get_or_insert_with(|| {
                let file = Arc::clone(self);
                Task::contained("own-file").spawn_blocking(move || read(&file))
            });
            let reading = begun.await;
            readings.begun = None;
            let file = reading.map_err(|_| InvalidFile {
                error: "the file could not be checked".to_owned(),
                place: self.path.display().to_string(),
                stamps: FileStamps::default(),
            })??;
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

    fn slowly(file: &OwnFile) -> Reading {
        let reading = read(file);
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
        let own = Arc::new(OwnFile {
            path: path.clone(),
            readings: Mutex::new(readings),
            invalid: evergate_sync::Mutex::new(None),
        });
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
                assert_eq!(
                    file.config.inherited.tables["dataplane"]["mtu"],
                    1301.into()
                );
                if READINGS.load(SeqCst) == before {
                    break;
                }
            }
        };
        timeout(Duration::from_secs(60), is_kept).await.unwrap();
        fs::write(&path, "dataplane.mtu = 'many'").unwrap();
        let invalid = own.read_by(slowly).await.err().unwrap();
        assert_eq!(invalid.place, format!("{}:1", path.display()));
        fs::write(&path, "dataplane.mtu = 1302").unwrap();
        assert!(own.read_by(slowly).await.is_ok());
    }
}
