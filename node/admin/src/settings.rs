//! The settings of a policy's items as text, for lists and for differences. Each is named here, so
//! a secret cannot get in by being added to the policy.

use crate::certificates;
use evergate_ike::policy::{
    ChildConfig, Connection, EapServer, LocalAuth, Policy, Pool, RemoteAuth,
};
use evergate_proto::admin::SettingChange;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

/// Values by the name of their setting.
pub(crate) type Settings = BTreeMap<String, String>;

/// Flags, numbers, durations and keywords, by the names of their fields.
macro_rules! plain {
    ($item:expr; $($field:ident)*) => {
        [$((stringify!($field), format!("{:?}", $item.$field).to_lowercase())),*]
    };
}

fn list<T: Display>(all: impl IntoIterator<Item = T>) -> String {
    let all: Vec<String> = all.into_iter().map(|item| item.to_string()).collect();
    all.join(", ")
}

/// The beginning of a file's SHA-256, by which a change shows.
fn fingerprint(bytes: &[u8]) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    format!(
        "sha256:{}",
        base16ct::lower::encode_string(&digest.as_ref()[..8])
    )
}

fn settings(all: impl IntoIterator<Item = (&'static str, String)>) -> Settings {
    let set = all.into_iter().filter(|(_, value)| !value.is_empty());
    set.map(|(name, value)| (name.to_owned(), value)).collect()
}

/// The settings of a connection, without those of its children.
pub(crate) fn of_connection(c: &Connection) -> Settings {
    let local_auth = match &c.auth.local {
        LocalAuth::Psk => "psk".to_owned(),
        LocalAuth::Pubkey { constraint, .. } => constraint.to_string(),
        LocalAuth::Eap(eap) => list(&eap.methods),
    };
    let remote_auth = match &c.auth.remote {
        RemoteAuth::Psk => "psk".to_owned(),
        RemoteAuth::Pubkey { constraint, .. } => constraint.to_string(),
        RemoteAuth::Eap(eap) => match &eap.server {
            EapServer::Local { methods, .. } => list(methods),
            EapServer::Radius(_) => "eap-radius".to_owned(),
        },
    };
    let eap = c.remote_eap();
    let remotes = c.remote_addrs.iter().map(ToString::to_string);
    let dns = c.auth.remote.dns_key_source();
    let anchors = dns.iter().flat_map(|dns| &dns.trust_anchors);
    let certs = |all: Vec<&[u8]>| list(all.into_iter().map(certificates::label));
    let named = [
        ("local_addrs", list(&c.local_addrs)),
        ("remote_addrs", list(remotes.chain(c.remote_names.clone()))),
        ("proposals", list(&c.proposals)),
        ("local.id", list(&c.local_id)),
        ("local.auth", local_auth),
        ("local.certs", certs(certificates::shown(&c.auth.local))),
        ("remote.id", c.remote_id.to_string()),
        ("remote.auth", remote_auth),
        ("remote.certs", certs(certificates::trusted(&c.auth.remote))),
        ("remote.ipseckey", list(dns.map(|_| true))),
        ("remote.trust_anchors", list(anchors)),
        (
            "remote.name_servers",
            list(dns.iter().flat_map(|dns| &dns.name_servers)),
        ),
        ("remote.eap_id", list(eap.map(|eap| &eap.id))),
        (
            "remote.groups",
            list(eap.iter().flat_map(|eap| &eap.groups)),
        ),
        ("vips", list(&c.vips)),
        ("pools", list(&c.pools)),
        ("accounting", list(&c.accounting)),
    ];
    let plain = plain!(c;
        remote_port encap rekey_time reauth_time over_time rand_time dpd_delay crash_detection
        message_id_sync window_size keyingtries enable_tcp tcp_remote_port mobike
        return_routability childless unique redirect redirect_in_auth follow_redirects
        fragmentation fragment_size session_resumption max_devices
    );
    let auth = plain!(c.auth;
        send_cert send_certreq send_supported_auth_methods strict_eku downgrade_prevention
    );
    settings(named.into_iter().chain(plain).chain(auth))
}

/// The settings of a child.
pub(crate) fn of_child(c: &ChildConfig) -> Settings {
    let named = [
        ("local_ts", list(&c.local_ts)),
        ("remote_ts", list(&c.remote_ts)),
        ("esp_proposals", list(&c.esp_proposals)),
        ("updown", list(&c.updown)),
        ("interface", list(&c.interface)),
        ("priority", list(Some(c.priority).filter(|p| *p > 0))),
        ("per_cpu_sas", list(c.per_cpu_sas.then_some(true))),
        (
            "max_per_cpu_sas",
            list(c.per_cpu_sas.then_some(c.max_per_cpu_sas)),
        ),
    ];
    let plain = plain!(c;
        mode rekey_time life_time rand_time inactivity start_action close_action dpd_action
        replay_window hw_offload wesp
    );
    settings(named.into_iter().chain(plain))
}

fn of_pool(policy: &Policy, pool: &Pool) -> Settings {
    let gateway = |id: evergate_model::GatewayId| {
        policy
            .gateway(id)
            .map_or_else(|| id.0.to_string(), |g| g.name.clone())
    };
    let fixed = pool
        .fixed
        .iter()
        .map(|(address, id)| format!("{id} = {address}"));
    let (attributes, dhcp) = (pool.attributes.iter(), pool.dhcp.as_ref());
    let attributes =
        attributes.map(|(kind, value)| format!("{} = {}", kind.0, value.escape_ascii()));
    let named = [
        (
            "addrs",
            list(
                dhcp.is_none()
                    .then(|| format!("{}-{}", pool.first, pool.last)),
            ),
        ),
        (
            "dhcp.servers",
            list(dhcp.iter().flat_map(|dhcp| &dhcp.addresses)),
        ),
        (
            "dhcp.relay_address",
            list(dhcp.and_then(|dhcp| dhcp.relay_address)),
        ),
        ("fixed", list(fixed)),
        ("ids", list(&pool.ids)),
        ("groups", list(&pool.groups)),
        ("gateway", list(pool.gateway.map(gateway))),
        ("dns", list(&pool.dns)),
        ("encrypted_dns", list(&pool.encrypted_dns)),
        ("domains", list(&pool.domains)),
        ("nbns", list(&pool.nbns)),
        (
            "netmask",
            list(pool.prefix_len.map(|len| format!("/{len}"))),
        ),
        ("subnet", list(&pool.subnets)),
        ("attributes", list(attributes)),
        ("proxy_arp", list(pool.proxy_arp.then_some(true))),
        ("masquerade", list(pool.masquerade.then_some(true))),
        ("client_to_client", list(pool.isolated.then_some(false))),
        ("dhcp_inform", list(pool.dhcp_inform.then_some(true))),
    ];
    settings(named)
}

/// The settings of an item, which is named as in a list of changes.
pub(crate) fn of_item(policy: &Policy, table: &str, name: &str) -> Option<Settings> {
    Some(match table {
        "connection" => {
            let connection = policy.connection(name)?;
            let mut all = of_connection(connection);
            for child in &connection.children {
                let within = |(key, value)| (format!("children.{}.{key}", child.name), value);
                all.extend(of_child(child).into_iter().map(within));
            }
            all
        }
        "gateway" => {
            let gateway = policy.gateways.iter().find(|g| g.name == name)?;
            settings([
                ("outer", list(&gateway.outer)),
                ("inner", list(&gateway.inner)),
            ])
        }
        "pool" => of_pool(policy, policy.pool(name)?),
        "interface" => {
            let interface = policy.interfaces.iter().find(|i| i.name == name)?;
            let named = [
                ("addresses", list(&interface.addresses)),
                ("routes", list(&interface.routes)),
                ("blackholes", list(&interface.blackholes)),
            ];
            settings(
                named
                    .into_iter()
                    .chain(plain!(interface; mtu table exclusive)),
            )
        }
        "secret" => {
            let secret = policy.secrets.iter().find(|s| s.name == name)?;
            settings([("ids", list(&secret.ids))])
        }
        "authority" => {
            let all = || policy.authorities.iter().filter(|a| a.name == name);
            settings([
                (
                    "cacert",
                    list(all().map(|a| certificates::label(&a.certificate))),
                ),
                (
                    "crl",
                    list(all().flat_map(|a| &a.crl).map(|crl| fingerprint(crl))),
                ),
                ("crl_uris", list(all().flat_map(|a| &a.crl_uris))),
                ("ocsp_uris", list(all().flat_map(|a| &a.ocsp_uris))),
            ])
        }
        "retransmission" => settings(plain!(policy.retransmit; timeout growth_percent tries)),
        _ => return None,
    })
}

/// The settings of an item that differ between two policies.
pub(crate) fn differences(policies: [&Policy; 2], table: &str, name: &str) -> Vec<SettingChange> {
    let [before, after] = policies.map(|policy| of_item(policy, table, name).unwrap_or_default());
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let differing = names
        .into_iter()
        .filter(|name| before.get(*name) != after.get(*name));
    let changes = differing.map(|name| SettingChange {
        name: name.clone(),
        before: before.get(name).cloned().unwrap_or_default(),
        after: after.get(name).cloned().unwrap_or_default(),
    });
    changes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_names_settings_and_shows_no_secret() {
        let policy = |net: &str, secret: &str| {
            let text = format!(
                "[connections.a.children.x]\nlocal_ts = ['{net}']\n[secrets.s]\nsecret = '{secret}'"
            );
            evergate_config::parse(&text, ".".as_ref()).unwrap().policy
        };
        let both = [&policy("10.1.0.0/16", "old"), &policy("10.2.0.0/16", "new")];
        let expected = SettingChange {
            name: "children.x.local_ts".into(),
            before: "10.1.0.0/16".into(),
            after: "10.2.0.0/16".into(),
        };
        assert_eq!(differences(both, "connection", "a"), [expected]);
        assert_eq!(differences(both, "secret", "s"), []);
    }
}
