//! The tables of the policy, and their entries.
//!
//! A document replaces only the tables that it has: a member's own file may hold no policy at all,
//! and applying a connection must not remove virtual gateways. An empty table clears that part.

use crate::{
    exporter::Exporter,
    schema::{Defaults, Value},
    tables::{algorithms, ppk, radius},
};
use evergate_ike::policy::{
    AccessPolicy, AccessRule, AcmeCertificate, AlertPolicy, Authority, Connection, GatewayConfig,
    Policy, Pool, Ppk, PrivateKey, Quota, RadiusGroup, RetransmitPolicy, SharedSecret,
    TunnelInterface, User,
};
use evergate_ike::proposal::AlgorithmProfile;
use evergate_model::portal::{OidcProvider, Portal};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, str::FromStr};

macro_rules! policy_tables {
    ($($variant:ident = $key:literal, $noun:literal;)*) => {
        /// A table of the policy.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum PolicyTable {
            $(#[doc = concat!("`[", $key, "]`.")] $variant,)*
        }

        impl PolicyTable {
            /// All tables. Each may refer to those before it.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The name of the table in a file.
            pub fn key(self) -> &'static str {
                match self {
                    $(Self::$variant => $key,)*
                }
            }

            /// The term for one of its entries in messages.
            pub fn noun(self) -> &'static str {
                match self {
                    $(Self::$variant => $noun,)*
                }
            }
        }
    };
}

policy_tables! {
    Retransmit = "retransmit", "retransmit table";
    Gateways = "gateways", "gateway";
    Interfaces = "interfaces", "interface";
    Pools = "pools", "pool";
    Secrets = "secrets", "secret";
    Ppks = "ppks", "PPK";
    Radius = "radius", "RADIUS group";
    Authorities = "authorities", "authority";
    Acme = "acme", "ACME certificate";
    Oidc = "oidc", "OIDC provider";
    Access = "access", "access rule";
    Quotas = "quotas", "quota";
    Users = "users", "user";
    Connections = "connections", "connection";
    Portal = "portal", "portal";
    Alerts = "alerts", "alerts table";
    Algorithms = "algorithms", "algorithms table";
}

/// Error for a text that names no table of the policy.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{0:?} is not a table of the policy, expected one of {tables}",
    tables = Vec::from_iter(PolicyTable::ALL.iter().map(|table| table.key())).join(", ")
)]
pub struct UnknownTable(String);

impl FromStr for PolicyTable {
    type Err = UnknownTable;

    /// Takes the name of the table, or its singular.
    fn from_str(text: &str) -> Result<Self, UnknownTable> {
        let mut all = Self::ALL.iter().copied();
        let found =
            all.find(|table| table.key() == text || table.noun().eq_ignore_ascii_case(text));
        found.ok_or_else(|| UnknownTable(text.to_owned()))
    }
}

/// One named part of a policy.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Entry<'a> {
    Retransmit(RetransmitPolicy),
    Gateway(&'a GatewayConfig),
    Interface(&'a TunnelInterface),
    Pool(&'a Pool),
    SharedSecret(&'a SharedSecret),
    PrivateKey(&'a PrivateKey),
    Ppk(&'a Ppk),
    Radius(&'a RadiusGroup),
    /// The authorities of one file.
    Authority(&'a [Authority]),
    Acme(&'a AcmeCertificate),
    User(&'a str, &'a User),
    Connection(&'a Connection),
    Provider(&'a OidcProvider),
    Rule(&'a AccessRule),
    Quota(&'a Quota),
    /// The table is empty if there is no portal.
    Portal(Option<&'a Portal>),
    Alerts(&'a AlertPolicy),
    Algorithms(AlgorithmProfile),
}

impl PolicyTable {
    /// Whether the table has named entries. Otherwise it is its own only entry, with an empty name.
    pub fn has_names(self) -> bool {
        !matches!(
            self,
            Self::Retransmit | Self::Portal | Self::Alerts | Self::Algorithms
        )
    }

    /// The entries of this table with their names, in order.
    pub(crate) fn entries(self, policy: &Policy) -> Vec<(&str, Entry<'_>)> {
        macro_rules! named {
            ($all:expr, $variant:ident) => {
                $all.iter().map(|it| (&it.name[..], Entry::$variant(it)))
            };
        }
        // No document has the former authorities, or says who owns an entry.
        let Policy {
            connections,
            secrets,
            ppks,
            private_keys,
            acme,
            authorities,
            former_authorities: _,
            managed: _,
            alerts,
            algorithms,
            pools,
            interfaces,
            retransmit,
            radius,
            gateways,
            users,
            access:
                AccessPolicy {
                    rules,
                    quotas,
                    portal,
                    providers,
                },
        } = policy;
        match self {
            Self::Retransmit => vec![("", Entry::Retransmit(*retransmit))],
            Self::Gateways => named!(gateways, Gateway).collect(),
            Self::Interfaces => named!(interfaces, Interface).collect(),
            Self::Pools => named!(pools, Pool).collect(),
            Self::Secrets => named!(secrets, SharedSecret)
                .chain(named!(private_keys, PrivateKey))
                .collect(),
            Self::Ppks => named!(ppks, Ppk).collect(),
            Self::Radius => named!(radius, Radius).collect(),
            Self::Authorities => authorities
                .chunk_by(|a, b| a.name == b.name)
                .map(|same| (&same[0].name[..], Entry::Authority(same)))
                .collect(),
            Self::Acme => named!(acme, Acme).collect(),
            Self::Users => users
                .iter()
                .map(|(name, user)| (&name[..], Entry::User(name, user)))
                .collect(),
            Self::Connections => named!(connections, Connection).collect(),
            Self::Oidc => named!(providers, Provider).collect(),
            Self::Access => named!(rules, Rule).collect(),
            Self::Quotas => named!(quotas, Quota).collect(),
            Self::Alerts => vec![("", Entry::Alerts(alerts))],
            Self::Algorithms => vec![("", Entry::Algorithms(*algorithms))],
            Self::Portal => vec![("", Entry::Portal(portal.as_ref()))],
        }
    }

    /// The entries of this table in two policies, without most of those that are the same in both,
    /// and whether entries that are left out have another order.
    pub(crate) fn differing<'p>(
        self,
        before: &'p Policy,
        after: &'p Policy,
    ) -> ([Vec<(&'p str, Entry<'p>)>; 2], bool) {
        let versions = [(before, after), (after, before)];
        match self {
            Self::Connections => {
                let found = before.connections.difference(&after.connections);
                let entry = |c: &'p Connection| (&c.name[..], Entry::Connection(c));
                let entries =
                    [found.old, found.new].map(|all| all.into_iter().map(entry).collect());
                (entries, found.is_reordered)
            }
            Self::Secrets => {
                let found = before.secrets.difference(&after.secrets);
                let entries = [(before, found.old), (after, found.new)].map(|(policy, shared)| {
                    let shared = shared
                        .into_iter()
                        .map(|s| (&s.name[..], Entry::SharedSecret(s)));
                    let private = policy.private_keys.iter();
                    shared
                        .chain(private.map(|k| (&k.name[..], Entry::PrivateKey(k))))
                        .collect()
                });
                (entries, found.is_reordered)
            }
            Self::Users => {
                let entry = |(name, user): (&'p String, _)| (&name[..], Entry::User(name, user));
                let differing = |(own, other): (&'p Policy, &'p Policy)| {
                    own.users.difference(&other.users).map(entry).collect()
                };
                (versions.map(differing), false)
            }
            _ => (versions.map(|(policy, _)| self.entries(policy)), false),
        }
    }

    /// The entries of this table as a file has them, in order: all, or `only` the one of this name.
    /// Secrets and the contents of files are replaced by `stored:` references.
    pub fn export(
        self,
        policy: &Policy,
        only: Option<&str>,
        defaults: Defaults,
    ) -> Vec<(String, toml::Table)> {
        let names = self.names(policy);
        let wanted = (0..names.len()).filter(|at| only.is_none_or(|only| only == names[*at]));
        self.export_at(policy, &Vec::from_iter(wanted), defaults)
    }

    /// The names of this table's entries, in the order of the policy.
    pub fn names(self, policy: &Policy) -> Vec<&str> {
        let entries = self.entries(policy).into_iter();
        entries.map(|(name, _)| name).collect()
    }

    /// Like [`PolicyTable::export`], for the entries at these ascending positions among the
    /// [names](PolicyTable::names).
    pub fn export_at(
        self,
        policy: &Policy,
        positions: &[usize],
        defaults: Defaults,
    ) -> Vec<(String, toml::Table)> {
        let mut exporter = Exporter::new(policy, defaults);
        let entries = self.entries(policy).into_iter().enumerate();
        let wanted = entries.filter(|(at, _)| positions.binary_search(at).is_ok());
        wanted
            .map(|(_, (name, entry))| (name.to_owned(), exporter.entry(entry)))
            .collect()
    }

    /// Whether this table has the same entry under a name in both policies, or none in both.
    pub fn is_unchanged(self, name: &str, before: &Policy, after: &Policy) -> bool {
        self.entry(before, name) == self.entry(after, name)
    }

    pub(crate) fn entry<'p>(self, policy: &'p Policy, name: &str) -> Option<Entry<'p>> {
        match self {
            Self::Connections => policy.connection(name).map(Entry::Connection),
            Self::Secrets => {
                let shared = policy.secrets.get(name).map(Entry::SharedSecret);
                shared.or_else(|| policy.private_key(name).map(Entry::PrivateKey))
            }
            Self::Users => {
                let (found, user) = policy.users.get_key_value(name)?;
                Some(Entry::User(found, user))
            }
            _ => {
                let mut all = self.entries(policy).into_iter();
                all.find(|(own, _)| *own == name).map(|(_, entry)| entry)
            }
        }
    }
}

/// The settings of a connection as a file has them. See [`PolicyTable::export`].
pub fn export_connection(
    policy: &Policy,
    connection: &Connection,
    defaults: Defaults,
) -> toml::Table {
    Exporter::new(policy, defaults).entry(Entry::Connection(connection))
}

impl Exporter<'_> {
    /// The settings of an entry.
    pub(crate) fn entry(&mut self, entry: Entry<'_>) -> toml::Table {
        let defaults = self.defaults;
        let written = match entry {
            Entry::Retransmit(policy) => Self::retransmit(policy).write(defaults),
            Entry::Gateway(gateway) => Self::gateway(gateway).write(defaults),
            Entry::Interface(interface) => Self::interface(interface).write(defaults),
            Entry::Pool(pool) => self.pool(pool).write(defaults),
            Entry::SharedSecret(secret) => self.shared_secret(secret).write(defaults),
            Entry::PrivateKey(key) => self.private_key(key).write(defaults),
            Entry::Ppk(ppk) => self.ppk(ppk).write(defaults),
            Entry::Radius(group) => self.radius_group(group).write(defaults),
            Entry::Authority(authorities) => self.authority(authorities).write(defaults),
            Entry::Acme(wanted) => self.acme(wanted).write(defaults),
            Entry::User(name, user) => self.user(name, user).write(defaults),
            Entry::Connection(connection) => self.connection(connection).write(defaults),
            Entry::Provider(provider) => self.provider(provider).write(defaults),
            Entry::Rule(rule) => Self::access_rule(rule).write(defaults),
            Entry::Quota(quota) => Self::quota(quota).write(defaults),
            Entry::Alerts(alerts) => self.alerts(alerts).write(defaults),
            Entry::Algorithms(profile) => Self::algorithms(profile).write(defaults),
            Entry::Portal(portal) => portal.map(Self::portal).write(defaults),
        };
        match written {
            Some(toml::Value::Table(settings)) => settings,
            _ => toml::Table::new(),
        }
    }

    /// The whole policy as a document, which has every table.
    pub(crate) fn document(&mut self) -> toml::Table {
        let policy = self.policy;
        let mut document = toml::Table::new();
        for &table in PolicyTable::ALL {
            table.add_to(&mut document, "", None);
            for (name, entry) in table.entries(policy) {
                table.add_to(&mut document, name, Some(self.entry(entry)));
            }
        }
        document
    }
}

impl PolicyTable {
    /// Puts this table into a document, and into it an entry if there are `settings`.
    pub fn add_to(self, document: &mut toml::Table, name: &str, settings: Option<toml::Table>) {
        let own = document
            .entry(self.key())
            .or_insert(toml::Table::new().into());
        match (own, settings) {
            (toml::Value::Table(own), Some(settings)) if self.has_names() => {
                own.insert(name.to_owned(), settings.into());
            }
            (own, Some(settings)) => *own = settings.into(),
            (_, None) => {}
        }
    }
}

/// The tables of the policy that a document has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresentTables(BTreeSet<PolicyTable>);

impl PresentTables {
    /// Every table, for a policy that replaces the current one as a whole.
    pub fn all() -> Self {
        Self::matching(|_| true)
    }

    /// These tables.
    pub fn of(tables: &[PolicyTable]) -> Self {
        Self(tables.iter().copied().collect())
    }

    /// The tables whose names in a file satisfy a condition.
    pub(crate) fn matching(is_present: impl Fn(&str) -> bool) -> Self {
        let all = PolicyTable::ALL.iter().copied();
        Self(all.filter(|table| is_present(table.key())).collect())
    }

    pub(crate) fn contains(&self, table: PolicyTable) -> bool {
        self.0.contains(&table)
    }

    /// Merges a document into the current policy, whose revocations and owners stay.
    pub fn merge(&self, given: &Policy, present: &Policy) -> Policy {
        let source = |table| if self.contains(table) { given } else { present };
        let mut merged = Policy {
            retransmit: source(PolicyTable::Retransmit).retransmit,
            gateways: source(PolicyTable::Gateways).gateways.clone(),
            interfaces: source(PolicyTable::Interfaces).interfaces.clone(),
            pools: source(PolicyTable::Pools).pools.clone(),
            secrets: source(PolicyTable::Secrets).secrets.clone(),
            private_keys: source(PolicyTable::Secrets).private_keys.clone(),
            ppks: source(PolicyTable::Ppks).ppks.clone(),
            radius: source(PolicyTable::Radius).radius.clone(),
            authorities: source(PolicyTable::Authorities).authorities.clone(),
            former_authorities: Vec::new(),
            managed: present.managed.clone(),
            alerts: source(PolicyTable::Alerts).alerts.clone(),
            algorithms: source(PolicyTable::Algorithms).algorithms,
            acme: source(PolicyTable::Acme).acme.clone(),
            users: source(PolicyTable::Users).users.clone(),
            connections: source(PolicyTable::Connections).connections.clone(),
            access: AccessPolicy {
                rules: source(PolicyTable::Access).access.rules.clone(),
                quotas: source(PolicyTable::Quotas).access.quotas.clone(),
                portal: source(PolicyTable::Portal).access.portal.clone(),
                providers: source(PolicyTable::Oidc).access.providers.clone(),
            },
        };
        ppk::align_connections(&mut merged);
        radius::name_only_group(&mut merged);
        algorithms::narrow_connections(&mut merged, source(PolicyTable::Connections).algorithms);
        merged.keep_revocations(present);
        merged
    }
}

/// A new policy in which the entries that `is_kept` selects are those of the `present` one.
pub fn keep_entries(
    new: &Policy,
    present: &Policy,
    is_kept: impl Fn(PolicyTable, &str) -> bool,
) -> Policy {
    let profile = match is_kept(PolicyTable::Algorithms, "") {
        true => present.algorithms,
        false => new.algorithms,
    };
    // The connections of each side are narrowed to that side's profile so far.
    let [mut merged, kept] = [new, present].map(|policy| {
        let mut policy = policy.clone();
        let former = std::mem::replace(&mut policy.algorithms, profile);
        algorithms::narrow_connections(&mut policy, former);
        policy
    });
    merged.take_entries(&kept, |table, name| {
        let mut all = PolicyTable::ALL.iter();
        all.any(|own| own.key() == table && is_kept(*own, name))
    });
    PresentTables::all().merge(&merged, present)
}

#[cfg(test)]
mod tests {
    use crate::parse;
    use evergate_ike::policy::Policy;
    use std::path::Path;

    /// The policy after each of these documents was applied.
    fn after(texts: &[&str]) -> Policy {
        texts.iter().fold(Policy::default(), |present, text| {
            let config = parse(text, Path::new(".")).unwrap();
            config.present_tables.merge(&config.policy, &present)
        })
    }

    #[test]
    fn what_a_file_does_not_say_stays() {
        let all = "[gateways.east]\nouter = ['192.0.2.2/24']\n[connections.a.children.x]\nlocal_ts = ['10.1.0.0/16']\n\
                   [secrets.s]\nsecret = 'k'\n[pools.p]\naddrs = '10.9.0.4-10.9.0.7'\n[retransmit]\ntries = 3";
        let before = after(&[all]);
        assert_eq!(after(&[all, "[member]\nname = 'm'"]), before);
        let other = after(&[all, "[secrets.t]\nsecret = 'l'"]);
        assert_eq!(other.secrets[0].name, "t");
        assert_eq!(
            (&other.gateways, &other.connections),
            (&before.gateways, &before.connections)
        );
        assert_eq!(
            (&other.pools, other.retransmit),
            (&before.pools, before.retransmit)
        );
    }

    #[test]
    fn tables_of_separate_documents_mean_what_they_mean_in_one() {
        let connections = "[connections.a]\nremote.auth = 'eap-radius'\n";
        let others =
            "[ppks.k]\nids = ['k']\nsecret = 'k'\n[radius.r]\nservers = ['::1']\nsecret = 'k'";
        let whole = after(&[&format!("{connections}{others}")]);
        assert_eq!(after(&[connections, others]), whole);
        assert_eq!(after(&[others, connections]), whole);
    }

    #[test]
    fn an_empty_table_says_that_there_is_to_be_nothing() {
        let two = "[secrets.s]\nsecret = 'k'\n[pools.p]\naddrs = '10.9.0.4-10.9.0.7'";
        let left = after(&[two, "[pools]"]);
        assert!(left.pools.is_empty() && left.secrets.len() == 1);
    }
}
