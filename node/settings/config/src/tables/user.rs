//! `[users.NAME]`: people who log in by EAP.

use crate::{
    exporter::Exporter,
    schema::{Named, table},
    stored::StoredValue,
    suggestion::nearest,
    validator::Validator,
    values::Password,
};
use evergate_ike::policy::{Pool, User, user_name};
use evergate_model::Secret;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::Range,
    path::PathBuf,
};
use toml::Spanned;

/// Begins a `password_file` that has the NT hash in hexadecimal, in place of the password.
pub const NT_HASH_PREFIX: &str = "$NT$";

table! {
    /// `[users.NAME]`: a person who logs in by EAP.
    pub(crate) struct UserTable {
        /// The password. Only its NT hash is replicated. Without a password, the user can log in
        /// only by certificate.
        password: Option<Password>,
        /// File with [the password](#secrets), or with `$NT$` and the digits of `nt_hash`.
        password_file: Option<Spanned<PathBuf>>,
        /// The NT hash in 32 hexadecimal digits, in place of the password. The hash is as secret as
        /// the password.
        nt_hash: Option<Spanned<Password>>,
        /// The user's groups. Each must be in `remote.groups` of a connection, or in `groups` of a
        /// pool, an access rule or a quota. Losing one [never gives more
        /// access](remote-access.md#taking-away-never-gives-more).
        groups: Vec<String>,
        /// Fixed virtual addresses, one per family.
        addresses: Vec<IpAddr>,
        /// The user is disconnected, and [cannot log in in any
        /// way](../people/offboarding.md). Removing the table has the same effect.
        disabled: bool,
    }
}

/// The error message for the first of a user's groups that is not among the `known` ones.
pub fn unknown_group<'a>(
    groups: impl IntoIterator<Item = &'a String>,
    known: &BTreeSet<&str>,
) -> Option<String> {
    let group = groups.into_iter().find(|g| !known.contains(g.as_str()))?;
    let advice = match nearest(group, known.iter().copied()) {
        Some(meant) => format!("did you mean {meant:?}?"),
        None => "name it in an access rule, or in remote.groups of a connection, first".to_owned(),
    };
    Some(format!(
        "no rule, connection or pool names the group {group:?}: {advice}"
    ))
}

/// An NT hash in hexadecimal.
fn hash_of_digits(digits: &[u8]) -> Option<Secret> {
    let hash = base16ct::mixed::decode_vec(digits).map(Secret::new);
    hash.ok().filter(|hash| hash.len() == 16)
}

impl Validator<'_> {
    pub(crate) fn users(
        &mut self,
        users: Named<UserTable>,
        pools: &[Pool],
    ) -> BTreeMap<String, User> {
        let mut done = BTreeMap::new();
        let fixed = pools.iter().flat_map(|pool| &pool.fixed);
        let mut owners: BTreeMap<IpAddr, String> =
            fixed.map(|(a, id)| (*a, id.to_string())).collect();
        for (name, table) in users.0 {
            let user = self.user(table, name.span());
            for address in &user.addresses {
                if let Some(other) = owners.insert(*address, name.get_ref().clone()) {
                    let what =
                        format!("{address} is also fixed for {other}, expected each address once");
                    self.error(name.span(), what);
                }
            }
            // There may be very many users, and only those with addresses are blamed later.
            let blamable = user_name(name.get_ref()).filter(|_| !user.addresses.is_empty());
            let place = name.span().start;
            self.names
                .extend(blamable.map(|own| (("user", own), place)));
            let problem = match user_name(name.get_ref()) {
                Some(name) => done
                    .insert(name, user)
                    .map(|_| "differs from another only in case"),
                None => Some(
                    "is not valid, expected 1 to 253 printable bytes without a backslash or blanks around them",
                ),
            };
            if let Some(problem) = problem {
                self.error(
                    name.span(),
                    format!("the user name {:?} {problem}", name.get_ref()),
                );
            }
        }
        done
    }

    fn user(&mut self, table: UserTable, span: Range<usize>) -> User {
        let hashed = self.password(table.password, table.password_file, span.clone());
        let given = table.nt_hash.and_then(|digits| {
            let hash = hash_of_digits(digits.get_ref().0.expose()).filter(|_| hashed.is_none());
            if hash.is_none() {
                let what = "invalid nt_hash, expected 32 hexadecimal digits in place of a password";
                self.error(digits.span(), what);
            }
            hash
        });
        let addresses = table.addresses;
        let v4 = addresses.iter().filter(|address| address.is_ipv4()).count();
        if v4 > 1 || addresses.len() - v4 > 1 {
            self.error(
                span,
                "too many addresses, expected at most one of each family",
            );
        }
        User {
            nt_hash: hashed.or(given),
            groups: table.groups,
            addresses,
            disabled: table.disabled,
        }
    }

    /// The NT hash of a password that is given inline or in a file.
    pub(crate) fn password(
        &mut self,
        inline: Option<Password>,
        file: Option<Spanned<PathBuf>>,
        span: Range<usize>,
    ) -> Option<Secret> {
        let text = match (inline, file) {
            (None, None) => return None,
            (Some(password), None) => {
                let text = str::from_utf8(password.0.expose()).unwrap_or_default();
                let text = text.trim_end_matches(['\r', '\n']);
                if text.is_empty() {
                    self.error(span, "invalid password, expected text that is not empty");
                }
                return Some(Secret::new(evergate_eap::nt_hash(text).to_vec()));
            }
            (None, Some(file)) => match self.stored(&file, StoredValue::nt_hash) {
                // Where the value is not available, the password still counts as given.
                Some(stored) => return Some(stored.unwrap_or_default()),
                None => self.secret_text(&file)?,
            },
            (Some(_), Some(_)) => {
                self.error(span, "expected either \"password\" or \"password_file\"");
                return None;
            }
        };
        let digits = text.strip_prefix(NT_HASH_PREFIX);
        let given = digits.and_then(|digits| hash_of_digits(digits.as_bytes()));
        given.or_else(|| Some(Secret::new(evergate_eap::nt_hash(&text).to_vec())))
    }

    /// Refuses the groups of a user that no connection and no pool names. Members of such a group
    /// would get the connection that is open to all users. A group that the user has in the policy
    /// in force may stay.
    pub(crate) fn check_groups(
        &mut self,
        user: &Spanned<String>,
        groups: &[String],
        known: &BTreeSet<&str>,
    ) {
        let name = user_name(user.get_ref()).unwrap_or_default();
        let had = self.present.and_then(|policy| policy.users.get(&name));
        let is_new = |group: &&String| had.is_none_or(|had| !had.groups.contains(group));
        if let Some(problem) = unknown_group(groups.iter().filter(is_new), known) {
            self.error(user.span(), problem);
        }
    }
}

impl Exporter<'_> {
    pub(crate) fn user(&mut self, name: &str, user: &User) -> UserTable {
        let User {
            nt_hash,
            groups,
            addresses,
            disabled,
        } = user.clone();
        let stored = nt_hash.map(StoredValue::NtHash);
        UserTable {
            password: None,
            password_file: stored.map(|hash| self.store_secret(&["users", name], hash)),
            nt_hash: None,
            groups,
            addresses,
            disabled,
        }
    }
}
