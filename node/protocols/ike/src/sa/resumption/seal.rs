//! Tickets by value (RFC 5723 §6.1): `key serial (8) | salt (32) | ciphertext | tag (16)`.
//!
//! All members seal under one ticket key, without a shared counter. Each ticket therefore has its
//! own AES-GCM key, derived from a salt that is a MAC of the plaintext. Two plaintexts never share
//! a key and IV, whatever happens to clocks, epochs or random generators (invariant 1).

use super::TicketStore;
use crate::{crypto::Prf, encoding::encode, record::SavedSession};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use evergate_model::Secret;
use zeroize::Zeroizing;

/// Labels of the two derivations. A new layout of [`SavedSession`] needs a new number.
const SALT_LABEL: &[u8] = b"ticket 2 salt";
const KEY_LABEL: &[u8] = b"ticket 2 key";

const SALT_LEN: usize = 32;

/// Seals a session under the current key, if there is one.
pub(super) fn seal(session: &SavedSession, store: &dyn TicketStore) -> Option<Vec<u8>> {
    let (serial, secret) = store.current_key()?;
    let mut text = encode(session);
    let salt = Prf::HmacSha256.compute(secret.expose(), &[SALT_LABEL, &text]);
    let (key, nonce) = cipher(&secret, salt.expose())?;
    let tag = key
        .seal_in_place_separate_tag(nonce, Aad::empty(), &mut text)
        .ok()?;
    Some([&serial.to_be_bytes(), salt.expose(), &text, tag.as_ref()].concat())
}

/// The session in a ticket, if one of our keys sealed it.
pub(super) fn open(ticket: &[u8], store: &dyn TicketStore) -> Option<SavedSession> {
    let (serial, rest) = ticket.split_first_chunk()?;
    let (salt, sealed) = rest.split_at_checked(SALT_LEN)?;
    let (key, nonce) = cipher(&store.key(u64::from_be_bytes(*serial))?, salt)?;
    let mut text = Zeroizing::new(sealed.to_vec());
    let plain = key.open_in_place(nonce, Aad::empty(), &mut text).ok()?;
    postcard::from_bytes(plain).ok()
}

fn cipher(secret: &Secret, salt: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    let key = Prf::HmacSha256.compute(secret.expose(), &[KEY_LABEL, salt]);
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.expose()).ok()?);
    Some((key, Nonce::assume_unique_for_key([0; NONCE_LEN])))
}
