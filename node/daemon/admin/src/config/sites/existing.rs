//! A site that exists: its few settings, and their change. All its other keys stay as they are.

use super::{
    aliases, entry,
    site::{
        Violations, blame, check_identity, check_peer, host_networks, networks, texts, weakness,
    },
};
use crate::{config::DocumentError, lookup, peer_settings::whole_networks};
use evergate_api::AdminError;
use evergate_config::{
    PolicyTable,
    edit::{Edit, EditError, Edited, EntryEdit},
};
use evergate_gateway::clock::calendar;
use evergate_ike::{
    identity::Identity,
    policy::{ChildConfig, ChildMode, Connection, Policy, StartAction, TunnelInterface},
};
use evergate_model::selector::{TrafficSelector, covers};
use evergate_proto::admin::{Site, UpdateSiteRequest};
use ipnet::IpNet;
use toml::{Table, Value};

/// The interface of a route-based site, which has the site's name.
fn own_interface<'a>(policy: &'a Policy, connection: &Connection) -> Option<&'a TunnelInterface> {
    let name = connection.children.first()?.interface.as_ref()?;
    let mut all = policy.interfaces.iter();
    all.find(|interface| interface.name == *name && *name == connection.name)
}

/// The settings of a connection that has one peer and one tunnel between whole networks.
pub(crate) fn describe(policy: &Policy, connection: &Connection) -> Option<Site> {
    let [child] = &connection.children[..] else {
        return None;
    };
    if connection.is_remote_access() || child.mode == ChildMode::Transport {
        return None;
    }
    let peer = match (&connection.remote_addrs[..], &connection.remote_names[..]) {
        ([], []) => String::new(),
        ([host], []) if host.prefix_len() == host.max_prefix_len() => host.addr().to_string(),
        ([], [name]) => name.clone(),
        _ => return None,
    };
    let identity = connection.remote_id.exact()?.to_string();
    let (local, remote) = match child.interface {
        None => (
            whole_networks(&child.local_ts).ok()?,
            whole_networks(&child.remote_ts).ok()?,
        ),
        Some(_) => {
            let interface = own_interface(policy, connection)?;
            (Vec::new(), routed(interface).1.to_vec())
        }
    };
    Some(Site {
        peer_id: if identity == peer {
            String::new()
        } else {
            identity
        },
        peer,
        remote_networks: texts(&child.aliases.translate_networks(&remote)),
        aliases: aliases::texts(&child.aliases),
        local_networks: texts(&local),
        has_secret: policy.secrets.get(&connection.name).is_some(),
        uncarried_networks: Vec::new(),
    })
}

/// The networks of a site that the local and the remote selectors of its live Child SAs do not have
/// in full. A network without one of its family on the other side cannot be carried, and a default
/// route is there to be narrowed. Neither counts.
pub(crate) fn uncarried(site: &Site, [ours, theirs]: [Vec<TrafficSelector>; 2]) -> Vec<String> {
    let parsed =
        |all: &[String]| Vec::from_iter(all.iter().filter_map(|text| text.parse::<IpNet>().ok()));
    let local = parsed(&site.local_networks);
    let remote = parsed(&site.remote_networks);
    let mut missing = Vec::new();
    for (own, opposite, carried) in [(&local, &remote, ours), (&remote, &local, theirs)] {
        missing.extend(own.iter().copied().filter(|net| {
            let is_usable = opposite
                .iter()
                .any(|other| other.addr().is_ipv4() == net.addr().is_ipv4());
            is_usable
                && net.prefix_len() > 0
                && !carried.is_empty()
                && !covers(&carried, &[TrafficSelector::network(*net)])
        }));
    }
    texts(&missing)
}

/// The key of an interface that has the site's networks, and these. With BGP there are no routes.
fn routed(interface: &TunnelInterface) -> (&'static str, &[IpNet]) {
    match interface.routes.is_empty() && !interface.blackholes.is_empty() {
        true => ("blackholes", &interface.blackholes),
        false => ("routes", &interface.routes),
    }
}

/// The keys of one entry that get new values.
#[derive(Default)]
struct Update {
    keys: Vec<String>,
    settings: Table,
}

impl Update {
    fn set(&mut self, path: &[&str], value: impl Into<Value>) {
        let quoted = path.iter().map(|name| Value::from(*name).to_string());
        self.keys.push(Vec::from_iter(quoted).join("."));
        let mut value = Some(value.into());
        let mut table = Some(&mut self.settings);
        for (depth, name) in (1..).zip(path) {
            let new = value.take_if(|_| depth == path.len());
            let new = new.unwrap_or(Table::new().into());
            table = table.and_then(|table| table.entry(*name).or_insert(new).as_table_mut());
        }
    }

    fn of(self, table: PolicyTable, name: &str) -> EntryEdit {
        let Self { keys, settings } = self;
        entry(table, name, Edit::Update { keys, settings })
    }
}

/// The updates of a site's entries, and the fields of the request that are wrong.
#[derive(Default)]
struct Updates {
    connection: Update,
    secret: Update,
    interface: Update,
    wrong: Violations,
}

impl Updates {
    fn peer(
        &mut self,
        present: &Policy,
        before: &Site,
        connection: &Connection,
        new: &UpdateSiteRequest,
    ) {
        let child = &connection.children[0];
        let own = match connection.local_id {
            Some(Identity::Address(own)) => Some(own),
            _ => connection.local_addrs.first().map(IpNet::addr),
        };
        let peer = new.peer.as_ref().unwrap_or(&before.peer);
        if *peer != before.peer {
            self.wrong
                .check("peer", check_peer(present, peer, None, own));
            let addresses = Vec::from_iter((!peer.is_empty()).then_some(peer.as_str()));
            self.connection.set(&["remote_addrs"], addresses);
            // Only the other end can start a tunnel while it has no fixed address.
            let start_action = ["children", &child.name, "start_action"];
            if peer.is_empty() {
                self.connection.set(&start_action, "none");
            } else if before.peer.is_empty() && child.start_action == StartAction::None {
                self.connection.set(&start_action, "trap");
            }
        }
        let first_given = |texts: [&String; 2]| texts.into_iter().find(|t| !t.is_empty()).cloned();
        let peer_id = new.peer_id.as_ref().unwrap_or(&before.peer_id);
        let former = first_given([&before.peer_id, &before.peer]);
        // A peer that loses its fixed address keeps that address as its identity.
        if let Some(identity) =
            first_given([peer_id, peer]).filter(|id| Some(id) != former.as_ref())
        {
            let checked = check_identity(present, &new.name, &identity, own);
            let field = if peer_id.is_empty() {
                "peer"
            } else {
                "peer_id"
            };
            self.wrong.check(field, checked);
            self.connection.set(&["remote", "id"], identity.as_str());
            // A key may be for further identities, or for any.
            let ids = present.secrets.get(&new.name).map(|secret| &secret.ids);
            let ids = Vec::from_iter(ids.into_iter().flatten().map(ToString::to_string));
            if ids.iter().any(|id| Some(id) == former.as_ref()) {
                let replaced = |id: String| match Some(&id) == former.as_ref() {
                    true => identity.clone(),
                    false => id,
                };
                self.secret
                    .set(&["ids"], Vec::from_iter(ids.into_iter().map(replaced)));
            }
        }
    }

    fn networks(
        &mut self,
        present: &Policy,
        before: &Site,
        connection: &Connection,
        new: &UpdateSiteRequest,
    ) {
        let child = &connection.children[0].name;
        let interface = own_interface(present, connection);
        let differs = |new: &[String], old: &[String]| !new.is_empty() && new != old;
        if differs(&new.local_networks, &before.local_networks) {
            let parsed = match interface {
                Some(_) => Err("a route-based tunnel carries whatever is routed to it".into()),
                None => networks(&new.local_networks),
            };
            let parsed = self
                .wrong
                .check("local_networks", parsed)
                .unwrap_or_default();
            self.connection
                .set(&["children", child, "local_ts"], texts(&parsed));
        }
        if differs(&new.remote_networks, &before.remote_networks)
            || differs(&new.aliases, &before.aliases)
        {
            self.remote_networks(before, &connection.children[0], interface, new);
        }
    }

    fn remote_networks(
        &mut self,
        before: &Site,
        child: &ChildConfig,
        interface: Option<&TunnelInterface>,
        new: &UpdateSiteRequest,
    ) -> Option<()> {
        let remote = match new.remote_networks.is_empty() {
            true => &before.remote_networks,
            false => &new.remote_networks,
        };
        let remote = self.wrong.check("remote_networks", host_networks(remote))?;
        let wanted = aliases::updated(&child.aliases, &new.aliases, &remote);
        let wanted = self.wrong.check("aliases", wanted)?;
        if wanted != child.aliases {
            let key = ["children", &child.name, "alias"];
            self.connection.set(&key, aliases::table(&wanted));
        }
        match interface.map(|interface| routed(interface).0) {
            Some("blackholes") if !wanted.is_empty() => {
                return self
                    .wrong
                    .check("aliases", Err(aliases::NOT_WITH_BGP.into()));
            }
            Some(key) => self
                .interface
                .set(&[key], texts(&wanted.translate_networks(&remote))),
            None => self
                .connection
                .set(&["children", &child.name, "remote_ts"], texts(&remote)),
        }
        Some(())
    }
}

/// The policy with the changes of a request.
pub(super) fn updated(
    present: &Policy,
    request: &UpdateSiteRequest,
) -> Result<Edited, DocumentError> {
    let name = &request.name;
    let connection = lookup::connection(present, name)?;
    let before = describe(present, connection).ok_or_else(|| {
        AdminError::Refused(format!(
            "the connection {name:?} is not one tunnel to one peer: `ctl edit connection` changes it"
        ))
    })?;
    let mut updates = Updates::default();
    updates.peer(present, &before, connection, request);
    updates.networks(present, &before, connection, request);
    let has_new_key = !request.secret.is_empty();
    if has_new_key {
        let missing = || "the site has no pre-shared key of its own name".to_owned();
        updates
            .wrong
            .check("secret", before.has_secret.ok_or_else(missing));
        updates.secret.set(&["secret"], request.secret.as_str());
    }
    if !updates.wrong.0.is_empty() {
        return Err(DocumentError::Fields(updates.wrong.0));
    }
    let others = [
        (PolicyTable::Secrets, updates.secret),
        (PolicyTable::Interfaces, updates.interface),
    ];
    let others = others
        .into_iter()
        .filter(|(_, update)| !update.keys.is_empty());
    let others = Vec::from_iter(others.map(|(table, update)| update.of(table, name)));
    let own = updates.connection.of(PolicyTable::Connections, name);
    let mut edited = own
        .apply_with(&others, present, calendar())
        .map_err(|error| match error {
            EditError::Invalid(all) => {
                DocumentError::Fields(all.into_iter().map(|one| blame(name, one)).collect())
            }
            other => AdminError::NotFound(other.to_string()).into(),
        })?;
    edited
        .warnings
        .extend(weakness(&request.secret).filter(|_| has_new_key));
    Ok(edited)
}
