//! The values of IKEv2 that several tables have: addresses, proposals, identities, marks, secrets.

mod advice;
pub(crate) mod texts;

use crate::{
    schema::{Defaults, Reader, Shape, Textual, Value},
    tree::Node,
};
use base64ct::{Base64Unpadded, Encoding};
use evergate_ike::{
    identity::{IdPattern, Identity},
    proposal::{
        EspProposal, IkeProposal, ProposalError, default_esp, default_ike, parse_esp, parse_ike,
    },
};
use evergate_model::{Mark, Secret, selector::SelectorTemplate};
use ipnet::IpNet;
use std::{fmt::Display, mem, net::IpAddr};
use zeroize::Zeroizing;

/// Outer addresses as a connection names them: one address, a network, or anything.
#[derive(Clone, Debug)]
pub(crate) enum OuterNets {
    /// Every address of both families.
    Any,
    /// A network, or a single address.
    Net(IpNet),
}

impl OuterNets {
    pub(crate) fn networks(self) -> Vec<IpNet> {
        match self {
            Self::Any => vec![IpNet::V4(Default::default()), IpNet::V6(Default::default())],
            Self::Net(net) => vec![net],
        }
    }
}

impl Textual for OuterNets {
    const SHAPE: Shape = Shape::Text(["address or network", "addresses or networks"]);
    const EXPECTED: &'static str = "an IP address, a network in CIDR notation or \"%any\"";

    fn parse(text: &str) -> Result<Self, String> {
        if text == "%any" {
            return Ok(Self::Any);
        }
        let net = text
            .parse::<IpNet>()
            .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        net.map(|net| Self::Net(net.trunc()))
            .map_err(|_| format!("{text:?} is not an address (names are not resolved)"))
    }

    fn text(&self) -> String {
        match self {
            Self::Any => "%any".to_owned(),
            Self::Net(net) if net.prefix_len() == net.max_prefix_len() => net.addr().to_string(),
            Self::Net(net) => net.to_string(),
        }
    }
}

/// A proposal for IKE or for ESP.
pub(crate) trait Proposal: Clone + Display + PartialEq {
    const SHAPE: Shape;
    const EXPECTED: &'static str;

    /// The proposals that the word `default` stands for.
    fn defaults() -> Vec<Self>;

    fn parse(text: &str) -> Result<Vec<Self>, ProposalError>;
}

impl Proposal for IkeProposal {
    const SHAPE: Shape = Shape::Text(["IKE proposal", "IKE proposals"]);
    const EXPECTED: &'static str =
        "an IKE proposal such as \"aes256gcm16-prfsha384-x25519\" or \"default\"";

    fn defaults() -> Vec<Self> {
        default_ike()
    }

    fn parse(text: &str) -> Result<Vec<Self>, ProposalError> {
        parse_ike(text)
    }
}

impl Proposal for EspProposal {
    const SHAPE: Shape = Shape::Text(["ESP proposal", "ESP proposals"]);
    const EXPECTED: &'static str = "an ESP proposal such as \"aes256gcm16-x25519\" or \"default\"";

    fn defaults() -> Vec<Self> {
        default_esp()
    }

    fn parse(text: &str) -> Result<Vec<Self>, ProposalError> {
        parse_esp(text)
    }
}

/// One item of a list of proposals. It stands for several if it is `default` or has commas.
#[derive(Clone, Debug)]
pub(crate) struct Proposals<P>(Vec<P>);

impl<P: Proposal> Proposals<P> {
    /// The list `["default"]`.
    pub(crate) fn default_list() -> Vec<Self> {
        vec![Self(P::defaults())]
    }

    pub(crate) fn flatten(list: Vec<Self>) -> Vec<P> {
        list.into_iter().flat_map(|item| item.0).collect()
    }

    /// The list for these proposals. A run of them that equals `defaults` becomes `default`.
    pub(crate) fn list(mut rest: &[P], defaults: &[P]) -> Vec<Self> {
        let mut list = Vec::new();
        while let Some((first, others)) = rest.split_first() {
            let (item, after) = match rest.strip_prefix(defaults) {
                Some(after) => (P::defaults(), after),
                None => (vec![first.clone()], others),
            };
            list.push(Self(item));
            rest = after;
        }
        list
    }
}

impl<P: Proposal> Textual for Proposals<P> {
    const SHAPE: Shape = P::SHAPE;
    const EXPECTED: &'static str = P::EXPECTED;

    fn parse(text: &str) -> Result<Self, String> {
        let mut all = Vec::new();
        for one in text.split(',').map(str::trim) {
            let explained = |error| format!("{one:?}: {}", advice::for_proposal(&error));
            all.extend(P::parse(one).map_err(explained)?);
        }
        Ok(Self(all))
    }

    fn text(&self) -> String {
        match self.0 == P::defaults() {
            true => "default".to_owned(),
            false => Vec::from_iter(self.0.iter().map(P::to_string)).join(", "),
        }
    }
}

impl Textual for Identity {
    const SHAPE: Shape = Shape::Text(["identity", "identities"]);
    const EXPECTED: &'static str =
        "an identity such as \"gw.example.org\", \"user@example.org\" or \"192.0.2.1\"";

    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|e| advice::for_identity(text, &e))
    }

    /// The readable form may stand for other bytes, or for a pattern. Hexadecimal is exact.
    fn text(&self) -> String {
        let readable = self.to_string();
        if matches!(readable.parse(), Ok(IdPattern::Exact(read)) if read == *self) {
            return readable;
        }
        let wire = self.to_wire();
        format!(
            "{{{}}}:0x{:x}",
            wire.kind.0,
            base16ct::HexDisplay(&wire.data)
        )
    }
}

impl Textual for IdPattern {
    const SHAPE: Shape = Shape::Text(["identity or pattern", "identities or patterns"]);
    const EXPECTED: &'static str =
        "an identity such as \"gw.example.org\", \"*.example.org\", \"*@example.org\" or \"%any\"";

    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|e| advice::for_identity(text, &e))
    }

    fn text(&self) -> String {
        match self {
            Self::Exact(identity) => identity.text(),
            pattern => pattern.to_string(),
        }
    }
}

impl Textual for SelectorTemplate {
    const SHAPE: Shape = Shape::Text(["traffic selector", "traffic selectors"]);
    const EXPECTED: &'static str =
        "a traffic selector such as \"10.1.0.0/16\", \"10.1.0.1[tcp/80]\" or \"dynamic\"";

    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|e| format!("{e}"))
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

impl Textual for Mark {
    const SHAPE: Shape = Shape::TextOrInteger(["mark", "marks"]);
    const EXPECTED: &'static str = "a number, or \"VALUE/MASK\" with numbers such as 0xe6";

    fn parse(text: &str) -> Result<Self, String> {
        let number = |text: &str| {
            let parsed = match text.strip_prefix("0x") {
                Some(digits) => u32::from_str_radix(digits, 16),
                None => text.parse(),
            };
            parsed.map_err(|_| format!("{text:?} is not a 32-bit number"))
        };
        let (value, mask) = text.split_once('/').unwrap_or((text, "0xffffffff"));
        let value = match value {
            "%same" => return Err("%same has no meaning here".to_owned()),
            "%unique" | "%unique-dir" => {
                return Err(format!(
                    "{value} would give a different mark on each member and after each rekey"
                ));
            }
            value => number(value)?,
        };
        let mask = number(mask)?;
        match value & !mask {
            0 => Ok(Self { value, mask }),
            _ => Err(format!("mark {text:?} has bits outside of its mask")),
        }
    }

    fn text(&self) -> String {
        match self.mask {
            u32::MAX => format!("{:#x}", self.value),
            mask => format!("{:#x}/{mask:#x}", self.value),
        }
    }
}

/// Parses a key: a text, or hexadecimal after `0x`, or Base64 after `0s`. The error shows nothing
/// of it.
pub(crate) fn parse_secret(text: &str) -> Result<Secret, &'static str> {
    let bytes = if let Some(hex) = text.strip_prefix("0x") {
        unhex(hex).ok_or("the secret is not hexadecimal")?
    } else if let Some(base64) = text.strip_prefix("0s") {
        unbase64(base64).ok_or("the secret is not Base64")?
    } else {
        text.as_bytes().to_vec()
    };
    match bytes.is_empty() {
        true => Err("the secret is empty"),
        false => Ok(Secret::new(bytes)),
    }
}

/// A key. It is never written.
impl Value for Secret {
    fn shape() -> Shape {
        Shape::Secret
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        const EXPECTED: &str = "a text, \"0x\" and hexadecimal digits, or \"0s\" and Base64";
        // A reference is public text, which would make a guessable key.
        if node.get_ref().as_str().is_some_and(crate::is_reference) {
            let why = "a `stored:` reference replaces the path of a file, and is no secret";
            return reader.refuse(node, why, EXPECTED);
        }
        match node.get_ref().as_str().map(parse_secret) {
            Some(Ok(secret)) => Some(secret),
            Some(Err(why)) => reader.refuse(node, why, EXPECTED),
            None => reader.mismatch(node, EXPECTED),
        }
    }

    fn write(&self, _: Defaults) -> Option<toml::Value> {
        None
    }
}

/// A password. Unlike a key it is always text, also if it begins with `0x`. It is never written.
#[derive(Clone, Debug)]
pub(crate) struct Password(pub(crate) Secret);

impl Value for Password {
    fn shape() -> Shape {
        Shape::Secret
    }

    fn read(node: &Node<'_>, reader: &mut Reader) -> Option<Self> {
        let text = node.get_ref().as_str();
        let password = text.map(|text| Self(Secret::new(text.as_bytes().to_vec())));
        password.or_else(|| reader.mismatch(node, "a text"))
    }

    fn write(&self, _: Defaults) -> Option<toml::Value> {
        None
    }
}

/// Decodes pairs of hexadecimal digits.
fn unhex(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Zeroizing::new(vec![0; text.len() / 2]);
    base16ct::mixed::decode(text, &mut bytes).ok()?;
    Some(mem::take(&mut *bytes))
}

/// Decodes Base64 (RFC 4648 §4), with or without padding.
fn unbase64(text: &str) -> Option<Vec<u8>> {
    let body = text.trim_end_matches('=');
    if text.len() - body.len() > 2 {
        return None;
    }
    let mut bytes = Zeroizing::new(vec![0; body.len() * 3 / 4]);
    Base64Unpadded::decode(body, &mut bytes).ok()?;
    Some(mem::take(&mut *bytes))
}
