//! Proposals, reduced to the algorithms that we have.

use crate::{
    NoteKind::{Changed, LeftOut},
    document::Table,
    tree::{Section, Setting},
};
use evergate_ike::proposal::{ProposalError, parse_esp, parse_ike};

/// What differs between the proposals of IKE and those of ESP.
struct Protocol {
    check: fn(&str) -> Result<(), ProposalError>,
    /// What strongSwan's `default` accepts, as far as we have it. Our own `default` is narrower.
    default: [&'static str; 3],
}

const IKE: Protocol = Protocol {
    check: |text| parse_ike(text).map(drop),
    default: [
        "default",
        "aes128-aes192-aes256-aes128ctr-aes192ctr-aes256ctr-sha256-sha384-sha512-aesxcbc-aescmac-\
         sha1-x25519-x448-ecp256-ecp384-ecp521-modp3072-modp4096-modp6144-modp8192-modp2048",
        "aes128gcm16-aes192gcm16-aes256gcm16-chacha20poly1305-aes128ccm16-aes192ccm16-aes256ccm16-\
         aes128gcm12-aes192gcm12-aes256gcm12-aes128gcm8-aes192gcm8-aes256gcm8-prfsha256-prfsha384-\
         prfsha512-prfaesxcbc-prfaescmac-prfsha1-x25519-x448-ecp256-ecp384-ecp521-modp3072-\
         modp4096-modp6144-modp8192-modp2048",
    ],
};

const ESP: Protocol = Protocol {
    check: |text| parse_esp(text).map(drop),
    default: [
        "default",
        "aes192gcm16",
        "aes128-aes192-aes256-sha256-sha384-sha512-sha1-aesxcbc",
    ],
};

/// The groups that are too weak for us, and that cloud vendors' samples still have.
const WEAK_GROUPS: [&str; 3] = ["modp768", "modp1024", "modp1536"];

pub(super) fn ike(section: &mut Section, table: &mut Table) {
    let setting = take(section, "proposals");
    table.list("proposals", supported(section, &setting, &IKE));
}

pub(super) fn esp(section: &mut Section, table: &mut Table) {
    let setting = take(section, "esp_proposals");
    let kept = supported(section, &setting, &ESP);
    let demands_pfs = |p: &str| p.split('-').any(is_key_exchange) && !p.split('-').any(is_none);
    if !kept.is_empty() && setting.items().all(demands_pfs) {
        let why = "we ask for this key exchange, but also accept another; if the peer uses none, \
                   the IKE SA is rekeyed instead";
        section.note(&setting, Changed, why);
    }
    table.list("esp_proposals", kept);
}

/// Whether a keyword is a key exchange method, be it one that we lack.
pub(crate) fn is_key_exchange(word: &str) -> bool {
    const PREFIXES: &str = "modp ecp curve x25519 x448 dh mlkem kyber ntru newhope frodo bike hqc";
    !is_none(word) && PREFIXES.split(' ').any(|prefix| word.starts_with(prefix))
}

/// Whether a keyword makes the key exchange optional, which it always is here.
fn is_none(word: &str) -> bool {
    matches!(word, "none" | "modpnone")
}

fn take(section: &mut Section, key: &str) -> Setting {
    let given = section.take(key);
    given.unwrap_or_else(|| Setting::new(key, "default", section.origin.clone()))
}

fn supported(section: &mut Section, setting: &Setting, protocol: &Protocol) -> Vec<String> {
    let mut kept = Vec::new();
    let mut lacking = Vec::new();
    for proposal in setting.items() {
        match reduce(proposal, protocol) {
            _ if proposal == "default" => kept.extend(protocol.default.map(str::to_owned)),
            Some((reduced, removed)) => {
                kept.push(reduced);
                lacking.extend(removed);
            }
            None => lacking.push(proposal.to_owned()),
        }
    }
    if kept.is_empty() {
        return with_stronger_group(section, setting, protocol);
    }
    // Beside `default` alone, the named proposals would be gone, and PFS with them.
    let is_weak = |p: &String| p.split('-').any(|word| WEAK_GROUPS.contains(&word));
    if kept == protocol.default && lacking.iter().any(is_weak) {
        let named = setting.reworded(&setting.key, lacking.join(","));
        let stronger = named
            .items()
            .any(|p| reduce(&stronger_group(p), protocol).is_some());
        if stronger {
            return [with_stronger_group(section, &named, protocol), kept].concat();
        }
    }
    if !lacking.is_empty() {
        let why = format!("not supported, and removed: {}", lacking.join(", "));
        section.note(setting, Changed, &why);
    }
    kept
}

/// A proposal with MODP-2048 in place of weaker groups.
fn stronger_group(proposal: &str) -> String {
    let word = |w| {
        if WEAK_GROUPS.contains(&w) {
            "modp2048"
        } else {
            w
        }
    };
    Vec::from_iter(proposal.split('-').map(word)).join("-")
}

/// The last resort for a list of which nothing is supported: the next group that we have.
fn with_stronger_group(
    section: &mut Section,
    setting: &Setting,
    protocol: &Protocol,
) -> Vec<String> {
    let stronger = |proposal: &str| Some(reduce(&stronger_group(proposal), protocol)?.0);
    let kept: Vec<String> = setting.items().filter_map(stronger).collect();
    if kept.is_empty() {
        section.note(setting, LeftOut, "none of these proposals is supported");
    } else {
        let why = format!(
            "groups below 2048 bits are not supported: the peer must allow {} (group 14)",
            kept.join(" or ")
        );
        section.note(setting, Changed, &why);
    }
    kept
}

/// A proposal without the alternatives that we lack, and those. `None` if a kind of transform has
/// none left: without its key exchange, for example, a proposal would be valid but weaker.
fn reduce(proposal: &str, protocol: &Protocol) -> Option<(String, Vec<String>)> {
    let words = proposal.split('-').filter(|word| !is_none(word));
    let mut words: Vec<String> = words.map(spelt_out).collect();
    let mut removed = Vec::new();
    while let Err(error) = (protocol.check)(&words.join("-")) {
        let (ProposalError::Unknown(word) | ProposalError::Misplaced(word)) = &error else {
            return None;
        };
        words.remove(words.iter().position(|w| w == word)?);
        if matches!(error, ProposalError::Unknown(_)) {
            removed.push(word.clone());
        }
    }
    let has_alternative = |gone: &String| words.iter().any(|word| kind(word) == kind(gone));
    let is_whole = removed.iter().all(has_alternative);
    is_whole.then(|| (words.join("-"), removed))
}

/// Tells apart the kinds of transform that a valid proposal may lack.
fn kind(word: &str) -> &str {
    match word.split_once('_') {
        Some((round, _)) if round.starts_with("ke") => round,
        _ if word.starts_with("prf") => "prf",
        _ if is_key_exchange(word) => "ke",
        _ => "",
    }
}

/// The keyword with the default length of its key or tag.
fn spelt_out(word: &str) -> String {
    let word = word.to_ascii_lowercase();
    match word.ends_with("gcm") || word.ends_with("ccm") {
        true => word + "16",
        false if word == "aes" => word + "128",
        false => word,
    }
}
