//! From a tree in the vocabulary of swanctl.conf to our tables.

mod authentication;
mod bundles;
mod child;
mod connection;
mod credentials;
mod eap;
pub(crate) mod identity;
pub(crate) mod interfaces;
pub(crate) mod pool;
mod proposals;
pub(crate) mod radius;
pub(crate) mod retransmit;
mod selectors;
mod users;

use crate::{
    Format, Note, NoteKind,
    document::{Document, Table},
    keywords::{self, Place, Treatment},
    store::CredentialStore,
    tree::Section,
    values,
};
use evergate_ike::identity::Identity;
use std::{cmp::Reverse, net::IpAddr};

pub(crate) use proposals::is_key_exchange;

/// Translates a whole source, for a gateway with these addresses.
pub(crate) fn translate(
    mut root: Section,
    store: &CredentialStore<'_>,
    addresses: &[IpAddr],
) -> Document {
    let bundles = bundles::open(&root, store);
    let (authorities, trusted) = credentials::authorities(&mut root, store, &bundles);
    let radius = radius::translate(&mut root);
    let (users, passwords) = users::translate(&mut root, store, addresses);
    let context = authentication::Context {
        store,
        authorities: &trusted,
        passwords: &passwords,
        bundles: &bundles,
        radius: radius.as_ref(),
    };
    let mut connections = root.take_group("connections");
    let interfaces = interfaces::translate(&mut connections, store);
    let mut connections: Vec<_> = connections
        .into_iter()
        .map(|section| connection::translate(section, &context))
        .collect();
    // Both programs prefer the closest match; we take the first.
    connections.sort_by_key(|connection| Reverse(connection.specificity));
    let ours = connections.iter().flat_map(|c| c.identities.clone());
    let mut ours: Vec<_> = ours.collect();
    ours.extend(addresses.iter().copied().map(Identity::Address));
    ours.sort();
    ours.dedup();
    let mut tables: Vec<Table> = connections.into_iter().map(|c| c.table).collect();
    tables.extend(credentials::secrets(&mut root, store, &ours));
    tables.extend(interfaces);
    tables.extend(radius.map(|group| group.table));
    tables.extend(users);
    tables.extend(authorities);
    tables.extend(root.take_group("pools").into_iter().map(pool::translate));
    tables.extend(retransmit::translate(&mut root));
    let notes = root.finish(&[]);
    Document { notes, tables }
}

/// The type of a setting that has the same name and meaning here.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Same {
    Boolean,
    Time,
    Amount,
    List,
    /// One of these words, separated by spaces.
    Word(&'static str),
    Text,
}

/// Moves the settings of a place that the table of keywords lists with a type.
fn copy_listed(section: &mut Section, table: &mut Table, place: Place) {
    for row in keywords::rows(Format::Swanctl, place) {
        if let Treatment::Same(kind) = row.treatment {
            for key in row.keys() {
                copy_one(section, table, key, kind);
            }
        }
    }
}

/// The notes of a section, with one for each setting that was not translated.
fn finish(section: Section, place: Place) -> Vec<Note> {
    section.finish(&keywords::unsupported(Format::Swanctl, place))
}

/// Moves settings that differ only in notation. Each group has keys separated by spaces.
fn copy(section: &mut Section, table: &mut Table, groups: &[(&str, Same)]) {
    for (keys, kind) in groups {
        for key in keys.split(' ') {
            copy_one(section, table, key, *kind);
        }
    }
}

fn copy_one(section: &mut Section, table: &mut Table, key: &str, kind: Same) -> Option<()> {
    match kind {
        Same::Boolean => table.plain(key, section.take_as(key, values::boolean)?),
        Same::Amount => table.plain(key, section.take_as(key, values::amount)?),
        Same::Time => {
            let seconds = section.take_as(key, values::seconds)?;
            table.text(key, &values::duration(seconds));
        }
        Same::List => table.list(key, section.take(key)?.items()),
        Same::Text => table.text(key, &section.take(key)?.value),
        Same::Word(words) => {
            let setting = section.take(key)?;
            let word = setting.value.to_ascii_lowercase();
            match words.split(' ').any(|known| known == word) {
                true => table.text(key, &word),
                false => section.note(&setting, NoteKind::LeftOut, "not supported"),
            }
        }
    }
    Some(())
}
