//! The part of the policy that one Kubernetes object contributes.

use crate::resources::{SecretKeyRef, VpnConnectionSpec, VpnPoolSpec, VpnUserSpec};
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::name_of,
};
use serde::Serialize;
use std::{collections::BTreeSet, fmt};
use toml::{Table, Value};

/// The tables of a policy. Each may refer to those before it.
pub(super) const TABLES: [&str; 11] = [
    "retransmit",
    "gateways",
    "interfaces",
    "pools",
    "secrets",
    "ppks",
    "radius",
    "authorities",
    "users",
    "templates",
    "connections",
];

/// The settings whose values are paths of files.
const FILE_KEYS: [&str; 10] = [
    "secret_file",
    "password_file",
    "file",
    "cacert",
    "certs",
    "cacerts",
    "crl",
    "pubkeys",
    "trust_anchors",
    "cert",
];

/// A file of the policy: a key of a Secret. It is displayed as its path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SecretFile {
    pub(super) secret: String,
    pub(super) key: String,
}

impl SecretFile {
    /// Parses `secrets/NAME/KEY`. Any other path could lead to the member's own keys.
    fn parse(path: &str) -> Option<Self> {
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

/// The reason why an object yields no fragment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FragmentError {
    #[error("line {line}: {message}")]
    Syntax { line: usize, message: String },
    #[error("{0:?} is not a table of the policy, expected one of {TABLES:?}")]
    UnknownTable(String),
    #[error("{0:?} is not a key of a Secret, expected secrets/NAME/KEY")]
    Path(String),
    #[error("a list stands where a table is expected")]
    NotATable,
    #[error("{0:?} is not the identity of one user, expected one such as alice@example.org")]
    Identity(String),
    #[error("psk is set, but any peer is accepted, expected a remote.id that the key is for")]
    KeyOfAnybody,
    #[error("groups and addresses apply to logins by EAP, expected a password or no psk")]
    OnlyForEap,
    #[error(transparent)]
    Unwritable(#[from] toml::ser::Error),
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
    /// One of [`TABLES`].
    pub(super) table: &'static str,
    pub(super) name: String,
    pub(super) value: Value,
}

/// Entries of the policy, and the files that they refer to.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Fragment {
    pub(super) entries: Vec<Entry>,
    pub(super) files: BTreeSet<SecretFile>,
    /// The identity of the `VpnUser` that it is made of.
    pub(super) user: Option<Identity>,
    /// The groups with which that user was accepted before, and which are therefore not misspelt.
    pub(super) accepted_groups: Vec<String>,
}

impl Fragment {
    /// Reads a document in the format of the configuration file.
    pub(super) fn parse(text: &str) -> Result<Self, FragmentError> {
        // The parser's own rendering quotes the line, which may hold a secret.
        let document: Table = text.parse().map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            FragmentError::Syntax {
                line: before.unwrap_or_default().matches('\n').count() + 1,
                message: error.message().to_owned(),
            }
        })?;
        let mut fragment = Self::default();
        for (table, entries) in document {
            let known = TABLES.into_iter().find(|known| *known == table);
            let (Some(table), Value::Table(entries)) = (known, entries) else {
                return Err(FragmentError::UnknownTable(table));
            };
            for (name, value) in entries {
                fragment.add(table, name, value)?;
            }
        }
        Ok(fragment)
    }

    /// A connection with its pre-shared key and its private key.
    pub(super) fn connection(name: &str, spec: &VpnConnectionSpec) -> Result<Self, FragmentError> {
        let mut fragment = Self::default();
        let mut local = settings(&spec.local, &["tlsSecret"])?;
        if let Some(secret) = &spec.local.tls_secret {
            let certificates = vec![format!("secrets/{secret}/tls.crt")];
            local.insert("certs".to_owned(), certificates.into());
            let key = [(
                "file".to_owned(),
                format!("secrets/{secret}/tls.key").into(),
            )];
            fragment.add("secrets", format!("key/{name}"), Table::from_iter(key))?;
        }
        let mut remote = settings(&spec.remote, &["caCerts"])?;
        if let Some(authorities) = &spec.remote.ca_certs {
            let files: Vec<String> = authorities.iter().map(path).collect();
            remote.insert("cacerts".to_owned(), files.into());
        }
        if let Some(psk) = &spec.psk {
            let ids = key_owners(spec)?;
            fragment.add("secrets", format!("psk/{name}"), shared_secret(&ids, psk))?;
        }
        let mut children = Table::new();
        for (name, child) in &spec.children {
            children.insert(name.clone(), settings(child, &[])?.into());
        }
        let mut connection = settings(spec, &["priority", "psk"])?;
        for (key, table) in [("local", local), ("remote", remote), ("children", children)] {
            connection.insert(key.to_owned(), table.into());
        }
        fragment.add("connections", name.to_owned(), connection)?;
        Ok(fragment)
    }

    /// A pool.
    pub(super) fn pool(name: &str, spec: &VpnPoolSpec) -> Result<Self, FragmentError> {
        let mut fragment = Self::default();
        fragment.add("pools", name.to_owned(), settings(spec, &[])?)?;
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
        let is_enabled = spec.disabled != Some(true);
        let has_grants = spec.groups.is_some() || spec.addresses.is_some();
        if has_grants && spec.psk.is_some() && spec.password.is_none() {
            return Err(FragmentError::OnlyForEap);
        }
        let mut fragment = Self::default();
        if let Some(psk) = spec.psk.as_ref().filter(|_| is_enabled) {
            let secret = shared_secret(&[&spec.id], psk);
            fragment.add("secrets", format!("user/{name}"), secret)?;
        }
        let mut login = settings(spec, &["id", "psk", "password"])?;
        if let Some(password) = spec.password.as_ref().filter(|_| is_enabled) {
            login.insert("password_file".to_owned(), path(password).into());
        }
        fragment.add("users", name_of(&identity), login)?;
        fragment.user = Some(identity);
        Ok(fragment)
    }

    /// Whether it is made of a `VpnUser`, and disables it.
    pub(super) fn disables(&self) -> bool {
        let is_disabled = |e: &Entry| e.value.get("disabled") == Some(&Value::Boolean(true));
        self.user.is_some() && self.entries.iter().any(is_disabled)
    }

    /// The groups that its connections, templates and pools name.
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

    fn add(
        &mut self,
        table: &'static str,
        name: String,
        value: impl Into<Value>,
    ) -> Result<(), FragmentError> {
        let value = value.into();
        // The schema also takes a table's values as a list, in which no key marks the paths.
        if table != "retransmit" && value.is_array() {
            return Err(FragmentError::NotATable);
        }
        self.note_files(&value, false)?;
        self.entries.push(Entry { table, name, value });
        Ok(())
    }

    fn note_files(&mut self, value: &Value, is_path: bool) -> Result<(), FragmentError> {
        match value {
            Value::String(path) if is_path => {
                let file = SecretFile::parse(path).ok_or_else(|| FragmentError::Path(path.clone()));
                self.files.insert(file?);
                Ok(())
            }
            // The same goes for a round of authentication.
            Value::Array(items) if items.iter().any(Value::is_array) => {
                Err(FragmentError::NotATable)
            }
            Value::Array(items) => items.iter().try_for_each(|v| self.note_files(v, is_path)),
            Value::Table(table) => table.iter().try_for_each(|(key, value)| {
                self.note_files(value, FILE_KEYS.contains(&key.as_str()))
            }),
            _ => Ok(()),
        }
    }
}

/// The identities that a connection's key is for. Keys are chosen by identities and not by
/// connection, so one that names no peer would let its holder pass as any peer of any connection.
fn key_owners(spec: &VpnConnectionSpec) -> Result<Vec<&str>, FragmentError> {
    let remote = spec.remote.id.as_deref().unwrap_or("%any");
    match remote.parse() {
        Ok(IdPattern::Any) => Err(FragmentError::KeyOfAnybody),
        Ok(IdPattern::Exact(_)) => Ok(spec
            .local
            .id
            .as_deref()
            .into_iter()
            .chain([remote])
            .collect()),
        // With our identity beside it, a group's key would outrank that of a user in the group.
        _ => Ok(vec![remote]),
    }
}

fn path(SecretKeyRef { name, key }: &SecretKeyRef) -> String {
    format!("secrets/{name}/{key}")
}

fn shared_secret(ids: &[&str], psk: &SecretKeyRef) -> Table {
    Table::from_iter([
        ("ids".to_owned(), ids.to_vec().into()),
        ("secret_file".to_owned(), path(psk).into()),
    ])
}

/// The fields of a spec that are set, but for `except`, by their names in the configuration file.
fn settings(spec: &impl Serialize, except: &[&str]) -> Result<Table, FragmentError> {
    let snake_case = |name: &str| {
        let letters = name.chars().flat_map(|c| {
            let separator = c.is_ascii_uppercase().then_some('_');
            separator.into_iter().chain([c.to_ascii_lowercase()])
        });
        letters.collect::<String>()
    };
    let fields = Table::try_from(spec)?.into_iter();
    let fields = fields.filter(|(name, _)| !except.contains(&name.as_str()));
    // The keys of other inner tables are the user's.
    let renamed = |(name, value): (String, Value)| match value {
        Value::Table(inner) if name == "dhcp" => {
            let inner = inner.into_iter().map(|(name, v)| (snake_case(&name), v));
            (name, Table::from_iter(inner).into())
        }
        value => (snake_case(&name), value),
    };
    Ok(fields.map(renamed).collect())
}
