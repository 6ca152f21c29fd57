//! Post-quantum pre-shared keys in IKE_INTERMEDIATE (RFC 9867 §3.1).
//!
//! RFC 8784 leaves the encryption of the first IKE SA as it is, so an attacker who breaks the key
//! exchange can read identities and selectors. Here all keys are renewed before IKE_AUTH.

use super::ppk::FIXED;
use crate::{
    policy::{Connection, Policy, Ppk, PpkIntermediate},
    record::{IntermediatePpk, Negotiated},
    sa::{
        Failure,
        context::{Refused, StepContext, find_notify, notify},
    },
    wire::{NotifyType, Payload},
};
use evergate_model::Secret;
use subtle::ConstantTimeEq;

/// Length of the PPK Confirmation in bytes.
const CONFIRMATION_LEN: usize = 8;

/// The types of USE_PPK_INT and PPK_IDENTITY_KEY: those of the RFC, then those of older peers.
const NUMBERINGS: [(NotifyType, NotifyType); 2] = [
    (NotifyType::USE_PPK_INT, NotifyType::PPK_IDENTITY_KEY),
    (
        NotifyType::LIBRESWAN_USE_PPK_INT,
        NotifyType::LIBRESWAN_PPK_IDENTITY_KEY,
    ),
];

impl Negotiated {
    /// Whether a PPK was mixed in during IKE_INTERMEDIATE.
    pub(in crate::sa) fn has_ppk(&self) -> bool {
        self.intermediates.ppk == IntermediatePpk::Mixed
    }

    /// Proves that the sender has a PPK, so that a mismatch is detected before the PPK is used.
    fn confirmation(&self, ppk: &Secret, (spi_i, spi_r): (u64, u64)) -> Vec<u8> {
        let spis = [spi_i, spi_r].map(u64::to_be_bytes);
        let parts: [&[u8]; 3] = [&self.nonce_i, &self.nonce_r, spis.as_flattened()];
        self.suite.prf.compute(ppk.expose(), &parts).expose()[..CONFIRMATION_LEN].to_vec()
    }

    /// The key that a PPK_IDENTITY_KEY names, if we have one, and whether it is the sender's.
    fn offered<'p>(
        &self,
        data: &[u8],
        policy: &'p Policy,
        spis: (u64, u64),
    ) -> Option<(&'p Ppk, bool)> {
        let (named, confirmation) = data.split_last_chunk::<CONFIRMATION_LEN>()?;
        let ppk = policy.ppk(named.strip_prefix(&[FIXED])?)?;
        let expected = self.confirmation(&ppk.secret, spis);
        Some((ppk, expected.ct_eq(confirmation).into()))
    }
}

/// The PPK_ID in the data of a PPK_IDENTITY_KEY.
fn ppk_id(offer: &[u8]) -> &[u8] {
    &offer[..offer.len().saturating_sub(CONFIRMATION_LEN)]
}

fn numbering(payloads: &[Payload]) -> Option<(NotifyType, NotifyType)> {
    let is_there = |(kind, _): &(NotifyType, NotifyType)| find_notify(payloads, *kind).is_some();
    NUMBERINGS.into_iter().find(is_there)
}

fn is_enabled(connection: &Connection) -> bool {
    let ppk = connection.auth.ppk.as_ref();
    ppk.is_some_and(|ppk| ppk.intermediate != PpkIntermediate::No)
}

/// The identity of the PPK that we offer as initiator.
fn own_id(connection: &Connection) -> Option<&[u8]> {
    let id = connection.auth.ppk.as_ref()?.id.as_deref();
    id.filter(|_| is_enabled(connection))
}

/// The notifies for our IKE_SA_INIT request; none if we would not offer a PPK.
pub(in crate::sa) fn announcements(connection: &Connection) -> Vec<Payload> {
    let all = NUMBERINGS.iter().filter(|_| own_id(connection).is_some());
    all.map(|(kind, _)| notify(*kind, Vec::new())).collect()
}

/// The notify that agrees to an IKE_SA_INIT request, if one of these connections does.
pub(in crate::sa) fn agreement<'a>(
    request: &[Payload],
    mut connections: impl Iterator<Item = &'a Connection>,
) -> Option<Payload> {
    let (kind, _) = numbering(request)?;
    connections
        .any(is_enabled)
        .then(|| notify(kind, Vec::new()))
}

/// Returns the PPK use that an IKE_SA_INIT response has agreed to.
pub(in crate::sa) fn agreed(response: &[Payload]) -> IntermediatePpk {
    numbering(response).map_or(IntermediatePpk::Unused, |(_, kind)| {
        IntermediatePpk::Agreed(kind)
    })
}

impl<'e> StepContext<'_, 'e> {
    /// The data of our PPK_IDENTITY_KEY notify, if we have a key to offer.
    pub(in crate::sa) fn ppk_offer(
        &self,
        config: &Connection,
        negotiated: &Negotiated,
    ) -> Option<Vec<u8>> {
        let id = own_id(config)?;
        let ppk = self.env.policy.ppk(id)?;
        let confirmation = negotiated.confirmation(&ppk.secret, self.spis());
        Some([&[FIXED], id, &confirmation].concat())
    }

    /// The PPK that the response to our offer selects, if any.
    pub(in crate::sa) fn selected_ppk(
        &self,
        negotiated: &Negotiated,
        offer: &[u8],
        response: &[Payload],
    ) -> Result<Option<&'e Secret>, Failure> {
        let Some(named) = find_notify(response, NotifyType::PPK_IDENTITY) else {
            return Ok(None);
        };
        if named.data != ppk_id(offer) {
            return Err(Failure::Invalid(
                "the response selects a PPK that was not offered",
            ));
        }
        // The policy may have changed since the request.
        match negotiated.offered(offer, self.env.policy, self.spis()) {
            Some((ppk, true)) => Ok(Some(&ppk.secret)),
            _ => Err(Failure::UnknownPpk),
        }
    }

    /// Selects the first PPK of a request that we have too, and returns it with the notify that
    /// confirms it. Without a common PPK, setup continues if at least one connection does not
    /// require one.
    pub(in crate::sa) fn select_ppk(
        &mut self,
        negotiated: &Negotiated,
        request: &[Payload],
    ) -> Result<Option<(&'e Secret, Payload)>, Refused> {
        let IntermediatePpk::Agreed(kind) = negotiated.intermediates.ppk else {
            return Ok(None);
        };
        if find_notify(request, kind).is_none() {
            return Ok(None);
        }
        let policy = self.env.policy;
        let path = self.record.path;
        let offers = request.iter().filter_map(|payload| match payload {
            Payload::Notify(n) if n.kind == kind => Some(&n.data),
            _ => None,
        });
        let mut differs = None;
        for offer in offers {
            match negotiated.offered(offer, policy, self.spis()) {
                Some((ppk, true)) => {
                    let named = notify(NotifyType::PPK_IDENTITY, ppk_id(offer).to_vec());
                    return Ok(Some((&ppk.secret, named)));
                }
                Some((ppk, false)) => differs = Some(Failure::PpkDiffers(ppk.name.clone())),
                None => {}
            }
        }
        let requires = |c: &Connection| c.auth.ppk.as_ref().is_some_and(|ppk| ppk.required);
        if policy
            .distinct_candidates(path.local, path.remote)
            .all(requires)
        {
            let failure = differs.unwrap_or(Failure::UnknownPpk);
            return Err(Refused::new(NotifyType::AUTHENTICATION_FAILED, failure));
        }
        // The tunnel may come up all the same, so nothing else would show the mistake.
        if let Some(failure) = differs {
            self.fail(failure);
        }
        Ok(None)
    }
}
