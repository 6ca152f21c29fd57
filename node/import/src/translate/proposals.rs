//! Proposals, reduced to the algorithms that we have.

use crate::{
    NoteKind::{Changed, LeftOut},
    document::Table,
    tree::{Section, Setting},
};
use evergate_ike::proposal::{ProposalError, parse_esp, parse_ike};

type Check = fn(&str) -> Result<(), ProposalError>;

pub(super) fn ike(section: &mut Section, table: &mut Table) {
    if let Some(setting) = section.take("proposals") {
        let kept = supported(section, &setting, |text| parse_ike(text).map(drop));
        table.list("proposals", kept);
    }
}

pub(super) fn esp(section: &mut Section, table: &mut Table) {
    let Some(setting) = section.take("esp_proposals") else {
        return;
    };
    let kept = supported(section, &setting, |text| parse_esp(text).map(drop));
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

fn supported(section: &mut Section, setting: &Setting, check: Check) -> Vec<String> {
    let (mut kept, mut lacking) = (Vec::new(), Vec::new());
    for proposal in setting.items() {
        match reduce(proposal, check) {
            Some((reduced, removed)) => {
                kept.push(reduced);
                lacking.extend(removed);
            }
            None => lacking.push(proposal.to_owned()),
        }
    }
    if kept.is_empty() {
        section.note(setting, LeftOut, "none of these proposals is supported");
    } else if !lacking.is_empty() {
        let why = format!("not supported, and removed: {}", lacking.join(", "));
        section.note(setting, Changed, &why);
    }
    kept
}

/// A proposal without the alternatives that we lack, and those. `None` if a kind of transform has
/// none left: without its key exchange, for example, a proposal would be valid but weaker.
fn reduce(proposal: &str, check: Check) -> Option<(String, Vec<String>)> {
    let words = proposal.split('-').filter(|word| !is_none(word));
    let mut words: Vec<String> = words.map(with_tag_length).collect();
    let mut removed = Vec::new();
    while let Err(error) = check(&words.join("-")) {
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

/// The keyword with the default length of an AEAD's tag spelt out.
fn with_tag_length(word: &str) -> String {
    let word = word.to_ascii_lowercase();
    match word.ends_with("gcm") || word.ends_with("ccm") {
        true => word + "16",
        false => word,
    }
}
