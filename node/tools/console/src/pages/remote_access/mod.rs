//! Remote access: people, their devices, the rules, and how they sign in.

mod colleagues;
mod devices;
mod people;
mod providers;
mod rules;
mod setup;

pub(super) use providers::{TEST, finish_test};

use super::{Console, Failure, fields::Fields, one, show, visit::Visit};
use axum::Router;
use evergate_proto::admin::{GetRemoteAccessRequest, RemoteAccess};
use std::collections::BTreeSet;

pub(super) fn routes() -> Router<Console> {
    let parts = [
        people::routes,
        devices::routes,
        rules::routes,
        setup::routes,
        providers::routes,
    ];
    parts
        .into_iter()
        .fold(Router::new(), |all, part| all.merge(part()))
}

/// How far remote access is set up.
pub(super) async fn state(visit: &Visit) -> Result<RemoteAccess, Failure> {
    Ok(one(visit.api().get_remote_access(GetRemoteAccessRequest {})).await?)
}

/// The names in a field, between commas. Names may have spaces, and within double quotes commas.
fn names(form: &Fields, field: &str) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut is_quoted = false;
    let is_separator = |c: char| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    };
    let all = form.get(field).split(is_separator);
    let all = all.map(str::trim).map(|name| {
        let quoted = name
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        quoted.map_or_else(|| name.to_owned(), |name| name.replace("\"\"", "\""))
    });
    all.filter(|name| !name.is_empty() && seen.insert(name.clone()))
        .collect()
}

/// An entry's fields, with each of these lists as one text that [`names`] reads.
fn with_lists(entry: &Fields, lists: &[&str]) -> Fields {
    let mut form = Fields::default();
    for (key, value) in entry.pairs().filter(|(key, _)| !lists.contains(key)) {
        form.add(key, value);
    }
    for list in lists {
        form.add(list, &show::listed(entry, list));
    }
    form
}

/// The groups that a form offers, each with whether it is chosen.
fn group_choices<'a>(state: &'a RemoteAccess, form: &'a Fields) -> Vec<(&'a str, bool)> {
    let chosen = BTreeSet::from_iter(form.all("groups"));
    let known = BTreeSet::from_iter(state.groups.iter().map(String::as_str));
    let all = known.union(&chosen);
    all.map(|group| (*group, chosen.contains(group))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_is_sent_back_as_it_was_shown() {
        let groups = ["staff", "cn=admins,dc=example", " a b", "\"c\""];
        let mut entry = Fields::default();
        for group in groups {
            entry.add("groups", group);
        }
        assert_eq!(names(&with_lists(&entry, &["groups"]), "groups"), groups);
    }
}
