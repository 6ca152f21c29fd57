//! Connections.

use super::{
    authentication::{self, Context},
    child, copy_listed, finish, proposals, selectors,
};
use crate::{
    Format,
    NoteKind::{Changed, LeftOut},
    document::Table,
    ignored,
    keywords::{self, Place},
    tree::{Section, Setting},
    values,
};
use aws_lc_rs::digest::{SHA256, digest};
use evergate_config::MAX_NAME;
use evergate_ike::identity::{IdPattern, Identity};
use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};
use std::net::IpAddr;

/// A translated connection.
pub(super) struct Connection {
    pub(super) table: Table,
    /// The specificity of the connection's peer match: by identity, by the peer's address, and by
    /// ours.
    pub(super) specificity: [usize; 3],
    /// The identities that we may have in the connection.
    pub(super) identities: Vec<Identity>,
}

pub(super) fn translate(mut section: Section, context: &Context<'_>) -> Connection {
    shorten_name(&mut section);
    let mut table = Table::new("connections", &section.name, &section.origin);
    keywords::normalise(&mut section, Format::Swanctl, Place::Connection);
    let mut children = section.take_group("children");
    for child in &mut children {
        shorten_name(child);
        keywords::normalise(child, Format::Swanctl, Place::Child);
    }
    if !children.is_empty() && children.iter().all(child::is_shunt) {
        return shunts(section, table, children);
    }
    ignored::take(&mut section, Format::Swanctl, Place::Connection);
    version(&mut section);
    nat_port(&mut section);
    let has_pools = section.get("pools").is_some();
    let local = addresses(&mut section, "local_addrs");
    let remote = addresses(&mut section, "remote_addrs");
    table.list("local_addrs", &local);
    table.list("remote_addrs", &remote);
    proposals::ike(&mut section, &mut table);
    mobility(&mut section, &remote);
    devices(&section, &mut table);
    let can_initiate = remote.iter().any(|a| !a.contains(['/', '%']));
    let starts = |child: &Section| child.value("start_action") == Some("start");
    if can_initiate && children.iter().any(starts) {
        section.imply("keyingtries", "1");
    }
    super::radius::without_pool(&mut section);
    copy_listed(&mut section, &mut table, Place::Connection);
    match section.take("ppk_id") {
        Some(id) if id.value.contains('*') || id.value == "%any" => {
            section.note(&id, Changed, "peers may use any of the keys in [ppks]");
        }
        Some(id) => table.text("ppk_id", super::identity::without_type(&id.value)),
        None => {}
    }
    let ids = authentication::translate(&mut section, &mut table, context);
    let mut identities = ids.ours;
    let hosts = local.iter().filter_map(|address| address.parse().ok());
    identities.extend(hosts.map(Identity::Address));
    for mut child in child::narrowest_first(children) {
        let is_tunnel = !child::is_shunt(&child);
        if is_tunnel {
            selectors::review(&mut child, has_pools);
        }
        let passes = is_tunnel && selectors::has_other_traffic(&child, has_pools);
        let mut child = child::translate(child, &table.key, can_initiate);
        if passes {
            child.plain("pass_other_traffic", true);
        }
        table.children.push(child);
    }
    table.notes = finish(section, Place::Connection);
    let by_identity = match &ids.peer {
        IdPattern::Exact(_) => usize::MAX,
        IdPattern::Any => 0,
        pattern => pattern.to_string().replace('*', "").len(),
    };
    Connection {
        table,
        specificity: [by_identity, narrowness(&remote), narrowness(&local)],
        identities,
    }
}

/// Cuts a name that is too long for us. A hash of the whole keeps it apart from similar names.
fn shorten_name(section: &mut Section) {
    if section.name.chars().count() > MAX_NAME {
        let hash = digest(&SHA256, section.name.as_bytes());
        let hash = base16ct::lower::encode_string(&hash.as_ref()[..4]);
        let start = String::from_iter(section.name.chars().take(MAX_NAME - 1 - hash.len()));
        let name = format!("{start}-{hash}");
        section.remark(
            Changed,
            &format!("the name is too long, and becomes {name}"),
        );
        section.name = name;
    }
}

/// Members listen on the port for NAT traversal anyway, and `ike_port` must be another.
fn nat_port(section: &mut Section) {
    if section.value("local_port") == Some("4500")
        && let Some(port) = section.take("local_port")
    {
        section.note(
            &port,
            Changed,
            "peers can use both 500 and 4500, without any setting",
        );
    }
}

/// Whether a connection has the address or name of a peer.
pub(super) fn names_peer(connection: &Section) -> bool {
    let mut addresses = connection
        .get("remote_addrs")
        .into_iter()
        .flat_map(Setting::items);
    addresses.any(|a| !a.contains(['/', '%']) && !matches!(a, "0.0.0.0" | "::"))
}

/// Another gateway mostly has IKEv2 as well. Clients that are set up for IKEv1 do not.
fn version(section: &mut Section) {
    let Some(version) = section.take("version") else {
        return;
    };
    match version.value.as_str() {
        "2" => {}
        "0" => section.note(&version, Changed, "peers can no longer use IKEv1"),
        "1" if names_peer(section) => {
            let why = "IKEv2 is used instead, and the peer must allow that";
            section.note(&version, Changed, why);
        }
        _ => section.note(&version, LeftOut, "only IKEv2 is supported"),
    }
}

/// The source checks `remote_addrs` only when an IKE SA is set up, and we at each move too.
fn mobility(section: &mut Section, remote: &[String]) {
    let is_on = section.value("mobike").and_then(values::boolean) != Some(false);
    if is_on && narrowness(remote) > 0 {
        let why =
            "with MOBIKE, the peer can move only within remote_addrs: add its other addresses";
        section.remark(Changed, why);
    }
}

/// The source does not limit the devices of a user, which we do by default.
fn devices(section: &Section, table: &mut Table) {
    let logs_in = |round: &Section| {
        round.name.starts_with("remote")
            && round.value("auth").is_some_and(|a| a.starts_with("eap"))
    };
    if section.get("pools").is_some() || section.sections.iter().any(logs_in) {
        table.plain("max_devices", 0_u8);
    }
}

/// A connection that only holds bypass or drop policies. No peer must be able to select it.
fn shunts(mut section: Section, mut table: Table, children: Vec<Section>) -> Connection {
    table.list("remote_addrs", ["127.0.0.1"]);
    table.notes.append(&mut section.notes);
    for child in children {
        let child = child::translate(child, &table.key, false);
        table.children.push(child);
    }
    Connection {
        table,
        specificity: [0; 3],
        identities: Vec::new(),
    }
}

/// The outer addresses of one end; empty for any.
fn addresses(section: &mut Section, key: &str) -> Vec<String> {
    let Some(setting) = section.take(key) else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for item in setting.items() {
        match item {
            "%any" if setting.value == item => {}
            "%any" => all.push(item.to_owned()),
            "%any4" | "0.0.0.0" => all.push("0.0.0.0/0".to_owned()),
            "%any6" | "::" => all.push("::/0".to_owned()),
            _ if item.parse::<IpAddr>().is_ok() || item.parse::<IpNet>().is_ok() => {
                all.push(item.to_owned());
            }
            _ => match networks_of_range(item) {
                Some(networks) => all.extend(networks.map(|net| net.to_string())),
                None if key == "local_addrs" => {
                    let why = "our own names are not resolved, so any local address is accepted";
                    section.note(&setting, Changed, why);
                    return Vec::new();
                }
                None => {
                    let why =
                        "a name is only resolved to initiate: peers may come from any address";
                    section.note(&setting, Changed, why);
                    all.push(item.to_owned());
                }
            },
        }
    }
    all
}

/// The networks that make up a range of addresses.
fn networks_of_range(text: &str) -> Option<IpSubnets> {
    let (first, last) = text.split_once('-')?;
    match (first.trim().parse().ok()?, last.trim().parse().ok()?) {
        (IpAddr::V4(a), IpAddr::V4(b)) if a <= b => Some(Ipv4Subnets::new(a, b, 0).into()),
        (IpAddr::V6(a), IpAddr::V6(b)) if a <= b => Some(Ipv6Subnets::new(a, b, 0).into()),
        _ => None,
    }
}

/// The prefix length of the widest entry; hosts count as the longest.
fn narrowness(addresses: &[String]) -> usize {
    let length = |address: &String| match address.parse::<IpNet>() {
        Ok(net) => net.prefix_len().into(),
        Err(_) if address.parse::<IpAddr>().is_ok() => 128,
        Err(_) => 0,
    };
    addresses.iter().map(length).min().unwrap_or(0)
}
