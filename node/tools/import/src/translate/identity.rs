//! Identities in strongSwan's notation.

use evergate_ike::identity::IdPattern;

/// Prefixes that name a type, with its number (RFC 7296 §3.5).
const TYPES: [(&str, u8); 10] = [
    ("ipv4", 1),
    ("fqdn", 2),
    ("dns", 2),
    ("rfc822", 3),
    ("email", 3),
    ("userfqdn", 3),
    ("ipv6", 5),
    ("asn1dn", 9),
    ("asn1gn", 10),
    ("keyid", 11),
];

/// Parses an identity or a pattern; `None` if we cannot express it.
pub(crate) fn pattern(text: &str) -> Option<IdPattern> {
    if matches!(text, "%any" | "%any6" | "0.0.0.0" | "::" | "*") {
        return Some(IdPattern::Any);
    }
    let ours = typed(text).unwrap_or_else(|| match text.strip_prefix('/') {
        Some(name) if name.contains('=') => name.replace(',', "\\,").replace('/', ", "),
        _ if text.starts_with("@*.") => text[1..].to_owned(),
        _ => text.to_owned(),
    });
    let pattern = ours.replace("emailAddress=", "E=").parse().ok()?;
    // A wildcard that we would take literally matches no peer.
    let is_literal = matches!(pattern, IdPattern::Exact(_)) && text.contains('*');
    (!is_literal).then_some(pattern)
}

/// An identity with a type prefix, whose data is taken as it is, or is hexadecimal after `#`.
fn typed(text: &str) -> Option<String> {
    let (prefix, data) = text.split_once(':')?;
    let number = match TYPES.iter().find(|(name, _)| *name == prefix) {
        Some((_, number)) => *number,
        None => prefix.strip_circumfix('{', '}')?.parse().ok()?,
    };
    Some(match data.strip_prefix('#') {
        Some(digits) => format!("{{{number}}}:0x{digits}"),
        // Addresses are binary on the wire, so their text is converted.
        None if matches!(number, 1 | 5) => text.to_owned(),
        None => format!("{{{number}}}:{}", crate::values::hex(data.as_bytes())),
    })
}

/// An identity without its type, which is how users and post-quantum pre-shared keys are named.
pub(super) fn without_type(text: &str) -> &str {
    let typed = text.split_once(':');
    match typed.filter(|(prefix, _)| TYPES.iter().any(|(name, _)| name == prefix)) {
        Some((_, data)) => data,
        None => text.trim_start_matches('@'),
    }
}
