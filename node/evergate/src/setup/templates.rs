//! The configurations that the commands write. They have no connections: those are replicated.

use super::paths::Paths;
use evergate_ike::policy::DEFAULT_GATEWAY;
use ipnet::IpNet;

/// The files in [`CLUSTER`](super::files::CLUSTER), beside those of `evergate pki init`.
pub(super) const OWN_KEY: &str = "member.key";
pub(super) const ARBITER_CERTIFICATE: &str = "arbiter.pem";
pub(super) const JOIN_TOKEN: &str = "join-token";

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
         key = \"cluster/{OWN_KEY}\"\n"
    )
}

/// The tables with which a member founds a cluster.
pub(super) fn founder(name: &str, paths: Paths, outer: &[IpNet], inner: &[IpNet]) -> String {
    format!(
        "{}members = [{{ name = \"{name}\", address = {} }}]\n\n\
         # Read at the first start only; `evergate ctl set gateway` changes it later.\n\
         [gateways.{DEFAULT_GATEWAY}]\nouter = {}\ninner = {}\n",
        cluster(paths, false, true),
        list(&paths.all()),
        list(outer),
        list(inner)
    )
}

/// The table with which a member joins the members at these addresses.
pub(super) fn joiner(paths: Paths, members: &[String], is_arbiter: bool, has_crl: bool) -> String {
    format!(
        "{}join = {}\njoin_token_file = \"cluster/{JOIN_TOKEN}\"\n",
        cluster(paths, is_arbiter, has_crl),
        list(members)
    )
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
        let (outer, members) = (
            ["192.0.2.2/24".parse().unwrap()],
            ["192.0.2.11:4510".into()],
        );
        for rest in [
            String::new(),
            inner_probes(&["10.0.0.1"]) + &founder("m1", paths, &outer, &[]),
            joiner(paths, &members, false, true),
            joiner(paths, &members, true, false),
        ] {
            let config = evergate_config::parse(&(member("m1") + &rest), "/nowhere".as_ref());
            assert!(config.unwrap().warnings.is_empty(), "{rest}");
        }
    }
}
