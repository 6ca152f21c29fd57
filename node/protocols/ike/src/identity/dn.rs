//! Distinguished names: comparison, and a text form in DER order (`C=CH, O=Example, CN=gw`, as in
//! strongSwan). What OpenSSL prints is read as well, with commas or with slashes.

use serde::{Deserialize, Serialize};
use std::fmt;
use x509_cert::{
    attr::AttributeTypeAndValue,
    der::{
        Decode, Encode, Tag, Tagged,
        asn1::{Any, ObjectIdentifier},
    },
    name::{RdnSequence, RelativeDistinguishedName},
};

evergate_catalog::limits! {
    /// Relative names in a distinguished name. Real ones have up to ten.
    const MAX_PARTS: usize = 32;
}

/// Attribute types with a short name (RFC 4519, RFC 2985), and their string types. Of several names
/// for one type, the first is shown and the others are OpenSSL's or Windows'.
const TYPES: &[(&str, &str, Tag)] = &[
    ("C", "2.5.4.6", Tag::PrintableString),
    ("ST", "2.5.4.8", Tag::Utf8String),
    ("L", "2.5.4.7", Tag::Utf8String),
    ("STREET", "2.5.4.9", Tag::Utf8String),
    ("O", "2.5.4.10", Tag::Utf8String),
    ("OU", "2.5.4.11", Tag::Utf8String),
    ("CN", "2.5.4.3", Tag::Utf8String),
    ("serialNumber", "2.5.4.5", Tag::PrintableString),
    ("SN", "2.5.4.4", Tag::Utf8String),
    ("G", "2.5.4.42", Tag::Utf8String),
    ("I", "2.5.4.43", Tag::Utf8String),
    ("T", "2.5.4.12", Tag::Utf8String),
    ("N", "2.5.4.41", Tag::Utf8String),
    ("dnQualifier", "2.5.4.46", Tag::PrintableString),
    ("E", "1.2.840.113549.1.9.1", Tag::Ia5String),
    ("DC", "0.9.2342.19200300.100.1.25", Tag::Ia5String),
    ("UID", "0.9.2342.19200300.100.1.1", Tag::Utf8String),
    ("emailAddress", "1.2.840.113549.1.9.1", Tag::Ia5String),
    ("email", "1.2.840.113549.1.9.1", Tag::Ia5String),
    ("GN", "2.5.4.42", Tag::Utf8String),
    ("givenName", "2.5.4.42", Tag::Utf8String),
    ("surname", "2.5.4.4", Tag::Utf8String),
    ("initials", "2.5.4.43", Tag::Utf8String),
    ("title", "2.5.4.12", Tag::Utf8String),
    ("name", "2.5.4.41", Tag::Utf8String),
    ("commonName", "2.5.4.3", Tag::Utf8String),
    ("countryName", "2.5.4.6", Tag::PrintableString),
    ("stateOrProvinceName", "2.5.4.8", Tag::Utf8String),
    ("localityName", "2.5.4.7", Tag::Utf8String),
    ("organizationName", "2.5.4.10", Tag::Utf8String),
    ("organizationalUnitName", "2.5.4.11", Tag::Utf8String),
    ("description", "2.5.4.13", Tag::Utf8String),
    ("businessCategory", "2.5.4.15", Tag::Utf8String),
    ("postalCode", "2.5.4.17", Tag::Utf8String),
    ("pseudonym", "2.5.4.65", Tag::Utf8String),
    ("organizationIdentifier", "2.5.4.97", Tag::Utf8String),
    ("unstructuredName", "1.2.840.113549.1.9.2", Tag::Utf8String),
    (
        "unstructuredAddress",
        "1.2.840.113549.1.9.8",
        Tag::Utf8String,
    ),
];

/// A relative distinguished name: a set of attributes, mostly one (RFC 5280 §4.1.2.4).
type Rdn = Vec<Attribute>;

/// An RDN of a pattern: dotted OIDs with values, of which `None` matches any.
type RdnPattern = Vec<(String, Option<String>)>;

/// An attribute of an RDN: its type as a dotted OID, and its value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Attribute {
    kind: String,
    value: String,
}

/// A distinguished name with wildcards.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DnPattern {
    /// The RDNs, in order.
    parts: Vec<RdnPattern>,
    /// Whether other RDNs may appear between and after these.
    open: bool,
}

/// Converts a name from text to DER; `None` if the text is invalid.
pub(super) fn from_text(text: &str) -> Option<Vec<u8>> {
    let mut names = RdnSequence::default();
    for rdn in patterns(split(text)?)? {
        let mut name = RelativeDistinguishedName::default();
        for (kind, value) in rdn {
            let oid = ObjectIdentifier::new(&kind).ok()?;
            let value = any(&kind, &value?)?;
            name.insert(AttributeTypeAndValue { oid, value }).ok()?;
        }
        names.push(name);
    }
    names.to_der().ok()
}

/// The name as text; it may not read back as the same DER.
pub(crate) fn to_text(der: &[u8]) -> Option<String> {
    parts(der).map(|parts| text_of(&parts))
}

/// Whether two DER names are equivalent (RFC 5280 §7.1), ignoring case and collapsing whitespace.
pub(super) fn same(a: &[u8], b: &[u8]) -> bool {
    a == b || folded_parts(a).is_some_and(|a| Some(a) == folded_parts(b))
}

/// A name as text that is the same for all names that are [`same`].
pub(crate) fn folded_text(der: &[u8]) -> Option<String> {
    folded_parts(der).map(|parts| text_of(&parts).to_lowercase())
}

/// The common names in a name, in lower case.
pub(crate) fn common_names(der: &[u8]) -> impl Iterator<Item = String> {
    spelt_common_names(der).map(|name| folded(&name))
}

/// The common names in a name, as it spells them.
pub(crate) fn spelt_common_names(der: &[u8]) -> impl Iterator<Item = String> {
    let all = parts(der).into_iter().flatten().flatten();
    let common = oid_of("CN");
    all.filter(move |part| Some(&part.kind) == common.as_ref())
        .map(|part| part.value)
}

/// The RDNs of a name in the form in which they are compared.
fn folded_parts(der: &[u8]) -> Option<Vec<Rdn>> {
    let mut parts = parts(der)?;
    for rdn in &mut parts {
        rdn.iter_mut().for_each(|a| a.value = folded(&a.value));
        rdn.sort();
    }
    Some(parts)
}

fn text_of(parts: &[Rdn]) -> String {
    joined(parts, |a| (a.kind.clone(), escaped(&a.value)))
}

/// Writes RDNs, given the dotted OID and the written value of each attribute.
fn joined<T>(parts: &[Vec<T>], written: impl Fn(&T) -> (String, String)) -> String {
    let attribute = |(kind, value): (String, String)| {
        let short = TYPES.iter().find(|(_, oid, _)| *oid == kind);
        format!("{}={value}", short.map_or(&*kind, |t| t.0))
    };
    let rdn = |rdn: &Vec<T>| Vec::from_iter(rdn.iter().map(&written).map(attribute)).join(" + ");
    Vec::from_iter(parts.iter().map(rdn)).join(", ")
}

/// Whether each attribute of a pattern has one of its own in the RDN.
fn is_subset(pattern: &RdnPattern, rdn: &Rdn) -> bool {
    let mut left: Vec<&Attribute> = rdn.iter().collect();
    // Wildcards come last, so that they take what the values leave.
    let (exact, wild): (Vec<_>, Vec<_>) = pattern.iter().partition(|(_, value)| value.is_some());
    exact.into_iter().chain(wild).all(|(kind, value)| {
        let is_value = |a: &Attribute| value.as_ref().is_none_or(|v| folded(v) == folded(&a.value));
        let at = left.iter().position(|a| a.kind == *kind && is_value(a));
        at.map(|at| left.swap_remove(at)).is_some()
    })
}

impl DnPattern {
    /// Parses `C=CH, O=Example, CN=*`. The value `*` matches anything; a final `*` allows other
    /// attributes between and after the listed ones.
    pub(super) fn from_text(text: &str) -> Option<Self> {
        let mut parts = split(text)?;
        let open = parts.pop_if(|rdn| *rdn == ["*"]).is_some();
        let parts = patterns(parts).filter(|p| !p.is_empty())?;
        let is_wild = parts.iter().flatten().any(|(_, value)| value.is_none());
        (open || is_wild).then_some(Self { parts, open })
    }

    pub(super) fn matches(&self, der: &[u8]) -> bool {
        let Some(given) = parts(der) else {
            return false;
        };
        if !self.open {
            let mut pairs = self.parts.iter().zip(&given);
            return self.parts.len() == given.len()
                && pairs.all(|(wanted, rdn)| wanted.len() == rdn.len() && is_subset(wanted, rdn));
        }
        let mut rest = given.iter();
        self.parts
            .iter()
            .all(|wanted| rest.any(|rdn| is_subset(wanted, rdn)))
    }
}

impl fmt::Display for DnPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = joined(&self.parts, |(kind, value)| {
            (
                kind.clone(),
                value.as_deref().map_or("*".to_owned(), escaped),
            )
        });
        write!(f, "{text}{}", if self.open { ", *" } else { "" })
    }
}

/// Reads the attributes of each RDN.
fn patterns(rdns: Vec<Vec<String>>) -> Option<Vec<RdnPattern>> {
    let read = |rdn: Vec<String>| rdn.into_iter().map(pair).collect();
    rdns.into_iter().map(read).collect()
}

/// Splits the text into RDNs at commas, or at slashes if it begins with one, and each RDN into its
/// attributes at plus signs. Quotes and backslashes protect all of these.
fn split(text: &str) -> Option<Vec<Vec<String>>> {
    let text = text.trim_start();
    let text = text.strip_prefix("subject=").unwrap_or(text).trim_start();
    let (text, separator) = text
        .strip_prefix('/')
        .map_or((text, ','), |rest| (rest, '/'));
    let begins_attribute = |rest: &str| rest.split_once('=').and_then(|(k, _)| oid_of(k)).is_some();
    let mut parts = Vec::new();
    let mut start = 0;
    let mut escape = false;
    let mut quoted = false;
    let mut rdn = Vec::new();
    for (at, c) in text.char_indices() {
        let ends = match c {
            _ if escape || quoted => false,
            ',' => separator == ',',
            // OpenSSL has not always escaped these in values.
            '/' if separator == '/' => &text[at..] == "/*" || begins_attribute(&text[at + 1..]),
            '+' => begins_attribute(&text[at + 1..]),
            _ => false,
        };
        if ends {
            rdn.push(text[start..at].trim().to_owned());
            parts.extend((c != '+').then(|| std::mem::take(&mut rdn)));
            start = at + 1;
        }
        quoted ^= c == '"' && !escape;
        escape = c == '\\' && !escape;
    }
    rdn.push(text[start..].trim().to_owned());
    parts.push(rdn);
    let is_whole = !escape && !quoted && parts.iter().flatten().all(|p| !p.is_empty());
    (is_whole && parts.iter().flatten().count() <= MAX_PARTS).then_some(parts)
}

/// The dotted OID of an attribute type.
fn oid_of(kind: &str) -> Option<String> {
    let kind = kind.trim();
    match TYPES
        .iter()
        .find(|(name, ..)| name.eq_ignore_ascii_case(kind))
    {
        Some((_, oid, _)) => Some((*oid).to_owned()),
        None => Some(ObjectIdentifier::new(kind).ok()?.to_string()),
    }
}

/// Type and value of a part; no value for `*`.
fn pair(part: String) -> Option<(String, Option<String>)> {
    let (kind, value) = part.split_once('=')?;
    let kind = oid_of(kind)?;
    let value = value.trim();
    if value == "*" {
        return Some((kind, None));
    }
    let inside = value.strip_circumfix('"', '"');
    let plain = unescaped(inside.unwrap_or(value).as_bytes())?;
    (!plain.is_empty()).then_some((kind, Some(plain)))
}

/// Resolves backslashes: before a character, or before a byte as `C3` (RFC 4514 §2.4) or `xC3`.
fn unescaped(mut text: &[u8]) -> Option<String> {
    let hex = |digits: &[u8]| base16ct::mixed::decode_vec(digits.get(..2)?).ok()?.pop();
    let mut plain = Vec::new();
    loop {
        let (byte, len) = match text {
            [] => return String::from_utf8(plain).ok(),
            [b'"', ..] | [b'\\'] => return None,
            [b'\\', b'x', digits @ ..] => (hex(digits)?, 4),
            [b'\\', next, ..] => hex(&text[1..]).map_or((*next, 2), |byte| (byte, 3)),
            [byte, ..] => (*byte, 1),
        };
        plain.push(byte);
        text = &text[len..];
    }
}

/// A value as text. What could mislead in a log is written as bytes.
fn escaped(value: &str) -> String {
    let mut text = String::new();
    for c in value.chars() {
        if matches!(c, ',' | '\\' | '+' | '"' | '<' | '>' | ';') || (c == '*' && value.len() == 1) {
            text.extend(['\\', c]);
        } else if super::text::shows(c) {
            text.push(c);
        } else {
            text.extend(c.to_string().bytes().map(|byte| format!("\\{byte:02X}")));
        }
    }
    text
}

/// Encodes an attribute value, as PrintableString where possible, as most CAs do.
fn any(kind: &str, value: &str) -> Option<Any> {
    let printable = value
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || " '()+,-./:=?".contains(c));
    let tag = TYPES
        .iter()
        .find(|(_, oid, _)| *oid == kind)
        .map_or(Tag::Utf8String, |t| t.2);
    let tag = match tag {
        Tag::Utf8String if printable => Tag::PrintableString,
        Tag::PrintableString if !printable => return None,
        Tag::Ia5String if !value.is_ascii() => return None,
        tag => tag,
    };
    Any::new(tag, value.as_bytes()).ok()
}

/// The RDNs of a DER name; `None` if it is malformed or a value is not a string.
fn parts(der: &[u8]) -> Option<Vec<Rdn>> {
    let names = RdnSequence::from_der(der).ok()?;
    let read = |rdn: &RelativeDistinguishedName| rdn.iter().map(part).collect();
    let parts: Vec<Rdn> = names.iter().map(read).collect::<Option<_>>()?;
    let is_sound = (1..=MAX_PARTS).contains(&parts.iter().flatten().count());
    (is_sound && parts.iter().all(|rdn| !rdn.is_empty())).then_some(parts)
}

fn part(attribute: &AttributeTypeAndValue) -> Option<Attribute> {
    let bytes = attribute.value.value();
    let value = match attribute.value.tag() {
        Tag::Utf8String
        | Tag::PrintableString
        | Tag::Ia5String
        | Tag::NumericString
        | Tag::VisibleString => std::str::from_utf8(bytes).ok()?.to_owned(),
        Tag::TeletexString => bytes.iter().map(|b| char::from(*b)).collect(),
        Tag::BmpString => {
            let (units, []) = bytes.as_chunks::<2>() else {
                return None;
            };
            let units = units.iter().map(|unit| u16::from_be_bytes(*unit));
            char::decode_utf16(units).collect::<Result<_, _>>().ok()?
        }
        _ => return None,
    };
    (!value.is_empty()).then(|| Attribute {
        kind: attribute.oid.to_string(),
        value,
    })
}

/// Normalises a value for comparison.
fn folded(value: &str) -> String {
    let words: Vec<String> = value.split_whitespace().map(str::to_lowercase).collect();
    words.join(" ")
}
