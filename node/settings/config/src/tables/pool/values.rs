//! The values in a pool's table.

use crate::schema::{Shape, Textual};
use evergate_ike::wire::is_host_name;
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The addresses of a pool, first and last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PoolRange {
    pub(super) first: IpAddr,
    pub(super) last: IpAddr,
}

impl Textual for PoolRange {
    const SHAPE: Shape = Shape::Text(["network, range or address", "ranges"]);
    const EXPECTED: &'static str = "a network such as \"10.99.0.0/24\", a range such as \"10.99.0.10-10.99.0.99\" or an address";

    fn parse(text: &str) -> Result<Self, String> {
        let (first, last) = match (text.split_once('-'), text.parse()) {
            (Some((first, last)), _) => (IpAddr::parse(first.trim())?, IpAddr::parse(last.trim())?),
            (None, Ok(only)) => (only, only),
            (None, Err(_)) => hosts(
                text.parse()
                    .map_err(|_| format!("{text:?} is not a pool"))?,
            ),
        };
        if first.is_ipv4() != last.is_ipv4() {
            return Err(format!("{text:?} mixes IPv4 and IPv6"));
        }
        if first > last {
            return Err(format!("{text:?} ends before it begins"));
        }
        Ok(Self { first, last })
    }

    fn text(&self) -> String {
        let Self { first, last } = *self;
        let networks = (0..=128).filter_map(|len| IpNet::new(first, len).ok());
        match networks
            .map(|net| net.trunc())
            .find(|net| hosts(*net) == (first, last))
        {
            _ if first == last => first.to_string(),
            Some(net) => net.to_string(),
            None => format!("{first}-{last}"),
        }
    }
}

/// The addresses of a network that hosts may have, from the one that is written: without the
/// network's own address (in IPv6 the routers' anycast address, RFC 4291 §2.6.1), and in IPv4
/// without broadcast. Networks of one or two addresses have no such exceptions.
fn hosts(net: IpNet) -> (IpAddr, IpAddr) {
    let (lowest, last) = match net {
        IpNet::V4(n) if n.prefix_len() < 31 => (
            Ipv4Addr::from_bits(n.network().to_bits() + 1).into(),
            Ipv4Addr::from_bits(n.broadcast().to_bits() - 1).into(),
        ),
        IpNet::V6(n) if n.prefix_len() < 127 => (
            Ipv6Addr::from_bits(n.network().to_bits() + 1).into(),
            net.broadcast(),
        ),
        _ => (net.network(), net.broadcast()),
    };
    (net.addr().max(lowest), last)
}

/// A DNS domain, in lower case and without a final dot.
#[derive(Clone, Debug)]
pub(crate) struct Domain(pub(super) String);

impl Textual for Domain {
    const SHAPE: Shape = Shape::Text(["domain", "domains"]);
    const EXPECTED: &'static str = "a domain in ASCII, such as \"corp.example.org\"";

    fn parse(text: &str) -> Result<Self, String> {
        match is_host_name(text) {
            true => Ok(Self(text.trim_end_matches('.').to_ascii_lowercase())),
            false => Err(format!("{text:?} is not a domain")),
        }
    }

    fn text(&self) -> String {
        self.0.clone()
    }
}

/// A netmask, as the length of its prefix.
#[derive(Clone, Debug)]
pub(crate) struct Netmask(pub(super) u8);

impl Textual for Netmask {
    const SHAPE: Shape = Shape::Text(["mask or prefix length", "masks"]);
    const EXPECTED: &'static str = "a mask such as \"255.255.255.0\" or a length such as \"/64\"";

    fn parse(text: &str) -> Result<Self, String> {
        let len = match text.strip_prefix('/') {
            Some(len) => len.parse().ok(),
            None => text
                .parse()
                .ok()
                .and_then(|mask| ipnet::ip_mask_to_prefix(mask).ok()),
        };
        len.map(Self)
            .ok_or_else(|| format!("{text:?} is not a netmask"))
    }

    fn text(&self) -> String {
        format!("/{}", self.0)
    }
}

/// The value of an attribute that has no key of its own.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AttributeValue(pub(super) Vec<u8>);

impl Textual for AttributeValue {
    const SHAPE: Shape = Shape::Text(["value", "values"]);
    const EXPECTED: &'static str =
        "an address, a network, \"0x\" and hexadecimal digits, or a text";

    /// Addresses and networks are encoded as in the attributes of RFC 7296 §3.15.1.
    fn parse(text: &str) -> Result<Self, String> {
        if let Some(hex) = text.strip_prefix("0x") {
            let mut bytes = vec![0; hex.len() / 2];
            let decoded = base16ct::mixed::decode(hex, &mut bytes);
            decoded.map_err(|_| format!("{text:?} is not hexadecimal"))?;
            return Ok(Self(bytes));
        }
        Ok(Self(match (text.parse(), text.parse()) {
            (Ok(IpAddr::V4(a)), _) => a.octets().into(),
            (Ok(IpAddr::V6(a)), _) => a.octets().into(),
            (_, Ok(IpNet::V4(n))) => [n.addr().octets(), n.netmask().octets()].concat(),
            (_, Ok(IpNet::V6(n))) => [&n.addr().octets()[..], &[n.prefix_len()]].concat(),
            _ => text.as_bytes().into(),
        }))
    }

    fn text(&self) -> String {
        let text = str::from_utf8(&self.0)
            .ok()
            .filter(|text| !text.contains(char::is_control));
        let exact = text.filter(|text| Self::parse(text).as_ref() == Ok(self));
        exact.map_or_else(
            || format!("0x{:x}", base16ct::HexDisplay(&self.0)),
            str::to_owned,
        )
    }
}
