//! The choice of algorithms that a connection accepts and that all products have.

use evergate_ike::proposal::{EspProposal, IkeProposal};

/// The first proposal for daemons that may have RFC 9370. The default proposals have it too, so it
/// is also chosen if IKE_SA_INIT is answered by an earlier connection for any peer.
pub(crate) const HYBRID_PROPOSAL: &str = "aes256gcm16-prfsha256-ecp256-ke1_mlkem768";

/// A key exchange: our keyword and its number at IANA.
pub(super) type Group = (&'static str, u8);

const GROUPS: [Group; 3] = [("ecp256", 19), ("ecp384", 20), ("modp2048", 14)];

/// AES-CBC with a key of `bits`, and SHA-2 with an output of `hash` bits.
#[derive(Clone, Copy)]
pub(super) struct Ike {
    pub(super) bits: u16,
    pub(super) hash: u16,
    pub(super) group: Group,
}

/// AES-GCM, or else AES-CBC with SHA-256, with a key of `bits`.
#[derive(Clone, Copy)]
pub(super) struct Esp {
    pub(super) bits: u16,
    pub(super) is_gcm: bool,
    pub(super) group: Option<Group>,
}

fn has<T: PartialEq>(ours: &[T], wanted: &[T]) -> bool {
    ours.is_empty() == wanted.is_empty() && wanted.iter().all(|one| ours.contains(one))
}

/// Whether a proposal does without the additional key exchanges of RFC 9370.
fn is_classic(proposal: &str) -> bool {
    let mut rounds = (1..=7).map(|n| format!("-ke{n}_"));
    rounds.all(|ke| !proposal.contains(&ke) || proposal.contains(&format!("{ke}none")))
}

impl Ike {
    pub(super) fn choose(ours: &[IkeProposal]) -> Option<Self> {
        let sizes = [(256, 256), (256, 384), (128, 256), (128, 384)].into_iter();
        let mut all = sizes.flat_map(|(bits, hash)| GROUPS.map(|group| Self { bits, hash, group }));
        all.find(|suite| ours.iter().any(|own| suite.is_in(own)))
    }

    fn is_in(self, ours: &IkeProposal) -> bool {
        self.text().parse::<IkeProposal>().is_ok_and(|wanted| {
            has(&ours.encryption, &wanted.encryption)
                && has(&ours.integrity, &wanted.integrity)
                && has(&ours.prf, &wanted.prf)
                && has(&ours.groups, &wanted.groups)
                && is_classic(&ours.to_string())
        })
    }

    /// The proposal in strongSwan's keywords.
    pub(super) fn text(self) -> String {
        format!("aes{}-sha{}-{}", self.bits, self.hash, self.group.0)
    }
}

impl Esp {
    /// The algorithms that each of these children accepts.
    pub(super) fn choose(children: &[&[EspProposal]]) -> Option<Self> {
        let ciphers = [(256, true), (128, true), (256, false), (128, false)];
        let groups = GROUPS.map(Some).into_iter().chain([None]);
        let mut all = groups.flat_map(|group| {
            ciphers.map(|(bits, is_gcm)| Self {
                bits,
                is_gcm,
                group,
            })
        });
        all.find(|suite| {
            children
                .iter()
                .all(|ours| ours.iter().any(|own| suite.is_in(own)))
        })
    }

    fn is_in(self, ours: &EspProposal) -> bool {
        self.text().parse::<EspProposal>().is_ok_and(|wanted| {
            has(&ours.encryption, &wanted.encryption)
                && (self.is_gcm || has(&ours.integrity, &wanted.integrity))
                && has(&ours.groups, &wanted.groups)
                && ours.esn != [true]
                && is_classic(&ours.to_string())
        })
    }

    /// The proposal in strongSwan's keywords.
    pub(super) fn text(self) -> String {
        let rest = if self.is_gcm { "gcm16" } else { "-sha256" };
        let group = self.group.map(|(name, _)| format!("-{name}"));
        format!("aes{}{rest}{}", self.bits, group.unwrap_or_default())
    }
}
