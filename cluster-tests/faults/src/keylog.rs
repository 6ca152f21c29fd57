//! The key log: keys of SAs in Wireshark's tables, for checkers on the wire.

use crate::{log, plane};
use evergate_gateway::{log::ReplicatedLog, service::ServiceParts, wireshark};
use evergate_ike::record::Record;
use evergate_model::SaId;
use evergate_state::Command;
use evergate_sync::Mutex;
use std::{
    collections::BTreeSet,
    fs::{File, OpenOptions},
    io::Write as _,
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::Arc,
};
use tracing::warn;

/// The open tables of one member.
pub(crate) struct KeyLog {
    ike: Mutex<File>,
    esp: Mutex<File>,
    /// The IKE SAs whose keys are in the table.
    written: Mutex<BTreeSet<SaId>>,
}

impl KeyLog {
    /// Opens the tables in a directory, or warns that it cannot.
    pub(crate) fn open(directory: &Path) -> Option<Self> {
        warn!(event = "key-log", directory = %directory.display(), "this is a build for drills, and it writes all keys to files");
        let table = |name: &str| {
            let mut options = OpenOptions::new();
            let opened = options
                .create(true)
                .append(true)
                .mode(0o600)
                .open(directory.join(name));
            opened
                .inspect_err(|e| warn!("cannot write the key log: {e}"))
                .ok()
                .map(Mutex::new)
        };
        Some(Self {
            ike: table("ikev2_decryption_table")?,
            esp: table("esp_sa")?,
            written: Mutex::default(),
        })
    }

    /// Writes the keys of IKE SAs when they are proposed, and of Child SAs when they are installed.
    pub(crate) fn wrap(self: &Arc<Self>, parts: &mut ServiceParts) {
        let keys = Arc::clone(self);
        let log = parts.log.clone();
        plane::on_start(parts, move |spi_in| keys.write_child(spi_in, &log));
        let keys = Arc::clone(self);
        log::on_propose(parts, move |log, command| {
            match &command {
                Command::PutSas { records, .. } => records.iter().for_each(|r| keys.write_ike(r)),
                Command::RemoveSas { sas, .. } => {
                    for sa in sas {
                        keys.written.lock().remove(sa);
                    }
                }
                _ => {}
            }
            log.propose(command)
        });
    }

    fn write_ike(&self, record: &Record) {
        let mut written = self.written.lock();
        if !written.contains(&record.id)
            && let Some(line) = wireshark::ike(record)
        {
            written.insert(record.id);
            append(&self.ike, &line);
        }
    }

    fn write_child(&self, spi_in: u32, log: &ReplicatedLog) {
        let Some(record) = log.read(|state| state.sa(state.spi_owner(spi_in)?).cloned()) else {
            return;
        };
        // After a takeover, this member has not proposed the IKE SA.
        self.write_ike(&record);
        let child = record.children().iter().find(|c| c.spi_in == spi_in);
        if let Some(lines) = child.and_then(|c| wireshark::child(c, &record.children_path())) {
            append(&self.esp, &lines);
        }
    }
}

fn append(table: &Mutex<File>, line: &str) {
    if let Err(e) = table.lock().write_all(line.as_bytes()) {
        warn!("cannot write the key log: {e}");
    }
}
