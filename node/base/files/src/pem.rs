//! Splits a file in PEM (RFC 7468), DER or bare Base64 into its parts.
//!
//! The parsers of libraries skip what they do not recognise, and quote their input in errors. Here
//! each `BEGIN` and `END` is accounted for wherever it stands in its line, so files may be joined,
//! indented, or have lost their line ends.

use crate::{
    ContentError, Fault, Kind,
    der_kind::split_first,
    lossy_text,
    text::{is_utf16, line_at},
};
use base64ct::{Base64, Base64Unpadded, Encoding};
use zeroize::Zeroizing;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
/// An `END`, also with the dashes that word processors make of its hyphens.
const ENDS: [&str; 3] = ["--END ", "–END ", "—END "];
/// Words in the labels of parts that matter. Others, such as `EC PARAMETERS`, are skipped.
const LABELS: [&str; 4] = ["CERTIFICATE", "CRL", "KEY", "PKCS"];

/// A certificate, key, CRL or container in a file. It may be a secret, and so has no `Debug`.
pub struct Part {
    /// What it is, by its contents.
    pub kind: Kind,
    /// Its contents, decoded.
    pub der: Zeroizing<Vec<u8>>,
    /// The line of its `BEGIN`.
    pub line: Option<usize>,
    /// For a key in OpenSSL's traditional encrypted PEM, the part in clean PEM with its headers.
    pub traditional: Option<Zeroizing<String>>,
}

/// All parts of a file; at least one.
///
/// # Errors
/// If there is none, or anything in the file may be a part that cannot be read.
pub fn parts(file: &[u8]) -> Result<Vec<Part>, ContentError> {
    if split_first(file).is_some() {
        return of_der(file);
    }
    let text = without_comments(&lossy_text(file));
    let all = match text.contains(BEGIN) {
        true => of_pem(&text, is_utf16(file))?,
        false if matches!(file, [0x30, 0x81..=0x84, ..]) => return Err(Fault::Damaged.into()),
        false if text.trim().is_empty() => return Err(Fault::Empty.into()),
        false if text.contains("-\0-\0-\0") => return Err(Fault::Encoding.into()),
        false if ENDS.iter().any(|end| text.contains(end)) => return Err(Fault::NoBegin.into()),
        false => match base64(&text).filter(|der| split_first(der).is_some()) {
            Some(der) => of_der(&der)?,
            None => Vec::new(),
        },
    };
    match all.is_empty() {
        true => Err(Fault::Unknown.into()),
        false => Ok(all),
    }
}

/// A value in PEM, with lines of 64 characters.
pub fn encode(label: &str, der: &[u8]) -> Zeroizing<String> {
    with_headers(label, "", der)
}

fn with_headers(label: &str, headers: &str, der: &[u8]) -> Zeroizing<String> {
    // Allocate up front: a growing text would leave parts of a key behind.
    let room = 2 * (der.len() + label.len()) + headers.len() + 64;
    let mut pem = Zeroizing::new(String::with_capacity(room));
    pem.extend([BEGIN, label, DASHES, "\n", headers]);
    for line in der.chunks(48) {
        pem.extend([&Zeroizing::new(Base64::encode_string(line)), "\n"]);
    }
    pem.extend(["-----END ", label, DASHES, "\n"]);
    pem
}

/// Values in DER, end to end.
fn of_der(mut rest: &[u8]) -> Result<Vec<Part>, ContentError> {
    let mut all = Vec::new();
    while !rest.trim_ascii().is_empty() {
        let (kind, der, after) = split_first(rest).ok_or(match rest {
            [0x30, ..] => Fault::Damaged,
            _ => Fault::Mixed,
        })?;
        all.push(Part {
            kind,
            der: der.to_vec().into(),
            line: None,
            traditional: None,
        });
        rest = after;
    }
    Ok(all)
}

/// Empties the lines that begin with `#`: a certificate that is commented out must not count.
fn without_comments(text: &str) -> Zeroizing<String> {
    let mut kept = Zeroizing::new(String::with_capacity(text.len()));
    for line in text.split_inclusive(['\r', '\n']) {
        match line.trim_start().starts_with('#') && !line.contains(is_binary) {
            true => kept.extend(line.matches(['\r', '\n'])),
            false => kept.push_str(line),
        }
    }
    kept
}

fn of_pem(text: &str, is_utf16: bool) -> Result<Vec<Part>, ContentError> {
    let mut all = Vec::new();
    let (mut done, mut counted, mut line) = (0, 0, 1);
    while let Some(found) = text[done..].find(BEGIN) {
        let begin = done + found;
        check_between(text, done, begin, is_utf16)?;
        line += text[counted..begin].matches('\n').count();
        counted = begin;
        let no_end = Fault::NoEnd.at(Some(line));
        let (label, rest) = text[begin + BEGIN.len()..]
            .split_once(DASHES)
            .ok_or(no_end)?;
        let (body, rest) = rest.split_at(rest.find(DASHES).ok_or(no_end)?);
        let end = ["-----END ", label, DASHES];
        let rest = end.into_iter().try_fold(rest, str::strip_prefix);
        done = text.len() - rest.ok_or(no_end)?.len();
        if LABELS.iter().any(|word| label.contains(word)) {
            all.push(part(label, body, line).map_err(|fault| fault.at(Some(line)))?);
        }
    }
    check_between(text, done, text.len(), is_utf16)?;
    let tail = text[done..].trim();
    if !tail.is_empty() && BEGIN.starts_with(tail) {
        return Err(Fault::NoEnd.at(Some(line_at(text, text.trim_end().len()))));
    }
    Ok(all)
}

fn part(label: &str, body: &str, line: usize) -> Result<Part, Fault> {
    let (cipher, body) = match body.split_once("DEK-Info:") {
        Some((_, rest)) => {
            let rest = rest.trim_start();
            // The IV has one block of the cipher, and no line end need follow it.
            let iv_digits = if rest.starts_with("DES") { 16 } else { 32 };
            let end = rest.find(',').ok_or(Fault::Base64)? + 1 + iv_digits;
            let (cipher, body) = rest.split_at_checked(end).ok_or(Fault::Base64)?;
            (Some(cipher), body)
        }
        None => (None, body),
    };
    let der = base64(body).ok_or(Fault::Base64)?;
    let kind = match (label, split_first(&der)) {
        _ if cipher.is_some() => Kind::EncryptedKey,
        ("TRUSTED CERTIFICATE", _) => Kind::TrustedCertificate,
        ("OPENSSH PRIVATE KEY", _) => Kind::SshKey,
        ("RSA PUBLIC KEY", _) => Kind::PublicKey,
        (_, Some((kind, _, []))) => kind,
        _ => return Err(Fault::Damaged),
    };
    let headers = cipher.map(|cipher| format!("Proc-Type: 4,ENCRYPTED\nDEK-Info: {cipher}\n\n"));
    Ok(Part {
        kind,
        traditional: headers.map(|headers| with_headers(label, &headers, &der)),
        der,
        line: Some(line),
    })
}

/// Decodes Base64 in lines of any length, whose ends may be written as `\n`, as in JSON.
fn base64(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let mut digits = Zeroizing::new(String::with_capacity(text.len()));
    let lines = text.split("\\n").flat_map(|line| line.split("\\r"));
    digits.extend(lines.flat_map(str::split_whitespace));
    let der = Base64Unpadded::decode_vec(digits.trim_end_matches('='));
    der.ok().map(Zeroizing::new)
}

/// Whether no text has this character, whereas all DER has one, and so has UTF-16.
fn is_binary(c: char) -> bool {
    c < '\t'
}

/// Allows explanations between the parts (RFC 7468 §5.2), but nothing that may be another part.
fn check_between(text: &str, from: usize, to: usize, is_utf16: bool) -> Result<(), ContentError> {
    // Bytes in another encoding become Asian letters and symbols if they are read as UTF-16.
    let is_foreign = |c| is_binary(c) || (is_utf16 && c >= '\u{2000}' && c != '\u{feff}');
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '=');
    let mut at = from;
    // Programs in C may write the end of their string.
    let between = &text[from..to];
    for line in (between.strip_suffix('\0').unwrap_or(between)).split_inclusive('\n') {
        let word = line.trim();
        // In Base64, DER of more than 127 bytes begins with these letters.
        let is_body = word.starts_with("MI") && word.len() >= 60 && word.chars().all(is_base64);
        let is_end = ENDS.iter().any(|end| line.contains(end));
        if line.contains(is_foreign) {
            return Err(Fault::Mixed.at(Some(line_at(text, at))));
        }
        if is_body || is_end {
            return Err(Fault::NoBegin.at(Some(line_at(text, at))));
        }
        at += line.len();
    }
    Ok(())
}
