//! The member's copy of the history on disk, which outlasts a restart of all members.
//!
//! It is written soon after a takeover and when the member stops, and otherwise rarely. So a crash
//! of all members loses only the last minutes of the figures.

use super::{LocalCopy, SAMPLING_PERIOD};
use crate::doctor::Doctor;
use evergate_api::blocking;
use evergate_catalog::log;
use evergate_files::Readers;
use evergate_member::running::RunningMember;
use evergate_proto::forward::{TakeoverRecord, TrafficSample};
use prost::Message;
use std::{fs, io, path::PathBuf, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// The name of the file in the state directory.
const FILE: &str = "history";

/// The time between two writes while nothing but the figures changes.
const PERIOD: Duration = Duration::from_secs(600);

/// The time for which a stop waits for the disk.
const STOP_WAIT: Duration = Duration::from_secs(1);

/// The contents of the file.
#[derive(Message)]
struct Saved {
    /// Epochs may repeat in another generation of the cluster.
    #[prost(uint64, tag = "1")]
    generation: u64,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<TrafficSample>,
    #[prost(message, repeated, tag = "3")]
    takeovers: Vec<TakeoverRecord>,
}

impl LocalCopy {
    fn saved(&self, generation: u64) -> Saved {
        Saved {
            generation,
            samples: self.samples.changed_after(0),
            takeovers: self.takeovers.changed_after(0),
        }
    }

    fn restore(&mut self, saved: Saved, generation: u64) {
        if saved.generation == generation {
            let change = self.next_change();
            self.samples.merge(saved.samples, change);
            self.takeovers.merge(saved.takeovers, change);
        }
    }
}

async fn read(path: PathBuf) -> anyhow::Result<Saved> {
    match blocking(move || fs::read(path)).await? {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Saved::default()),
        bytes => Ok(Saved::decode(&bytes?[..])?),
    }
}

async fn write(path: PathBuf, saved: &Saved) -> anyhow::Result<()> {
    let bytes = saved.encode_to_vec();
    Ok(blocking(move || evergate_files::write_anew(&path, &bytes, Readers::Owner)).await??)
}

/// Reads the file, and keeps it current until the member has begun to stop.
pub(crate) async fn keep(node: Arc<RunningMember>, doctor: Arc<Doctor>) {
    let path = || node.state_dir.join(FILE);
    let generation = || node.replica.cluster().generation().number;
    let current = || doctor.history.0.lock().saved(generation());
    let mut is_read = false;
    let follow = async {
        match read(path()).await {
            Ok(saved) => doctor.history.0.lock().restore(saved, generation()),
            Err(error) => log!(HistoryNotKept, %error, "cannot read the history"),
        }
        is_read = true;
        let mut takeovers = current().takeovers;
        let mut written = Instant::now();
        let mut has_failed = false;
        loop {
            sleep(SAMPLING_PERIOD).await;
            let saved = current();
            if saved.takeovers != takeovers || written.elapsed() >= PERIOD {
                let result = write(path(), &saved).await;
                match &result {
                    Ok(()) => (takeovers, written) = (saved.takeovers, Instant::now()),
                    Err(_) if has_failed => {}
                    Err(error) => log!(HistoryNotKept, %error, "cannot write the history"),
                }
                has_failed = result.is_err();
            }
        }
    };
    node.stopping.run_until_cancelled(follow).await;
    if is_read {
        doctor.history.collect(&node);
        let result = timeout(STOP_WAIT, write(path(), &current())).await;
        if let Err(error) = result.unwrap_or_else(|late| Err(late.into())) {
            log!(HistoryNotKept, %error, "cannot write the history");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_takeover_keeps_its_date_but_does_not_enter_another_generation() {
        let takeover = TakeoverRecord {
            epoch: 2,
            reason: "takeover".into(),
            date_ms: 7,
            ..TakeoverRecord::default()
        };
        let mut before = LocalCopy::default();
        before.takeovers.merge(vec![takeover], 1);
        let bytes = before.saved(1).encode_to_vec();
        let dates_in = |generation| {
            let mut after = LocalCopy::default();
            after.restore(Saved::decode(&bytes[..]).unwrap(), generation);
            let listed = after.takeovers.list(|at| at + 1000);
            Vec::from_iter(listed.iter().map(|(_, takeover)| takeover.began_ms))
        };
        assert_eq!(dates_in(1), [7]);
        assert!(dates_in(2).is_empty());
    }
}
