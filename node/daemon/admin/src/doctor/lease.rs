//! Recommends a lease duration for this cluster, from the measured delays of renewals.

use evergate_ownership::lease::recommended_ms;
use evergate_proto::{admin::LeaseAdvice, forward::Examination};

/// Seconds for which every member must have observed renewals before a shorter lease is
/// recommended.
const ENOUGH_SECONDS: u64 = 600;

/// Returns the advice that the members' reports allow. A standalone member needs none.
pub(super) fn advice(reports: &[(&str, &Examination)]) -> Option<LeaseAdvice> {
    let (member, latest) = reports.iter().max_by_key(|(_, r)| r.renewal_delay_ms)?;
    let observed_seconds = reports.iter().map(|(_, r)| r.observed_seconds).min()?;
    let least = match observed_seconds {
        ..ENOUGH_SECONDS => latest.lease_ms,
        _ => 0,
    };
    (reports.len() > 1).then(|| LeaseAdvice {
        lease_ms: latest.lease_ms,
        recommended_ms: recommended_ms(latest.renewal_delay_ms).max(least),
        longest_delay_ms: latest.renewal_delay_ms,
        member: (*member).to_owned(),
        observed_seconds,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The recommendation for a lease of 350 ms, and the member that it is due to.
    fn advised(seen: &[(u64, u64)]) -> Option<(u64, String)> {
        let report = |&(renewal_delay_ms, observed_seconds): &(u64, u64)| Examination {
            lease_ms: 350,
            renewal_delay_ms,
            observed_seconds,
            ..Examination::default()
        };
        let reports: Vec<Examination> = seen.iter().map(report).collect();
        let named: Vec<_> = ["m1", "m2"].into_iter().zip(&reports).collect();
        advice(&named).map(|advice| (advice.recommended_ms, advice.member))
    }

    #[test]
    fn a_longer_lease_is_recommended_at_once_and_a_shorter_one_after_a_while() {
        assert_eq!(advised(&[(9, 600), (4, 900)]), Some((150, "m1".into())));
        assert_eq!(advised(&[(9, 600), (70, 900)]), Some((250, "m2".into())));
        assert_eq!(advised(&[(9, 599), (4, 900)]), Some((350, "m1".into())));
        assert_eq!(advised(&[(9, 5), (190, 5)]), Some((600, "m2".into())));
        assert_eq!(advised(&[(9, 600)]), None);
    }
}
