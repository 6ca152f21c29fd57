//! The servers of strongSwan's plugin eap-radius, which are set in strongswan.conf.

use super::credentials::secret;
use crate::{
    Note,
    NoteKind::{self, Changed, LeftOut},
    document::Table,
    tree::{Section, Setting},
    values,
};
use std::cmp::Reverse;

/// The name of the plugin's section, of its method, and of the group that it becomes.
pub(crate) const PLUGIN: &str = "eap-radius";

/// The settings that a server may have of its own, with the defaults of the source.
const SHARED: [(&str, &str); 4] = [
    ("secret", ""),
    ("auth_port", "1812"),
    ("acct_port", "1813"),
    ("nas_identifier", "strongSwan"),
];

/// The treatment of all other keys of the plugin and its servers.
const OTHERWISE: (NoteKind, &str) = (Changed, "not translated: see the keys of [radius]");

/// The translated group.
pub(super) struct Group {
    pub(super) table: Table,
    /// Whether the source takes a user's groups from attributes of the server's answer.
    pub(super) has_our_groups: bool,
}

/// Whether a round in this section is decided by RADIUS.
pub(crate) fn is_used(section: &Section) -> bool {
    section.value("auth") == Some(PLUGIN) || section.sections.iter().any(is_used)
}

/// Translates the plugin's section, if it names a server.
pub(super) fn translate(root: &mut Section) -> Option<Group> {
    let mut plugin = root.take_sections(PLUGIN).pop()?;
    let servers = servers(&mut plugin);
    let first = servers.first()?;
    let nas = first.value("nas_identifier")?;
    let shared_secret = first.value("secret")?.to_owned();
    let mut table = Table::new("radius", PLUGIN, &plugin.origin);
    table.text("nas_identifier", nas);
    if servers
        .iter()
        .any(|server| server.value("nas_identifier") != Some(nas))
    {
        plugin.remark(
            Changed,
            "all servers get the NAS identifier of the preferred one",
        );
    }
    let is_alike = |server: &Section| {
        (SHARED[..3].iter()).all(|(key, _)| server.value(key) == first.value(key))
    };
    if servers.iter().all(is_alike) {
        table.list("servers", servers.iter().filter_map(|s| s.value("address")));
        let mut servers = servers.into_iter();
        server_settings(servers.next()?, PLUGIN, &mut table);
        table.notes.extend(servers.flat_map(finish_server));
    } else {
        for (server, number) in servers.into_iter().zip(1..) {
            let mut own = Table::top(&format!("[{}.servers]", table.key), &server.origin);
            own.text("address", server.value("address")?);
            server_settings(server, &format!("{PLUGIN}-{number}"), &mut own);
            table.children.push(own);
        }
    }
    let sources = plugin.take("source");
    table.list("source_addrs", sources.iter().flat_map(Setting::items));
    let why = "only MSCHAPv2 is relayed; see checks_certificate_name for EAP-TLS, and methods for \
               PEAP, EAP-TTLS and others. \
               EAP-MD5 and EAP-GTC give no key, so a server that proposes them is asked for \
               another method";
    plugin.remark(Changed, why);
    accounting(&mut plugin, &mut table);
    dynamic_authorization(&mut plugin, &mut table, &shared_secret);
    let attributes = [("filter_id", "filter-id"), ("class_group", "class")].into_iter();
    let attributes: Vec<_> = attributes
        .filter(|(key, _)| is_on(&mut plugin, key))
        .collect();
    table.list("group_attributes", attributes.iter().map(|(_, ours)| ours));
    let has_our_groups = !attributes.is_empty();
    plugin.take("load");
    plugin.sections.retain(|inner| !inner.settings.is_empty());
    table.notes.extend(plugin.finish_or(&[], OTHERWISE));
    Some(Group {
        table,
        has_our_groups,
    })
}

/// Writes the ports and the secret of a server, whose file gets this name.
fn server_settings(mut server: Section, name: &str, table: &mut Table) {
    for key in ["auth_port", "acct_port"] {
        if let Some(port) = server.take_as(key, values::amount) {
            table.plain(key, port);
        }
    }
    // Unlike in swanctl.conf, a secret that begins with 0x is meant as it stands.
    let given = server.take("secret").map(|s| s.value).unwrap_or_default();
    server.imply("secret", &values::hex(given.as_bytes()));
    table.secret = secret(&mut server, name, "secret");
    table.notes.extend(finish_server(server));
}

/// The servers, the preferred one first, each with an address and all of [`SHARED`].
fn servers(plugin: &mut Section) -> Vec<Section> {
    let mut all = plugin.take_group("servers");
    // The older way to name a single server makes the source ignore the list.
    if let Some(address) = plugin.take("server") {
        let mut only = Section::new("server", &address.origin);
        only.set(address.reworded("address", &address.value));
        all = vec![only];
    }
    let common = ["secret", "nas_identifier", "port"].map(|key| plugin.take(key));
    all.retain(|server| server.get("address").is_some());
    for server in &mut all {
        for setting in common.iter().flatten() {
            server.imply(&setting.key, &setting.value);
        }
        if let Some(port) = server.take("port") {
            server.imply("auth_port", &port.value);
        }
        for (key, default) in SHARED {
            server.imply(key, default);
        }
    }
    let preference = |server: &Section| server.value("preference")?.parse::<i64>().ok();
    all.sort_by_key(|server| Reverse(preference(server).unwrap_or(0)));
    all
}

/// The notes of a server that is asked.
fn finish_server(mut server: Section) -> Vec<Note> {
    let is_shared = |key: &str| SHARED.iter().any(|(shared, _)| *shared == key);
    server
        .settings
        .retain(|s| s.key != "preference" && s.key != "address" && !is_shared(&s.key));
    server.finish_or(&[], OTHERWISE)
}

fn is_on(section: &mut Section, key: &str) -> bool {
    section.take_as(key, values::boolean) == Some(true)
}

fn accounting(plugin: &mut Section, table: &mut Table) {
    let interval = plugin.take_as("accounting_interval", values::seconds);
    if is_on(plugin, "accounting") {
        table.plain("accounting", true);
        if let Some(seconds @ 1..) = interval {
            table.text("interim_interval", &values::duration(seconds));
        }
        let why = "only its users are accounted; set accounting in other connections";
        plugin.remark(Changed, why);
    }
}

fn dynamic_authorization(plugin: &mut Section, table: &mut Table, shared_secret: &str) {
    let Some(mut dae) = plugin.take_sections("dae").pop() else {
        return;
    };
    if !is_on(&mut dae, "enable") {
        return;
    }
    if dae.value("secret") == Some(shared_secret) {
        table.plain("dae", true);
        if let Some(port) = dae.take_as("port", values::amount) {
            table.plain("dae_port", port);
        }
        dae.remark(
            Changed,
            "only the servers may ask, unless dae_clients is set",
        );
    } else {
        dae.remark(
            Changed,
            "dynamic authorization is off, because it needs the servers' secret here",
        );
    }
    dae.take("secret");
    plugin.notes.extend(dae.finish_or(&[], OTHERWISE));
}

/// Writes a round that RADIUS decides.
pub(super) fn round(round: &mut Section, auth: &Setting, table: &mut Table, group: Option<&Group>) {
    let Some(group) = group else {
        let why = "no strongswan.conf beside the source names a server: add [radius.NAME]";
        return round.note(auth, LeftOut, why);
    };
    table.text("radius", PLUGIN);
    if group.has_our_groups
        && let Some(groups) = round.take("groups")
    {
        table.list("groups", groups.items());
    }
}

/// Takes RADIUS out of a connection's pools: what its server assigns needs no pool here.
pub(super) fn without_pool(connection: &mut Section) {
    let mut rounds = connection.sections.iter();
    if rounds.any(|round| round.value("auth") == Some(PLUGIN))
        && let Some(pools) = connection.take("pools")
    {
        let others: Vec<&str> = pools.items().filter(|name| *name != "radius").collect();
        connection.set(pools.reworded("pools", others.join(",")));
    }
}
