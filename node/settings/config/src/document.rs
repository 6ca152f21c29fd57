//! A whole document: its tables, and the order in which they are validated.

use crate::{
    PolicyTable, PresentTables, Problem, Severity, TableLocations,
    inherited::InheritedSettings,
    problem,
    schema::{Named, Shape, TableSchema, table},
    sources::INCLUDE,
    tables::{
        access::{AccessTable, QuotaTable},
        acme::AcmeTable,
        admin::{AdminConfig, AdminTable},
        alerts::AlertsTable,
        algorithms::AlgorithmsTable,
        authentication::KnownCredentials,
        authority::AuthorityTable,
        cluster::{ClusterConfig, ClusterTable, RealtimeSetting},
        connection::ConnectionTable,
        dataplane::DataplaneTable,
        gateway::GatewayTable,
        interface::InterfaceTable,
        limits::LimitsTable,
        member::MemberTable,
        oidc::OidcTable,
        pool::PoolTable,
        portal::PortalTable,
        ppk::PpkTable,
        radius::{self, RadiusTable},
        retransmit::RetransmitTable,
        secret::SecretTable,
        telemetry::TelemetryTable,
        user::UserTable,
    },
    templates::{INHERIT, TEMPLATES},
    validator::Validator,
};
use evergate_ike::policy::{AccessPolicy, Policy, groups_in};
use std::{path::PathBuf, time::Duration};
use toml::{Spanned, toml};

table! {
    /// A configuration file.
    pub(crate) struct ConfigFile {
        /// This member's name, paths and ports.
        member: Option<Spanned<MemberTable>>,
        /// The other members, and the timers of leases and elections.
        cluster: Option<Spanned<ClusterTable>>,
        /// The administration API over TLS.
        admin: Option<Spanned<AdminTable>>,
        /// Packet processing.
        dataplane: Option<Spanned<DataplaneTable>>,
        /// Limits on load from unauthenticated peers.
        limits: LimitsTable,
        /// Metrics and traces.
        telemetry: Option<Spanned<TelemetryTable>>,
        /// The delivery of alerts.
        alerts: Option<Spanned<AlertsTable>>,
        /// The algorithms that all connections may use.
        algorithms: Option<AlgorithmsTable>,
        /// The retransmission of requests.
        retransmit: Option<Spanned<RetransmitTable>>,
        /// Virtual gateways, by name.
        gateways: Named<Spanned<GatewayTable>>,
        /// Connections, by name, in the order in which they are tried.
        connections: Named<ConnectionTable>,
        /// The devices of route-based tunnels, by name.
        interfaces: Named<InterfaceTable>,
        /// Pre-shared keys and private keys, by name.
        secrets: Named<Spanned<SecretTable>>,
        /// People who log in by EAP, by name.
        users: Named<UserTable>,
        /// Post-quantum pre-shared keys, by name.
        ppks: Named<Spanned<PpkTable>>,
        /// Groups of RADIUS servers, by name.
        radius: Named<RadiusTable>,
        /// Certification authorities, by name.
        authorities: Named<AuthorityTable>,
        /// Certificates that the cluster orders by ACME, by name.
        acme: Named<AcmeTable>,
        /// Pools of virtual addresses, by name.
        pools: Named<PoolTable>,
        /// Access rules, by name.
        access: Named<AccessTable>,
        /// Limits on the traffic of users, by name.
        quotas: Named<QuotaTable>,
        /// The portal at which people sign in and add their devices.
        portal: Option<Spanned<PortalTable>>,
        /// OpenID providers, by name.
        oidc: Named<OidcTable>,
    }
}

/// The schema of a configuration file, after its includes and templates are resolved.
pub fn file_schema() -> &'static TableSchema {
    ConfigFile::schema()
}

/// The JSON Schema of a configuration file, for editors. Serialise the result as JSON.
pub fn json_schema() -> toml::Table {
    let names = toml! {
        anyOf = [{ type = "string" }, { type = "array", items = { type = "string" } }]
    };
    let mut schema = toml! {
        "$schema" = "http://json-schema.org/draft-07/schema#"
        title = "Evergate configuration"
    };
    schema.extend(file_schema().json_schema());
    let mut schema = toml::Value::Table(schema);
    let keys = &mut schema["properties"];
    let add = |keys: &mut toml::Value, name: &str, value: toml::Table| {
        if let Some(keys) = keys.as_table_mut() {
            keys.insert(name.to_owned(), value.into());
        }
    };
    let connection = &mut keys["connections"]["additionalProperties"]["properties"];
    add(connection, INHERIT, names.clone());
    add(
        &mut connection["children"]["additionalProperties"]["properties"],
        INHERIT,
        names.clone(),
    );
    add(keys, INCLUDE, names);
    add(keys, TEMPLATES, toml!(type = "object"));
    schema.as_table().cloned().unwrap_or_default()
}

impl PolicyTable {
    /// The type of one entry of this table.
    pub fn entry_shape(self) -> &'static Shape {
        let key = file_schema().key(self.key());
        match &key.expect("every table of the policy is declared").shape {
            Shape::Map(entry) => entry,
            single => single,
        }
    }
}

/// A configuration that is free of errors.
#[derive(Clone, Debug)]
pub struct Config {
    /// The file that it was read from, if any.
    pub file: Option<PathBuf>,
    /// The state of that file, and of the others that were read.
    pub stamps: crate::FileStamps,
    /// The files that it includes, and those with secrets or private keys that it names.
    pub private_files: Vec<PathBuf>,
    /// This member's settings; absent in a policy-only file.
    pub member: Option<MemberTable>,
    /// The other members; absent where there are none.
    pub cluster: Option<ClusterConfig>,
    /// The administration API over TCP; absent if there is only the socket.
    pub admin: Option<AdminConfig>,
    /// The data plane's settings.
    pub dataplane: DataplaneTable,
    /// Limits on load from unauthenticated peers.
    pub limits: LimitsTable,
    /// Metrics and traces.
    pub telemetry: TelemetryTable,
    /// The settings that all members should agree in.
    pub inherited: InheritedSettings,
    /// The replicated policy.
    pub policy: Policy,
    /// The policy tables present in the file.
    pub present_tables: PresentTables,
    /// Settings that are valid but probably unintended, judging by the document alone.
    pub warnings: Vec<Problem>,
    /// The settings that can be read in two ways. They are among the warnings too.
    pub ambiguities: Vec<crate::Ambiguity>,
    /// The interfaces without the key `exclusive`; see [`Self::keep_former_defaults`].
    pub unstated_exclusive: Vec<String>,
    /// The RADIUS groups without the key `methods`; see [`Self::keep_former_defaults`].
    pub unstated_methods: Vec<String>,
    /// The number of `stored:` references in the document.
    pub reference_count: usize,
    /// Source locations of the document's tables.
    pub locations: TableLocations,
}

impl Config {
    /// Leaves keys that this document does not name as the `present` policy has them, where that is
    /// a former default on which peers may depend.
    pub fn keep_former_defaults(&self, policy: &mut Policy, present: &Policy) {
        self.keep_exclusive(policy, present);
        self.keep_relayed_methods(policy, present);
    }

    /// Whether this member only votes.
    pub fn is_arbiter(&self) -> bool {
        let both = self.member.as_ref().zip(self.cluster.as_ref());
        both.is_some_and(|(member, cluster)| cluster.arbiters.contains(&member.name))
    }

    /// The longest time for which tunnels go on while nothing can be committed. A standalone
    /// member misses no decision of others, and has no limit.
    pub fn holdover(&self) -> Duration {
        self.cluster.as_ref().map_or(Duration::MAX, |c| c.holdover)
    }

    /// The setting of `realtime`. A standalone member has no leases to keep.
    pub fn realtime(&self) -> RealtimeSetting {
        self.cluster
            .as_ref()
            .map(|c| c.realtime)
            .unwrap_or_default()
    }
}

impl Validator<'_> {
    /// Turns a document into a configuration.
    pub(crate) fn document(
        mut self,
        file: ConfigFile,
        present_tables: PresentTables,
    ) -> Result<Config, Vec<Problem>> {
        self.check_local_tables(&file);
        let member = file.member.as_ref();
        let gateways = self.gateways(file.gateways);
        let cluster = self.cluster(file.cluster, member, &gateways);
        let admin = self.admin(file.admin, cluster.as_ref());
        let pools = self.pools(file.pools, &gateways);
        let (secrets, private_keys) = self.secrets(file.secrets);
        let authorities = self.authorities(file.authorities, !gateways.is_empty());
        let acme = self.acme(file.acme);
        let ppks = self.ppks(file.ppks);
        let groups = file.users.0.iter();
        let groups = Vec::from_iter(groups.map(|(name, u)| (name.clone(), u.groups.clone())));
        let portal_at = file.portal.as_ref().map(Spanned::span).unwrap_or_default();
        let users = self.users(file.users, &pools);
        let known = KnownCredentials {
            keys: &private_keys,
            ppks: &ppks,
            authorities: &authorities,
            acme: &acme,
        };
        let radius = file.radius.0.into_iter();
        let radius = radius
            .map(|(name, table)| self.radius_group(&name, table, &known))
            .collect();
        let interfaces = self.interfaces(file.interfaces);
        let retransmit = file.retransmit.map(|t| self.retransmit(&t));
        let connections = file.connections.0.into_iter();
        let connections = connections.map(|(name, c)| self.connection(&name, c, &pools, &known));
        let mut policy = Policy {
            connections: connections.collect(),
            secrets: secrets.into(),
            radius,
            ppks,
            private_keys,
            acme,
            authorities,
            pools,
            interfaces,
            retransmit: retransmit.unwrap_or_default(),
            alerts: file.alerts.map(|t| self.alerts(t)).unwrap_or_default(),
            gateways,
            users: users.into_iter().collect(),
            access: AccessPolicy {
                rules: self.access_rules(file.access).into(),
                quotas: self.quotas(file.quotas),
                portal: file.portal.and_then(|table| self.portal(table)),
                providers: self.providers(file.oidc),
            },
            ..Policy::default()
        };
        radius::name_only_group(&mut policy);
        self.algorithms(file.algorithms, &mut policy);
        if let Some(dataplane) = &file.dataplane {
            self.fast_path(dataplane, &policy, cluster.as_ref());
        }
        // A faulty connection may be the one that names a group, or that the portal needs.
        if !self.has_errors() && !self.lacks_stored_values() {
            self.check_portal(portal_at, &policy, &present_tables);
            self.check_users(&groups, &policy, &present_tables);
        }
        problem::in_order(&mut self.problems);
        if self.has_errors() {
            return Err(self.problems);
        }
        let locate = |(table, at)| (table, self.map.place(at));
        Ok(Config {
            file: None,
            stamps: crate::FileStamps::default(),
            private_files: self.private_files,
            member: file.member.map(Spanned::into_inner),
            cluster,
            admin,
            dataplane: file.dataplane.map(Spanned::into_inner).unwrap_or_default(),
            limits: file.limits,
            telemetry: file.telemetry.map(Spanned::into_inner).unwrap_or_default(),
            inherited: InheritedSettings::default(),
            policy,
            present_tables,
            warnings: self.problems,
            ambiguities: self.ambiguities,
            unstated_exclusive: self.unstated_exclusive,
            unstated_methods: self.unstated_methods,
            reference_count: self.reference_count,
            locations: TableLocations(self.names.into_iter().map(locate).collect()),
        })
    }

    /// Checks the tables of the process that depend on nothing in the policy.
    fn check_local_tables(&mut self, file: &ConfigFile) {
        let member = file.member.as_ref();
        if let Some(member) = member {
            self.member(member);
        }
        if let Some(dataplane) = &file.dataplane {
            self.dataplane(dataplane, member.map(Spanned::get_ref));
        }
        if let Some(telemetry) = &file.telemetry {
            self.telemetry(telemetry);
        }
    }

    /// Checks the groups of each user against those that the policy names.
    fn check_users(
        &mut self,
        users: &[(Spanned<String>, Vec<String>)],
        policy: &Policy,
        has: &PresentTables,
    ) {
        if !has.contains(PolicyTable::Connections) {
            return;
        }
        let known = groups_in(&policy.connections, &policy.pools, &policy.access);
        for (user, groups) in users {
            self.check_groups(user, groups, &known);
        }
    }

    fn has_errors(&self) -> bool {
        self.problems.iter().any(|p| p.severity == Severity::Error)
    }
}
