//! Faults for the drills and the simulation, as decorators around the parts of a member.
//!
//! No library crate of the gateway knows this one. The simulation, and the binary when it has the
//! feature `drills`, start members with [`Faults`], which these environment variables configure:
//!
//! - `EVERGATE_PLANT`: a bug for a checker to find (`plant.rs`).
//! - `EVERGATE_FAILPOINT`: a point at which the process kills itself (`failpoint.rs`).
//! - `EVERGATE_KEYLOG`: a directory that the keys of all SAs are written to (`keylog.rs`).
//! - `EVERGATE_CLOCK_AHEAD`: seconds by which the system's clock is ahead.
//! - `EVERGATE_SLOW_DISK`: milliseconds that each write to the log takes longer.
//! - `EVERGATE_SLOW_INSTALL`: milliseconds that the data plane takes longer for each Child SA.
//! - `EVERGATE_STALL`: a file. While it exists, a thread that sends an IKE message blocks.
//! - `EVERGATE_LEVEL`: the format level that the member understands, to play another version.

mod failpoint;
mod keylog;
mod log;
mod plane;
mod plant;
mod store;
mod unsent;

use anyhow::Context;
use evergate_cluster::raft::RaftConfig;
use evergate_dataplane::PlaneEvent;
use evergate_fencer::FenceHost;
use evergate_gateway::{
    clock::{ClusterClock, calendar},
    log::ReplicatedLog,
    service::ServiceParts,
};
use evergate_host::Switch;
use evergate_member::{decorator::PartDecorator, machine::ConflictDetector, uplinks::LinkSensor};
use evergate_model::UnixMillis;
use evergate_state::FormatVersion;
use evergate_store::{KeyRing, Storage};
use failpoint::FailPoint;
use keylog::KeyLog;
use plant::Plant;
use std::{env, path::PathBuf, sync::Arc, time::Duration};
use tokio::sync::mpsc::Receiver;

/// The faults of one member. Parts that no fault concerns are left unwrapped.
pub struct Faults {
    plant: Option<Plant>,
    fail_point: Option<FailPoint>,
    key_log: Option<Arc<KeyLog>>,
    level: Option<FormatVersion>,
    slow_disk: Option<Duration>,
    slow_install: Option<Duration>,
    stall: Option<PathBuf>,
    /// Whether the member starts as if its policy had come just after it read the state.
    pub misses_policy: bool,
}

impl Faults {
    /// Reads the faults from the environment, and opens the key log if one is asked for.
    ///
    /// # Errors
    /// If a variable names no plant, fail point or level.
    pub fn from_env() -> anyhow::Result<Self> {
        let millis = |text: &str| text.parse().ok().map(Duration::from_millis);
        let key_log = key_log_directory().and_then(|at| KeyLog::open(&at));
        Ok(Self {
            plant: variable("EVERGATE_PLANT", Plant::parse)?,
            fail_point: variable("EVERGATE_FAILPOINT", FailPoint::parse)?,
            key_log: key_log.map(Arc::new),
            slow_disk: variable("EVERGATE_SLOW_DISK", millis)?,
            slow_install: variable("EVERGATE_SLOW_INSTALL", millis)?,
            stall: env::var_os("EVERGATE_STALL").map(PathBuf::from),
            misses_policy: false,
            level: variable("EVERGATE_LEVEL", |text| {
                text.parse().ok().map(FormatVersion)
            })?,
        })
    }

    /// Whether members that share an address are to be set up with one path between them.
    pub fn omits_second_path(&self) -> bool {
        self.plant == Some(Plant::Path)
    }

    /// Wraps the post of a fencer.
    pub fn fencer(&self, fence_host: Box<dyn FenceHost>) -> Box<dyn FenceHost> {
        match self.plant {
            Some(Plant::Fencer) => Box::new(plant::HastyFencer(fence_host, 0)),
            _ => fence_host,
        }
    }

    /// Wraps the detector of successors, or takes it away.
    pub fn detector(
        &self,
        detector: Box<dyn ConflictDetector>,
    ) -> Option<Box<dyn ConflictDetector>> {
        match self.plant {
            Some(Plant::Deaf) => Some(Box::new(plant::DeafDetector(detector))),
            Some(Plant::Holdover) => None,
            _ => Some(detector),
        }
    }

    /// Wraps the sensor of a member's links.
    pub fn sensor(&self, sensor: Box<dyn LinkSensor>) -> Box<dyn LinkSensor> {
        match self.plant {
            Some(Plant::Survey) => Box::new(plant::NoSurvey(sensor)),
            _ => sensor,
        }
    }

    /// Wraps storage whose entries are sealed with `keys`.
    pub fn storage(&self, mut storage: Storage, keys: &KeyRing) -> Storage {
        if self.plant == Some(Plant::Seal) {
            storage = plant::store_plaintext(storage, keys.clone());
        }
        if let Some(delay) = self.slow_disk {
            storage = store::on_append(storage, move |_, entries, write| {
                std::thread::sleep(delay);
                write(entries)
            });
        }
        match &self.fail_point {
            Some(point) => point.around_appends(storage),
            None => storage,
        }
    }
}

impl PartDecorator for Faults {
    fn clock(&self, clock: ClusterClock) -> ClusterClock {
        clock.with_calendar(calendar_ahead)
    }

    fn raft(&self, mut config: RaftConfig) -> RaftConfig {
        config.storage = self.storage(config.storage, &config.replica.keys);
        if let Some(level) = self.level {
            config.replica.format_version = level;
        }
        if self.plant == Some(Plant::Silence) {
            config.replica.apply = plant::forget_former_owners(config.replica.apply);
        }
        if self.plant == Some(Plant::Status) {
            config.replica.apply = plant::forget_revocations(config.replica.apply);
        }
        if self.plant == Some(Plant::Apply) {
            config.replica.apply = plant::skew_time(config.replica.apply, &config.name);
        }
        config
    }

    fn parts(&self, mut parts: ServiceParts) -> ServiceParts {
        if let Some(plant) = self.plant {
            plant.wrap(&mut parts);
        }
        if self.misses_policy {
            parts.policy.store(Arc::default());
        }
        if let Some(delay) = self.slow_install {
            plane::on_install(&mut parts, move |_| std::thread::sleep(delay));
        }
        if let Some(file) = self.stall.clone() {
            plane::on_send(&mut parts, move |plane, ends, message| {
                while file.exists() {
                    std::thread::sleep(Duration::from_millis(100));
                }
                plane.send_ike(ends, message)
            });
        }
        if let Some(key_log) = &self.key_log {
            key_log.wrap(&mut parts);
        }
        if let Some(point) = &self.fail_point {
            point.around_commits(&mut parts);
            point.after_sends(&mut parts);
        }
        parts
    }

    fn plane_events(
        &self,
        events: Receiver<PlaneEvent>,
        log: &ReplicatedLog,
    ) -> Receiver<PlaneEvent> {
        match &self.fail_point {
            Some(point) => point.on_arrivals(events, log.clone()),
            None => events,
        }
    }

    fn switch(&self, switch: Box<dyn Switch>) -> Box<dyn Switch> {
        match self.plant {
            Some(Plant::Lease) => Box::new(plant::LateSwitch(switch)),
            _ => switch,
        }
    }
}

/// The directory of the key log, if one is asked for.
pub fn key_log_directory() -> Option<PathBuf> {
    env::var_os("EVERGATE_KEYLOG").map(PathBuf::from)
}

/// Parses an environment variable, if it is set.
fn variable<T>(name: &str, parse: fn(&str) -> Option<T>) -> anyhow::Result<Option<T>> {
    let parse = |text: String| parse(&text).with_context(|| format!("{name}: there is no {text}"));
    env::var(name).ok().map(parse).transpose()
}

fn calendar_ahead() -> UnixMillis {
    let seconds = env::var("EVERGATE_CLOCK_AHEAD").ok();
    calendar() + Duration::from_secs(seconds.and_then(|s| s.parse().ok()).unwrap_or(0))
}
