//! What issuers have said about their certificates, in the form that the cluster keeps.

use super::{Certificate, KEY_HASH_LEN};
use crate::{policy::ChunkedMap, record::Fingerprint};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};

evergate_catalog::limits! {
    /// Good certificates whose status the cluster keeps, and revoked ones likewise. One for each
    /// IKE SA of a large cluster.
    const MAX_STATUSES: usize = 100_000;
}

/// Names a certificate as a CRL does: by its issuer's name and its serial number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IssuerSerial(Fingerprint);

impl IssuerSerial {
    /// `issuer` is in DER, which includes its length, and `serial` has no leading zeros.
    pub(super) fn new(issuer: &[u8], serial: &[u8]) -> Self {
        Self(Fingerprint::of(&[issuer, serial].concat()))
    }
}

/// Names a certificate among those of all CAs, two of which may have the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CertificateRef {
    pub(super) name: IssuerSerial,
    pub(super) issuer_key: [u8; KEY_HASH_LEN],
}

impl CertificateRef {
    /// The name of `certificate`, issued by `issuer`.
    pub fn of(certificate: &Certificate, issuer: &Certificate) -> Self {
        Self {
            name: IssuerSerial::new(&certificate.issuer, &certificate.serial),
            issuer_key: issuer.key_hash(),
        }
    }
}

/// The way in which an issuer publishes a status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StatusSource {
    /// In CRLs.
    Crl,
    /// By an OCSP responder.
    Ocsp,
}

impl StatusSource {
    /// Every source.
    pub const ALL: [Self; 2] = [Self::Crl, Self::Ocsp];
}

/// A verified statement about one certificate. All times are those of the calendar.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    /// The certificate.
    pub of: CertificateRef,
    /// Where the statement was found.
    pub source: StatusSource,
    /// Whether the certificate was revoked; otherwise its status is good.
    pub revoked: bool,
    /// The issuer's date of the statement.
    pub as_of: UnixMillis,
    /// The time at which the issuer's next statement is due.
    pub until: UnixMillis,
    /// The time at which we have read the statement.
    pub checked: UnixMillis,
    /// The end of the certificate's validity, after which its revocation does not matter.
    pub not_after: UnixMillis,
}

impl CertificateStatus {
    /// Orders the statements of one source. Dates are whole seconds, so a revocation wins a tie.
    pub fn rank(&self) -> (UnixMillis, bool) {
        (self.as_of, self.revoked)
    }

    fn key(&self) -> StatusKey {
        (self.of, self.source)
    }
}

type StatusKey = (CertificateRef, StatusSource);

/// The latest statement of each source about each certificate. A revocation gives way only to a
/// later statement of the same source, as when a hold ends (RFC 5280 §5.3.1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statuses {
    revoked: ChunkedMap<StatusKey, CertificateStatus>,
    /// Apart from the revocations, so that they never take the room of one.
    good: ChunkedMap<StatusKey, CertificateStatus>,
}

impl Statuses {
    fn get(&self, key: &StatusKey) -> Option<&CertificateStatus> {
        self.revoked.get(key).or_else(|| self.good.get(key))
    }

    /// The statements about a certificate.
    pub fn about(&self, certificate: CertificateRef) -> impl Iterator<Item = CertificateStatus> {
        let sources = StatusSource::ALL.into_iter();
        sources.filter_map(move |source| self.get(&(certificate, source)).copied())
    }

    /// Whether [`Self::note`] has a use for a statement.
    pub fn is_news(&self, new: &CertificateStatus) -> bool {
        let known = self.get(&new.key());
        match new.source {
            // Every member has the CRLs, so only the changes of a verdict are worth keeping.
            StatusSource::Crl => known.map_or(new.revoked, |known| {
                known.revoked != new.revoked && known.rank() < new.rank()
            }),
            StatusSource::Ocsp => {
                known.is_none_or(|known| (known.rank(), known.checked) < (new.rank(), new.checked))
            }
        }
    }

    /// Keeps a statement, unless a later one is known. `now` is the calendar time.
    pub fn note(&mut self, new: CertificateStatus, now: UnixMillis) {
        if !self.is_news(&new) {
            return;
        }
        let key = new.key();
        self.revoked.remove(&key);
        self.good.remove(&key);
        if new.revoked {
            // Only the lack of room removes a revocation, so that a wrong date does not.
            if self.revoked.len() >= MAX_STATUSES {
                self.revoked.retain(|_, known| now <= known.not_after);
            }
            if self.revoked.len() < MAX_STATUSES {
                self.revoked.insert(key, new);
            }
            return;
        }
        if self.good.len() >= MAX_STATUSES {
            // Keys are hashes, so the next one is as good as a random one.
            let mut next = self.good.range(key..).chain(self.good.iter());
            let evicted = next.next().map(|(key, _)| *key);
            drop(next);
            if let Some(evicted) = evicted {
                self.good.remove(&evicted);
            }
        }
        self.good.insert(key, new);
    }

    /// The certificates whose revocations an earlier copy of this table lacks.
    pub fn revoked_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = IssuerSerial> {
        let new = self.revoked.difference(&earlier.revoked);
        new.map(|((certificate, _), _)| certificate.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use StatusSource::{Crl, Ocsp};

    fn said(serial: usize, source: StatusSource, revoked: bool, as_of: u64) -> CertificateStatus {
        CertificateStatus {
            of: CertificateRef {
                name: IssuerSerial::new(b"ca", &serial.to_be_bytes()),
                issuer_key: [0; KEY_HASH_LEN],
            },
            source,
            revoked,
            as_of: UnixMillis(as_of),
            until: UnixMillis(100),
            checked: UnixMillis(as_of),
            not_after: UnixMillis(1000),
        }
    }

    #[test]
    fn only_a_later_statement_of_the_same_source_takes_back_a_revocation() {
        for (source, other) in [(Crl, Ocsp), (Ocsp, Crl)] {
            for (by, as_of, stays) in [
                (source, 4, true),
                (source, 5, true),
                (other, 6, true),
                (source, 6, false),
            ] {
                let mut table = Statuses::default();
                let revocation = said(1, source, true, 5);
                table.note(revocation, UnixMillis(0));
                table.note(said(1, by, false, as_of), UnixMillis(u64::MAX));
                assert_eq!(table.about(revocation.of).any(|s| s.revoked), stays);
            }
        }
    }

    #[test]
    fn good_certificates_displace_no_revocation() {
        let mut table = Statuses::default();
        let revocation = said(0, Ocsp, true, 1);
        table.note(revocation, UnixMillis(0));
        let earlier = table.clone();
        for serial in 1..MAX_STATUSES + 10 {
            table.note(said(serial, Ocsp, false, 1), UnixMillis(u64::MAX));
        }
        assert_eq!(table.good.len(), MAX_STATUSES);
        assert!(table.about(revocation.of).eq([revocation]));
        let second = said(1, Crl, true, 1);
        table.note(second, UnixMillis(0));
        assert!(table.revoked_since(&earlier).eq([second.of.name]));
    }
}
