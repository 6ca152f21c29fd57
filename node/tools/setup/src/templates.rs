//! The configurations that the commands write. They have no connections: those are replicated.

use super::{files::MEMBERS, paths::Paths};
use evergate_ike::policy::DEFAULT_GATEWAY;
use ipnet::IpNet;
use toml::Table;

/// The files in [`CLUSTER`](super::files::CLUSTER), beside those of `evergate pki init`.
pub(super) const OWN_KEY: &str = "member.key";
pub(super) const ARBITER_CERTIFICATE: &str = "arbiter.pem";
pub(super) const JOIN_TOKEN: &str = "join-token";

/// The lines around the settings that are removed once the member has started.
pub(super) const FIRST_START: [&str; 2] = [
    "\n# Only the first start reads these settings. They can be deleted afterwards.\n",
    "# End of the settings for the first start.\n",
];

fn list(items: &[impl ToString]) -> toml::Value {
    Vec::from_iter(items.iter().map(ToString::to_string)).into()
}

/// The beginning of every file.
pub(super) fn member(name: &str) -> String {
    format!(
        "# The settings of this host. `evergate ctl` changes connections, users and pools, and\n\
         # `evergate ctl config show` prints them. Do not add such tables here: on a standalone\n\
         # member they would replace those of `evergate ctl`.\n\n\
         [member]\nname = \"{name}\"\n"
    )
}

/// The line of `[member]` that names these probes, if there are any.
pub(super) fn inner_probes(probes: &[impl ToString]) -> String {
    match probes.is_empty() {
        true => String::new(),
        false => format!("inner_probes = {}\n", list(probes)),
    }
}

fn cluster(paths: Paths, is_arbiter: bool, has_crl: bool) -> String {
    let role = match is_arbiter {
        true => format!("arbiter = true\ncert = \"cluster/{ARBITER_CERTIFICATE}\""),
        false => format!(
            "ca_key = \"cluster/ca.key\"\ncert = \"{}/member.pem\"",
            super::files::STATE
        ),
    };
    let crl = if has_crl {
        "crl = \"cluster/ca.crl\"\n"
    } else {
        ""
    };
    let listen = list(&paths.all());
    let second = paths
        .second
        .map(|at| format!("members_only = [\"{at}\"]\n"));
    let second = second.unwrap_or_default();
    format!(
        "\n[cluster]\nlisten = {listen}\n{second}ca = \"cluster/ca.pem\"\n{crl}{role}\n\
         key = \"cluster/{OWN_KEY}\"\nmembers_file = \"{MEMBERS}\"\n"
    )
}

/// The tables with which a member founds a cluster.
pub(super) fn founder(paths: Paths, outer: &[IpNet], inner: &[IpNet], is_shared: bool) -> String {
    let gateway = format!(
        "[gateways.{DEFAULT_GATEWAY}]\nouter = {}\ninner = {}\nshared = {is_shared}\n",
        list(outer),
        list(inner)
    );
    cluster(paths, false, true) + &FIRST_START.join(&gateway)
}

/// What follows [`member`] for a member that joins, with the settings that it has inherited.
pub(super) fn joiner(
    paths: Paths,
    mut inherited: Table,
    is_arbiter: bool,
    has_crl: bool,
) -> String {
    let [of_member, of_cluster] = ["member", "cluster"].map(|name| match inherited.remove(name) {
        Some(toml::Value::Table(keys)) => keys,
        _ => Table::new(),
    });
    let own = cluster(paths, is_arbiter, has_crl);
    let token = FIRST_START.join(&format!("join_token_file = \"cluster/{JOIN_TOKEN}\"\n"));
    format!("{of_member}{own}{of_cluster}{token}\n{inherited}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_configuration_is_valid_and_has_no_warning() {
        let paths = Paths {
            first: "[2001:db8::11]:4510".parse().unwrap(),
            second: "192.0.2.11:4510".parse().ok(),
        };
        let outer = ["192.0.2.2/24".parse().unwrap()];
        let inherited = "member.listen_tcp = true\ncluster.lease = '2s'\ndataplane.mtu = 1300";
        for rest in [
            String::new(),
            inner_probes(&["10.0.0.1"]) + &founder(paths, &outer, &[], false),
            joiner(paths, inherited.parse().unwrap(), false, true),
            joiner(paths, Table::new(), true, false),
        ] {
            let config = evergate_config::parse(&(member("m1") + &rest), "/nowhere".as_ref());
            assert!(config.unwrap().warnings.is_empty(), "{rest}");
        }
    }
}
