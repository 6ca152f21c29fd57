//! `ike` and `esp` as proposals in strongSwan's keywords.

use super::connection::Conn;
use crate::{translate::is_key_exchange, tree::Setting, values};

/// Libreswan 5's defaults for the parts that a proposal omits.
const CIPHERS: &str = "aes_gcm+chacha20_poly1305,aes";
const HASHES: &str = "sha2_512+sha2_256";
const GROUPS: &str = "dh19+dh20+dh21+dh31+dh16+dh15+dh14+dh18";

/// strongSwan's names, each with those that Libreswan has besides. A hash may also have `hmac_`
/// before it. The names of AES as a cipher are put together from [`AES_MODES`].
const NAMES: [(&str, &str); 20] = [
    ("chacha20poly1305", "chacha20_poly1305"),
    ("sha1", "sha sha1_96"),
    ("sha256", "sha2 sha2_256 sha2_256_128"),
    ("sha384", "sha2_384 sha2_384_192"),
    ("sha512", "sha2_512 sha2_512_256"),
    ("aesxcbc", "aes_xcbc aes_xcbc_96 aes128_xcbc aes128_xcbc_96"),
    ("aescmac", "aes_cmac aes_cmac_96"),
    ("none", "null dh0"),
    ("modp1024", "dh2"),
    ("modp1536", "dh5"),
    ("modp2048", "dh14"),
    ("modp3072", "dh15"),
    ("modp4096", "dh16"),
    ("modp6144", "dh17"),
    ("modp8192", "dh18"),
    ("ecp256", "dh19 ecp_256"),
    ("ecp384", "dh20 ecp_384"),
    ("ecp521", "dh21 ecp_521"),
    ("x25519", "dh31 curve25519"),
    ("mlkem768", "ml_kem_768"),
];

/// The modes of AES, each with Libreswan's names. The key length may follow those.
const AES_MODES: [(&str, &str); 9] = [
    ("gcm16", "aes_gcm aes_gcm_c aes_gcm_16"),
    ("gcm12", "aes_gcm_b aes_gcm_12"),
    ("gcm8", "aes_gcm_a aes_gcm_8"),
    ("ccm16", "aes_ccm aes_ccm_c aes_ccm_16"),
    ("ccm12", "aes_ccm_b aes_ccm_12"),
    ("ccm8", "aes_ccm_a aes_ccm_8"),
    ("gmac", "null_auth_aes_gmac aes_gmac"),
    ("ctr", "aes_ctr aesctr"),
    ("", "aes aes_cbc"),
];

pub(super) fn reword(conn: &mut Conn) {
    if conn.is_libreswan {
        return libreswan(conn);
    }
    // Without an exclamation mark, the daemon adds its defaults.
    let complete = |list: &Setting| match list.value.strip_suffix('!') {
        Some(strict) => strict.to_owned(),
        None => format!("{},default", list.value),
    };
    if let Some(ike) = conn.common.take("ike") {
        conn.connection
            .set(ike.reworded("proposals", complete(&ike)));
    }
    if let Some(esp) = conn.common.take("esp") {
        conn.child
            .set(esp.reworded("esp_proposals", complete(&esp)));
    }
}

fn libreswan(conn: &mut Conn) {
    let common = &mut conn.common;
    let has_pfs = common.take_as("pfs", values::boolean) == Some(true);
    let esn = common.take("esn").map(|s| s.value).unwrap_or_default();
    let ike = common.take("ike");
    let esp = common.take("esp");
    let origin = &common.origin;
    let ike = ike.unwrap_or_else(|| Setting::new("ike (default)", CIPHERS, origin.clone()));
    let esp = esp.unwrap_or_else(|| Setting::new("esp (default)", CIPHERS, origin.clone()));
    let mut proposals = Vec::new();
    let mut ike_groups = Vec::new();
    for text in ike.items() {
        let mut proposal = Proposal::read(text);
        if proposal.groups.is_empty() {
            proposal.groups = keywords(GROUPS);
        }
        if proposal.is_aead() {
            for hash in &mut proposal.hashes {
                hash.insert_str(0, "prf");
            }
        }
        for group in &proposal.groups {
            if !ike_groups.contains(group) {
                ike_groups.push(group.clone());
            }
        }
        proposals.push(proposal.write());
    }
    let esp_proposals = esp.items().map(|text| {
        let mut proposal = Proposal::read(text);
        if proposal.is_aead() {
            proposal.hashes.clear();
        }
        if !has_pfs {
            proposal.groups.clear();
        } else if proposal.groups.is_empty() {
            proposal.groups.clone_from(&ike_groups);
        }
        format!("{}-{esn}", proposal.write())
    });
    let esp_proposals = Vec::from_iter(esp_proposals).join(",");
    conn.child.set(esp.reworded("esp_proposals", esp_proposals));
    let proposals = ike.reworded("proposals", proposals.join(","));
    conn.connection.set(proposals);
}

/// A proposal of Libreswan, `CIPHERS-HASHES;GROUPS`, in strongSwan's keywords.
struct Proposal {
    ciphers: Vec<String>,
    hashes: Vec<String>,
    groups: Vec<String>,
}

impl Proposal {
    fn read(text: &str) -> Self {
        let text = text.to_ascii_lowercase();
        let (ciphers, rest) = text.split_once(['-', ';']).unwrap_or((&text, ""));
        // As a cipher, `null` is not the absence of one.
        let ciphers = keywords(ciphers).into_iter();
        let ciphers = ciphers.map(|c| c.replace("none", "null")).collect();
        let rest = keywords(&rest.replace(['-', ';'], "+")).into_iter();
        let (groups, mut hashes): (Vec<_>, Vec<_>) = rest.partition(|word| is_key_exchange(word));
        // An AEAD's integrity algorithm is written as none; with any other cipher that is invalid.
        let written = hashes.len();
        hashes.retain(|word| word != "none");
        let mut proposal = Self {
            ciphers,
            hashes,
            groups,
        };
        if proposal.hashes.is_empty() && (written == 0 || proposal.is_aead()) {
            proposal.hashes = keywords(HASHES);
        }
        proposal
    }

    fn is_aead(&self) -> bool {
        let is_aead = |cipher: &String| {
            ["gcm", "ccm", "poly", "gmac"]
                .iter()
                .any(|m| cipher.contains(m))
        };
        self.ciphers.iter().any(is_aead)
    }

    fn write(self) -> String {
        [self.ciphers, self.hashes, self.groups].concat().join("-")
    }
}

/// Translates alternatives joined by `+`. Unknown ones stay, and are reported later.
fn keywords(alternatives: &str) -> Vec<String> {
    let mut all = Vec::new();
    for name in alternatives.split('+').filter(|name| !name.is_empty()) {
        let name = name.trim_start_matches("hmac_");
        let is_named = |(_, theirs): &&(&str, &str)| theirs.split(' ').any(|n| n == name);
        match NAMES.iter().find(is_named) {
            Some((ours, _)) => all.push((*ours).to_owned()),
            None => all.extend(aes(name).unwrap_or_else(|| vec![name.to_owned()])),
        }
    }
    all
}

fn aes(name: &str) -> Option<Vec<String>> {
    let names = AES_MODES.iter();
    let mut names = names.flat_map(|(mode, theirs)| theirs.split(' ').map(move |n| (n, mode)));
    names.find_map(|(prefix, mode)| {
        let sizes = match name.strip_prefix(prefix)?.trim_start_matches('_') {
            "" => vec!["256", "128"],
            size @ ("128" | "192" | "256") => vec![size],
            _ => return None,
        };
        Some(
            sizes
                .iter()
                .map(|size| format!("aes{size}{mode}"))
                .collect(),
        )
    })
}
