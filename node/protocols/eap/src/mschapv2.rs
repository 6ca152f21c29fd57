//! MSCHAPv2 (RFC 2759), its keys (RFC 3079), and its messages as EAP type 26.

use crate::{EapError, EapType, MAX_IDENTITY, MSK_LEN, Packet, packet::length_field};
use aws_lc_rs::digest::{Context, Digest as Sha1Digest, SHA1_FOR_LEGACY_USE_ONLY};
use base16ct::HexDisplay;
use des::{
    Des,
    cipher::{BlockCipherEncrypt, KeyInit},
};
use evergate_model::Secret;
use md4::{Digest, Md4};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// A random challenge of either end.
pub type Challenge = [u8; 16];

const CHALLENGE: u8 = 1;
const RESPONSE: u8 = 2;
pub(crate) const SUCCESS: u8 = 3;
const FAILURE: u8 = 4;

/// Length of the value in a response: the peer's challenge, 8 reserved bytes, NT-Response, flags.
const RESPONSE_LEN: u8 = 49;
const NT_RESPONSE_LEN: usize = 24;

/// The name in our challenge. It has no meaning, but strongSwan refuses an empty one.
const SERVER_NAME: &[u8] = b"evergate";

/// The NT hash of a password (RFC 2759 §8.3). It is as secret as the password.
pub fn nt_hash(password: &str) -> [u8; 16] {
    let mut hash = Md4::new();
    for unit in password.encode_utf16() {
        hash.update(unit.to_le_bytes());
    }
    hash.finalize().into()
}

/// A peer's response, with the challenge that it answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The name as sent, which may begin with a domain and a backslash.
    pub name: Vec<u8>,
    /// The hash of both challenges and the name (RFC 2759 §8.2).
    challenge: [u8; 8],
    /// Secret, because guesses of the password can be tested against it.
    nt_response: Secret,
}

/// The values that both ends derive from a correct response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The authenticator response, `S=` and 40 digits (RFC 2759 §8.7).
    pub(crate) authenticator: Secret,
    pub(crate) msk: Secret,
}

impl Response {
    /// Checks the response against the NT hash of a password, in a time that does not depend on the
    /// result.
    pub fn verify(&self, nt_hash: &[u8]) -> Option<Proof> {
        let expected = nt_response(self.challenge, nt_hash);
        let proof = self.proof(nt_hash);
        (expected == self.nt_response).then_some(proof)
    }

    /// Parses the type data of a response to `ours`.
    pub(crate) fn parse(data: &[u8], ours: &Challenge) -> Result<Self, EapError> {
        let malformed = || EapError::Malformed("the data is not an MSCHAPv2 response");
        let [RESPONSE, _, _, _, RESPONSE_LEN, rest @ ..] = data else {
            return Err(malformed());
        };
        let (value, name) = rest
            .split_at_checked(RESPONSE_LEN.into())
            .filter(|(_, name)| name.len() <= MAX_IDENTITY)
            .ok_or_else(malformed)?;
        Ok(Self {
            name: name.to_vec(),
            challenge: challenge_hash(&value[..16], ours, name),
            nt_response: Secret::new(value[24..24 + NT_RESPONSE_LEN].to_vec()),
        })
    }

    fn proof(&self, nt_hash: &[u8]) -> Proof {
        let hash_hash = Zeroizing::new(<[u8; 16]>::from(Md4::digest(nt_hash)));
        let keyed = |magic: &[u8]| sha1(&[&hash_hash[..], self.nt_response.expose(), magic]);
        let authenticator = sha1(&[
            keyed(b"Magic server to client signing constant").as_ref(),
            &self.challenge,
            b"Pad to make it do more than one iteration",
        ]);
        let authenticator = format!("S={:X}", HexDisplay(authenticator.as_ref()));
        Proof {
            authenticator: Secret::new(authenticator.into_bytes()),
            msk: msk(&keyed(b"This is the MPPE Master Key").as_ref()[..16]),
        }
    }
}

/// Whether a server's request tells the peer that its password was right.
pub fn is_success(request: Packet<'_>) -> bool {
    matches!(
        request,
        Packet::Request(_, EapType::MSCHAPV2, [SUCCESS, ..])
    )
}

/// A name, and the type data that holds it.
pub type Named<'a> = (&'a [u8], Vec<u8>);

/// The name in the type data of a peer's response, and that data with the true MS-Length, so that a
/// server cannot read a shorter name than a relay. `None` for any other message.
///
/// # Errors
/// If the response is truncated, or its value has another size.
pub fn named_response(data: &[u8]) -> Result<Option<Named<'_>>, EapError> {
    match data {
        [RESPONSE, id, _, _, RESPONSE_LEN, rest @ ..]
            if rest.len() >= usize::from(RESPONSE_LEN) =>
        {
            let name = &rest[usize::from(RESPONSE_LEN)..];
            Ok(Some((name, message(RESPONSE, *id, &[&data[4..]]))))
        }
        [RESPONSE, ..] => Err(EapError::Malformed("the data is not an MSCHAPv2 response")),
        _ => Ok(None),
    }
}

/// Whether a peer's type data only acknowledges the result, and so tries no password.
pub fn is_acknowledgement(data: &[u8]) -> bool {
    matches!(data, [SUCCESS | FAILURE, ..])
}

/// The type data of a server's challenge.
pub(crate) fn challenge(id: u8, challenge: &Challenge) -> Vec<u8> {
    message(CHALLENGE, id, &[&[16], challenge, SERVER_NAME])
}

/// The type data of a server's success request.
pub(crate) fn success(id: u8, proof: &Proof) -> Vec<u8> {
    message(SUCCESS, id, &[proof.authenticator.expose(), b" M=Welcome"])
}

/// Answers the type data of a challenge.
pub(crate) fn respond(
    data: &[u8],
    name: &[u8],
    nt_hash: &[u8],
    ours: &Challenge,
) -> Result<(Vec<u8>, Proof), EapError> {
    let malformed = || EapError::Malformed("the data is not an MSCHAPv2 challenge");
    let [CHALLENGE, id, _, _, 16, rest @ ..] = data else {
        return Err(malformed());
    };
    let challenge = challenge_hash(ours, rest.first_chunk().ok_or_else(malformed)?, name);
    let response = Response {
        name: name.to_vec(),
        challenge,
        nt_response: nt_response(challenge, nt_hash),
    };
    let answer = response.nt_response.expose();
    let parts: [&[u8]; 6] = [&[RESPONSE_LEN], ours, &[0; 8], answer, &[0], name];
    Ok((message(RESPONSE, *id, &parts), response.proof(nt_hash)))
}

/// Checks the type data of the request that follows our response (RFC 2759 §8.8).
pub(crate) fn check_success(data: &[u8], expected: &Secret) -> Result<(), EapError> {
    match data {
        [SUCCESS, _, _, _, text @ ..] => {
            let given = text.get(..expected.len()).unwrap_or_default();
            let is_right = given.to_ascii_uppercase().ct_eq(expected.expose());
            bool::from(is_right).ok_or(EapError::ServerProof)
        }
        [FAILURE, ..] => Err(EapError::Refused),
        _ => Err(EapError::OutOfOrder("expected the result of MSCHAPv2")),
    }
}

fn message(opcode: u8, id: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&[opcode, id], &length_field(4 + body.len()), &body[..]].concat()
}

fn sha1(parts: &[&[u8]]) -> Sha1Digest {
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    parts.iter().for_each(|part| context.update(part));
    context.finish()
}

/// RFC 2759 §8.2. A domain before the name is not hashed.
fn challenge_hash(of_peer: &[u8], of_server: &Challenge, name: &[u8]) -> [u8; 8] {
    let domain = name.iter().position(|byte| *byte == b'\\');
    let user = &name[domain.map_or(0, |at| at + 1)..];
    let mut hash = [0; 8];
    hash.copy_from_slice(&sha1(&[of_peer, of_server, user]).as_ref()[..8]);
    hash
}

/// RFC 2759 §8.5: the challenge under three DES keys that are cut from the padded hash.
fn nt_response(challenge: [u8; 8], nt_hash: &[u8]) -> Secret {
    let mut padded = Zeroizing::new([0; 21]);
    padded
        .iter_mut()
        .zip(nt_hash)
        .for_each(|(to, from)| *to = *from);
    let mut response = Vec::with_capacity(NT_RESPONSE_LEN);
    for part in padded.as_chunks::<7>().0 {
        let bits = part.iter().fold(0, |all, b| (all << 8) | u64::from(*b));
        // DES takes seven bits from each byte and ignores the lowest.
        let key: [u8; 8] = std::array::from_fn(|n| ((bits >> (49 - 7 * n)) << 1).to_le_bytes()[0]);
        let mut block = challenge.into();
        Des::new(&key.into()).encrypt_block(&mut block);
        response.extend_from_slice(&block);
    }
    Secret::new(response)
}

/// The server's receive and send keys (RFC 3079 §3.4), and zeros up to the length of an MSK.
fn msk(master: &[u8]) -> Secret {
    let directions: [&[u8]; 2] = [
        b"On the client side, this is the send key; on the server side, it is the receive key.",
        b"On the client side, this is the receive key; on the server side, it is the send key.",
    ];
    let mut msk = vec![0; MSK_LEN];
    for (key, magic) in msk.as_chunks_mut::<16>().0.iter_mut().zip(directions) {
        key.copy_from_slice(&sha1(&[master, &[0; 40], magic, &[0xf2; 40]]).as_ref()[..16]);
    }
    Secret::new(msk)
}
