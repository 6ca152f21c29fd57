//! Suggests the correct line for a wrong one.
//!
//! The TOML parser and the schema say what they expected. This module says what to write instead,
//! also where the line is from ipsec.conf or swanctl.conf. It repeats a value only if its key is
//! known to hold no secret.

mod foreign;

use crate::{
    document::file_schema,
    schema::{Cause, Fault, Key, TableSchema},
    sources::INCLUDE,
    suggestion::nearest,
    templates::INHERIT,
};
use toml::de::DeValue;

/// Advice for a line that is not TOML.
pub(crate) fn for_syntax(line: &str) -> Option<String> {
    let line = line.trim();
    let import = |format| format!("this is {format}, not TOML: `evergate import` translates it");
    if line.starts_with("conn ") || line == "config setup" {
        return Some(import("ipsec.conf"));
    }
    if line.starts_with('{') {
        return Some("this is JSON, expected TOML".to_owned());
    }
    if line.starts_with("include ") && !line.contains('=') {
        return Some("write it as a list: include = [\"conf.d/*.toml\"]".to_owned());
    }
    let Some((key, value)) = line.split_once('=') else {
        return line.ends_with('{').then(|| import("swanctl.conf"));
    };
    let key = key.trim();
    let value = value.trim();
    if value.contains(['“', '”', '„', '‘', '’']) {
        return Some("these are typographic quotation marks, expected \"".to_owned());
    }
    if value.contains("\\,") && value.contains('"') {
        return Some("a text with a backslash needs single quotes: 'O=Example\\, Inc.'".to_owned());
    }
    let value = value.split(" #").next().unwrap_or_default().trim_end();
    let is_toml = DeValue::parse(value).is_ok();
    if is_toml || value.is_empty() || value.contains(['"', '\'', '{']) {
        return None;
    }
    let name = key.rsplit('.').next().unwrap_or(key);
    let spelt = declarations(name).find_map(|(_, key)| key.spell(value));
    Some(match spelt {
        Some(right) => format!("the value is not TOML, write {key} = {right}"),
        None => foreign::key(name).map_or_else(
            || "the value is not TOML: a text needs quotes around it".to_owned(),
            |advice| format!("the value is not TOML, and `{name}` is unknown: {advice}"),
        ),
    })
}

/// The message for a part of a document that does not fit the schema.
pub(crate) fn for_fault(Fault { message, cause, .. }: &Fault) -> String {
    let advice = match cause {
        Cause::Plain => None,
        Cause::UnknownKey(table, name) => Some(match for_unknown_key(name, table) {
            Some(advice) => format!(": {advice}"),
            None => {
                let known: Vec<&str> = table.keys.iter().map(|key| key.name).collect();
                format!(", expected one of `{}`", known.join("`, `"))
            }
        }),
        Cause::WrongValue(key, value) => {
            let foreign = foreign::value(key.name, value).map(str::to_owned);
            let spelt = || Some(format!("write {} = {}", key.name, key.spell(value)?));
            foreign.or_else(spelt).map(|advice| format!("; {advice}"))
        }
    };
    format!("{message}{}", advice.unwrap_or_default())
}

fn for_unknown_key(name: &str, table: &TableSchema) -> Option<String> {
    let known = || table.keys.iter().map(|key| key.name);
    let stem = |name: &str| {
        name.trim_end_matches('s')
            .replace(['_', '-'], "")
            .to_ascii_lowercase()
    };
    let is_meant = |other: &&str| stem(other) == stem(name) || (name, *other) == ("key", "secret");
    if let Some(right) = known().find(is_meant) {
        return Some(format!("did you mean `{right}`?"));
    }
    let elsewhere = home_of(name).map(|home| format!("the key belongs {home}"));
    let advice = elsewhere.or_else(|| foreign::key(name).map(str::to_owned));
    advice.or_else(|| Some(format!("did you mean `{}`?", nearest(name, known())?)))
}

/// Says where a key belongs.
fn home_of(name: &str) -> Option<String> {
    match name {
        INCLUDE => Some("at the top of the file, before the first table".to_owned()),
        INHERIT => Some("in a connection or a child".to_owned()),
        _ => {
            let homes: Vec<String> = declarations(name).map(|(header, _)| header).collect();
            (!homes.is_empty()).then(|| format!("in {}", homes.join(" or ")))
        }
    }
}

/// The keys of this name, with the headers of their tables.
fn declarations(name: &str) -> impl Iterator<Item = (String, &'static Key)> {
    let tables = file_schema().tables().into_iter();
    tables.filter_map(move |(header, table)| Some((header, table.key(name)?)))
}
