//! Remote access: people, their devices, the rules, and how they sign in.

mod devices;
mod people;
mod providers;
mod rules;
mod setup;

pub(super) use providers::{TEST, finish_test};

use super::{Console, Failure, fields::Fields, one, visit::Visit};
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

/// The names in all fields of this name, between commas. Names may have spaces.
fn names(form: &Fields, field: &str) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let all = form
        .all(field)
        .flat_map(|text| text.split(','))
        .map(str::trim);
    let new = all.filter(|name| !name.is_empty() && seen.insert(*name));
    new.map(str::to_owned).collect()
}

/// The groups that a form offers, each with whether it is chosen.
fn group_choices<'a>(state: &'a RemoteAccess, form: &'a Fields) -> Vec<(&'a str, bool)> {
    let chosen = BTreeSet::from_iter(form.all("groups"));
    let known = BTreeSet::from_iter(state.groups.iter().map(String::as_str));
    let all = known.union(&chosen);
    all.map(|group| (*group, chosen.contains(group))).collect()
}
