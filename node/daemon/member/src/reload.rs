//! Reloads files that may change at run time: the cluster keys and the member's TLS credentials.

use crate::{
    certificate_periods::CertificatePeriods, cluster::Coordinator, keys, members_file::MembersFile,
    own_certificate,
};
use anyhow::Context;
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_config::{ClusterConfig, MemberTable};
use evergate_host::until_tick;
use evergate_ike::certificate::Certificate;
use evergate_interconnect::{TlsCredentials, TlsError};
use evergate_model::UnixMillis;
use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Notify, time};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

/// Polling interval for the files. inotify misses changes on network file systems, and of the
/// symbolic links on a file's path.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Paths of the reloadable files.
pub(crate) struct ReloadPaths {
    member: String,
    keys: PathBuf,
    /// Credential paths, if the member is in a cluster.
    credentials: Option<ClusterConfig>,
}

impl ReloadPaths {
    /// Takes the paths from the configuration.
    pub(crate) fn new(member: &MemberTable, cluster: Option<&ClusterConfig>) -> Self {
        Self {
            member: member.name.clone(),
            keys: member.key_file.clone(),
            credentials: cluster.cloned(),
        }
    }
}

/// Reads the member's TLS credentials.
///
/// # Errors
/// If a file cannot be read.
pub fn credentials(config: &ClusterConfig) -> anyhow::Result<TlsCredentials> {
    let read =
        |path: &Path| fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    Ok(TlsCredentials {
        authority: read(&config.ca)?,
        certificate: read(&config.cert)?,
        key: Zeroizing::new(read(&config.key)?),
        crl: config.crl.as_deref().map(read).transpose()?,
    })
}

/// Reads the TLS credentials with which the member of this name starts.
///
/// # Errors
/// If a file cannot be read, or the credentials are not those of this member.
pub fn credentials_for_start(config: &ClusterConfig, name: &str) -> anyhow::Result<TlsCredentials> {
    let credentials = credentials(config)?;
    match credentials.check(name, config.arbiters.contains(name)) {
        // The clock may not be set yet, and a renewed certificate needs no restart.
        Ok(()) | Err(TlsError::OutOfDate(_)) => Ok(credentials),
        Err(wrong) => anyhow::bail!(describe(config, &wrong)),
    }
}

/// Describes a fault of the member's TLS credentials, with the file that has it.
pub fn describe(config: &ClusterConfig, wrong: &TlsError) -> String {
    let file = match wrong {
        TlsError::Unreadable("authority", _) => &config.ca,
        TlsError::Unreadable("key", _) => &config.key,
        TlsError::Unreadable("crl", _) => config.crl.as_ref().unwrap_or(&config.cert),
        _ => &config.cert,
    };
    format!("{} cannot be used: {wrong}", file.display())
}

/// A file's inode, modification time and length, which change when it is replaced or written.
type FileStamp = (u64, i64, i64, u64);

fn stamp(path: &Path) -> io::Result<FileStamp> {
    let meta = fs::metadata(path)?;
    Ok((meta.ino(), meta.mtime(), meta.mtime_nsec(), meta.len()))
}

/// Files and their stamps at the last check.
struct Watched {
    paths: Vec<PathBuf>,
    seen: Vec<Option<FileStamp>>,
}

impl Watched {
    fn new(paths: Vec<PathBuf>) -> Self {
        let mut watched = Self {
            paths,
            seen: Vec::new(),
        };
        watched.has_changed();
        watched
    }

    /// Whether any file changed since the last call.
    fn has_changed(&mut self) -> bool {
        let now: Vec<Option<FileStamp>> = self.paths.iter().map(|p| stamp(p).ok()).collect();
        std::mem::replace(&mut self.seen, now) != self.seen
    }
}

/// Reloads the files when they change, or on request, and keeps `members_file` up to date. An
/// arbiter has no coordinator and no keys.
pub(crate) async fn watch(
    (replica, coordinator): (Replica, Option<Arc<Coordinator>>),
    files: ReloadPaths,
    now: Arc<Notify>,
    stop: CancellationToken,
) {
    let mut keys = Watched::new(vec![files.keys.clone()]);
    let parts = |c: &ClusterConfig| -> Vec<PathBuf> {
        let all = [&c.ca, &c.cert, &c.key].into_iter().chain(&c.crl);
        all.cloned().collect()
    };
    let mut credentials = Watched::new(files.credentials.as_ref().map(parts).unwrap_or_default());
    if let (Some(coordinator), Some(config)) = (&coordinator, &files.credentials) {
        note_expiry(coordinator, config);
    }
    let mut members_file = files.credentials.as_ref().and_then(MembersFile::of);
    loop {
        if let Some(file) = &mut members_file {
            file.update(replica.cluster()).await;
        }
        let asked = tokio::select! {
            () = time::sleep(until_tick(POLL_INTERVAL)) => false,
            () = now.notified() => true,
            () = stop.cancelled() => return,
        };
        if coordinator.is_some() && (keys.has_changed() || asked) {
            keys::reload(&replica, &files.keys);
        }
        if let Some(config) = &files.credentials
            && asked
        {
            own_certificate::issue_if_needed(config, &files.member);
        }
        if let Some(config) = &files.credentials
            && (credentials.has_changed() || asked)
        {
            renew(&replica, coordinator.as_deref(), config);
        }
    }
}

fn renew(replica: &Replica, coordinator: Option<&Coordinator>, config: &ClusterConfig) {
    let renewed = credentials(config)
        .and_then(|credentials| Ok(replica.cluster().renew_credentials(&credentials)?));
    match renewed {
        Ok(()) => {
            if let Some(coordinator) = coordinator {
                note_expiry(coordinator, config);
            }
            log!(
                CredentialsReloaded,
                "certificate and key were reloaded for new connections with other members"
            );
        }
        Err(error) => {
            log!(CredentialsRefused, %error, "cannot reload the certificate and key, keeping the old ones: {error:#}");
        }
    }
}

/// Records the validity periods for diagnostics.
fn note_expiry(coordinator: &Coordinator, config: &ClusterConfig) {
    let of = |path: &Path| fs::read(path).map(|pem| periods(&pem)).unwrap_or_default();
    coordinator.certificates.store(Arc::new(CertificatePeriods {
        own: of(&config.cert).first().copied(),
        authority: of(&config.ca).into_iter().min_by_key(|(_, end)| *end),
    }));
}

/// Returns the validity period of each certificate.
fn periods(pem: &[u8]) -> Vec<(UnixMillis, UnixMillis)> {
    let all = evergate_files::certificates(pem).unwrap_or_default();
    let parsed = all.iter().filter_map(|der| Certificate::parse(der).ok());
    parsed.map(|c| (c.not_before, c.not_after)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_provision::pki;

    #[test]
    fn a_file_that_is_replaced_or_written_is_seen_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let mut watched = Watched::new(vec![path.clone(), dir.path().join("b")]);
        assert!(!watched.has_changed());
        fs::write(&path, "1").unwrap();
        assert!(watched.has_changed() && !watched.has_changed());
        fs::write(dir.path().join("new"), "2").unwrap();
        fs::rename(dir.path().join("new"), &path).unwrap();
        assert!(watched.has_changed() && !watched.has_changed());
        fs::remove_file(&path).unwrap();
        assert!(watched.has_changed() && !watched.has_changed());
    }

    #[test]
    fn the_end_of_a_certificate_is_known() {
        let authority = pki::authority().unwrap();
        let pair = pki::issue(&authority, "m1").unwrap();
        let now = time_now();
        let both = pair.certificate + &authority.certificate;
        let days = periods(both.as_bytes())
            .into_iter()
            .map(|(_, ends)| (ends.0 - now) / 86_400_000);
        let days: Vec<u64> = days.collect();
        assert!(
            days.len() == 2 && (1824..=1826).contains(&days[0]) && days[1] > 7000,
            "{days:?}"
        );
        assert!(periods(b"nothing").is_empty());
    }

    fn time_now() -> u64 {
        let now = std::time::SystemTime::now().duration_since(std::time::SystemTime::UNIX_EPOCH);
        u64::try_from(now.unwrap().as_millis()).unwrap()
    }
}
