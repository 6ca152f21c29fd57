//! The credentials of an established SA that end elsewhere, so that somebody must ask: an issuer
//! revokes a certificate, and a zone drops a key (invariant 20).

use crate::{
    certificate::{CertificateError, KnownCrls, Revalidation, RevocationData},
    ipseckey::{DnsKeyError, KeyAnswer, KeyQuery},
    policy::Policy,
    record::{AnyPhase, Fingerprint, Record},
};
use evergate_model::UnixMillis;

/// A key with which a peer has authenticated, and its place in DNS.
#[derive(Clone, Debug)]
pub struct PublishedKey {
    /// The lookup that has found the key.
    pub query: KeyQuery,
    key: Fingerprint,
}

impl PublishedKey {
    /// Checks that an answer does not prove the key to be gone. A failed lookup proves nothing.
    ///
    /// # Errors
    /// If the name has other keys, or none.
    pub fn check(&self, answer: KeyAnswer) -> Result<(), CertificateError> {
        match answer {
            Ok(keys) if keys.iter().all(|key| Fingerprint::of(key) != self.key) => {
                Err(CertificateError::Dns(DnsKeyError::OtherKey))
            }
            Err(DnsKeyError::NoKey) => Err(CertificateError::Dns(DnsKeyError::NoKey)),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

impl Record {
    /// The certificates of an established SA's peer that an issuer can revoke, if there are any.
    pub fn revalidation(&self) -> Option<Revalidation> {
        let chains = self.phase.established()?.proof.chains();
        let issued = chains.filter(|(_, chain)| chain.has_issuer());
        let paths = Vec::from_iter(issued.map(|(round, chain)| (round, chain.clone())));
        (!paths.is_empty()).then(|| Revalidation {
            connection: self.connection.clone(),
            paths,
        })
    }

    /// The keys of an established SA's peer that are from DNS.
    pub fn published_keys(&self, policy: &Policy) -> Vec<PublishedKey> {
        let Some(sa) = self.phase.established() else {
            return Vec::new();
        };
        let keys = sa.proof.dns_keys().filter_map(|(credential, key)| {
            let round = credential.round;
            let connection = policy.connection(&self.connection)?;
            let source = connection.remote_auth(round).dns_key_source()?;
            let id = credential
                .identities
                .as_ref()
                .map_or(&sa.remote_id, |ids| &ids.1);
            let query = KeyQuery::new(policy, round, source, id).ok()?;
            Some(PublishedKey { query, key })
        });
        keys.collect()
    }

    /// Whether the peer's next login would fail under a policy, because `known` lacks the status of
    /// one of its certificates. `now` is the calendar time.
    pub fn lacks_status(&self, policy: &Policy, known: &KnownCrls, now: UnixMillis) -> bool {
        let Some(check) = self.revalidation().and_then(|r| r.prepare(policy).ok()) else {
            return false;
        };
        let data = RevocationData {
            crls: &known.at(|uri| check.sources.crl_uris.contains(uri)),
            outdated: &[],
            answers: &known.about(&check.sources.certificates),
        };
        check.run(data, now).is_err_and(|e| e.is_status_unknown())
    }
}
