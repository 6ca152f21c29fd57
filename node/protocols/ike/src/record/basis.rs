//! The credentials of an SA that can end without a change of its connection (invariant 20).

use super::{CloseReason, Deadline, Evidence, Phase, Proof, Record};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

evergate_catalog::limits! {
    /// Time before the end of a peer's certificate at which it is authenticated again. A peer that
    /// still has the same certificate then gets further chances, each after half of the rest.
    const RENEWAL_LEAD: Duration = Duration::from_secs(600);
}

/// The shortest time in which another authentication is worth a try.
const LEAST_LEAD: Duration = Duration::from_secs(3);

/// What an SA rests on, beside its [`Proof`]. Rekeys pass it on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    /// The time at which the first of the peer's certificates expires. It is on the cluster's
    /// clock, so that no calendar matters after the login (invariant 10).
    pub certificates_until: Option<UnixMillis>,
    /// The time at which the peer is to present its certificates again.
    pub(crate) renew_at: Option<UnixMillis>,
    /// Whether the SA ends with the password that its login was made with.
    pub(crate) has_password: bool,
}

impl Basis {
    /// The basis of an SA that is established `now`, which is this time of the `calendar`.
    pub(crate) fn of(proof: &Proof, now: UnixMillis, calendar: UnixMillis) -> Option<Box<Self>> {
        let not_after = proof.chains().map(|(_, chain)| chain.not_after).min();
        let left = not_after.map(|end| end.since(calendar));
        let lead = left.map(|left| RENEWAL_LEAD.min(left / 2));
        let renewal = left.zip(lead.filter(|lead| *lead >= LEAST_LEAD));
        let basis = Self {
            certificates_until: left.map(|left| now + left),
            renew_at: renewal.map(|(left, lead)| now + left.saturating_sub(lead)),
            has_password: (proof.credentials.iter()).any(|c| c.evidence == Evidence::Password),
        };
        (basis != Self::default()).then(|| Box::new(basis))
    }

    /// The end of an SA with this basis.
    pub(crate) fn end(&self) -> Option<Deadline> {
        let at = self.certificates_until?;
        Some(Deadline::after_delete(at, CloseReason::Withdrawn))
    }
}

impl Record {
    /// This record as format 2 stores it; `None` if that is the same.
    pub fn in_second_format(&self) -> Option<Self> {
        let (proof, has_basis) = match &self.phase {
            Phase::Established(sa) => (&*sa.proof, sa.basis.is_some()),
            Phase::HalfOpen(half) => (&half.rounds.proof, false),
            Phase::AuthSent(sent) => (&sent.rounds.proof, false),
            Phase::InitSent(_) | Phase::Intermediate(_) | Phase::Closed(_) => return None,
        };
        if !has_basis && proof.dns_keys().next().is_none() {
            return None;
        }
        let mut record = self.clone();
        match &mut record.phase {
            Phase::Established(sa) => {
                sa.basis = None;
                if let Some(rekey) = &mut sa.collision
                    && let Some(reduced) = rekey.record.in_second_format()
                {
                    rekey.record = reduced;
                }
                Arc::make_mut(&mut sa.proof).forget_dns_keys();
            }
            Phase::HalfOpen(half) => half.rounds.proof.forget_dns_keys(),
            Phase::AuthSent(sent) => sent.rounds.proof.forget_dns_keys(),
            Phase::InitSent(_) | Phase::Intermediate(_) | Phase::Closed(_) => {}
        }
        Some(record)
    }
}
