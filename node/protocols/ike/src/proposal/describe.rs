//! A peer's proposals as text, in the keywords of the configuration, so that an operator can
//! compare them with ours.

use super::{EspProposal, IkeProposal, keywords::Keyword, negotiation};
use crate::{
    crypto::Group,
    wire::{self, Protocol, Transform, TransformType},
};
use std::{fmt::Display, slice};

/// Maximum number of transforms described. An unauthenticated peer can send hundreds.
const MAX_TRANSFORMS: usize = 96;

/// Keywords of algorithms that peers still offer and that are not implemented, by transform type
/// and ID (IANA's IKEv2 parameters).
const UNSUPPORTED: [(TransformType, u16, &str); 18] = [
    (TransformType::ENCR, 2, "des"),
    (TransformType::ENCR, 3, "3des"),
    (TransformType::ENCR, 11, "null"),
    (TransformType::ENCR, 23, "camellia"),
    (TransformType::PRF, 1, "prfmd5"),
    (TransformType::INTEG, 1, "md5"),
    (TransformType::KE, 1, "modp768"),
    (TransformType::KE, 2, "modp1024"),
    (TransformType::KE, 5, "modp1536"),
    (TransformType::KE, 22, "modp1024s160"),
    (TransformType::KE, 23, "modp2048s224"),
    (TransformType::KE, 24, "modp2048s256"),
    (TransformType::KE, 25, "ecp192"),
    (TransformType::KE, 26, "ecp224"),
    (TransformType::KE, 27, "ecp224bp"),
    (TransformType::KE, 28, "ecp256bp"),
    (TransformType::KE, 29, "ecp384bp"),
    (TransformType::KE, 30, "ecp512bp"),
];

/// Describes the proposals of an SA payload, separated by commas. An algorithm that cannot be
/// configured here is marked with `(unsupported)`.
pub(crate) fn describe(proposals: &[wire::Proposal]) -> String {
    let mut left = MAX_TRANSFORMS;
    let mut all = Vec::new();
    for proposal in proposals {
        let foreign = ![Protocol::IKE, Protocol::ESP].contains(&proposal.protocol);
        let foreign = foreign.then(|| format!("{:?}(unsupported)", proposal.protocol));
        let words = proposal.transforms.iter().take(left).filter_map(word);
        let words: Vec<String> = foreign.into_iter().chain(words).collect();
        all.push(words.join("-"));
        match left.checked_sub(proposal.transforms.len().max(1)) {
            Some(rest) => left = rest,
            None => return all.join(", ") + "…",
        }
    }
    all.join(", ")
}

/// A configured proposal of either protocol.
pub(crate) trait Offered: Display + PartialEq {
    /// The proposal as it would be sent.
    fn offer(&self) -> Vec<wire::Proposal>;
}

impl Offered for IkeProposal {
    fn offer(&self) -> Vec<wire::Proposal> {
        negotiation::offer_ike(slice::from_ref(self), &[], None)
    }
}

impl Offered for EspProposal {
    fn offer(&self) -> Vec<wire::Proposal> {
        negotiation::offer_esp(slice::from_ref(self), 0, true)
    }
}

/// Whether mismatched proposals would match if neither end listed a key exchange.
pub(crate) fn differ_in_key_exchange_only(theirs: &[wire::Proposal], ours: &impl Offered) -> bool {
    use TransformType as Type;
    let agree = |a: &wire::Proposal, b: &wire::Proposal, kind| {
        let [a, b] = [a, b].map(|proposal| {
            let of_kind = proposal.transforms.iter().filter(move |t| t.kind == kind);
            of_kind.filter(move |t| (kind, t.id) != (Type::INTEG, 0))
        });
        a.clone().chain(b.clone()).next().is_none()
            || a.into_iter().any(|t| b.clone().any(|other| other == t))
    };
    ours.offer().iter().any(|ours| {
        let others = [Type::ENCR, Type::INTEG, Type::PRF, Type::ESN];
        let mut alike = theirs.iter().filter(|p| p.protocol == ours.protocol);
        alike.any(|theirs| others.into_iter().all(|kind| agree(theirs, ours, kind)))
    })
}

/// The keyword of a transform; none for NONE, which a configuration expresses by omission.
fn word(transform: &Transform) -> Option<String> {
    let Transform { kind, id, .. } = *transform;
    if id == 0 && [TransformType::INTEG, TransformType::KE].contains(&kind) {
        return None;
    }
    if let Some(keyword) = keyword(transform) {
        return Some(keyword.to_string());
    }
    let known = UNSUPPORTED.iter().find(|(k, n, _)| (*k, *n) == (kind, id));
    Some(match known {
        Some((.., name)) => format!("{name}(unsupported)"),
        None => format!("{kind:?}:{id}(unsupported)"),
    })
}

fn keyword(transform: &Transform) -> Option<Keyword> {
    let id = transform.id;
    match transform.kind {
        _ if transform.unknown_attribute => None,
        TransformType::ENCR => negotiation::encryption(transform).map(Keyword::Encryption),
        TransformType::PRF => negotiation::prf_of(id).map(Keyword::Prf),
        TransformType::INTEG => negotiation::integrity_of(id).map(Keyword::Integrity),
        TransformType::KE => Group::from_id(id).map(Keyword::Group),
        TransformType::ESN => (id <= 1).then_some(Keyword::Esn(id == 1)),
        kind => {
            let at = usize::from(kind.0.checked_sub(TransformType::ADDKE1.0)?);
            let group = Group::from_id(id);
            let known = at < crate::crypto::ADDITIONAL && (id == 0 || group.is_some());
            known.then_some(Keyword::Additional(at, group))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proposal::{default_esp, default_ike, offer_esp, offer_ike};

    #[test]
    fn an_offer_reads_as_its_configuration() {
        let ike: Vec<String> = default_ike().iter().map(ToString::to_string).collect();
        assert_eq!(
            describe(&offer_ike(&default_ike(), &[], None)),
            ike.join(", ")
        );
        let esp: Vec<String> = default_esp().iter().map(ToString::to_string).collect();
        assert_eq!(
            describe(&offer_esp(&default_esp(), 256, true)),
            esp.join(", ")
        );
    }

    #[test]
    fn a_difference_in_the_key_exchange_alone_is_recognised() {
        let ike = |text: &str| text.parse::<IkeProposal>().unwrap();
        let ours = ike("aes256-sha256-x25519");
        let only = |theirs| differ_in_key_exchange_only(&ike(theirs).offer(), &ours);
        assert!(only("aes128-aes256-sha256-ecp256"));
        assert!(!only("aes128-sha256-ecp256") && !only("aes256-sha384-ecp256"));
        let esp = |text: &str| text.parse::<EspProposal>().unwrap();
        let ours = esp("aes256gcm16-x25519");
        let only = |theirs| differ_in_key_exchange_only(&esp(theirs).offer(), &ours);
        assert!(only("aes256gcm16-ecp256") && !only("aes256gcm16-ecp256-esn"));
    }

    #[test]
    fn what_is_not_implemented_is_named_and_a_long_offer_is_cut() {
        let mut offer = offer_ike(&["aes128-sha1-x25519".parse().unwrap()], &[], None);
        offer[0].transforms[3].id = 2;
        offer[0].transforms[2].id = 999;
        assert_eq!(
            describe(&offer),
            "aes128-sha1-PRF:999(unsupported)-modp1024(unsupported)"
        );
        let long = describe(&vec![offer[0].clone(); 250]);
        assert!(long.ends_with('…') && long.len() < 1500, "{long}");
    }
}
