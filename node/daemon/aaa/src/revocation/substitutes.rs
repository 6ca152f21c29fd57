//! Tells an outage from a failing address that nobody needs. Certificates often name a server that
//! a gateway cannot reach, beside one that it can or a mirror in `crl_uris`. An alert that stood
//! for ever would hide the real outages.

use super::{Evidence, Revocations};
use evergate_ike::certificate::{
    CertificateStatus, Crl, RevocationCheck, RevocationData, RevocationSources, StatusSource,
};
use evergate_model::UnixMillis;
use std::sync::Arc;

/// The failing URIs that a CA has named for some paths, and the data of the sources that work.
#[derive(Clone)]
pub(super) struct Substitutes {
    /// Each with the CRLs of the policy that may stand in for it.
    failing: Vec<(String, Vec<Arc<Crl>>)>,
    fetched: Vec<Arc<Crl>>,
    answers: Vec<CertificateStatus>,
}

impl Revocations {
    /// `None` if no such URI fails.
    pub(super) fn substitutes(
        &self,
        sources: &RevocationSources,
        evidence: &Evidence,
        now: UnixMillis,
    ) -> Option<Substitutes> {
        let deltas = evidence.held.iter().flat_map(|crl| crl.delta_uris());
        let uris = Vec::from_iter(sources.crl_uris.iter().chain(deltas).cloned());
        let failing = (self.crls).failing(&uris, &evidence.fetched, &sources.issuer_keys);
        if failing.is_empty() {
            return None;
        }
        let mut fetched = self.crls.current();
        fetched.retain(|crl| evidence.fetched.contains(crl) && !evidence.outdated.contains(crl));
        // A CRL of the policy learns of no new revocation. So it makes up for a server that was
        // never in reach, but not for one that has given its issuer's CRLs.
        let with_held = |uri: String| {
            let given = self.crls.lists(&uri);
            let mut held = evidence.held.clone();
            held.retain(|crl| {
                crl.next_update().is_none_or(|next| now <= next)
                    && !given.iter().any(|given| given.has_issuer_of(crl))
            });
            (uri, held)
        };
        // A responder that fails meanwhile has an outage of its own.
        let is_current = |s: &&CertificateStatus| s.source == StatusSource::Ocsp && now <= s.until;
        let answers = evidence.answers.iter().filter(is_current);
        Some(Substitutes {
            failing: failing.into_iter().map(with_held).collect(),
            fetched,
            answers: answers.copied().collect(),
        })
    }
}

impl Substitutes {
    /// Each failing URI, and whether the check can do without it.
    pub(super) fn judge(&self, check: &RevocationCheck, now: UnixMillis) -> Vec<(String, bool)> {
        let judge = |(uri, held): &(String, Vec<Arc<Crl>>)| {
            let known = RevocationData {
                crls: &Vec::from_iter(self.fetched.iter().chain(held).map(|crl| &**crl)),
                outdated: &[],
                answers: &self.answers,
            };
            (uri.clone(), check.is_answered_by(known, now))
        };
        self.failing.iter().map(judge).collect()
    }
}
