//! The settings of a member's file that a new member gets (invariant 17).

use serde::Deserialize;
use toml::{
    Table, Value,
    de::{DeTable, ValueDeserializer},
};

/// The keys that say how the cluster behaves, and name no file, device or address of one host. No
/// key stands for the whole table.
const INHERITED: [(&str, &[&str]); 5] = [
    (
        "cluster",
        &[
            "lease",
            "renew",
            "heartbeat",
            "election_min",
            "election_max",
            "realtime",
            "without_quorum",
            "holdover_time",
            "rebalance",
            "conntrack_sync",
            "warm_standby",
        ],
    ),
    (
        "member",
        &[
            "ike_port",
            "nat_port",
            "listen_tcp",
            "tcp_port",
            "hooks",
            "hook_dirs",
            "inner_probes",
            "uplink_check",
        ],
    ),
    (
        "dataplane",
        &[
            "kind",
            "tun",
            "mtu",
            "mark",
            "route_table",
            "keep_closed",
            "masquerade",
            "management_from",
            "management_ports",
            "allow_link_local",
        ],
    ),
    (
        "telemetry",
        &[
            "traffic_per_sa",
            "traffic_per_identity",
            "traffic_limit",
            "otlp",
            "handshake_traces_per_second",
        ],
    ),
    ("limits", &[]),
];

/// The settings of a file, as a new member needs them.
#[derive(Clone, Debug, Default)]
pub struct InheritedSettings {
    /// The tables with the keys that the new member gets.
    pub tables: Table,
    /// The other keys, of which the operator must decide, such as `telemetry.metrics`. Those that
    /// `evergate join` sets itself are not among them.
    pub left_out: Vec<String>,
}

impl InheritedSettings {
    /// Selects from a member's parsed document, which other files may have been merged into.
    pub(crate) fn of(document: &DeTable<'_>, has_includes: bool) -> Self {
        let mut settings = Self::default();
        for (name, keys) in INHERITED {
            let table = document.get(name).cloned().map(ValueDeserializer::from);
            let Some(Ok(table)) = table.map(Table::deserialize) else {
                continue;
            };
            let is_inherited =
                |(key, _): &(String, Value)| keys.is_empty() || keys.contains(&key.as_str());
            let (inherited, own): (Table, Table) = table.into_iter().partition(is_inherited);
            if !inherited.is_empty() {
                settings.tables.insert(name.to_owned(), inherited.into());
            }
            let own = own.keys().filter(|key| name != "cluster" && *key != "name");
            settings
                .left_out
                .extend(own.map(|key| format!("{name}.{key}")));
        }
        let whole = [
            ("admin", document.contains_key("admin")),
            ("include", has_includes),
        ];
        let present = whole.into_iter().filter(|(_, is_present)| *is_present);
        settings
            .left_out
            .extend(present.map(|(key, _)| key.to_owned()));
        settings
    }

    /// The settings for an arbiter, which uses only `[cluster]`.
    #[must_use]
    pub fn for_arbiter(mut self) -> Self {
        self.tables.retain(|name, _| name == "cluster");
        self.left_out.clear();
        self
    }

    /// The inherited values in TOML, by keys such as `dataplane.mtu`.
    pub fn values(&self) -> impl Iterator<Item = (String, String)> {
        self.tables.iter().flat_map(|(name, table)| {
            let entries = table.as_table().into_iter().flatten();
            entries.map(move |(key, value)| (format!("{name}.{key}"), value.to_string()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use toml::toml;

    #[test]
    fn a_new_member_gets_the_behaviour_and_no_address_or_secret() {
        let file = toml! {
            member = { name = "m1", zone = "a", listen_tcp = true }
            cluster = { listen = "10.0.0.1:4510", lease = "2s" }
            limits = { half_open = 9 }
            admin = { listen = "10.0.0.1:4512" }
            secrets = { site = { secret = "a secret" } }
        };
        let text = file.to_string();
        let member = InheritedSettings::of(DeTable::parse(&text).unwrap().get_ref(), true);
        let expected = toml! {
            cluster = { lease = "2s" }
            member = { listen_tcp = true }
            limits = { half_open = 9 }
        };
        assert_eq!(member.tables, expected);
        assert_eq!(member.left_out, ["member.zone", "admin", "include"]);
        let arbiter = member.for_arbiter();
        assert_eq!(arbiter.tables, toml! { cluster = { lease = "2s" } });
        assert!(arbiter.left_out.is_empty());
    }
}
