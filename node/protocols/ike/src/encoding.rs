//! The encoding of values that hold secrets, for tickets and for digests.

use aws_lc_rs::digest;
use evergate_model::Secret;
use serde::Serialize;
use zeroize::Zeroizing;

/// A digest of a value that may hold secrets.
pub(crate) fn digest_of(value: &impl Serialize) -> Secret {
    let digest = digest::digest(&digest::SHA256, &encode(value));
    Secret::new(digest.as_ref().to_vec())
}

/// Encodes a value that holds secrets. The buffer never grows, which would leave copies behind.
pub(crate) fn encode(value: &impl Serialize) -> Zeroizing<Vec<u8>> {
    let len = postcard::serialized_size(value).expect("plain values");
    let mut bytes = Zeroizing::new(vec![0; len]);
    postcard::to_slice(value, &mut bytes).expect("the buffer has the size of the value");
    bytes
}
