//! The revocation status of a validated path, from CRLs (RFC 5280 §6.3) and from statements about
//! single certificates.

use super::{Certificate, CertificateError, CertificateRef, CertificateStatus, Crl, StatusSource};
use crate::{identity::Identity, policy::RevocationPolicy};
use evergate_model::UnixMillis;
use std::time::Duration;
use x509_cert::der::DateTime;

evergate_catalog::limits! {
    /// Time for which a CRL or an OCSP response counts after its successor was due, unless
    /// `revocation` is `strict`. Long enough to repair a server on the next working morning.
    pub const STATUS_GRACE: Duration = Duration::from_secs(86_400);
}

/// The available revocation data.
#[derive(Clone, Copy, Debug, Default)]
pub struct RevocationData<'a> {
    /// CRLs.
    pub crls: &'a [&'a Crl],
    /// Those of the CRLs that are known to have a successor which is not at hand. They still show
    /// what was revoked, but not what is good.
    pub outdated: &'a [&'a Crl],
    /// Responses of OCSP, and what the cluster has found earlier.
    pub answers: &'a [CertificateStatus],
}

/// A certificate of a path, and its issuer.
#[derive(Clone, Copy)]
pub(super) struct Link<'a> {
    pub(super) certificate: &'a Certificate,
    issuer: &'a Certificate,
    /// Whether the issuer is the trust anchor, whose key usage restricts nothing.
    is_last: bool,
}

impl<'a> Link<'a> {
    /// The links of a path. The trust anchor cannot be revoked.
    pub(super) fn all(
        leaf: &'a Certificate,
        issuers: &'a [Certificate],
    ) -> impl Iterator<Item = Self> {
        let pairs = std::iter::once(leaf).chain(issuers).zip(issuers);
        pairs.enumerate().map(|(at, (certificate, issuer))| Self {
            certificate,
            issuer,
            is_last: at + 1 == issuers.len(),
        })
    }

    pub(super) fn subject(self) -> CertificateRef {
        CertificateRef::of(self.certificate, self.issuer)
    }
}

impl RevocationData<'_> {
    /// The reason why a policy refuses a certificate, if it does.
    pub(super) fn objection(
        &self,
        link: Link<'_>,
        policy: RevocationPolicy,
        now: UnixMillis,
    ) -> Option<CertificateError> {
        let subject = link.subject();
        let by_lists = self.by_lists(link, now);
        let answers = || self.answers.iter().filter(|answer| answer.of == subject);
        // However old a revocation is, it holds until its source says otherwise.
        let revokes = |source| {
            let said = answers().chain(&by_lists).filter(|s| s.source == source);
            said.max_by_key(|s| s.rank()).is_some_and(|s| s.revoked)
        };
        if StatusSource::ALL.into_iter().any(revokes) {
            return Some(CertificateError::Revoked);
        }
        let grace = match policy {
            RevocationPolicy::Strict => Duration::ZERO,
            RevocationPolicy::IfUri if link.certificate.names_status_source => STATUS_GRACE,
            RevocationPolicy::IfUri | RevocationPolicy::Relaxed => return None,
        };
        let responses = answers().filter(|answer| answer.source == StatusSource::Ocsp);
        let vouches = |status: &CertificateStatus| now.since(status.until) <= grace;
        if responses.chain(&by_lists).any(vouches) {
            None
        } else if self.is_out_of_reach(link) {
            Some(CertificateError::StatusOutOfReach)
        } else {
            Some(CertificateError::RevocationUnknown)
        }
    }

    /// What the issuer's CRLs say. Each is verified separately, so one that was forged under the
    /// issuer's name is ignored.
    pub(super) fn by_lists(&self, link: Link<'_>, now: UnixMillis) -> Option<CertificateStatus> {
        let certificate = link.certificate;
        if !link.issuer.may_revoke && !link.is_last {
            return None;
        }
        let verdict = |revoked, as_of, until| CertificateStatus {
            of: link.subject(),
            source: StatusSource::Crl,
            revoked,
            as_of,
            until,
            checked: now,
            not_after: certificate.not_after,
        };
        let revoked_by = |crl: &Crl| verdict(true, crl.this_update, self.end_of(crl));
        let signed = self.named(link);
        let signed = signed.filter(|crl| crl.is_signed_by(&link.issuer.spki));
        let (covering, partial): (Vec<_>, Vec<_>) = signed.partition(|crl| crl.covers(certificate));
        // A CRL that covers only some certificates or reasons can show that a certificate is
        // revoked, but not that it is good.
        if let Some(crl) = partial.into_iter().find(|crl| crl.revokes(certificate)) {
            return Some(revoked_by(crl));
        }
        let (deltas, bases): (Vec<_>, Vec<_>) = covering.into_iter().partition(|c| c.is_delta());
        let rank = |crl: &&Crl| (crl.this_update, crl.revokes(certificate));
        let base = bases.into_iter().max_by_key(rank);
        // The same holds for a delta CRL whose base is missing.
        let is_later = |delta: &&Crl| base.is_none_or(|base| !delta.precedes(base));
        let latest = deltas.iter().copied().filter(is_later).max_by_key(rank);
        if let Some(delta) = latest.filter(|delta| delta.revokes(certificate)) {
            return Some(revoked_by(delta));
        }
        let base = base?;
        let delta = deltas.into_iter().filter(|delta| delta.updates(base));
        let delta = delta.max_by_key(rank);
        let is_released = delta
            .filter(is_later)
            .is_some_and(|d| d.releases(certificate));
        let mut until = self.end_of(base);
        // An issuer that announces delta CRLs publishes its latest revocations only there.
        if base.announces_delta || certificate.announces_delta {
            until = until.min(delta.map_or(UnixMillis(0), |delta| self.end_of(delta)));
        }
        let as_of = delta.map_or(base.this_update, |d| d.this_update.max(base.this_update));
        Some(verdict(
            base.revokes(certificate) && !is_released,
            as_of,
            until,
        ))
    }

    /// Describes why a certificate has no current status, as far as its CRLs show that.
    pub(super) fn complaints(&self, link: Link<'_>, now: UnixMillis) -> Vec<String> {
        let subject = link.subject();
        let by_lists = self.by_lists(link, now);
        let mut said = self.answers.iter().chain(&by_lists);
        if said.any(|s| s.of == subject && (s.revoked || now <= s.until)) {
            return Vec::new();
        }
        let name = Identity::Dn(link.issuer.subject.clone());
        if self.is_out_of_reach(link) {
            return vec![format!(
                "{name} publishes revocations where they cannot be fetched, as by LDAP; add HTTP \
                 addresses of its CRL and its delta CRL to crl_uris of an authority"
            )];
        }
        let flaws = self.named(link).filter_map(|crl| flaw(crl, link, now));
        flaws.map(|f| format!("a CRL of {name} {f}")).collect()
    }

    /// The CRLs that bear the issuer's name.
    fn named(&self, link: Link<'_>) -> impl Iterator<Item = &Crl> {
        let all = self.crls.iter().copied();
        all.filter(move |crl| crl.issuer == link.issuer.subject)
    }

    /// The time until which a CRL shows that a certificate is good.
    fn end_of(&self, crl: &Crl) -> UnixMillis {
        if self.outdated.contains(&crl) {
            return UnixMillis(0);
        }
        crl.next_update().unwrap_or(UnixMillis(u64::MAX))
    }

    /// Whether a CRL is missing, and the issuer names only places for it that we cannot ask.
    fn is_out_of_reach(&self, link: Link<'_>) -> bool {
        let certificate = link.certificate;
        if self.named(link).next().is_none() {
            return certificate.names_status_source
                && certificate.crl_uris.is_empty()
                && certificate.ocsp_uris.is_empty();
        }
        let hides_delta = |crl: &Crl| crl.announces_delta && crl.delta_uris().is_empty();
        self.named(link).any(hides_delta) && !self.named(link).any(Crl::is_delta)
    }
}

/// Returns the reason why a CRL cannot provide a certificate's current status, if any.
fn flaw(crl: &Crl, link: Link<'_>, now: UnixMillis) -> Option<String> {
    if !crl.is_signed_by(&link.issuer.spki) {
        return Some("is signed by another key".to_owned());
    }
    if !crl.covers(link.certificate) {
        return Some("is for other certificates, or for some reasons only".to_owned());
    }
    let end = crl.next_update().filter(|end| *end < now)?;
    let end = DateTime::from_unix_duration(Duration::from_millis(end.0)).ok()?;
    Some(format!("ended on {end}"))
}
