//! The reasons why certificates in use have no status, for the log and the doctor.

use super::REFRESH;
use evergate_catalog::log;
use evergate_ike::certificate::CertificateRef;
use evergate_model::UnixMillis;
use evergate_sync::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// Certificates whose complaints are kept. Those of one CA have the same.
const MAX_COMPLAINTS: usize = 256;

/// The complaints of the last check of each certificate, with the calendar time of that check.
#[derive(Default)]
pub(super) struct Complaints(Mutex<BTreeMap<CertificateRef, (Vec<String>, UnixMillis)>>);

impl Complaints {
    /// Replaces the complaints about these certificates, and logs those that are new.
    pub(super) fn note(&self, found: Vec<(CertificateRef, Vec<String>)>, now: UnixMillis) {
        let mut all = self.0.lock();
        for (certificate, texts) in found {
            if texts.is_empty() {
                all.remove(&certificate);
                continue;
            }
            for text in &texts {
                if !all.values().any(|(known, _)| known.contains(text)) {
                    log!(CrlUnusable, "{text}");
                }
            }
            all.insert(certificate, (texts, now));
            if all.len() > MAX_COMPLAINTS
                && let Some((&oldest, _)) = all.iter().min_by_key(|(_, (_, at))| *at)
            {
                all.remove(&oldest);
            }
        }
    }

    /// The complaints about certificates that were in use lately, each once.
    pub(super) fn current(&self, now: UnixMillis) -> Vec<String> {
        let all = self.0.lock();
        let recent = all.values().filter(|(_, at)| now <= *at + REFRESH);
        let texts = BTreeSet::from_iter(recent.flat_map(|(texts, _)| texts));
        texts.into_iter().cloned().collect()
    }
}
