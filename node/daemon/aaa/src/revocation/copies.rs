//! Keeps the CRLs that the replicated state names at hand on every member.
//!
//! The log has only a record of each CRL. A member gets the CRL itself from its own disk or from
//! another member, since the server may be down, or behind a tunnel that only the owner has.

use super::{Revocations, crls::is_signed_by_any};
use base16ct::HexDisplay;
use evergate_catalog::log;
use evergate_files::{Readers, create_directory, write_anew};
use evergate_ike::certificate::Crl;
use evergate_state::CrlRecord;
use evergate_tasks::Task;
use futures::{FutureExt, future::select_ok};
use std::{
    fs, io,
    path::{Path, PathBuf},
    slice,
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::sleep};

evergate_catalog::limits! {
    /// Bytes of a CRL in one message between members. Heartbeats share the link.
    const PIECE: usize = 262_144;
}

/// The directory in `state_dir`.
const DIRECTORY: &str = "crls";

/// Time after which a CRL that no member had is asked for again.
const RETRY: Duration = Duration::from_secs(2);

/// Minimum time between two passes. Every login may ask for one.
const PAUSE: Duration = Duration::from_millis(50);

impl Revocations {
    /// Follows the state and this member's own fetches, until the log stops.
    pub(super) async fn keep_copies(&self, mut applied: watch::Receiver<u64>) {
        let directory = self.state_dir.join(DIRECTORY);
        let mut backlog = self.uncommitted.backlog.subscribe();
        let mut fetched = self.crls.fetched();
        for record in self.uncommitted.crls_in_force().iter() {
            self.restore(&directory, record).await;
        }
        self.is_restored.send_replace(true);
        let mut saved: Vec<Arc<Crl>> = Vec::new();
        loop {
            self.announce();
            let in_force = self.uncommitted.crls_in_force();
            let mut copies = Vec::new();
            for record in in_force.iter() {
                copies.extend(self.obtain(record).await);
            }
            self.crls.release_copies(&in_force);
            let is_complete = copies.len() == in_force.len();
            if copies != saved {
                save(directory.clone(), copies.clone(), in_force).await;
                saved = copies;
            }
            sleep(PAUSE).await;
            tokio::select! {
                biased;
                changed = applied.changed() => if changed.is_err() { return },
                Ok(()) = fetched.changed() => {}
                Ok(()) = backlog.changed() => {}
                () = self.examined.notified() => {}
                () = sleep(RETRY), if !is_complete => {}
            }
        }
    }

    /// A piece of a CRL that this member has.
    pub(crate) fn crl_piece(&self, digest: &[u8], offset: usize) -> Option<Vec<u8>> {
        let crl = self.crls.with_digest(digest)?;
        let rest = crl.der().get(offset..)?;
        Some(rest[..rest.len().min(PIECE)].to_vec())
    }

    /// Proposes the CRLs that this member has verified, if they are later than the cluster's.
    fn announce(&self) {
        let in_force = self.uncommitted.crls_in_force();
        for (record, crl) in self.crls.verified() {
            let known = in_force.iter().find(|known| known.is_version_of(&record));
            let is_news = known.is_none_or(|known| {
                let copy = || self.crls.with_digest(&known.digest);
                known.digest != record.digest
                    && (known.this_update < record.this_update
                        || copy().is_some_and(|copy| copy.is_superseded_by(&crl)))
            });
            if is_news {
                self.uncommitted.report_crl(&record);
            }
        }
    }

    async fn restore(&self, directory: &Path, record: &CrlRecord) {
        if let Ok(bytes) = tokio::fs::read(directory.join(file_name(record.digest))).await
            && let Some(crl) = checked(bytes, record.clone()).await
        {
            self.crls.adopt_copy(record, crl);
        }
    }

    /// The CRL of a record, from memory or from another member.
    pub(super) async fn obtain(&self, record: &CrlRecord) -> Option<Arc<Crl>> {
        let crl = match self.crls.with_digest(&record.digest) {
            // A member without logins has fetched it, but not verified it.
            Some(crl) if is_signed_by_any(&crl, slice::from_ref(&record.signer)).await => crl,
            _ => checked(self.download(record.digest).await?, record.clone()).await?,
        };
        self.crls.adopt_copy(record, Arc::clone(&crl));
        Some(crl)
    }

    /// Gets a CRL from the first member that turns out to have it.
    async fn download(&self, digest: [u8; 32]) -> Option<Vec<u8>> {
        let piece = |member: &String, at| self.connections.crl_piece(member.clone(), digest, at);
        let ask = |member: String| {
            let first = piece(&member, 0);
            first.map(move |first| first.map(|first| (member, first)).ok_or(()))
        };
        let asked = Vec::from_iter(self.connections.members().into_iter().map(ask));
        if asked.is_empty() {
            return None;
        }
        let ((member, mut bytes), _) = select_ok(asked).await.ok()?;
        while bytes.len() <= self.crls.limit() {
            let more = piece(&member, bytes.len()).await?;
            if more.is_empty() {
                return Some(bytes);
            }
            bytes.extend(more);
        }
        None
    }
}

fn file_name(digest: [u8; 32]) -> String {
    format!("{:x}.crl", HexDisplay(&digest))
}

/// Parses a copy, if it is the CRL of this record.
async fn checked(bytes: Vec<u8>, record: CrlRecord) -> Option<Arc<Crl>> {
    let parse = move || {
        let crl = Crl::parse(&bytes).ok()?;
        // A verified CRL vouches for its successors.
        (crl.digest() == record.digest && crl.is_signed_by(&record.signer)).then(|| Arc::new(crl))
    };
    Task::contained("crl").spawn_blocking(parse).await.ok()?
}

/// Writes the copies that the directory lacks, and removes those that are no longer in force.
async fn save(directory: PathBuf, copies: Vec<Arc<Crl>>, in_force: Arc<Vec<CrlRecord>>) {
    let write = move || -> io::Result<()> {
        if !directory.exists() {
            create_directory(&directory)?;
        }
        for crl in copies {
            let path = directory.join(file_name(crl.digest()));
            if !fs::read(&path).is_ok_and(|known| known == crl.der()) {
                write_anew(&path, crl.der(), Readers::Owner)?;
            }
        }
        let names = Vec::from_iter(in_force.iter().map(|record| file_name(record.digest)));
        for file in fs::read_dir(&directory)? {
            let file = file?;
            if !names.iter().any(|name| file.file_name() == name.as_str()) {
                fs::remove_file(file.path())?;
            }
        }
        Ok(())
    };
    if let Ok(Err(error)) = Task::contained("crl").spawn_blocking(write).await {
        log!(RevocationsNotKept, "cannot keep a copy of a CRL: {error}");
    }
}
