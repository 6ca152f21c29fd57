//! The lists by which a policy admits, and what two of them have in common.

use evergate_ike::identity::IdPattern;
use evergate_model::selector::{SelectorTemplate, TrafficSelector};
use toml::{Table, Value};

/// The type of a list's items.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// Addresses, networks or traffic selectors.
    Packets,
    /// Identities, or patterns of them.
    Peers,
    /// One of those, which is written without brackets.
    Peer,
    /// Names of users, domains and the like.
    Names,
    /// Names of groups or pools. If one is misspelt, another entry may get the blame.
    References,
}

impl Kind {
    /// The value that has these items, if they are understood.
    pub(super) fn value(self, items: &[&str]) -> Option<Value> {
        Item::list(self, items)?;
        match (self, items) {
            (Self::Peer, [one]) => Some((*one).into()),
            (Self::Peer, _) => None,
            _ => Some(items.to_vec().into()),
        }
    }
}

/// A text, or the texts of a list; `None` for any other value.
pub(super) fn texts(value: &Value) -> Option<Vec<&str>> {
    match value {
        Value::Array(items) => items.iter().map(Value::as_str).collect(),
        one => Some(vec![one.as_str()?]),
    }
}

/// The items of a valid list, which may be absent.
pub(super) fn list<'t>(table: &'t Table, key: &str) -> Vec<&'t str> {
    table.get(key).and_then(texts).unwrap_or_default()
}

/// The selectors that a text stands for; `None` if they depend on the peer or on DNS.
pub(super) fn selectors(text: &str) -> Option<Vec<TrafficSelector>> {
    match text {
        "%any" => Some([selectors("0.0.0.0/0")?, selectors("::/0")?].concat()),
        _ => match text.parse().ok()? {
            SelectorTemplate::Fixed(selector) => Some(vec![selector]),
            SelectorTemplate::Dynamic { .. } => None,
        },
    }
}

/// What an item admits.
enum Extent {
    Packets(TrafficSelector),
    Peers(IdPattern),
    Name(String),
}

/// An item, as a file has it and as it is understood.
struct Item {
    text: String,
    extent: Extent,
}

impl Item {
    fn list(kind: Kind, texts: &[&str]) -> Option<Vec<Self>> {
        let mut all = Vec::new();
        for &text in texts {
            let extents = match kind {
                Kind::Packets => selectors(text)?.into_iter().map(Extent::Packets).collect(),
                Kind::Peers | Kind::Peer => vec![Extent::Peers(text.parse().ok()?)],
                Kind::Names | Kind::References => vec![Extent::Name(text.to_lowercase())],
            };
            all.extend(extents.into_iter().map(|extent| Self {
                text: match &extent {
                    Extent::Packets(family) if text == "%any" => family.to_string(),
                    _ => text.to_owned(),
                },
                extent,
            }));
        }
        Some(all)
    }

    fn covers(&self, other: &Self) -> bool {
        match (&self.extent, &other.extent) {
            (Extent::Packets(wide), Extent::Packets(narrow)) => wide.contains(narrow),
            (Extent::Name(one), Extent::Name(other)) => one == other,
            (Extent::Peers(wide), Extent::Peers(narrow)) => match (wide, narrow) {
                (IdPattern::Any, _) => true,
                (_, IdPattern::Exact(id)) => wide.matches(id),
                (IdPattern::Exact(_), _) | (_, IdPattern::Any) => false,
                // Only a wildcard matches an arbitrary name in the place of a wildcard.
                _ => {
                    let sample = other.text.replace('*', "arbitrary").parse();
                    sample.is_ok_and(|id| wide.matches(&id))
                }
            },
            _ => false,
        }
    }

    /// The part of this item that a list admits too.
    fn within(&self, list: &[Self]) -> Vec<String> {
        if list.iter().any(|other| other.covers(self)) {
            return vec![self.text.clone()];
        }
        let common = |other: &Self| match (&self.extent, &other.extent) {
            _ if self.covers(other) => Some(other.text.clone()),
            (Extent::Packets(one), Extent::Packets(other)) => {
                Some(one.intersect(other)?.to_string())
            }
            _ => None,
        };
        list.iter().filter_map(common).collect()
    }
}

/// The result of comparing a former list with a new one.
pub(super) struct Comparison {
    /// What both admit.
    pub(super) common: Vec<String>,
    /// Whether the new list admits anything that the former does not.
    pub(super) gains: bool,
    /// Whether the former list admits anything that the new one does not.
    pub(super) loses: bool,
}

/// Compares two lists; `None` if there is no telling what an item admits.
pub(super) fn compare(kind: Kind, former: &[&str], new: &[&str]) -> Option<Comparison> {
    let Some((former, new)) = Item::list(kind, former).zip(Item::list(kind, new)) else {
        // That a list has only lost items shows without knowing what they mean.
        let by_text = compare(Kind::Names, former, new)?;
        return (!by_text.gains).then_some(by_text);
    };
    let exceeds = |these: &[Item], those: &[Item]| {
        let is_covered = |item| those.iter().any(|other| other.covers(item));
        !these.iter().all(is_covered)
    };
    Some(Comparison {
        common: former.iter().flat_map(|item| item.within(&new)).collect(),
        gains: exceeds(&new, &former),
        loses: exceeds(&former, &new),
    })
}
