//! Tells a renamed entry from one that is removed.

use super::{
    extent::{selectors, texts},
    rounds,
};
use crate::policy::fragment::Entry;
use evergate_ike::identity::IdPattern;

/// What an entry is for, by which it is known under a new name. The texts are in one spelling.
pub(super) fn subject(entry: &Entry) -> Option<Vec<String>> {
    let at = |key: &str| entry.secret_keys.get(key).or(entry.value.get(key));
    let values = match entry.table {
        "connections" => {
            let first = rounds(at("remote")).into_iter().next();
            vec![first.and_then(|round| round.get("id")), at("remote_addrs")]
        }
        "secrets" | "ppks" => vec![at("ids")],
        "authorities" => vec![at("cacert")],
        "oidc" => vec![at("issuer")],
        "access" => vec![at("to"), at("from")],
        _ => return None,
    };
    let spelt = |text: &str| match (selectors(text), text.parse::<IdPattern>()) {
        (Some(all), _) => format!("{all:?}"),
        (_, Ok(id)) => id.to_string().to_lowercase(),
        _ => text.to_owned(),
    };
    let items = values.into_iter().flatten().filter_map(texts).flatten();
    let mut all = Vec::from_iter(items.filter(|text| *text != "%any").map(spelt));
    all.sort();
    Some(all)
}
