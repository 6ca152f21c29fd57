//! The MSK of an EAP method, which an Access-Accept carries as two MPPE keys.

use crate::{
    attribute::{Attributes, Microsoft},
    packet::md5,
};
use evergate_model::Secret;
use zeroize::Zeroizing;

/// The least length of an MSK, in bytes (RFC 3748 §7.10).
const MSK: usize = 64;

/// Decrypts the MSK. The keys are found by type, because servers send them in either order. The
/// keys of MSCHAPv2 have only 32 bytes, which clients pad with zeros. `request` is the Request
/// Authenticator. `None` if a key is missing or malformed.
pub fn msk(accept: &Attributes, request: &[u8; 16], secret: &Secret) -> Option<Secret> {
    let key = |which| decrypt(accept.microsoft(which)?, request, secret);
    let first = key(Microsoft::MppeRecvKey)?;
    let second = key(Microsoft::MppeSendKey)?;
    let length = MSK.max(first.len() + second.len());
    let mut msk = Vec::with_capacity(length);
    msk.extend(first.iter().chain(second.iter()));
    msk.resize(length, 0);
    Some(Secret::new(msk))
}

/// Decrypts one key (RFC 2548 §2.4.2); `None` if it is malformed or empty.
fn decrypt(value: &[u8], request: &[u8; 16], secret: &Secret) -> Option<Zeroizing<Vec<u8>>> {
    let (salt, encrypted) = value.split_first_chunk::<2>()?;
    let (blocks, []) = encrypted.as_chunks::<16>() else {
        return None;
    };
    let mut plain = Zeroizing::new(Vec::with_capacity(encrypted.len()));
    let mut pad = Zeroizing::new(md5(&[secret.expose(), request, salt]));
    for block in blocks {
        plain.extend(block.iter().zip(pad.iter()).map(|(a, b)| a ^ b));
        *pad = md5(&[secret.expose(), block]);
    }
    let (length, rest) = plain.split_first()?;
    let key = rest.get(..usize::from(*length))?;
    (!key.is_empty()).then(|| Zeroizing::new(key.to_vec()))
}
