//! Attributes (RFC 2865 §5): their types, and lists of them.

use std::{fmt, net::IpAddr};

evergate_catalog::limits! {
    /// Length of a RADIUS attribute, in bytes. RFC 2865 §5; a longer EAP identity is rejected.
    pub const MAX_VALUE: usize = 253;
}

/// Microsoft's enterprise number, as it begins a Vendor-Specific value (RFC 2548 §2).
const MICROSOFT: [u8; 4] = 311_u32.to_be_bytes();

/// The type of an attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attribute(pub u8);

macro_rules! attributes {
    ($($name:ident = $number:literal, $source:literal;)*) => {
        impl Attribute {
            $(#[doc = concat!("Defined in RFC ", $source, ".")]
            pub const $name: Self = Self($number);)*
        }
    };
}

attributes! {
    USER_NAME = 1, "2865 §5.1";
    NAS_IP_ADDRESS = 4, "2865 §5.4";
    NAS_PORT = 5, "2865 §5.5";
    SERVICE_TYPE = 6, "2865 §5.6";
    FRAMED_IP_ADDRESS = 8, "2865 §5.8";
    FILTER_ID = 11, "2865 §5.11";
    FRAMED_MTU = 12, "2865 §5.12";
    REPLY_MESSAGE = 18, "2865 §5.18";
    STATE = 24, "2865 §5.24";
    CLASS = 25, "2865 §5.25";
    VENDOR_SPECIFIC = 26, "2865 §5.26";
    SESSION_TIMEOUT = 27, "2865 §5.27";
    IDLE_TIMEOUT = 28, "2865 §5.28";
    CALLED_STATION_ID = 30, "2865 §5.30";
    CALLING_STATION_ID = 31, "2865 §5.31";
    NAS_IDENTIFIER = 32, "2865 §5.32";
    PROXY_STATE = 33, "2865 §5.33";
    ACCT_STATUS_TYPE = 40, "2866 §5.1";
    ACCT_DELAY_TIME = 41, "2866 §5.2";
    ACCT_INPUT_OCTETS = 42, "2866 §5.3";
    ACCT_OUTPUT_OCTETS = 43, "2866 §5.4";
    ACCT_SESSION_ID = 44, "2866 §5.5";
    ACCT_AUTHENTIC = 45, "2866 §5.6";
    ACCT_SESSION_TIME = 46, "2866 §5.7";
    ACCT_INPUT_PACKETS = 47, "2866 §5.8";
    ACCT_OUTPUT_PACKETS = 48, "2866 §5.9";
    ACCT_TERMINATE_CAUSE = 49, "2866 §5.10";
    ACCT_INPUT_GIGAWORDS = 52, "2869 §5.1";
    ACCT_OUTPUT_GIGAWORDS = 53, "2869 §5.2";
    EVENT_TIMESTAMP = 55, "2869 §5.3";
    NAS_PORT_TYPE = 61, "2865 §5.41";
    EAP_MESSAGE = 79, "3579 §3.1";
    MESSAGE_AUTHENTICATOR = 80, "3579 §3.2";
    ACCT_INTERIM_INTERVAL = 85, "2869 §5.16";
    NAS_PORT_ID = 87, "2869 §5.17";
    FRAMED_POOL = 88, "2869 §5.18";
    NAS_IPV6_ADDRESS = 95, "3162 §2.1";
    FRAMED_IPV6_POOL = 100, "3162 §2.6";
    ERROR_CAUSE = 101, "5176 §3.5";
    FRAMED_IPV6_ADDRESS = 168, "6911 §3.1";
    DNS_SERVER_IPV6_ADDRESS = 169, "6911 §3.2";
    STATEFUL_IPV6_ADDRESS_POOL = 172, "6911 §3.5";
}

/// Microsoft's vendor-specific attributes (RFC 2548).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Microsoft {
    /// The second half of the MSK, encrypted (§2.4.2).
    MppeSendKey = 16,
    /// The first half of the MSK, encrypted (§2.4.3).
    MppeRecvKey = 17,
    /// An IPv4 address (§2.7.6).
    PrimaryDnsServer = 28,
    /// An IPv4 address (§2.7.7).
    SecondaryDnsServer = 29,
}

/// Attributes in their order. No value is longer than [`MAX_VALUE`].
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Attributes(pub(crate) Vec<(Attribute, Vec<u8>)>);

impl fmt::Debug for Attributes {
    /// Types and lengths only: values hold keys, and what passwords can be guessed from.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lengths = self.0.iter().map(|(kind, value)| (kind.0, value.len()));
        f.debug_map().entries(lengths).finish()
    }
}

impl Attributes {
    /// Appends a value, cut to [`MAX_VALUE`]. An empty one is left out (RFC 2865 §5).
    pub fn push(&mut self, attribute: Attribute, value: impl AsRef<[u8]>) {
        let first = value.as_ref().chunks(MAX_VALUE).next();
        self.0.extend(first.map(|part| (attribute, part.to_vec())));
    }

    /// Appends an integer.
    pub fn push_integer(&mut self, attribute: Attribute, value: u32) {
        self.push(attribute, value.to_be_bytes());
    }

    /// Appends an address, as the first attribute if it is IPv4, and else as the second.
    pub fn push_address(&mut self, [v4, v6]: [Attribute; 2], address: IpAddr) {
        match address {
            IpAddr::V4(address) => self.push(v4, address.octets()),
            IpAddr::V6(address) => self.push(v6, address.octets()),
        }
    }

    /// Appends an EAP packet, in as many attributes as it needs (RFC 3579 §3.1).
    pub fn push_eap(&mut self, packet: &[u8]) {
        for part in packet.chunks(MAX_VALUE) {
            self.push(Attribute::EAP_MESSAGE, part);
        }
    }

    /// All attributes with their values.
    pub fn iter(&self) -> impl Iterator<Item = (Attribute, &[u8])> {
        self.0.iter().map(|(kind, value)| (*kind, &value[..]))
    }

    /// The values of one type.
    pub fn all(&self, attribute: Attribute) -> impl Iterator<Item = &[u8]> {
        let wanted = self.iter().filter(move |(kind, _)| *kind == attribute);
        wanted.map(|(_, value)| value)
    }

    /// The first value of a type.
    pub fn first(&self, attribute: Attribute) -> Option<&[u8]> {
        self.all(attribute).next()
    }

    /// The first value of a type, if it is an integer.
    pub fn integer(&self, attribute: Attribute) -> Option<u32> {
        integer(self.first(attribute)?)
    }

    /// The EAP packet, put together again; empty if there is none.
    pub fn eap(&self) -> Vec<u8> {
        self.all(Attribute::EAP_MESSAGE)
            .collect::<Vec<_>>()
            .concat()
    }

    /// The first value of a Microsoft attribute. One Vendor-Specific attribute may hold several.
    pub fn microsoft(&self, attribute: Microsoft) -> Option<&[u8]> {
        let vendors = self.all(Attribute::VENDOR_SPECIFIC);
        let mut lists = vendors.filter_map(|value| split(value.strip_prefix(&MICROSOFT)?));
        lists.find_map(|list| {
            let found = list.into_iter().find(|(kind, _)| *kind == attribute as u8);
            found.map(|(_, value)| value)
        })
    }
}

/// Reads an integer, which has four bytes.
pub(crate) fn integer(value: &[u8]) -> Option<u32> {
    value.try_into().ok().map(u32::from_be_bytes)
}

/// Splits bytes into types and values; `None` if the lengths do not add up.
pub(crate) fn split(mut bytes: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (&[kind, length], rest) = bytes.split_first_chunk()?;
        let (value, rest) = rest.split_at_checked(usize::from(length).checked_sub(2)?)?;
        all.push((kind, value));
        bytes = rest;
    }
    Some(all)
}
