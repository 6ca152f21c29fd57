//! Collects the members' keys and searches for leaks of them.

use crate::Result;
use crate::lab::walk;
use crate::member::Member;
use std::collections::BTreeSet;
use std::fs;

/// Returns all SA keys a member has had, decoded from the long hexadecimal strings in its key log.
pub fn keys(member: &Member) -> Result<BTreeSet<Vec<u8>>> {
    let mut found = BTreeSet::new();
    for file in walk(&member.key_log()?)? {
        let text = fs::read_to_string(file)?;
        let words = text.split(|c: char| !c.is_ascii_alphanumeric());
        for word in words.map(|w| w.trim_start_matches("0x")) {
            if word.len() >= 32 && word.bytes().all(|b| b.is_ascii_hexdigit()) {
                found.insert(unhex(word)?);
            }
        }
    }
    Ok(found)
}

fn unhex(text: &str) -> Result<Vec<u8>> {
    let pairs = text.as_bytes().as_chunks::<2>().0.iter();
    pairs
        .map(|pair| Ok(u8::from_str_radix(std::str::from_utf8(pair)?, 16)?))
        .collect()
}

/// Searches for parts of secrets, both as raw bytes and as a log would print them: hexadecimal or
/// decimal, with or without separators.
#[derive(Debug)]
pub struct Search {
    bytes: Vec<Vec<u8>>,
    texts: Vec<Vec<u8>>,
}

impl Search {
    /// Creates a search for these secrets. A partial key is a leak too.
    pub fn new(secrets: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let mut bytes = Vec::new();
        let mut texts = Vec::new();
        for secret in secrets {
            let part = &secret[..secret.len().min(12)];
            let hexadecimal: String = part.iter().map(|b| format!("{b:02x}")).collect();
            let numbers: String = part.iter().map(u8::to_string).collect();
            texts.extend([hexadecimal.into_bytes(), numbers.into_bytes()]);
            bytes.push(part.to_vec());
        }
        Self { bytes, texts }
    }

    /// Whether `content` contains any of the secrets.
    #[must_use]
    pub fn finds(&self, content: &[u8]) -> bool {
        let text = content.iter().filter(|b| !b", :".contains(b));
        let text: Vec<u8> = text.map(u8::to_ascii_lowercase).collect();
        has_any(content, &self.bytes) || has_any(&text, &self.texts)
    }
}

fn has_any(content: &[u8], parts: &[Vec<u8>]) -> bool {
    let starts: BTreeSet<&[u8]> = parts.iter().map(|p| &p[..2]).collect();
    content
        .windows(2)
        .enumerate()
        .any(|(at, two)| starts.contains(two) && parts.iter().any(|p| content[at..].starts_with(p)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_however_it_is_written() {
        let key: Vec<u8> = (7..39).map(|n| n * 5).collect();
        let search = Search::new([key.clone()]);
        let with = |text: String| search.finds(format!("x {text} y").as_bytes());
        assert!(search.finds(&[b"..", &key[..], b".."].concat()));
        assert!(
            with(format!("{key:?}")) && with(format!("{key:02x?}")) && with(format!("{key:02X?}"))
        );
        assert!(with(key.iter().map(|b| format!("{b:02x}")).collect()));
        assert!(!with(format!("{:?}", &key[1..])));
    }
}
