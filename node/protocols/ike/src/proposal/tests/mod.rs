//! Tests of proposals, and the helpers that build them.

mod acceptance;
mod properties;
mod text;

use super::*;
use crate::{
    crypto::{EspSuite, IkeSuite},
    wire::{self, Protocol, Transform, TransformType},
};

const AES256: Encryption = Encryption::AesGcm16 { key_bits: 256 };
const AES128: Encryption = Encryption::AesGcm16 { key_bits: 128 };

fn ike(text: &str) -> IkeProposal {
    text.parse().unwrap()
}

fn esp(text: &str) -> EspProposal {
    text.parse().unwrap()
}

fn t(kind: TransformType, id: u16, key_bits: Option<u16>) -> Transform {
    Transform {
        kind,
        id,
        key_bits,
        unknown_attribute: false,
    }
}

/// An IKE proposal with AES-GCM-256, SHA-384, Curve25519 and `extra`.
fn ike_with(extra: &[Transform]) -> wire::Proposal {
    let mut proposal = offer_ike(&[ike("aes256gcm16-prfsha384-x25519")], &[], None).remove(0);
    proposal.transforms.extend_from_slice(extra);
    proposal
}

/// An ESP proposal with AES-GCM-256, 32-bit sequence numbers and `extra`.
fn esp_with(extra: &[Transform]) -> wire::Proposal {
    let mut proposal = offer_esp(&[esp("aes256gcm16")], 0x100, false).remove(0);
    proposal.transforms.extend_from_slice(extra);
    proposal
}
