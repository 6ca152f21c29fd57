//! The reasons why certificates in use have no status although their servers answer. The check that
//! has found one is repeated, so that a repair shows even if no peer comes.

use super::{REFRESH, Revocations};
use evergate_catalog::log;
use evergate_gateway::log::ReplicatedLog;
use evergate_ike::{
    certificate::{CertificateRef, RevocationCheck},
    policy::Policy,
};
use evergate_model::UnixMillis;
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::future::join_all;
use std::{collections::BTreeMap, sync::Arc};

/// Different complaints that are kept. The certificates of one CA have the same.
const MAX_COMPLAINTS: usize = 256;

/// The latest check that has found a reason.
#[derive(Clone)]
pub(super) struct Complaint {
    pub(super) check: Arc<RevocationCheck>,
    /// Whether the check has failed for the lack of a status.
    pub(super) is_refusal: bool,
    /// The calendar time at which a login or an SA has needed the check.
    pub(super) needed_at: UnixMillis,
}

/// The complaints by their texts, each with the certificate that it is about.
type ByText = BTreeMap<String, (CertificateRef, Complaint)>;

/// The complaints under the present authorities.
pub(super) struct Complaints {
    log: ReplicatedLog,
    /// With the policy under which they were found.
    all: Mutex<(Arc<Policy>, ByText)>,
}

impl Complaints {
    pub(super) fn new(log: ReplicatedLog) -> Self {
        let all = Mutex::default();
        Self { log, all }
    }

    /// A change of the authorities may be the cure, which a repeated check would not see: it has
    /// the sources that the former ones named.
    fn with<T>(&self, use_them: impl FnOnce(&mut ByText) -> T) -> T {
        let present = self.log.read(|state| Arc::clone(state.policy()));
        let (policy, all) = &mut *self.all.lock();
        if !all.is_empty() && policy.authorities != present.authorities {
            all.clear();
        }
        *policy = present;
        use_them(all)
    }

    /// Replaces the complaints about these certificates, and logs those that are new.
    pub(super) fn note(&self, found: Vec<(CertificateRef, Vec<String>)>, complaint: &Complaint) {
        for (certificate, texts) in found {
            self.with(|all| {
                all.retain(|text, (about, _)| *about != certificate || texts.contains(text));
                for text in texts {
                    match all.get(&text) {
                        Some((_, known)) if known.needed_at > complaint.needed_at => continue,
                        Some(_) => {}
                        None if all.len() >= MAX_COMPLAINTS => continue,
                        None => log!(CrlUnusable, "{text}"),
                    }
                    all.insert(text, (certificate, complaint.clone()));
                }
            });
        }
    }

    /// The complaints about certificates that were in use lately.
    pub(super) fn current(&self, now: UnixMillis) -> Vec<(String, Complaint)> {
        self.with(|all| {
            all.retain(|_, (_, complaint)| now <= complaint.needed_at + REFRESH);
            let listed = all.iter();
            Vec::from_iter(listed.map(|(text, (_, complaint))| (text.clone(), complaint.clone())))
        })
    }
}

impl Revocations {
    /// Repeats the checks that have complaints, side by side: a server may be slow.
    pub(super) async fn repeat_checks(&self, now: UnixMillis) {
        let all = self.complaints.current(now).into_iter();
        join_all(all.map(|(_, complaint)| self.repeat_check(complaint, now))).await;
    }

    async fn repeat_check(&self, complaint: Complaint, now: UnixMillis) {
        let evidence = self.gather(&complaint.check.sources, now).await;
        let examine = move || evidence.examine(complaint.check, now);
        if let Ok(mut findings) = Task::contained("crl").spawn_blocking(examine).await {
            // Our own attempts do not keep a complaint alive.
            findings.complaint.needed_at = complaint.needed_at;
            let _ = self.conclude(findings, now).await;
        }
    }

    /// The complaint about a check that lacks a status although its servers give CRLs.
    pub(super) fn useless_lists(&self, check: &RevocationCheck) -> String {
        let named = self.crls.named_by_ca(&check.sources.crl_uris);
        let places = match named.is_empty() {
            true => "the addresses in crl_uris".to_owned(),
            false => named.join(" and "),
        };
        format!(
            "no CRL at {places} gives the status of a peer's certificate: it is of another CA, or \
             the delta CRL that it announces does not fit it"
        )
    }
}
