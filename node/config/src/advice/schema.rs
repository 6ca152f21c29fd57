//! Questions to the schema itself, so that advice stays true when keys are added.

use crate::document::{
    AuthorityTable, ChildTable, ConnectionTable, DataplaneTable, LimitsTable, LocalTable,
    MemberTable, PoolTable, RemoteTable, RetransmitTable, SecretTable, TelemetryTable,
};
use serde::de::DeserializeOwned;
use toml::Value;

/// A table of the schema.
struct TableSchema {
    /// Its location in a document.
    place: &'static str,
    /// Returns the error for a document with only this table, if any.
    refusal: fn(&str) -> Option<String>,
}

const fn table<T: DeserializeOwned>(place: &'static str) -> TableSchema {
    TableSchema {
        place,
        refusal: refusal::<T>,
    }
}

const TABLES: [TableSchema; 12] = [
    table::<ConnectionTable>("[connections.NAME]"),
    table::<ChildTable>("[connections.NAME.children.NAME]"),
    table::<LocalTable>("[connections.NAME.local]"),
    table::<RemoteTable>("[connections.NAME.remote]"),
    table::<SecretTable>("[secrets.NAME]"),
    table::<AuthorityTable>("[authorities.NAME]"),
    table::<PoolTable>("[pools.NAME]"),
    table::<MemberTable>("[member]"),
    table::<DataplaneTable>("[dataplane]"),
    table::<LimitsTable>("[limits]"),
    table::<RetransmitTable>("[retransmit]"),
    table::<TelemetryTable>("[telemetry]"),
];

/// Required keys are missed only after all given ones have been accepted.
fn refusal<T: DeserializeOwned>(text: &str) -> Option<String> {
    let message = toml::from_str::<T>(text).err()?.message().to_owned();
    (!message.starts_with("missing field")).then_some(message)
}

/// Says where a key belongs.
pub(super) fn home_of(key: &str) -> Option<String> {
    match key {
        "include" => return Some("at the top of the file, before the first table".to_owned()),
        crate::templates::INHERIT => return Some("in a connection or a child".to_owned()),
        _ => {}
    }
    let line = format!("{} = 0", Value::from(key));
    let knows = |table: &&TableSchema| {
        (table.refusal)(&line).is_none_or(|message| !message.starts_with("unknown field"))
    };
    let homes: Vec<&str> = TABLES.iter().filter(knows).map(|t| t.place).collect();
    (!homes.is_empty()).then(|| format!("in {}", homes.join(" or ")))
}

/// Finds TOML for a value in swanctl's syntax that some table accepts under this key. A secret
/// is never repeated.
pub(super) fn spelling(key: &str, value: &str) -> Option<String> {
    let is_secret = ["secret", "password", "hash"].map(|word| key.contains(word));
    if is_secret.contains(&true) {
        return None;
    }
    let value = value.strip_prefix('[').map_or(value, |rest| {
        rest.strip_suffix(']').unwrap_or(value) // a list without quotes
    });
    let boolean = match value {
        "yes" | "true" | "on" | "1" => Some(true),
        "no" | "false" | "off" | "0" => Some(false),
        _ => None,
    };
    // The commas of a distinguished name separate no items.
    let items: Vec<&str> = match value.contains('=') {
        true => vec![value],
        false => value.split(',').map(str::trim).collect(),
    };
    let candidates = [
        Some(Value::from(value)),
        boolean.map(Value::from),
        number(value).map(Value::from),
        Some(Value::from(items)),
    ];
    let mut spelt = candidates.into_iter().flatten().map(|v| v.to_string());
    spelt.find(|spelt| {
        let line = format!("{} = {spelt}", Value::from(key));
        TABLES.iter().any(|table| (table.refusal)(&line).is_none())
    })
}

/// A number, perhaps with one of swanctl's factors for amounts of bytes.
fn number(text: &str) -> Option<i64> {
    let factors = [('K', 1 << 10), ('M', 1 << 20), ('G', 1 << 30)];
    let scaled = |(unit, factor)| Some((text.strip_suffix(unit)?, factor));
    let (digits, factor) = factors.into_iter().find_map(scaled).unwrap_or((text, 1));
    digits.parse::<i64>().ok()?.checked_mul(factor)
}
