//! Lists that restrict access, and restrict nothing where they are absent. An empty list is an
//! error: an operator who removes the last entry means to admit no peer, but would admit every
//! peer.

use crate::{Problem, sources::SourceMap, tree::Node};
use toml::de::DeTable;

/// The path of some tables, with `*` for any name, and lists that restrict them together.
const RESTRICTIONS: [(&[&str], &[&str]); 5] = [
    (&["connections", "*", "remote"], &["groups"]),
    (
        &["connections", "*", "remote"],
        &["cacerts", "certs", "pubkeys"],
    ),
    (&["secrets", "*"], &["ids"]),
    (&["pools", "*"], &["ids", "groups"]),
    (&["radius", "*"], &["dae_clients"]),
];

/// Refuses a document in which a restriction is written, but is empty.
pub(crate) fn check(document: &DeTable<'_>, map: &SourceMap<'_>) -> Result<(), Problem> {
    let is_empty = |node: &Node<'_>| node.get_ref().as_array().is_some_and(|a| a.is_empty());
    for (path, keys) in RESTRICTIONS {
        for table in tables_at(document, path) {
            let written = || keys.iter().filter_map(|key| table.get_key_value(*key));
            if let Some((key, node)) = written().next()
                && written().all(|(_, node)| is_empty(node))
            {
                let what = format!(
                    "`{key}` is empty, which would restrict nothing; expected an entry, or no \
                     `{key}` if that is intended"
                );
                return Err(map.error(node.span(), what));
            }
        }
    }
    Ok(())
}

/// The tables at a path, also those in arrays.
fn tables_at<'t, 'a>(table: &'t DeTable<'a>, path: &[&str]) -> Vec<&'t DeTable<'a>> {
    let Some((name, rest)) = path.split_first() else {
        return vec![table];
    };
    let named = table
        .iter()
        .filter(|(key, _)| *name == "*" || key.get_ref()[..] == **name);
    let nodes = named.flat_map(|(_, node)| {
        let items = node.get_ref().as_array().into_iter().flatten();
        items.chain([node])
    });
    let tables = nodes.filter_map(|node| node.get_ref().as_table());
    tables.flat_map(|inner| tables_at(inner, rest)).collect()
}

#[cfg(test)]
mod tests {
    use crate::parse;
    use std::path::Path;

    #[test]
    fn removing_the_last_entry_does_not_admit_everybody() {
        for text in [
            "[connections.c]\nremote = { auth = 'eap-mschapv2', groups = [] }",
            "[[connections.c.remote]]\nauth = 'pubkey'\ncacerts = []",
            "[templates.t.remote]\ncerts = []\n[connections.c]\ninherit = 't'",
            "[secrets.s]\nsecret = 'k'\nids = []",
            "[pools.p]\naddrs = '10.9.0.0/24'\ngroups = []",
        ] {
            let problems = parse(text, Path::new(".")).unwrap_err();
            assert!(problems[0].message.contains("restrict nothing"), "{text}");
        }
        let other = "[pools.p]\naddrs = '10.9.0.0/24'\ngroups = []\nids = ['*.example']";
        assert!(parse(other, Path::new(".")).is_ok());
    }
}
