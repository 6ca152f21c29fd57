//! Finds renewed certificates of the gateway in a file, and puts them into a policy.
//!
//! A renewal changes no peer's access, and any member's file may bring one: an older certificate
//! never replaces a newer, so files that lag behind do no harm.

use evergate_ike::{
    certificate::Certificate,
    policy::{Credential, LocalAuth, Policy, PublicCredential},
};
use evergate_model::UnixMillis;
use std::collections::{BTreeMap, BTreeSet};

/// The kind and name of a table with credentials.
type Place = (&'static str, String);

/// The policy with each of our certificates replaced by its successor, if the file has one in the
/// same connection or RADIUS group instead of it: a later certificate, valid now, with the same
/// subject, names and kind of key. `None` if nothing is renewed.
pub fn renewed(present: &Policy, file: &Policy, now: UnixMillis) -> Option<Policy> {
    let mut offered: BTreeMap<Place, Vec<Credential>> = BTreeMap::new();
    for (place, credential) in credentials(&mut file.clone()) {
        offered.entry(place).or_default().push(credential.clone());
    }
    let mut pairs: Vec<(PublicCredential, &Credential)> = Vec::new();
    for (place, own) in credentials(&mut present.clone()) {
        let there = offered.get(&place).map_or(&[][..], Vec::as_slice);
        let mut known = there
            .iter()
            .map(|c| &c.shown)
            .chain(pairs.iter().map(|(old, _)| old));
        if !known.any(|shown| *shown == own.shown)
            && let Some(new) = there.iter().find(|new| succeeds(new, own, now))
        {
            pairs.push((own.shown.clone(), new));
        }
    }
    // Connections that the file lacks follow those that have the same certificate.
    let successor = |own: &Credential| {
        let pair = pairs.iter().find(|(old, _)| *old == own.shown);
        pair.map(|(_, new)| *new)
    };
    let mut policy = present.clone();
    // A key that changes must not be taken from a certificate that stays.
    let staying = credentials(&mut policy).filter(|(_, own)| successor(own).is_none());
    let needed: BTreeSet<String> = staying.map(|(_, own)| own.private_key.clone()).collect();
    let mut keys = present.private_keys.clone();
    for (_, own) in credentials(&mut policy) {
        let Some(new) = successor(own) else { continue };
        let key = file
            .private_keys
            .iter()
            .find(|k| k.name == new.private_key)?;
        match keys.iter_mut().find(|k| k.name == key.name) {
            Some(old) if old.spki != key.spki && needed.contains(&key.name) => continue,
            Some(old) => old.clone_from(key),
            None => keys.push(key.clone()),
        }
        own.clone_from(new);
    }
    policy.private_keys = keys;
    (policy != *present).then_some(policy)
}

/// The first table for which the file has only certificates that were issued after those of the
/// policy, which shows an attempted renewal.
pub fn declined(present: &Policy, file: &Policy) -> Option<String> {
    let issued = |policy: &Policy| {
        let mut all: BTreeMap<Place, BTreeSet<UnixMillis>> = BTreeMap::new();
        for (place, credential) in credentials(&mut policy.clone()) {
            all.entry(place)
                .or_default()
                .extend(certificate(credential).map(|c| c.not_before));
        }
        all
    };
    let offered = issued(file);
    let is_behind = |(place, own): &(Place, BTreeSet<UnixMillis>)| {
        let theirs = offered.get(place).and_then(BTreeSet::first);
        own.last()
            .zip(theirs)
            .is_some_and(|(own, theirs)| own < theirs)
    };
    let ((kind, name), _) = issued(present).into_iter().find(is_behind)?;
    Some(format!("{kind} {name:?}"))
}

fn certificate(credential: &Credential) -> Option<Certificate> {
    match &credential.shown {
        PublicCredential::Chain(chain) => Certificate::parse(chain.first()?).ok(),
        PublicCredential::RawKey(_) => None,
    }
}

fn succeeds(new: &Credential, old: &Credential, now: UnixMillis) -> bool {
    certificate(new)
        .zip(certificate(old))
        .is_some_and(|(new, old)| {
            (new.not_before..new.not_after).contains(&now)
                && (new.not_before, new.not_after) > (old.not_before, old.not_after)
                && (&new.subject, new.key) == (&old.subject, old.key)
                && new.is_signed_by(&new.spki) == old.is_signed_by(&old.spki)
                && old.names.iter().all(|name| new.names.contains(name))
        })
}

/// All our credentials in a policy.
pub fn own_credentials(policy: &mut Policy) -> impl Iterator<Item = &mut Credential> {
    credentials(policy).map(|(_, credential)| credential)
}

/// The same, each with its table.
fn credentials(policy: &mut Policy) -> impl Iterator<Item = (Place, &mut Credential)> {
    let of_connections = policy.connections.iter_mut().flat_map(|connection| {
        let name = &connection.name;
        let auth = &mut connection.auth;
        let more = auth.more_local.iter_mut().map(|round| &mut round.auth);
        let all = [&mut auth.local]
            .into_iter()
            .chain(more)
            .flat_map(|auth| match auth {
                LocalAuth::Psk => [].iter_mut(),
                LocalAuth::Pubkey { credentials, .. } => credentials.iter_mut(),
                LocalAuth::Eap(eap) => eap.credentials.iter_mut(),
            });
        all.map(move |own| (("connection", name.clone()), own))
    });
    let of_groups = policy.radius.iter_mut().filter_map(|group| {
        let place = ("RADIUS group", group.name.clone());
        Some((place, &mut group.tls.as_mut()?.credential))
    });
    of_connections.chain(of_groups)
}
