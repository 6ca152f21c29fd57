//! Revoked certificates of callers.
//!
//! The CRLs are files of one member, trusted like the CA's certificate beside them. Each member
//! replicates their entries, so a revocation that reaches one member counts on all.

use anyhow::Context;
use arc_swap::ArcSwap;
use aws_lc_rs::digest::{Context as Hasher, SHA256};
use evergate_files::crls;
use evergate_ike::certificate::{Certificate, Crl};
use evergate_member::cluster::MemberContext;
use evergate_state::{CertificateTag, Command, MAX_API_REVOCATIONS};
use std::{collections::BTreeSet, fs, path::PathBuf, sync::Arc};

/// One file of CRLs.
pub(super) struct CrlFile {
    path: PathBuf,
    listed: ArcSwap<Listed>,
}

#[derive(Default)]
struct Listed {
    /// The bytes that were parsed; `None` before the first reading.
    bytes: Option<Vec<u8>>,
    tags: BTreeSet<CertificateTag>,
}

pub(super) fn tag(issuer: &[u8], serial: &[u8]) -> CertificateTag {
    // A name in DER includes its length.
    let mut hasher = Hasher::new(&SHA256);
    hasher.update(issuer);
    hasher.update(serial);
    let digest = hasher.finish();
    std::array::from_fn(|at| digest.as_ref()[at])
}

impl CrlFile {
    /// A file that has not been read yet.
    pub(super) fn new(path: PathBuf) -> Self {
        let listed = ArcSwap::default();
        Self { path, listed }
    }

    /// Adopts the file if it has changed. After an error, the former entries stay in use.
    pub(super) fn reload(&self) -> anyhow::Result<()> {
        let unusable = || format!("cannot use {}", self.path.display());
        let bytes = fs::read(&self.path).with_context(unusable)?;
        if self.listed.load().bytes.as_ref() == Some(&bytes) {
            return Ok(());
        }
        let mut tags = BTreeSet::new();
        for der in crls(&bytes).with_context(unusable)? {
            let crl = Crl::parse(&der).with_context(unusable)?;
            tags.extend(crl.entries().map(|(issuer, serial)| tag(issuer, serial)));
        }
        let bytes = Some(bytes);
        self.listed.store(Arc::new(Listed { bytes, tags }));
        Ok(())
    }

    /// Proposes the entries that the cluster lacks, as many as it has room for.
    pub(super) fn share(&self, node: &MemberContext) {
        let shared = shared(node);
        let listed = self.listed.load();
        let room = MAX_API_REVOCATIONS.saturating_sub(shared.len());
        let new: Vec<_> = listed
            .tags
            .difference(&shared)
            .take(room)
            .copied()
            .collect();
        if !new.is_empty() && node.coordinator.quorum.lost_for().is_none() {
            // Entries whose proposal is lost are proposed again at the next check.
            let _ = node
                .replica
                .propose_lazy(vec![Command::RevokeApiCertificates(new)]);
        }
    }

    /// Returns a warning if some entries cannot be replicated to the other members.
    pub(super) fn unshared(&self, node: &MemberContext) -> Option<String> {
        let shared = shared(node);
        let count = self.listed.load().tags.difference(&shared).count();
        (count > 0 && shared.len() >= MAX_API_REVOCATIONS).then(|| {
            format!(
                "{count} entries of {} count only on the members that have this file: no more than {MAX_API_REVOCATIONS} are replicated",
                self.path.display()
            )
        })
    }
}

fn shared(node: &MemberContext) -> Arc<BTreeSet<CertificateTag>> {
    node.replica
        .read(|state| Arc::clone(state.api_revocations()))
}

/// Whether one of these files, or of those of any other member, lists a certificate.
pub(super) fn is_revoked(node: &MemberContext, files: &[CrlFile], of: &Certificate) -> bool {
    let tag = tag(&of.issuer, &of.serial);
    shared(node).contains(&tag) || files.iter().any(|f| f.listed.load().tags.contains(&tag))
}
