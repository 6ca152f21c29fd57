//! AES-GMAC (RFC 4543): AES-GCM over associated data alone.

use crate::{
    Forged,
    aead::{Aead, NONCE_LEN},
};
use std::cell::RefCell;

thread_local! {
    /// The library takes associated data in one piece, and with extended sequence numbers a packet
    /// lacks four bytes of it (RFC 4543 §3.3). The copy holds only data that is sent unencrypted
    /// anyway.
    static JOINED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Writes the tag of the concatenated parts.
pub(crate) fn sign(key: &Aead, nonce: &[u8; NONCE_LEN], parts: &[&[u8]], tag: &mut [u8]) {
    joined(parts, |all| key.seal(nonce, all, &mut [], tag));
}

/// Checks the tag of the concatenated parts.
pub(crate) fn verify(
    key: &Aead,
    nonce: &[u8; NONCE_LEN],
    parts: &[&[u8]],
    tag: &[u8],
) -> Result<(), Forged> {
    joined(parts, |all| key.open(nonce, all, &mut [], tag))
}

fn joined<T>(parts: &[&[u8]], with: impl FnOnce(&[u8]) -> T) -> T {
    JOINED.with_borrow_mut(|all| {
        all.clear();
        for part in parts {
            all.extend_from_slice(part);
        }
        with(all)
    })
}
