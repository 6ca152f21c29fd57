//! Route-based children. The source ties a child to a device by an ID or a mark, and mostly leaves
//! it to others to make that device. Here the child names an interface, which members make.

use crate::{
    NoteKind::Changed,
    document::Table,
    tree::{Section, Setting},
};
use evergate_model::selector::SelectorTemplate;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

/// Settings of a child that no source can spell: its interface, the addresses of that, and whether
/// the source routes `remote_ts` into it.
pub(crate) const DEVICE: &str = "= device";
pub(crate) const DEVICE_ADDRESSES: &str = "= addresses";
pub(crate) const DEVICE_IS_ROUTED: &str = "= routed";

const IDS: [&str; 2] = ["if_id_in", "if_id_out"];
const MARKS: [&str; 2] = ["mark_in", "mark_out"];

/// The settings of one interface, collected from its children.
struct Interface {
    named_by: Setting,
    addresses: BTreeSet<String>,
    routes: BTreeSet<IpNet>,
    blackholes: BTreeSet<IpNet>,
}

/// Gives each route-based child its [`DEVICE`], and returns the tables of those.
pub(super) fn translate(connections: &mut [Section]) -> Vec<Table> {
    let (mut all, mut routed) = (BTreeMap::new(), BTreeSet::new());
    for connection in connections {
        let inherited = IDS.map(|key| connection.take(key));
        let groups = connection.sections.iter_mut();
        let groups = groups.filter(|group| group.name == "children");
        for child in groups.flat_map(|group| &mut group.sections) {
            for id in inherited.iter().flatten() {
                if child.get(&id.key).is_none() {
                    child.set(id.clone());
                }
            }
            let Some(device) = device(child) else {
                continue;
            };
            let interface = all.entry(device.value.clone()).or_insert(Interface {
                named_by: device.clone(),
                addresses: BTreeSet::new(),
                routes: BTreeSet::new(),
                blackholes: BTreeSet::new(),
            });
            interface.add(child, &mut routed);
            child.set(device);
        }
    }
    all.into_values().map(Interface::table).collect()
}

/// Consumes what ties a child to a device. Other IDs stay, and leave the child out.
fn device(child: &mut Section) -> Option<Setting> {
    if super::child::is_shunt(child) {
        return None;
    }
    // Marks alone also tell customers apart. With selectors for everything they are a VTI's key.
    let is_everything = |key| matches!(child.value(key), Some("0.0.0.0/0" | "::/0"));
    let may_be_vti = is_everything("local_ts") && is_everything("remote_ts");
    (child.take(DEVICE))
        .or_else(|| numbered(child, IDS, "ipsec"))
        .or_else(|| may_be_vti.then(|| numbered(child, MARKS, "vti"))?)
}

/// Consumes two settings that have the same fixed number, and names a device after it.
fn numbered(child: &mut Section, keys: [&str; 2], prefix: &str) -> Option<Setting> {
    let [inbound, outbound] = keys.map(|key| {
        let text = child.value(key)?.trim_end_matches("/0xffffffff");
        match text.strip_prefix("0x") {
            Some(digits) => u32::from_str_radix(digits, 16).ok(),
            None => text.parse().ok(),
        }
    });
    let number = inbound.filter(|number| *number != 0 && inbound == outbound)?;
    let [setting, _] = keys.map(|key| child.take(key));
    Some(setting?.reworded(DEVICE, format!("{prefix}{number}")))
}

impl Interface {
    /// Its selectors no longer protect a child's networks, so each gets a route or a blackhole.
    /// `routed` are those that have a route into any interface.
    fn add(&mut self, child: &mut Section, routed: &mut BTreeSet<IpNet>) {
        let addresses = child.take(DEVICE_ADDRESSES);
        let addresses = addresses.iter().flat_map(Setting::items);
        self.addresses.extend(addresses.map(str::to_owned));
        let is_routed = child.take(DEVICE_IS_ROUTED).is_some();
        let selectors = child.get("remote_ts").into_iter().flat_map(Setting::items);
        let networks = selectors.flat_map(|text| match text.parse() {
            Ok(SelectorTemplate::Fixed(selector)) => selector.networks(),
            _ => Vec::new(),
        });
        for network in networks.filter(|network| network.prefix_len() > 0) {
            if is_routed && routed.insert(network) {
                self.routes.insert(network);
            } else if !self.routes.contains(&network) {
                self.blackholes.insert(network);
            }
        }
    }

    fn table(self) -> Table {
        let name = &self.named_by.value;
        let mut table = Table::new("interfaces", name, &self.named_by.origin);
        table.list("addresses", &self.addresses);
        table.list("routes", self.routes.iter().map(IpNet::to_string));
        table.list("blackholes", self.blackholes.iter().map(IpNet::to_string));
        let why = format!(
            "members make the device {name}: remove the old one and any script that makes it, and add its further addresses and routes here"
        );
        table.notes.push(self.named_by.note(Changed, &why));
        table
    }
}
