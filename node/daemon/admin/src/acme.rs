//! The state of the certificates that are ordered by ACME, and renewals on request.

use crate::certificates;
use evergate_api::{AdminError, blocking, commit};
use evergate_handle::MemberHandle;
use evergate_ike::policy::AcmeCertificate;
use evergate_model::UnixMillis;
use evergate_proto::admin::{
    AcmeStatus, Certificate, RenewCertificateRequest, RenewCertificateResponse, Severity,
};
use evergate_state::{AcmeEntry, Command};

/// All certificates, with the status of those that are ordered. One that has not been issued yet
/// is listed too, at the top.
pub(crate) async fn list(node: &MemberHandle) -> Result<Vec<Certificate>, AdminError> {
    let (policy, acme) = node.policy_and_orders();
    let clock = &node.clock;
    let now = clock.now();
    let calendar = clock.calendar();
    blocking(move || {
        let mut all = certificates::list(&policy, &acme);
        for (wanted, entry) in acme.of(&policy) {
            let status = Some(AcmeStatus {
                name: wanted.name.clone(),
                ordering: entry.order.is_some(),
                next_order_ms: (calendar + entry.due_in(wanted, now, calendar)).0,
                failures: entry.failures,
                error: entry.error.clone(),
            });
            let own = entry.certificate.as_ref().and_then(|c| c.chain.first());
            match all.iter().position(|listed| Some(&listed.der) == own) {
                Some(at) => all[at].acme = status,
                None => all.insert(0, unissued(wanted, status)),
            }
        }
        all
    })
    .await
}

fn unissued(wanted: &AcmeCertificate, acme: Option<AcmeStatus>) -> Certificate {
    Certificate {
        names: wanted.names.iter().map(ToString::to_string).collect(),
        used_by: vec![format!("acme {}", wanted.name)],
        acme,
        ..Certificate::default()
    }
}

pub(crate) async fn renew(
    node: &MemberHandle,
    request: RenewCertificateRequest,
) -> Result<RenewCertificateResponse, AdminError> {
    commit(node, Command::RenewCertificate(request.name)).await?;
    Ok(RenewCertificateResponse {})
}

/// The doctor's findings.
pub(crate) fn findings(node: &MemberHandle) -> Vec<(Severity, String)> {
    let (policy, acme) = node.policy_and_orders();
    let calendar = node.clock.calendar();
    let all = acme.of(&policy);
    all.filter_map(|(wanted, entry)| finding(&wanted.name, entry, calendar))
        .collect()
}

/// Describes a certificate that is missing or has expired, or whose last order has failed.
fn finding(name: &str, entry: &AcmeEntry, calendar: UnixMillis) -> Option<(Severity, String)> {
    let (severity, state) = match (&entry.certificate, entry.failures) {
        (None, 0) => (Severity::Warning, "has not been issued yet"),
        (None, _) => (Severity::Error, "has not been issued"),
        (Some(issued), _) if issued.not_after < calendar => (Severity::Error, "has expired"),
        (Some(_), 0) => return None,
        (Some(_), _) => (Severity::Warning, "is not renewed"),
    };
    let cause = match entry.failures {
        0 => String::new(),
        _ => format!(": {}; `ctl renew {name}` tries again now", entry.error),
    };
    Some((
        severity,
        format!("ACME certificate {name:?} {state}{cause}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_model::Secret;
    use evergate_state::IssuedCertificate;
    use std::collections::BTreeSet;

    #[test]
    fn a_failed_order_is_an_error_once_peers_have_no_valid_certificate() {
        let severity = |not_after: Option<u64>, failures| {
            let mut entry = AcmeEntry::default();
            entry.failures = failures;
            entry.certificate = not_after.map(|end| IssuedCertificate {
                directory: String::new(),
                names: BTreeSet::new(),
                profile: None,
                chain: Vec::new(),
                key: Secret::default(),
                not_before: UnixMillis(0),
                not_after: UnixMillis(end),
            });
            finding("gw", &entry, UnixMillis(5)).map(|(severity, _)| severity)
        };
        let warning = Some(Severity::Warning);
        let error = Some(Severity::Error);
        for (not_after, expected) in [
            (None, [warning, error]),
            (Some(9), [None, warning]),
            (Some(4), [error, error]),
        ] {
            assert_eq!([severity(not_after, 0), severity(not_after, 1)], expected);
        }
    }
}
