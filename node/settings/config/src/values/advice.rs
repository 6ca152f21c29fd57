//! Explanations for proposals and identities that are not accepted.

use crate::suggestion::nearest;
use evergate_ike::{
    identity::IdentityError,
    proposal::{ProposalError, algorithms},
};

/// Keywords of algorithms that RFC 8221 and RFC 8247 advise against, and their replacements.
const WEAK: [(&str, &str); 5] = [
    (
        "modp768 modp1024 modp1536 modp1024s160 modp2048s224 modp2048s256 dh1 dh2 dh5 dh22 dh23 dh24",
        "modp2048 or x25519",
    ),
    ("ecp192 ecp224 ecp224bp", "ecp256"),
    (
        "des 3des cast128 blowfish blowfish128 blowfish192 blowfish256",
        "aes128 or aes256gcm16",
    ),
    ("md5 md5_128 sha256_96 sha2_256_96", "sha256"),
    ("prfmd5", "prfsha256"),
];

/// Parts of the keywords of algorithms that exist elsewhere.
const UNSUPPORTED: [&str; 8] = [
    "null", "camellia", "serpent", "twofish", "bp", "ntru", "newhope", "frodo",
];

/// Names in other programs, and ours.
const SYNONYMS: [(&str, &str); 10] = [
    ("dh14", "modp2048"),
    ("dh15", "modp3072"),
    ("dh16", "modp4096"),
    ("dh19", "ecp256"),
    ("dh20", "ecp384"),
    ("dh21", "ecp521"),
    ("dh31", "x25519"),
    ("sha2", "sha256"),
    ("aes128gcm", "aes128gcm16"),
    ("aes256gcm", "aes256gcm16"),
];

/// Explains an error in a proposal.
pub(crate) fn for_proposal(error: &ProposalError) -> String {
    let ProposalError::Unknown(word) = error else {
        return error.to_string();
    };
    if word.ends_with('!') {
        return "only the listed proposals are ever used, so leave out the \"!\"".to_owned();
    }
    if word.contains(';') {
        return "algorithms are joined by \"-\", also before the key exchange".to_owned();
    }
    let plain = word.to_ascii_lowercase().replace("group", "dh");
    let is_weak = |(weak, _): &&(&str, &str)| weak.split(' ').any(|w| w == plain);
    if let Some((_, better)) = WEAK.iter().find(is_weak) {
        return format!("{word} is too weak and not supported (use {better})");
    }
    if UNSUPPORTED.iter().any(|part| plain.contains(part)) {
        return format!("{word} is not supported");
    }
    let known = algorithms();
    let known = known.iter().flat_map(|(_, words)| words);
    let synonym = SYNONYMS.iter().find(|(other, _)| *other == plain);
    let right = synonym.map(|(_, ours)| *ours);
    match right.or_else(|| nearest(&plain, known.map(String::as_str))) {
        Some(right) => format!("{error} (did you mean {right}?)"),
        None => error.to_string(),
    }
}

/// Explains why a text is not an identity.
pub(crate) fn for_identity(text: &str, error: &IdentityError) -> String {
    let mut types = text
        .split([',', '/'])
        .filter_map(|part| part.split_once('='));
    if types.any(|(kind, _)| kind.trim().eq_ignore_ascii_case("S")) {
        return format!("{error}: S is ambiguous (write ST for a state, SN for a surname)");
    }
    error.to_string()
}
