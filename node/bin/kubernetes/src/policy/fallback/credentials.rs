//! The keys, passwords and certificates by which peers log in. To replace one is to withdraw the
//! former, so an entry takes those of its new version, or else follows its own Secrets.

use super::{
    Stage,
    extent::{Kind, compare, texts},
    rounds, rounds_mut,
};
use crate::policy::{files::Files, fragment::Entry};
use evergate_config::is_reference;
use std::collections::BTreeSet;
use toml::{Table, Value};

/// A credential, by the keys that can give it.
pub(super) struct Credential {
    /// The key that names its files.
    pub(super) file: &'static str,
    /// The keys that have it in the text.
    pub(super) inline: &'static [&'static str],
    loss: Loss,
}

/// What becomes of an entry whose credential is gone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    /// It admits nobody.
    Voids,
    /// It goes on without. A user may have a certificate too.
    Lapses,
    /// It keeps the last one. A revocation is never taken back.
    Stays,
}

const fn credential(file: &'static str, inline: &'static [&'static str], loss: Loss) -> Credential {
    Credential { file, inline, loss }
}

/// The credentials in the entries of a table; for a connection, in each round of `remote`.
pub(super) fn credentials_of(table: &str) -> &'static [Credential] {
    const KEY: &[Credential] = &[credential("secret_file", &["secret"], Loss::Voids)];
    const USER: &[Credential] = &[credential(
        "password_file",
        &["password", "nt_hash"],
        Loss::Lapses,
    )];
    const AUTHORITY: &[Credential] = &[
        credential("cacert", &[], Loss::Voids),
        credential("crl", &[], Loss::Stays),
    ];
    const ROUND: &[Credential] = &[
        credential("cacerts", &[], Loss::Voids),
        credential("certs", &[], Loss::Voids),
        credential("pubkeys", &[], Loss::Voids),
    ];
    match table {
        "secrets" | "ppks" => KEY,
        "users" => USER,
        "authorities" => AUTHORITY,
        "connections" => ROUND,
        _ => &[],
    }
}

/// The tables of an entry that can have credentials. Our own private key is none: it is renewed
/// only together with the connection that has its certificate.
fn holders(entry: &Entry) -> Vec<&Table> {
    match entry.table {
        "connections" => rounds(entry.value.get("remote")),
        _ if entry.is_private_key() => Vec::new(),
        _ => Vec::from_iter(entry.value.as_table()),
    }
}

/// The name under which [`secret_keys`] has the files of a credential in a round.
fn label(credential: &Credential, round: usize) -> String {
    match round {
        0 => credential.file.to_owned(),
        _ => format!("{}.{round}", credential.file),
    }
}

/// The name beside a [`label`] under which [`secret_keys`] has the fingerprints of certificates.
fn label_of_certificates(label: &str) -> String {
    format!("{label}.sha256")
}

/// The fingerprints of the certificates in the files of a credential, if it has only such files.
fn certificates(paths: &Value, files: &dyn Files) -> Option<BTreeSet<String>> {
    let each = texts(paths)?
        .into_iter()
        .map(|path| files.certificates(path));
    Some(
        each.collect::<Option<Vec<_>>>()?
            .into_iter()
            .flatten()
            .collect(),
    )
}

/// The keys of an entry that name Secrets with credentials, and the certificates in those. The
/// policy in force does not say where its credentials have come from, so the member stores this
/// beside it.
pub(in crate::policy) fn secret_keys(entry: &Entry, files: &dyn Files) -> Table {
    let mut all = entry.secret_keys.clone();
    for (round, holder) in holders(entry).into_iter().enumerate() {
        for credential in credentials_of(entry.table) {
            let named = holder.get(credential.file).filter(|value| {
                texts(value).is_some_and(|paths| !paths.into_iter().any(is_reference))
            });
            let Some(paths) = named else {
                continue;
            };
            let label = label(credential, round);
            if credential.may_have_certificates()
                && let Some(found) = certificates(paths, files)
            {
                all.insert(label_of_certificates(&label), Vec::from_iter(found).into());
            }
            all.insert(label, paths.clone());
        }
    }
    all
}

/// Brings the credentials of an entry up to date, and returns whether it still admits anybody.
/// `is_complete` says whether a credential that the new version lacks is meant to go.
pub(super) fn renew(
    entry: &mut Entry,
    new: Option<&Entry>,
    (stage, is_complete): (Stage, bool),
    files: &dyn Files,
) -> bool {
    let count = holders(entry).len();
    // A key that is meant for other peers must not open the door in the name of the former ones.
    let coming = new.filter(|new| is_for_same_peers(entry, new)).map(holders);
    let coming = coming.filter(|all| all.len() == count).unwrap_or_default();
    let mut followed = secret_keys(entry, files);
    let own = match entry.table {
        "connections" => rounds_mut(entry.value.get_mut("remote")),
        _ => Vec::from_iter(entry.value.as_table_mut()),
    };
    for (round, holder) in own.into_iter().take(count).enumerate() {
        for credential in credentials_of(entry.table) {
            let label = label(credential, round);
            let renewal = Renewal {
                credential,
                followed: followed.get(&label),
                trusted: followed.get(&label_of_certificates(&label)).and_then(texts),
                new: coming.get(round).copied(),
                files,
            };
            match renewal.outcome(holder, stage, is_complete) {
                Outcome::Unchanged => {}
                Outcome::Gone if credential.loss == Loss::Stays => {}
                Outcome::Gone if credential.loss == Loss::Voids => return false,
                outcome => {
                    holder.retain(|key, _| !credential.keys().any(|own| own == key));
                    followed.remove(&label);
                    followed.remove(&label_of_certificates(&label));
                    if let Outcome::Set(key, value) = outcome {
                        holder.insert(key.to_owned(), value);
                    }
                }
            }
        }
    }
    entry.secret_keys = followed;
    true
}

fn is_for_same_peers(entry: &Entry, new: &Entry) -> bool {
    let [before, after] = [entry, new].map(|own| own.value.get("ids").map_or(Some(vec![]), texts));
    let Some((before, after)) = before.zip(after) else {
        return false;
    };
    after.is_empty() || compare(Kind::Peers, &before, &after).is_some_and(|found| !found.loses)
}

impl Credential {
    fn may_have_certificates(&self) -> bool {
        self.inline.is_empty() && self.loss == Loss::Voids
    }

    fn keys(&self) -> impl Iterator<Item = &'static str> {
        [self.file].into_iter().chain(self.inline.iter().copied())
    }
}

enum Outcome {
    Unchanged,
    Set(&'static str, Value),
    Gone,
}

/// The places from which one credential can be renewed.
struct Renewal<'a> {
    credential: &'a Credential,
    /// The files that the credential in force has come from.
    followed: Option<&'a Value>,
    /// The fingerprints of the certificates that they had.
    trusted: Option<Vec<&'a str>>,
    /// The table of the new version.
    new: Option<&'a Table>,
    files: &'a dyn Files,
}

impl Renewal<'_> {
    fn outcome(&self, former: &Table, stage: Stage, is_complete: bool) -> Outcome {
        let credential = self.credential;
        let has_it = |table: &Table| credential.keys().any(|key| table.contains_key(key));
        if !has_it(former) && credential.loss != Loss::Stays {
            return Outcome::Unchanged;
        }
        let is_removed = is_complete && self.new.is_some_and(|new| !has_it(new));
        if is_removed && credential.loss == Loss::Lapses {
            return Outcome::Gone;
        }
        let renewed = self.stated().or_else(|| self.still_there());
        if let Some((trusted, (key, paths))) = self.trusted.as_ref().zip(renewed.clone()) {
            let found = certificates(&paths, self.files);
            let has_lost = found.is_some_and(|now| trusted.iter().any(|old| !now.contains(*old)));
            return match stage {
                Stage::Renewed if has_lost => Outcome::Set(key, paths),
                // The new certificates cannot be used, as when the CRL is still the former CA's.
                Stage::Narrowed if has_lost => Outcome::Gone,
                // More certificates would admit more peers.
                _ => Outcome::Unchanged,
            };
        }
        match (stage, renewed) {
            (_, None) if self.followed.is_some() => Outcome::Gone,
            (Stage::Renewed, Some((key, value))) => Outcome::Set(key, value),
            // The Secret has been overwritten with something that is no key or password.
            (Stage::Narrowed, Some((_, value)))
                if !credential.inline.is_empty() && self.followed == Some(&value) =>
            {
                Outcome::Gone
            }
            _ => Outcome::Unchanged,
        }
    }

    /// The credential of the new version, if it can be had, and does not only add to a list.
    fn stated(&self) -> Option<(&'static str, Value)> {
        let mut keys = self.credential.keys();
        let (key, value) = keys.find_map(|key| Some((key, self.new?.get(key)?)))?;
        if key == self.credential.file {
            let paths = texts(value).filter(|all| !all.is_empty())?;
            let before = self.followed.and_then(texts);
            let only_adds = before.is_some_and(|all| all.iter().all(|own| paths.contains(own)));
            if only_adds || !paths.into_iter().all(|path| self.files.has(path)) {
                return None;
            }
        }
        Some((key, value.clone()))
    }

    /// The files of the credential in force that have not been deleted.
    fn still_there(&self) -> Option<(&'static str, Value)> {
        let followed = self.followed?;
        let mut paths = texts(followed)?;
        paths.retain(|path| self.files.has(path));
        let value = match followed {
            _ if paths.is_empty() => return None,
            Value::Array(_) => paths.into(),
            one => one.clone(),
        };
        Some((self.credential.file, value))
    }
}
