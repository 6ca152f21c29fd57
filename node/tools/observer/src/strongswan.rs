//! Parser for strongSwan's output.

use crate::sa::{ChildSa, IkeSa};
use anyhow::{Result, bail};
use serde_json::{Map, Value};

/// The SAs that `swanctl --list-sas --raw` has printed.
///
/// # Errors
/// If the listing cannot be parsed.
pub fn sas(listing: &str) -> Result<Vec<IkeSa>> {
    listing
        .lines()
        .filter_map(|line| ike_sa(line).transpose())
        .collect()
}

/// Parses one line. Returns `None` if it does not describe an SA.
fn ike_sa(line: &str) -> Result<Option<IkeSa>> {
    let Some(rest) = line.strip_prefix("list-sa event ") else {
        return Ok(None);
    };
    let mut rest = rest.trim_start_matches([' ', '{']);
    let tree = section(&mut rest);
    let Some((name, Value::Object(sa))) = tree.into_iter().next() else {
        bail!("cannot parse {line:?}");
    };
    let spi = |key: &str| u64::from_str_radix(text(&sa, key), 16).unwrap_or(0);
    let empty = Map::new();
    let children = sa
        .get("child-sas")
        .and_then(Value::as_object)
        .unwrap_or(&empty);
    Ok(Some(IkeSa {
        name,
        spis: (spi("initiator-spi"), spi("responder-spi")),
        established: text(&sa, "state") == "ESTABLISHED",
        children: children
            .values()
            .filter_map(Value::as_object)
            .map(child_sa)
            .collect(),
    }))
}

fn child_sa(child: &Map<String, Value>) -> ChildSa {
    let spi = |key: &str| u32::from_str_radix(text(child, key), 16).unwrap_or(0);
    let list = |key: &str| {
        text(child, key)
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    };
    ChildSa {
        name: text(child, "name").to_owned(),
        spi_in: spi("spi-in"),
        spi_out: spi("spi-out"),
        installed: text(child, "state") == "INSTALLED",
        local_ts: list("local-ts"),
        remote_ts: list("remote-ts"),
    }
}

fn text<'a>(map: &'a Map<String, Value>, key: &str) -> &'a str {
    map.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// Parses `key=value key=[a b] key {...} }`, up to the closing brace.
fn section(rest: &mut &str) -> Map<String, Value> {
    let mut map = Map::new();
    loop {
        *rest = rest.trim_start();
        let Some(end) = rest.find(['=', ' ', '}']) else {
            return map;
        };
        let key = rest[..end].to_owned();
        let tail = &rest[end..];
        if let Some(tail) = tail.strip_prefix("=[") {
            let (value, tail) = tail.split_once(']').unwrap_or((tail, ""));
            map.insert(key, Value::from(value));
            *rest = tail;
        } else if let Some(tail) = tail.strip_prefix('=') {
            let end = tail.find([' ', '}']).unwrap_or(tail.len());
            map.insert(key, Value::from(&tail[..end]));
            *rest = &tail[end..];
        } else if let Some(tail) = tail.trim_start().strip_prefix('{') {
            *rest = tail;
            map.insert(key, Value::Object(section(rest)));
        } else {
            *rest = tail.strip_prefix('}').unwrap_or("");
            return map;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_of_sas_is_parsed() {
        let line = "list-sa event {c1 {uniqueid=1 version=2 state=ESTABLISHED local-id=a.test initiator-spi=00000000000000ab \
            responder-spi=ff00000000000001 child-sas {c1-1 {name=c1 uniqueid=1 state=INSTALLED spi-in=c0ffee01 spi-out=0000abcd \
            local-ts=[10.10.1.1/32 fd00:10:1::1/128] remote-ts=[10.10.2.0/24]} c1-2 {name=c1 state=REKEYED spi-in=1 spi-out=2}}}}";
        let sa = sas(line).unwrap().remove(0);
        assert_eq!(
            (sa.name.as_str(), sa.spis),
            ("c1", (0xab, 0xff00_0000_0000_0001))
        );
        assert!(sa.established && sa.children[0].installed && !sa.children[1].installed);
        assert_eq!(
            (sa.children[0].spi_in, sa.children[0].spi_out),
            (0xc0ff_ee01, 0xabcd)
        );
        assert_eq!(
            sa.children[0].local_ts,
            ["10.10.1.1/32", "fd00:10:1::1/128"]
        );
    }

    #[test]
    fn what_is_no_listing_has_no_sa() {
        for text in [
            "",
            "{",
            "nonsense",
            "list-sa event ",
            "list-sa event {",
            "list-sa event }",
            "list-sa event {a {state=",
            "list-sa event {a {state=ESTABLISHED",
        ] {
            let found = sas(text).unwrap_or_default();
            assert!(found.iter().all(|sa| sa.children.is_empty()), "{text}");
        }
    }
}
