//! Prevents a policy change from undoing a revocation (invariant 11).

use super::{Authority, Policy};
use crate::certificate::Crl;

evergate_catalog::limits! {
    /// Removed authorities whose CRLs still count. Each is part of every later policy.
    const MAX_FORMER_AUTHORITIES: usize = 16;
}

impl Authority {
    fn is_same(&self, other: &Self) -> bool {
        (&self.subject, self.key_hash) == (&other.subject, other.key_hash)
    }

    pub(crate) fn parsed_crl(&self) -> Option<Crl> {
        Crl::parse(self.crl.as_ref()?).ok()
    }

    /// The CA's CRL, if that revokes anything.
    fn revocations(&self) -> Option<Crl> {
        self.parsed_crl()
            .filter(|crl| crl.entries().next().is_some())
    }
}

impl Policy {
    /// Carries the revocations of the `present` policy over to this one.
    ///
    /// An authority gets the CRL that is in force if it has none, or one that the list in force
    /// supersedes; the names of those authorities are returned. One that this policy lacks is kept
    /// among the [former ones](Self::former_authorities).
    pub fn keep_revocations(&mut self, present: &Self) -> Vec<String> {
        let mut kept = Vec::new();
        let mut former = Vec::<Authority>::new();
        for earlier in present.crl_holders() {
            let own = self.authorities.iter_mut();
            let mut same = own.filter(|own| own.is_same(earlier)).peekable();
            if same.peek().is_none() {
                let is_new = former.iter().all(|other| !other.is_same(earlier));
                if is_new && earlier.revocations().is_some() {
                    former.push(earlier.clone());
                }
            }
            for own in same.filter(|own| own.crl != earlier.crl) {
                if let Some(in_force) = earlier.revocations()
                    && own
                        .parsed_crl()
                        .is_none_or(|crl| crl.is_superseded_by(&in_force))
                {
                    own.crl.clone_from(&earlier.crl);
                    kept.push(own.name.clone());
                }
            }
        }
        former.truncate(MAX_FORMER_AUTHORITIES);
        self.former_authorities = former;
        kept
    }

    /// The CAs whose `crl` counts.
    pub(crate) fn crl_holders(&self) -> impl Iterator<Item = &Authority> {
        self.authorities.iter().chain(&self.former_authorities)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificate::testing::root;
    use std::sync::Arc;

    #[test]
    fn only_a_newer_crl_takes_back_a_revocation() {
        let ca = root("ca");
        let policy = |crl: Option<(&[&[u8]], i32)>| Policy {
            authorities: vec![Authority {
                crl: crl.map(|(revoked, year)| Arc::new(ca.crl_der(revoked, year, 2090))),
                ..ca.authority()
            }],
            ..Policy::default()
        };
        let present = policy(Some((&[&[7]], 2025)));
        for (mut given, is_kept) in [
            (policy(Some((&[], 2024))), true),
            // In force, it would let a list of the time between take the revocation back.
            (policy(Some((&[&[7]], 2023))), true),
            (policy(Some((&[&[8]], 2025))), true),
            (policy(Some((&[&[7], &[8]], 2025))), false),
            (policy(Some((&[], 2026))), false),
            (policy(None), true),
        ] {
            let kept = given.keep_revocations(&present);
            assert_eq!((kept.len() == 1, given == present), (is_kept, is_kept));
        }
    }

    #[test]
    fn revocations_outlast_their_authority() {
        let ca = root("ca");
        let with = |revoked: &[&[u8]], year| Policy {
            authorities: vec![Authority {
                crl: Some(Arc::new(ca.crl_der(revoked, year, 2090))),
                ..ca.authority()
            }],
            ..Policy::default()
        };
        let after = |present: &Policy, mut given: Policy| {
            given.keep_revocations(present);
            given
        };
        let revoking = with(&[&[7]], 2025);
        let without = after(&after(&revoking, Policy::default()), Policy::default());
        assert!(without.authorities.is_empty());
        assert_eq!(without.held_crls(), revoking.held_crls());
        assert_eq!(after(&without, with(&[], 2024)), revoking);
        let newer = with(&[], 2026);
        assert_eq!(after(&without, newer.clone()), newer);
        assert_eq!(after(&newer, Policy::default()), Policy::default());
    }
}
