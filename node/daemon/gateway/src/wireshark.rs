//! Formats SA keys for Wireshark's tables. Wireshark reads IKE and ESP keys from profile files, not
//! from a pcapng block.

use base16ct::HexDisplay;
use evergate_ike::{
    crypto::{Encryption, IkeKeys, IkeSuite, Integrity},
    record::{ChildRecord, Path, Phase, Record, Role},
};
use evergate_model::Secret;

/// Splits key material into the encryption key with its salt, and the integrity key.
fn parts(key: &Secret, encryption: Encryption) -> (String, String) {
    let key = key.expose();
    let (encrypts, authenticates) = key
        .split_at_checked(encryption.key_len() + encryption.salt_len())
        .unwrap_or((key, &[]));
    let hex = |bytes| format!("{:x}", HexDisplay(bytes));
    (hex(encrypts), hex(authenticates))
}

/// Returns the suite and keys of an IKE SA, if it has any.
fn ike_keys(record: &Record) -> Option<(IkeSuite, &IkeKeys)> {
    match &record.phase {
        Phase::HalfOpen(h) => Some((h.negotiated.suite, &h.negotiated.keys)),
        Phase::Intermediate(i) => Some((i.negotiated.suite, &i.negotiated.keys)),
        Phase::AuthSent(a) => Some((a.negotiated.suite, &a.negotiated.keys)),
        Phase::Established(e) => Some((e.suite, &e.keys)),
        Phase::InitSent(_) | Phase::Closed(_) => None,
    }
}

/// A line of the table `ikev2_decryption_table`, if Wireshark knows the algorithms.
pub fn ike(record: &Record) -> Option<String> {
    let (suite, keys) = ike_keys(record)?;
    let encryption = match suite.encryption {
        Encryption::AesGcm16 { key_bits } => {
            format!("AES-GCM-{key_bits} with 16 octet ICV [RFC5282]")
        }
        Encryption::AesGcm12 { key_bits } => {
            format!("AES-GCM-{key_bits} with 12 octet ICV [RFC5282]")
        }
        Encryption::AesGcm8 { key_bits } => {
            format!("AES-GCM-{key_bits} with 8 octet ICV [RFC5282]")
        }
        Encryption::AesCbc { key_bits } => format!("AES-CBC-{key_bits} [RFC3602]"),
        _ => return None,
    };
    let integrity = match suite.integrity {
        None => "NONE [RFC4306]",
        Some(Integrity::HmacSha1) => "HMAC_SHA1_96 [RFC2404]",
        Some(Integrity::HmacSha256) => "HMAC_SHA2_256_128 [RFC4868]",
        Some(Integrity::HmacSha384) => "HMAC_SHA2_384_192 [RFC4868]",
        Some(Integrity::HmacSha512) => "HMAC_SHA2_512_256 [RFC4868]",
        Some(_) => return None,
    };
    let (spi_i, spi_r) = match record.role {
        Role::Initiator => (record.id.0, record.remote_spi),
        Role::Responder => (record.remote_spi, record.id.0),
    };
    let (ei, ai) = parts(&keys.ei, suite.encryption);
    let (er, ar) = parts(&keys.er, suite.encryption);
    Some(format!(
        "{spi_i:016x},{spi_r:016x},{ei},{er},\"{encryption}\",{ai},{ar},\"{integrity}\"\n"
    ))
}

/// Lines of the table `esp_sa` for both directions, if Wireshark knows the algorithms. Addresses
/// are wildcards: a NAT may change them on the way, and SPIs suffice.
pub fn child(child: &ChildRecord, path: &Path) -> Option<String> {
    let encryption = match child.suite.encryption {
        Encryption::AesGcm16 { .. } => "AES-GCM with 16 octet ICV [RFC4106]",
        Encryption::AesGcm12 { .. } => "AES-GCM with 12 octet ICV [RFC4106]",
        Encryption::AesGcm8 { .. } => "AES-GCM with 8 octet ICV [RFC4106]",
        Encryption::AesCbc { .. } => "AES-CBC [RFC3602]",
        Encryption::AesCtr { .. } => "AES-CTR [RFC3686]",
        _ => return None,
    };
    let integrity = match child.suite.integrity {
        None => "NULL",
        Some(Integrity::HmacSha1) => "HMAC-SHA-1-96 [RFC2404]",
        Some(Integrity::HmacSha256) => "HMAC-SHA-256-128 [RFC4868]",
        Some(Integrity::HmacSha384) => "HMAC-SHA-384-192 [RFC4868]",
        Some(Integrity::HmacSha512) => "HMAC-SHA-512-256 [RFC4868]",
        Some(_) => return None,
    };
    let family = if path.remote.is_ipv4() {
        "IPv4"
    } else {
        "IPv6"
    };
    let line = |spi: u32, key: &Secret| {
        let (key, integrity_key) = parts(key, child.suite.encryption);
        let integrity_key = match integrity_key.is_empty() {
            true => integrity_key,
            false => format!("0x{integrity_key}"),
        };
        format!(
            "\"{family}\",\"*\",\"*\",\"0x{spi:08x}\",\"{encryption}\",\"0x{key}\",\"{integrity}\",\"{integrity_key}\"\n"
        )
    };
    Some(line(child.spi_in, &child.key_in) + &line(child.spi_out, &child.key_out))
}
