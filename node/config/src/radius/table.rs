//! The keys of `[radius.NAME]`.

use super::{RelayedMethod, ServerHost};
use crate::values::{OuterNets, Text, Textual};
use evergate_ike::policy::GroupAttribute;
use evergate_model::Secret;
use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, Visitor},
};
use std::{fmt, net::IpAddr, path::PathBuf, time::Duration};
use toml::Spanned;

/// `[radius.NAME]`: a group of RADIUS servers; replicated with the policy.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RadiusTable {
    pub(super) servers: Spanned<Vec<Spanned<ServerEntry>>>,
    pub(super) secret: Option<Text<Secret>>,
    pub(super) secret_file: Option<Spanned<PathBuf>>,
    #[serde(default)]
    pub(super) source_addrs: Vec<Text<IpAddr>>,
    pub(super) tls: Option<TlsTable>,
    pub(super) group_attributes: Option<Vec<Text<GroupAttribute>>>,
    pub(super) methods: Option<Spanned<Vec<Text<RelayedMethod>>>>,
    #[serde(default)]
    pub(super) returns_inner_name: bool,
    #[serde(default)]
    pub(super) checks_certificate_name: bool,
    pub(super) auth_port: Option<Spanned<u16>>,
    pub(super) acct_port: Option<Spanned<u16>>,
    pub(super) timeout: Option<Spanned<Text<Duration>>>,
    pub(super) tries: Option<Spanned<u32>>,
    pub(super) conversation_timeout: Option<Spanned<Text<Duration>>>,
    pub(super) dead_time: Option<Text<Duration>>,
    pub(super) status_server: Option<bool>,
    pub(super) nas_identifier: Option<Spanned<String>>,
    pub(super) nas_address: Option<Text<IpAddr>>,
    #[serde(default)]
    pub(super) accounting: bool,
    pub(super) accounting_on: Option<bool>,
    pub(super) interim_interval: Option<Text<Duration>>,
    #[serde(default)]
    pub(super) dae: bool,
    pub(super) dae_port: Option<Spanned<u16>>,
    #[serde(default)]
    pub(super) dae_clients: Vec<Text<OuterNets>>,
    #[serde(default)]
    pub(super) dae_require_timestamp: bool,
}

/// `[radius.NAME.tls]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TlsTable {
    pub(super) cacert: Spanned<PathBuf>,
    pub(super) cert: Spanned<PathBuf>,
    pub(super) server_name: Option<Text<ServerHost>>,
}

/// A server with what sets it apart from its group.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ServerTable {
    pub(super) address: Text<ServerHost>,
    pub(super) secret: Option<Text<Secret>>,
    pub(super) secret_file: Option<Spanned<PathBuf>>,
    pub(super) auth_port: Option<Spanned<u16>>,
    pub(super) acct_port: Option<Spanned<u16>>,
}

/// An entry of `servers`: a table, or only its address.
#[derive(Debug)]
pub(super) struct ServerEntry(pub(super) ServerTable);

impl<'de> Deserialize<'de> for ServerEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Reader;
        impl<'de> Visitor<'de> for Reader {
            type Value = ServerTable;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(
                    f,
                    "{}, or a table with that as address",
                    ServerHost::EXPECTED
                )
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
                Ok(ServerTable {
                    address: Text::deserialize(de::value::StrDeserializer::new(text))?,
                    secret: None,
                    secret_file: None,
                    auth_port: None,
                    acct_port: None,
                })
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
                ServerTable::deserialize(de::value::MapAccessDeserializer::new(map))
            }
        }
        deserializer.deserialize_any(Reader).map(Self)
    }
}

impl Textual for GroupAttribute {
    const EXPECTED: &'static str = "filter-id or class";

    fn read(text: &str) -> Result<Self, String> {
        match &text.to_ascii_lowercase()[..] {
            "filter-id" => Ok(Self::FilterId),
            "class" => Ok(Self::Class),
            _ => Err(format!("{text:?} is not an attribute that names groups")),
        }
    }
}
