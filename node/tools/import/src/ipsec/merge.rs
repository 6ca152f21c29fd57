//! Joins the `conn` sections that share an IKE SA. A peer gets the children of only one connection,
//! so all but the first would be out of its reach.

use crate::{NoteKind, tree::Section};
use std::collections::{BTreeMap, btree_map::Entry};

/// The one setting of a connection that need not agree, since it depends on `auto`.
const TRIES: &str = "keyingtries";

/// The settings of a connection and its rounds: section, key and value.
type IkeSettings = Vec<[String; 3]>;

/// Moves the children of connections with the same IKE settings into the first of them.
pub(super) fn alike(connections: impl Iterator<Item = Section>) -> Vec<Section> {
    let mut merged: Vec<Section> = Vec::new();
    let mut first = BTreeMap::new();
    for connection in connections {
        match ike_settings(&connection).map(|settings| first.entry(settings)) {
            Some(Entry::Occupied(at)) => absorb(&mut merged[*at.get()], connection),
            Some(Entry::Vacant(place)) => {
                place.insert(merged.len());
                merged.push(connection);
            }
            None => merged.push(connection),
        }
    }
    merged
}

/// `None` for a connection that is left out, and would take the others with it.
fn ike_settings(connection: &Section) -> Option<IkeSettings> {
    let rounds = connection.sections.iter().map(|s| (s.name.as_str(), s));
    let mut all = Vec::new();
    for (name, section) in rounds.chain([("", connection)]) {
        if section.notes.iter().any(|n| n.kind == NoteKind::LeftOut) {
            return None;
        }
        let settings = section.settings.iter().filter(|s| s.key != TRIES);
        all.extend(settings.map(|s| [name.to_owned(), s.key.clone(), s.value.clone()]));
    }
    all.sort();
    Some(all)
}

fn absorb(first: &mut Section, mut other: Section) {
    if first.get(TRIES).is_none() {
        first.settings.extend(other.take(TRIES));
    }
    let children = other.take_group("children");
    let group = first.section("children", &other.origin);
    group.sections.extend(children);
    other.notes.retain(|note| !first.notes.contains(note));
    first.notes.append(&mut other.notes);
}
