//! `[interfaces.NAME]`: the devices of route-based tunnels.

use super::dataplane::{MAX_DEVICE_NAME, MTU, is_device};
use crate::{
    Config,
    exporter::Exporter,
    schema::{Named, numbers, table},
    validator::Validator,
};
use evergate_ike::policy::{Policy, TunnelInterface};
use evergate_model::InterfaceId;
use ipnet::IpNet;
use toml::Spanned;

evergate_catalog::limits! {
    /// Tunnel interfaces. Each takes a file descriptor.
    const MAX_INTERFACES: usize = 512;
}

/// The kernel's main routing table.
const MAIN_TABLE: u32 = 254;

table! {
    /// `[interfaces.NAME]`: the device of route-based tunnels.
    pub(crate) struct InterfaceTable {
        /// The addresses of the device.
        addresses: Vec<IpNet>,
        /// The MTU of the device, in bytes.
        #[default(1400)]
        #[range(numbers(MTU))]
        mtu: u16,
        /// Static routes into the device, each with a blackhole route behind it. The routes of
        /// routing daemons have better metrics.
        routes: Vec<IpNet>,
        /// Networks that are dropped while there is no other route to them, also after a kill.
        blackholes: Vec<IpNet>,
        /// The routing table for `routes` and `blackholes`. 254 is the main table.
        #[default(MAIN_TABLE)]
        #[range(numbers(1..=u32::MAX))]
        table: u32,
        /// Packets to and from `routes` and `blackholes` travel only through tunnels, [whatever the
        /// routing tables say](route-based.md#what-stays-and-what-leaks). Turn it off if a private
        /// line leads to the same networks. Without the key, an existing interface keeps its value.
        #[absent("true, except with a default route or another `table`")]
        exclusive: Option<bool>,
    }
}

impl Validator<'_> {
    pub(crate) fn interfaces(&mut self, tables: Named<InterfaceTable>) -> Vec<TunnelInterface> {
        let mut done: Vec<TunnelInterface> = Vec::new();
        for (name, table) in tables.0 {
            self.name(&name, "interface");
            if done.len() == MAX_INTERFACES {
                let what =
                    format!("there are too many interfaces, expected up to {MAX_INTERFACES}");
                self.error(name.span(), what);
                break;
            }
            let networks = |all: Vec<IpNet>| all.iter().map(IpNet::trunc).collect();
            let mut interface = TunnelInterface {
                name: name.get_ref().clone(),
                addresses: table.addresses,
                mtu: table.mtu,
                routes: networks(table.routes),
                blackholes: networks(table.blackholes),
                table: table.table,
                exclusive: false,
            };
            interface.exclusive = table
                .exclusive
                .unwrap_or(is_exclusive_by_default(&interface));
            if table.exclusive.is_none() {
                self.unstated_exclusive.push(interface.name.clone());
            }
            if interface.exclusive && has_default_route(&interface) {
                let what = "with exclusive, a default route would cut this host off from its own links, expected narrower networks";
                self.error(name.span(), what);
            }
            let conflicts = done.iter().filter_map(|other| conflict(other, &interface));
            for what in self.bad_name(&interface.name).into_iter().chain(conflicts) {
                self.error(name.span(), what);
            }
            done.push(interface);
        }
        done
    }

    fn bad_name(&self, name: &str) -> Option<String> {
        if ["all", "default"].contains(&name) {
            return Some(format!(
                "the kernel reserves the name {name:?}, expected another"
            ));
        }
        // The kernel would take a percent sign for a pattern.
        if !is_device(name) || name.contains('%') {
            return Some(format!(
                "{name:?} is not the name of a device, expected up to {MAX_DEVICE_NAME} characters"
            ));
        }
        let own = self.plane.clone().unwrap_or_default().tun;
        (name == own)
            .then(|| format!("{name:?} is the device of [dataplane], expected another name"))
    }

    /// Validates a child's reference to an interface.
    pub(crate) fn interface_of_child(&mut self, name: Spanned<String>) -> String {
        let text = name.get_ref();
        if !self.has_table("interface", text) {
            let what =
                format!("there is no interface {text:?}, expected a table [interfaces.{text}]");
            self.error(name.span(), what);
        }
        name.into_inner()
    }
}

fn has_default_route(interface: &TunnelInterface) -> bool {
    let mut networks = interface.routes.iter().chain(&interface.blackholes);
    networks.any(|net| net.prefix_len() == 0)
}

/// Which packets another table gets is up to the operator's rules.
pub(crate) fn is_exclusive_by_default(interface: &TunnelInterface) -> bool {
    interface.table == MAIN_TABLE && !has_default_route(interface)
}

impl Config {
    /// Leaves `exclusive` off where the `present` policy has it off, and this document does not
    /// name it: the interface may have a private line beside it.
    pub(crate) fn keep_exclusive(&self, policy: &mut Policy, present: &Policy) {
        for interface in &mut policy.interfaces {
            let was_open = |old: &TunnelInterface| {
                old.name == interface.name && !old.exclusive && is_exclusive_by_default(old)
            };
            if self.unstated_exclusive.contains(&interface.name)
                && present.interfaces.iter().any(was_open)
            {
                interface.exclusive = false;
            }
        }
    }
}

/// Describes why two interfaces cannot both exist.
fn conflict(earlier: &TunnelInterface, later: &TunnelInterface) -> Option<String> {
    let other = &earlier.name;
    if InterfaceId::of(other) == InterfaceId::of(&later.name) {
        return Some(format!(
            "the interface's name happens to give the same ID as {other:?}, expected another name"
        ));
    }
    let is_shared = |net: &&IpNet| earlier.table == later.table && earlier.routes.contains(net);
    let net = later.routes.iter().find(is_shared)?;
    Some(format!(
        "{net} is routed into {other:?} already: if they are different networks, give one site unused addresses as an alias (`--alias`, or alias in its child); for a standby tunnel, put both children on one interface and give them a priority"
    ))
}

impl Exporter<'_> {
    pub(crate) fn interface(interface: &TunnelInterface) -> InterfaceTable {
        let TunnelInterface {
            name: _,
            addresses,
            mtu,
            routes,
            blackholes,
            table,
            exclusive,
        } = interface.clone();
        InterfaceTable {
            addresses,
            mtu,
            routes,
            blackholes,
            table,
            // Always written, so that the entry means the same in any cluster.
            exclusive: Some(exclusive),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::parse;
    use std::path::Path;

    #[test]
    fn a_new_interface_is_exclusive_and_an_open_one_stays_open() {
        let read = |more: &str| {
            let text = format!("[interfaces.a]\nroutes = ['10.7.0.0/16']\n{more}");
            parse(&text, Path::new(".")).unwrap()
        };
        let is_exclusive = |more: &str| read(more).policy.interfaces[0].exclusive;
        assert!(is_exclusive(""));
        assert!(!is_exclusive("table = 7") && !is_exclusive("blackholes = ['::/0']"));
        for (present, given, expected) in [
            ("exclusive = false", "", false),
            ("exclusive = false", "exclusive = true", true),
            ("table = 7", "", true),
        ] {
            let config = read(given);
            let mut policy = config.policy.clone();
            config.keep_exclusive(&mut policy, &read(present).policy);
            assert_eq!(policy.interfaces[0].exclusive, expected, "{present}");
        }
    }

    #[test]
    fn what_cannot_work_is_refused() {
        let routed = "routes = ['10.7.0.0/16']";
        for (text, expected) in [
            (
                "[interfaces.a-name-that-is-too-long]",
                "not the name of a device",
            ),
            (
                "[interfaces.a]\nexclusive = true\nroutes = ['::/0']",
                "narrower networks",
            ),
            ("[interfaces.evergate0]", "is the device of [dataplane]"),
            ("[interfaces.all]", "the kernel reserves the name"),
            ("[interfaces.a]\nmtu = 1000", "mtu is out of range"),
            (
                "[connections.c.children.x]\ninterface = 'a'",
                "there is no interface",
            ),
            (
                &format!("[interfaces.a]\n{routed}\n[interfaces.b]\n{routed}"),
                "give them a priority",
            ),
        ] {
            let said = format!("{:?}", parse(text, Path::new(".")).map(drop));
            assert!(said.contains(expected), "{text}: {said}");
        }
    }
}
