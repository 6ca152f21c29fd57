//! The settings of a member's file that a new member gets (invariant 17).

use crate::schema::unplaced;
use serde::Deserialize;
use std::collections::BTreeMap;
use toml::{
    Table, Value,
    de::{DeTable, Deserializer},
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
#[derive(Debug, Default)]
pub struct InheritedSettings {
    /// The tables with the keys that the new member gets.
    pub tables: Table,
    /// The other keys, of which the operator must decide, such as `telemetry.metrics`. Those that
    /// `evergate join` sets itself are not among them.
    pub left_out: Vec<String>,
}

impl InheritedSettings {
    /// Selects from a member's file. An arbiter uses only `[cluster]`.
    pub fn of(mut file: Table, is_for_arbiter: bool) -> Self {
        let mut settings = Self::default();
        for (name, keys) in INHERITED {
            let Some(Value::Table(table)) = file
                .remove(name)
                .filter(|_| name == "cluster" || !is_for_arbiter)
            else {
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
        let whole = ["admin", "include"]
            .into_iter()
            .filter(|key| !is_for_arbiter && file.contains_key(*key));
        settings.left_out.extend(whole.map(str::to_owned));
        settings
    }

    /// The [values](Self::values) of a parsed document.
    pub(crate) fn values_in(document: &DeTable<'_>) -> BTreeMap<String, String> {
        let tables = INHERITED
            .iter()
            .filter_map(|(name, _)| document.get_key_value(*name));
        let tables = tables
            .map(|(name, table)| (name.clone(), table.clone()))
            .collect();
        let file = Table::deserialize(Deserializer::from(unplaced::<DeTable<'_>>(tables)));
        Self::of(file.unwrap_or_default(), false).values().collect()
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
        let member = InheritedSettings::of(file.clone(), false);
        let expected = toml! {
            cluster = { lease = "2s" }
            member = { listen_tcp = true }
            limits = { half_open = 9 }
        };
        assert_eq!(member.tables, expected);
        assert_eq!(member.left_out, ["member.zone", "admin"]);
        let arbiter = InheritedSettings::of(file, true);
        assert_eq!(arbiter.tables, toml! { cluster = { lease = "2s" } });
        assert!(arbiter.left_out.is_empty());
    }
}
