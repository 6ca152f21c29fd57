//! What members have verified about peers' certificates (invariant 20): the status of single
//! certificates, and the CRLs that are in force. The CRLs themselves are too long for the log, so
//! each member keeps copies.

use crate::{command::Outcome, limits::MAX_CRL_RECORDS, state::State};
use evergate_ike::certificate::{CertificateStatus, Statuses};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The latest CRL that a member has found at a URI and verified with a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrlRecord {
    /// Where the CRL is published.
    pub uri: String,
    /// The issuer's key, as SubjectPublicKeyInfo in DER.
    pub signer: Vec<u8>,
    /// SHA-256 of the CRL in DER.
    pub digest: [u8; 32],
    /// The issuer's date of the CRL.
    pub this_update: UnixMillis,
}

impl CrlRecord {
    /// Whether two records are about versions of the same CRL.
    pub fn is_version_of(&self, other: &Self) -> bool {
        (&self.uri, &self.signer) == (&other.uri, &other.signer)
    }

    /// Adds this record to those in force, unless a later version is among them.
    pub fn put_in_force(&self, all: &mut Vec<Self>) {
        let is_later = |old: &Self| old.is_version_of(self) && old.this_update > self.this_update;
        if all.iter().any(is_later) {
            return;
        }
        all.retain(|old| !old.is_version_of(self));
        if all.len() >= MAX_CRL_RECORDS {
            all.remove(0);
        }
        all.push(self.clone());
    }
}

impl State {
    /// The statements of issuers about certificates that peers have presented.
    pub fn statuses(&self) -> &Statuses {
        &self.body.statuses
    }

    /// The CRLs in force, the one that was noted last at the end.
    pub fn crls(&self) -> &Arc<Vec<CrlRecord>> {
        &self.body.crls
    }

    pub(crate) fn note_statuses(&mut self, statuses: &[CertificateStatus]) -> Outcome {
        let calendar = self.calendar_time(self.clock());
        for status in statuses {
            self.body.statuses.note(*status, calendar);
        }
        Outcome::Applied
    }

    pub(crate) fn note_crl(&mut self, new: &CrlRecord) -> Outcome {
        new.put_in_force(Arc::make_mut(&mut self.body.crls));
        Outcome::Applied
    }
}
