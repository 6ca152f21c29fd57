//! ipsec.secrets, reworded as the section `secrets`. Nothing after an entry's colon is ever quoted.

use super::authentication::libreswan_id;
use crate::{
    Format, ImportError,
    NoteKind::{Changed, LeftOut},
    SourceLocation,
    files::Files,
    tree::{Section, Setting},
    values,
};
use std::path::Path;

/// A word, or a string in quotes.
struct Token<'a> {
    text: &'a str,
    is_quoted: bool,
}

pub(super) fn read(files: &Files, file: &Path, format: Format) -> Result<Section, ImportError> {
    let mut secrets = Section::new("secrets", &SourceLocation::new(file, 0));
    parse(files, file, format, &mut secrets, 0)?;
    Ok(secrets)
}

fn parse(
    files: &Files,
    file: &Path,
    format: Format,
    secrets: &mut Section,
    depth: usize,
) -> Result<(), ImportError> {
    let text = files.read(file)?;
    let mut entries: Vec<(SourceLocation, Vec<Token<'_>>)> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let at = SourceLocation::new(file, number);
        let tokens = tokens(line).ok_or_else(|| at.error("unclosed quote"))?;
        let continues = format == Format::Libreswan && line.starts_with([' ', '\t']);
        match entries.last_mut().filter(|_| continues) {
            Some((_, entry)) => entry.extend(tokens),
            None if tokens.is_empty() => {}
            None => entries.push((at, tokens)),
        }
    }
    for (at, tokens) in entries {
        match &tokens[..] {
            [word, pattern] if word.text == "include" => {
                for file in files.included(pattern.text, &at, depth, &mut secrets.notes)? {
                    parse(files, &file, format, secrets, depth + 1)?;
                }
            }
            _ => entry(tokens, &at, format, secrets)?,
        }
    }
    Ok(())
}

/// Splits a line; `None` if a quote is not closed.
fn tokens(line: &str) -> Option<Vec<Token<'_>>> {
    let mut tokens = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next().filter(|c| *c != '#') {
        let is_quoted = first == '"' || first == '\'';
        let (text, after) = match is_quoted {
            true => rest[1..].split_once(first)?,
            false => rest.split_once([' ', '\t']).unwrap_or((rest, "")),
        };
        // The colon after the owners needs no space before it, or after it.
        let is_address = text.parse::<std::net::Ipv6Addr>().is_ok();
        let texts = match (text.strip_suffix(':'), text.strip_prefix(':')) {
            _ if is_quoted || is_address || text == ":" => vec![text],
            (Some(owner), _) => vec![owner, ":"],
            (_, Some(kind)) => vec![":", kind],
            _ => vec![text],
        };
        tokens.extend(texts.into_iter().map(|text| Token { text, is_quoted }));
        rest = after.trim_start();
    }
    Some(tokens)
}

fn entry(
    mut owners: Vec<Token<'_>>,
    at: &SourceLocation,
    format: Format,
    secrets: &mut Section,
) -> Result<(), ImportError> {
    let malformed = || at.error("expected [ID ...] : TYPE SECRET");
    let colon = owners.iter().position(|t| t.text == ":" && !t.is_quoted);
    let rest = owners.split_off(colon.ok_or_else(malformed)?);
    let [_, kind, arguments @ ..] = &rest[..] else {
        return Err(malformed());
    };
    let number = secrets.sections.len() + 1;
    let new = |prefix: &str| Section::new(&format!("{prefix}-{number}"), at);
    let kind = kind.text.to_ascii_uppercase();
    let section = match (kind.as_str(), arguments) {
        ("PSK" | "EAP" | "XAUTH" | "NTLM", [key]) => {
            let mut section = new(match kind.as_str() {
                "PSK" => "ike",
                "NTLM" => "ntlm",
                _ => "eap",
            });
            for (index, owner) in owners.iter().enumerate() {
                let mut id = Setting::new("id", owner.text, at.clone());
                if format == Format::Libreswan {
                    id = libreswan_id(&id, &mut section);
                }
                section.set(id.reworded(&format!("id{index}"), &id.value));
            }
            section.imply("secret", &secret(key, format));
            section
        }
        ("PPKS" | "PPK", [id, key]) => {
            let mut section = new("ppk");
            section.imply("id", &format!("keyid:{}", id.text));
            section.imply("secret", &secret(key, format));
            if !owners.is_empty() {
                section.remark(Changed, "any peer that knows this key may use it");
            }
            section
        }
        ("RSA" | "ECDSA" | "PKCS8", _) if format == Format::Libreswan => {
            let note = at.note(Changed, "private keys are read from ipsec.d/private");
            secrets.notes.push(note);
            return Ok(());
        }
        ("RSA" | "ECDSA" | "PKCS8" | "P12", [file, passphrase @ ..]) if passphrase.len() < 2 => {
            let mut section = new(if kind == "P12" { "pkcs12" } else { "private" });
            section.imply("file", file.text);
            match passphrase.first() {
                Some(word) if word.text == "%prompt" && !word.is_quoted => {
                    section.remark(LeftOut, "there is no passphrase prompt: set secret_file");
                }
                Some(passphrase) => section.imply("secret", &secret(passphrase, format)),
                None => {}
            }
            section
        }
        ("PIN", _) => new("token"),
        _ => {
            let note = at.note(LeftOut, "the type or form of this secret is not known");
            secrets.notes.push(note);
            return Ok(());
        }
    };
    secrets.sections.push(section);
    Ok(())
}

/// A secret as swanctl.conf has it, where quotes do not keep `0x` from being decoded.
fn secret(token: &Token<'_>, format: Format) -> String {
    let literal = match token.text.split_at_checked(2) {
        _ if token.text.contains(char::REPLACEMENT_CHARACTER) => None,
        _ if token.is_quoted => Some(token.text),
        Some(("0t" | "0T", text)) if format == Format::Libreswan => Some(text),
        _ => None,
    };
    literal.map_or_else(|| token.text.to_owned(), |t| values::hex(t.as_bytes()))
}
