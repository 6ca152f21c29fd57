//! Random tokens, and their digests.

use aws_lc_rs::digest::{SHA256, digest};

/// SHA-256 of a token. A token has 256 random bits, so it needs neither salt nor a slow hash.
pub type Digest = [u8; 32];

/// A new token, code or session token.
pub fn new_secret(prefix: &str) -> String {
    let random = base16ct::lower::encode_string(&random::<32>());
    format!("{prefix}{random}")
}

/// The digest under which the state knows a token.
pub fn digest_of(token: &str) -> Digest {
    let mut bytes = Digest::default();
    bytes.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
    bytes
}

/// Cryptographically random bytes.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    evergate_ike::env::Entropy::fill(&mut evergate_gateway::clock::SystemEntropy, &mut bytes);
    bytes
}
