//! The keys with which the cluster certifies itself and its users (invariant 17).
//!
//! None of this is part of the policy, so no document and no rollback loses a key or a revocation.

use crate::{
    command::{Outcome, Refusal},
    state::State,
};
use evergate_model::{Secret, UnixMillis};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

evergate_catalog::limits! {
    /// Unexpired certificates of the users' CA that the cluster keeps. One response lists them all.
    const MAX_ISSUED: usize = 15_000;
    /// Retired users' CAs that are removed again from a policy which has them. Each is part of
    /// every snapshot.
    const MAX_RETIRED: usize = 16;
}

/// The users' CA, and the portal's self-signed certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pki {
    /// The number of changes so far.
    pub revision: u64,
    /// The users' CA, and during a replacement its successor.
    pub issuers: Vec<Issuer>,
    /// The certificates of their predecessors in DER, the latest first.
    pub retired: Vec<Vec<u8>>,
    /// The certificate of all portals that have no other.
    pub portal: Option<CertifiedKey>,
}

/// A certificate with its private key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertifiedKey {
    /// The certificate in DER.
    pub certificate: Vec<u8>,
    /// The private key: PKCS #8 in DER.
    pub key: Secret,
}

/// A CA whose key the cluster has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuer {
    /// The CA's certificate and key.
    pub own: CertifiedKey,
    /// Its revocation list in DER.
    pub crl: Vec<u8>,
    /// The certificates that can be revoked by name.
    pub issued: Vec<CertificateRecord>,
}

/// What an [`Issuer`] remembers of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRecord {
    /// The holder's name, in lower case.
    pub name: String,
    /// The serial number, without leading zeros.
    pub serial: Vec<u8>,
    /// The end of the validity period, by the calendar.
    pub not_after: UnixMillis,
}

/// A change of the [`Pki`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PkiChange {
    /// Adds the first CA, or its successor.
    Add(Issuer),
    /// Deletes the oldest CA with its key.
    Retire,
    /// Notes a certificate of the newest CA.
    Record {
        /// The certificate.
        record: CertificateRecord,
        /// The calendar time. A CA that is full forgets the certificates that have expired by then.
        calendar: UnixMillis,
    },
    /// Replaces the revocation list of each CA.
    SetCrls(Vec<Vec<u8>>),
    /// Replaces [`Pki::portal`].
    SetPortal(CertifiedKey),
}

impl Pki {
    /// Makes a change.
    ///
    /// # Errors
    /// If the result would exceed a limit. Nothing is changed then.
    pub fn apply(&mut self, change: &PkiChange) -> Result<(), Refusal> {
        const FULL: Refusal = Refusal::Limit("certificates of the users' CA");
        match change {
            PkiChange::Add(_) if self.issuers.len() > 1 => {
                return Err(Refusal::Limit("successors of the users' CA"));
            }
            PkiChange::Add(issuer) if issuer.issued.len() > MAX_ISSUED => return Err(FULL),
            PkiChange::Add(issuer) => self.issuers.push(issuer.clone()),
            PkiChange::Retire if self.issuers.len() > 1 => {
                self.retired
                    .insert(0, self.issuers.remove(0).own.certificate);
                self.retired.truncate(MAX_RETIRED);
            }
            // A later CA is no successor of these.
            PkiChange::Retire => {
                self.issuers.clear();
                self.retired.clear();
            }
            PkiChange::Record { record, calendar } => {
                let issued = &mut self.issuers.last_mut().ok_or(Refusal::StalePki)?.issued;
                if issued.len() == MAX_ISSUED {
                    issued.retain(|earlier| earlier.not_after > *calendar);
                }
                if issued.len() == MAX_ISSUED {
                    return Err(FULL);
                }
                issued.push(record.clone());
            }
            PkiChange::SetCrls(lists) => {
                for (issuer, crl) in self.issuers.iter_mut().zip(lists) {
                    issuer.crl.clone_from(crl);
                }
            }
            PkiChange::SetPortal(certified) => self.portal = Some(certified.clone()),
        }
        self.revision = self.revision.wrapping_add(1);
        Ok(())
    }
}

impl State {
    /// The users' CA, and the portal's self-signed certificate.
    pub fn pki(&self) -> &Arc<Pki> {
        &self.body.pki
    }

    /// Applies [`Command::ChangePki`](crate::Command::ChangePki).
    pub(crate) fn change_pki(
        &mut self,
        revision: u64,
        change: &PkiChange,
    ) -> Result<Outcome, Refusal> {
        if self.body.pki.revision != revision {
            return Err(Refusal::StalePki);
        }
        Arc::make_mut(&mut self.body.pki).apply(change)?;
        Ok(Outcome::Applied)
    }
}
