//! The part of the policy that one Kubernetes object contributes.

use crate::resources::{
    SecretKeyRef, TLS_SECRET, VpnAuthoritySpec, VpnConnectionSpec, VpnPoolSpec, VpnUserSpec,
    settings::{FieldError, to_entry},
};
use evergate_config::{PolicyTable, SyntaxError, TEMPLATES, parse_table};
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{name_of, user_name},
};
use serde_json::json;
use std::{collections::BTreeSet, fmt};
use toml::{Table, Value};

/// The tables of a document. Each may refer to those before it.
pub(super) fn tables() -> impl Iterator<Item = &'static str> {
    PolicyTable::ALL.iter().flat_map(|table| {
        let templates = (*table == PolicyTable::Connections).then_some(TEMPLATES);
        templates.into_iter().chain([table.key()])
    })
}

/// A file of the policy: a key of a Secret. It is displayed as its path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SecretFile {
    pub(super) secret: String,
    pub(super) key: String,
}

impl SecretFile {
    /// Parses `secrets/NAME/KEY`. Any other path could lead to the member's own keys.
    pub(super) fn parse(path: &str) -> Option<Self> {
        let (secret, key) = path.strip_prefix("secrets/")?.split_once('/')?;
        let is_name = |name: &str| {
            let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            !matches!(name, "" | "." | "..") && name.len() < 254 && name.chars().all(allowed)
        };
        (is_name(secret) && is_name(key)).then(|| Self {
            secret: secret.to_owned(),
            key: key.to_owned(),
        })
    }
}

impl fmt::Display for SecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "secrets/{}/{}", self.secret, self.key)
    }
}

/// The reason why an object yields no valid fragment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FragmentError {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error("{0:?} is not a table of the policy, expected one of {all}", all = Vec::from_iter(tables()).join(", "))]
    UnknownTable(String),
    #[error("{0:?} is not a key of a Secret, expected secrets/NAME/KEY")]
    Path(String),
    #[error("{0:?} is not the identity of one user, expected one such as alice@example.org")]
    Identity(String),
    #[error("psk is set, but any peer is accepted, expected a remote.id that the key is for")]
    KeyOfAnybody,
    #[error("groups and addresses apply to logins by EAP, expected a password or no psk")]
    OnlyForEap,
    #[error(transparent)]
    Field(#[from] FieldError),
}

/// The items of each list of `groups` in a value, at any depth.
fn groups_in(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(items) => items.iter().flat_map(groups_in).collect(),
        Value::Table(table) => {
            let own = table.get("groups").and_then(Value::as_array);
            let own = own.into_iter().flatten().filter_map(Value::as_str);
            own.chain(table.values().flat_map(groups_in)).collect()
        }
        _ => Vec::new(),
    }
}

/// One named item of the policy, such as a connection.
#[derive(Clone, PartialEq)]
pub(super) struct Entry {
    /// One of [`tables`].
    pub(super) table: &'static str,
    pub(super) name: String,
    pub(super) value: Value,
    /// The Secrets of the credentials that `value` only refers to, if the entry is in force.
    pub(super) secret_keys: Table,
}

impl Entry {
    pub(super) fn new(table: &'static str, name: String, value: impl Into<Value>) -> Self {
        Self {
            table,
            name,
            value: value.into(),
            secret_keys: Table::new(),
        }
    }

    /// The table and the name by which the member knows the entry.
    pub(super) fn key(&self) -> (&'static str, String) {
        let of_user = user_name(&self.name).filter(|_| self.table == "users");
        (self.table, of_user.unwrap_or_else(|| self.name.clone()))
    }

    pub(super) fn is_private_key(&self) -> bool {
        self.table == "secrets" && self.value.get("file").is_some()
    }

    /// Whether the removal of the entry takes access away.
    pub(super) fn grants_access(&self) -> bool {
        let tables = [
            "secrets",
            "ppks",
            "authorities",
            "users",
            "connections",
            "access",
            "oidc",
        ];
        tables.contains(&self.table) && !self.is_private_key()
    }

    /// The groups that the entry has, if it is a user.
    pub(super) fn groups_of_user(&self) -> impl Iterator<Item = String> {
        let groups = groups_in(&self.value).into_iter();
        groups.filter(|_| self.table == "users").map(str::to_owned)
    }

    /// Whether the entry is disabled, or is plainly meant to be.
    pub(super) fn is_disabled(&self) -> bool {
        match self.value.get("disabled") {
            Some(Value::Boolean(is_so)) => *is_so,
            Some(Value::String(word)) => ["true", "yes"].contains(&&word.to_lowercase()[..]),
            _ => false,
        }
    }

    pub(super) fn can_be_disabled(&self) -> bool {
        matches!(self.table, "connections" | "users")
    }

    /// A copy of the entry that is disabled.
    pub(super) fn disabled(&self) -> Self {
        let mut entry = self.clone();
        if let Some(settings) = entry.value.as_table_mut() {
            settings.insert("disabled".to_owned(), true.into());
        }
        entry
    }

    /// The paths of the files that the entry names.
    pub(super) fn paths(&self) -> Vec<&str> {
        // A template has the keys of a connection, or those of a child, which names no file.
        let kind = self.table.parse().unwrap_or(PolicyTable::Connections);
        kind.entry_shape().files_in(&self.value)
    }

    /// The keys of Secrets that the entry names.
    pub(super) fn files(&self) -> impl Iterator<Item = SecretFile> {
        self.paths().into_iter().filter_map(SecretFile::parse)
    }
}

/// Entries of the policy, and the files that they refer to.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Fragment {
    pub(super) entries: Vec<Entry>,
    pub(super) files: BTreeSet<SecretFile>,
    /// The identity of the `VpnUser` that the fragment is made of.
    pub(super) user: Option<Identity>,
    /// The groups with which that user was accepted before, and which are therefore not misspelt.
    pub(super) accepted_groups: Vec<String>,
    /// Whether the fragment is the version of a resource that was accepted last.
    pub(super) is_accepted: bool,
    /// What a ConfigMap has beside the tables of the policy.
    pub(super) unknown: Table,
    /// A reason why the fragment must not be part of a document. It still tells what the
    /// object takes away.
    pub(super) fault: Option<FragmentError>,
}

impl Fragment {
    /// Reads a document in the format of the configuration file.
    pub(super) fn parse(text: &str) -> Result<Self, FragmentError> {
        let document = parse_table(text)?;
        let mut fragment = Self::default();
        for (table, entries) in document {
            let known = tables().find(|known| *known == table);
            let (table, entries) = match (known, entries) {
                (Some(table), Value::Table(entries)) => (table, entries),
                (_, other) => {
                    fragment.unknown.insert(table.clone(), other);
                    fragment.fault = Some(FragmentError::UnknownTable(table));
                    continue;
                }
            };
            for (name, value) in entries {
                fragment.add(table, name, value);
            }
        }
        Ok(fragment)
    }

    /// A connection with its pre-shared key and its private key.
    pub(super) fn connection(name: &str, spec: &VpnConnectionSpec) -> Result<Self, FragmentError> {
        let mut fragment = Self::default();
        let mut settings = spec.settings.clone();
        let local = settings
            .get_mut("local")
            .and_then(serde_json::Value::as_object_mut);
        if let Some(local) = local
            && let Some(secret) = local.remove(TLS_SECRET)
            && let Some(secret) = secret.as_str()
        {
            // This certificate is preferred to those in `certs`.
            if let Some(certs) = local.entry("certs").or_insert(json!([])).as_array_mut() {
                certs.insert(0, json!({ "name": secret, "key": "tls.crt" }));
            }
            let key = [(
                "file".to_owned(),
                format!("secrets/{secret}/tls.key").into(),
            )];
            fragment.add("secrets", format!("key/{name}"), Table::from_iter(key));
        }
        if let Some(psk) = &spec.psk {
            match key_owners(spec) {
                Ok(ids) => fragment.add("secrets", format!("psk/{name}"), shared_secret(&ids, psk)),
                Err(fault) => fragment.fault = Some(fault),
            }
        }
        let connection = to_entry(PolicyTable::Connections, &settings)?;
        fragment.add("connections", name.to_owned(), connection);
        Ok(fragment)
    }

    /// A CA with its CRL.
    pub(super) fn authority(name: &str, spec: &VpnAuthoritySpec) -> Result<Self, FragmentError> {
        let mut fragment = Self::default();
        let authority = to_entry(PolicyTable::Authorities, &spec.settings)?;
        fragment.add("authorities", name.to_owned(), authority);
        Ok(fragment)
    }

    /// A pool.
    pub(super) fn pool(name: &str, spec: &VpnPoolSpec) -> Result<Self, FragmentError> {
        let mut fragment = Self::default();
        let pool = to_entry(PolicyTable::Pools, &spec.settings)?;
        fragment.add("pools", name.to_owned(), pool);
        Ok(fragment)
    }

    /// A user's entry and pre-shared key. Every user has an entry, so that the cluster bars the
    /// name once the object is deleted. A disabled one has no credentials, and needs no Secret.
    pub(super) fn user(name: &str, spec: &VpnUserSpec) -> Result<Self, FragmentError> {
        let identity = match spec.id.parse() {
            // An address may be a member's own, or that of a site without an `id`.
            Ok(IdPattern::Exact(id)) if !matches!(id, Identity::Address(_)) => id,
            _ => return Err(FragmentError::Identity(spec.id.clone())),
        };
        let is_enabled = !spec.is_disabled();
        let mut login = to_entry(PolicyTable::Users, &spec.settings)?;
        let has_grants = login.contains_key("groups") || login.contains_key("addresses");
        let mut fragment = Self::default();
        if has_grants && spec.psk.is_some() && spec.password.is_none() {
            fragment.fault = Some(FragmentError::OnlyForEap);
        }
        if let Some(psk) = spec.psk.as_ref().filter(|_| is_enabled) {
            let secret = shared_secret(&[&spec.id], psk);
            fragment.add("secrets", format!("user/{name}"), secret);
        }
        if let Some(password) = spec.password.as_ref().filter(|_| is_enabled) {
            login.insert("password_file".to_owned(), password.path().into());
        }
        fragment.add("users", name_of(&identity), login);
        fragment.user = Some(identity);
        Ok(fragment)
    }

    /// Whether the fragment is made of a `VpnUser`, and disables it.
    pub(super) fn disables(&self) -> bool {
        self.user.is_some() && self.entries.iter().any(Entry::is_disabled)
    }

    /// The groups that the fragment's connections, templates, pools, rules and quotas name.
    pub(super) fn named_groups(&self) -> impl Iterator<Item = &str> {
        let others = self.entries.iter().filter(|entry| entry.table != "users");
        others.flat_map(|entry| groups_in(&entry.value))
    }

    /// An entry's value without the accepted groups that are no longer `named`. With them, the
    /// deletion of a connection would make its users invalid, and cost them their other tunnels.
    pub(super) fn value_of(&self, entry: &Entry, named: &BTreeSet<&str>) -> Value {
        let is_left_over =
            |group: &str| !named.contains(group) && self.accepted_groups.iter().any(|g| g == group);
        let mut value = entry.value.clone();
        if let Some(groups) = value.get_mut("groups").and_then(Value::as_array_mut) {
            groups.retain(|group| !group.as_str().is_some_and(is_left_over));
        }
        value
    }

    /// The same fragment with other entries.
    pub(super) fn with_entries(&self, entries: Vec<Entry>) -> Self {
        Self {
            files: entries.iter().flat_map(Entry::files).collect(),
            entries,
            ..self.clone()
        }
    }

    fn add(&mut self, table: &'static str, name: String, value: impl Into<Value>) {
        let entry = Entry::new(table, name, value);
        for path in entry.paths() {
            if let Some(file) = SecretFile::parse(path) {
                self.files.insert(file);
            } else {
                self.fault
                    .get_or_insert(FragmentError::Path(path.to_owned()));
            }
        }
        self.entries.push(entry);
    }
}

/// The identities that a connection's key is for. Keys are chosen by identities and not by
/// connection, so one that names no peer would let its holder pass as any peer of any connection.
fn key_owners(spec: &VpnConnectionSpec) -> Result<Vec<&str>, FragmentError> {
    let id_of = |end: &str| spec.settings.get(end)?.get("id")?.as_str();
    let remote = id_of("remote").unwrap_or("%any");
    match remote.parse() {
        Ok(IdPattern::Any) => Err(FragmentError::KeyOfAnybody),
        Ok(IdPattern::Exact(_)) => Ok(id_of("local").into_iter().chain([remote]).collect()),
        // With our identity beside it, a group's key would outrank that of a user in the group.
        _ => Ok(vec![remote]),
    }
}

fn shared_secret(ids: &[&str], psk: &SecretKeyRef) -> Table {
    Table::from_iter([
        ("ids".to_owned(), ids.to_vec().into()),
        ("secret_file".to_owned(), psk.path().into()),
    ])
}
