//! Route-based children. The source ties a child to a device by an ID or a mark, and mostly leaves
//! it to others to make that device. Here the child names an interface, which members make.

mod binding;
mod script;

use super::{child, connection, selectors};
use crate::{
    NoteKind::Changed,
    document::Table,
    store::CredentialStore,
    tree::{Section, Setting},
};
use binding::{Binding, IDS};
use ipnet::IpNet;
use script::Script;
use std::collections::{BTreeMap, BTreeSet};

// Settings of a child that no source can spell.
/// The child's interface.
pub(crate) const DEVICE: &str = "= device";
/// The addresses of the interface.
pub(crate) const DEVICE_ADDRESSES: &str = "= addresses";
/// The MTU of the interface.
pub(crate) const DEVICE_MTU: &str = "= mtu";
/// Present if the source routes `remote_ts` into the interface.
pub(crate) const DEVICE_IS_ROUTED: &str = "= routed";
/// The child's rank among the children of the interface.
pub(super) const PRIORITY: &str = "= priority";
/// Present if the source's daemon makes no routes.
pub(crate) const NO_ROUTES: &str = "= no routes";

/// The settings of one interface, collected from its children.
struct Interface {
    cause: Setting,
    addresses: BTreeSet<String>,
    mtu: Option<u16>,
    routes: BTreeSet<IpNet>,
    blackholes: BTreeSet<IpNet>,
}

/// The interfaces by name.
#[derive(Default)]
struct Interfaces(BTreeMap<String, Interface>);

/// Gives each route-based child its [`DEVICE`], and returns the tables of those.
pub(super) fn translate(connections: &mut [Section], store: &CredentialStore<'_>) -> Vec<Table> {
    let mut all = Interfaces::default();
    for connection in connections {
        let inherited = IDS.map(|key| connection.take(key));
        let is_open = !connection::names_peer(connection) && connection.get("pools").is_none();
        for child in connection.group_mut("children") {
            child.inherit(inherited.iter().flatten());
            let command = child.value("updown").unwrap_or_default();
            let script = Script::read(command, &child.name, store);
            if !child::is_shunt(child)
                && let Some(binding) = binding::take(child, &script, is_open)
            {
                all.add(child, &binding, &script);
            }
        }
    }
    let all = all.0.into_iter();
    all.map(|(name, interface)| interface.table(&name))
        .collect()
}

impl Interfaces {
    fn add(&mut self, child: &mut Section, binding: &Binding, script: &Script) {
        let name = self.name(child, binding, script);
        let routed = self.0.iter().filter(|(other, _)| **other != name);
        let routed = routed
            .flat_map(|(_, other)| &other.routes)
            .copied()
            .collect();
        let interface = self.0.entry(name.clone()).or_insert_with(|| Interface {
            cause: binding.cause.clone(),
            addresses: BTreeSet::new(),
            mtu: None,
            routes: BTreeSet::new(),
            blackholes: BTreeSet::new(),
        });
        interface.configure(child, script);
        interface.route(child, script, &routed);
        // Such scripts make the mark the metric of their routes.
        if let Some(number) = binding.number.filter(|_| !script.routes.is_empty()) {
            child.imply(PRIORITY, &number.to_string());
        }
        if let Some(updown) = child.take("updown") {
            let why = format!(
                "the script is not run, since members make the device {name}: if it does more, \
                 such as firewall rules, put that into a script of its own and set updown"
            );
            child.note(&updown, Changed, &why);
        }
        child.take(NO_ROUTES);
        child.set(binding.cause.reworded(DEVICE, name));
    }

    /// Tunnels to the same networks stand in for each other, for which they share an interface.
    fn name(&self, child: &mut Section, binding: &Binding, script: &Script) -> String {
        let routes: BTreeSet<IpNet> = script.routes.iter().map(IpNet::trunc).collect();
        let mut all = self.0.iter();
        if let Some((name, _)) = all.find(|(_, i)| !routes.is_empty() && i.routes == routes) {
            let why = format!(
                "the child has the routes of {name}, and so shares that device: of the tunnels \
                 that are up, the one with the lowest priority sends"
            );
            child.remark(Changed, &why);
            return name.clone();
        }
        let named = script.device.clone().or_else(|| binding.name.clone());
        named.unwrap_or_else(|| format!("tunnel{}", self.0.len() + 1))
    }
}

impl Interface {
    fn configure(&mut self, child: &mut Section, script: &Script) {
        let given = child.take(DEVICE_ADDRESSES);
        let given = given.iter().flat_map(Setting::items);
        self.addresses.extend(given.map(str::to_owned));
        let found = script.addresses.iter().copied().chain(link_address(child));
        self.addresses.extend(found.map(|a| a.to_string()));
        let mtu = child.take_as(DEVICE_MTU, |mtu| mtu.parse().ok());
        self.mtu = self.mtu.or(mtu);
    }

    /// Selectors no longer protect the networks of a route-based child, so each network gets a
    /// route or a blackhole. `elsewhere` are the networks that have a route into another interface.
    fn route(&mut self, child: &mut Section, script: &Script, elsewhere: &BTreeSet<IpNet>) {
        let mut networks = selectors::networks(child, "remote_ts");
        networks.retain(|network| network.prefix_len() > 0 && !self.is_on_link(network));
        let mut wanted: Vec<IpNet> = script.routes.iter().map(IpNet::trunc).collect();
        if child.take(DEVICE_IS_ROUTED).is_some() {
            wanted.extend(&networks);
        }
        for network in wanted {
            if network.prefix_len() == 0 {
                child.remark(
                    Changed,
                    "no default route is made: see table in [interfaces.NAME]",
                );
            } else if elsewhere.contains(&network) {
                let why = format!(
                    "{network} is routed into another interface: for a standby tunnel, give both \
                     children that interface and a priority"
                );
                child.remark(Changed, &why);
            } else {
                self.routes.insert(network);
            }
        }
        self.blackholes.extend(networks);
        let is_routed = |network: &IpNet| self.routes.iter().any(|route| route.contains(network));
        self.blackholes.retain(|network| !is_routed(network));
    }

    fn is_on_link(&self, network: &IpNet) -> bool {
        let mut links = self
            .addresses
            .iter()
            .filter_map(|a| a.parse::<IpNet>().ok());
        links.any(|link| link.contains(network))
    }

    fn table(self, name: &str) -> Table {
        let mut table = Table::new("interfaces", name, &self.cause.origin);
        table.list("addresses", &self.addresses);
        if let Some(mtu) = self.mtu {
            table.plain("mtu", mtu);
        }
        table.list("routes", self.routes.iter().map(IpNet::to_string));
        table.list("blackholes", self.blackholes.iter().map(IpNet::to_string));
        table
            .notes
            .push(self.cause.note(Changed, &self.advice(name)));
        table
    }

    /// What the operator has to do, and to add.
    fn advice(&self, name: &str) -> String {
        let mut text = format!("members make the device {name}: remove any old one");
        if self.addresses.is_empty() {
            text += &format!(
                "; if our end of the tunnel has an address, as for BGP, add addresses = \
                 [\"ADDRESS/LENGTH\"] to [interfaces.{name}]"
            );
        }
        if self.routes.is_empty() {
            text += &format!(
                "; nothing is routed into it: unless a routing daemon does that, add routes = \
                 [\"NETWORK\"] to [interfaces.{name}] for the peer's networks"
            );
        }
        text
    }
}

/// Our address on the tunnel's link, where selectors name both ends of that, as pfSense's do.
fn link_address(child: &Section) -> Option<IpNet> {
    let theirs = selectors::networks(child, "remote_ts");
    let ours = child.get("local_ts")?.items();
    let mut ours = ours
        .filter_map(|item| item.parse().ok())
        .filter(script::is_link_address);
    ours.find(|link: &IpNet| link.prefix_len() > 0 && theirs.iter().any(|net| link.contains(net)))
}
