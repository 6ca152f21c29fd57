//! A `conn` as a connection with its children.

use super::{algorithms, authentication, lifetimes, rename};
use crate::{
    Format,
    NoteKind::{Changed, LeftOut},
    ignored,
    keywords::{self, Place},
    store::CredentialStore,
    translate::interfaces::{DEVICE, DEVICE_ADDRESSES, DEVICE_IS_ROUTED, DEVICE_MTU},
    tree::{Section, Setting},
    values,
};
use ipnet::Ipv4Net;
use std::{
    mem,
    net::{IpAddr, Ipv4Addr},
};

/// Children made of one `conn`, which has one for each pair of its `leftsubnets` and
/// `rightsubnets`.
const MAX_CHILDREN: usize = 1024;

/// Context shared by all connections of a file.
pub(super) struct Context<'a> {
    /// `unique` and `revocation`.
    pub(super) defaults: Section,
    pub(super) addresses: &'a [IpAddr],
    pub(super) store: &'a CredentialStore<'a>,
}

/// A `conn` while its settings move to a connection and a child.
pub(super) struct Conn {
    pub(super) is_libreswan: bool,
    /// The settings of neither end.
    pub(super) common: Section,
    /// The settings of each end, without `left` or `right`. Its address has the key `host`.
    pub(super) local: Section,
    pub(super) remote: Section,
    pub(super) connection: Section,
    pub(super) child: Section,
}

pub(super) fn reword(section: Section, context: &Context<'_>, pools: &mut Section) -> Section {
    let mut conn = Conn::orient(section, context);
    let format = context.store.format;
    keywords::normalise(&mut conn.common, format, Place::Connection);
    keywords::normalise(&mut conn.local, format, Place::End);
    keywords::normalise(&mut conn.remote, format, Place::End);
    conn.mode();
    conn.actions();
    conn.source_addresses();
    let selectors = [&mut conn.local, &mut conn.remote].map(selectors);
    if matches!(conn.child.value("mode"), Some("pass" | "drop")) {
        let marks = conn
            .common
            .settings
            .iter()
            .filter(|s| s.key.starts_with("mark"));
        let why = "the policy applies to packets with any mark";
        conn.child.notes.extend(marks.map(|s| s.note(Changed, why)));
        conn.add_children(selectors);
        conn.connection.notes.append(&mut conn.common.notes);
        return conn.connection;
    }
    if let Some(mark) = conn.common.take("mark") {
        conn.child.set(mark.reworded("mark_in", &mark.value));
        conn.child.set(mark.reworded("mark_out", &mark.value));
    }
    for (to, part) in [
        (&mut conn.connection, Place::Connection),
        (&mut conn.child, Place::Child),
    ] {
        keywords::transfer(&mut conn.common, format, Place::Connection, to, part);
    }
    algorithms::reword(&mut conn);
    lifetimes::reword(&mut conn);
    authentication::reword(&mut conn, context);
    conn.addresses();
    conn.virtual_addresses(pools, &selectors[1]);
    conn.liveness();
    conn.uniqueness(context);
    conn.updown();
    if conn.is_libreswan {
        conn.narrowing();
        conn.libreswan_extensions();
        conn.interface();
    }
    conn.add_children(selectors);
    ignored::take(&mut conn.common, format, Place::Connection);
    ignored::take(&mut conn.remote, format, Place::Peer);
    let of_conn = keywords::unsupported(format, Place::Connection);
    let of_end = keywords::unsupported(format, Place::End);
    let mut connection = conn.connection;
    connection.notes.extend(conn.common.finish(&of_conn));
    connection.notes.extend(conn.local.finish(&of_end));
    connection.notes.extend(conn.remote.finish(&of_end));
    connection
}

impl Conn {
    /// Splits the settings by end. Ours is the one with an address of the gateway, else `left`.
    fn orient(mut common: Section, context: &Context<'_>) -> Self {
        let empty = Section::new(&common.name, &common.origin);
        let [mut local, mut remote] = ["left", "right"].map(|side| {
            let mut end = empty.clone();
            for setting in common.settings.extract_if(.., |s| s.key.starts_with(side)) {
                let key = Some(&setting.key[side.len()..]).filter(|key| !key.is_empty());
                end.set(setting.reworded(key.unwrap_or("host"), &setting.value));
            }
            end
        });
        let is_libreswan = context.store.format == Format::Libreswan;
        let has_address = |end: &Section| {
            let mut hosts = end.get("host").into_iter().flat_map(Setting::items);
            hosts.any(|host| host.parse().is_ok_and(|a| context.addresses.contains(&a)))
        };
        let is_routed = |end: &Section| end.value("host") == Some("%defaultroute");
        let is_any = |end: &Section| end.value("host").is_none_or(|h| h.starts_with("%any"));
        // In Libreswan, `%defaultroute` is always the local end, and `%any` never.
        let right_by_keyword = is_libreswan
            && !is_routed(&local)
            && (is_routed(&remote) || (is_any(&local) && !is_any(&remote)));
        if !has_address(&local) {
            if has_address(&remote) || right_by_keyword {
                mem::swap(&mut local, &mut remote);
            } else if !is_routed(&local) && !is_any(&local) && !is_any(&remote) {
                let why = "neither end has one of the gateway's addresses (--address), so left is \
                           taken to be ours";
                common.remark(Changed, why);
            }
        }
        Self {
            is_libreswan,
            common,
            local,
            remote,
            connection: empty.clone(),
            child: empty,
        }
    }

    fn mode(&mut self) {
        rename(&mut self.common, &mut self.child, &[("type", "mode")]);
        // The second is the name in Openswan, and in strongSwan 4.
        for key in ["phase2", "auth"] {
            if let Some(protocol) = self.common.take(key).filter(|s| s.value != "esp") {
                self.common.note(&protocol, LeftOut, "AH is not supported");
            }
        }
        self.iptfs();
    }

    /// Libreswan has a switch beside the mode, and ignores the settings without it.
    fn iptfs(&mut self) {
        let switch = self.common.take("iptfs");
        for key in ["fragmentation", "packet-size", "reorder-window"] {
            let setting = self.common.take(&format!("iptfs-{key}"));
            if let Some(setting) = setting.filter(|_| switch.is_some()) {
                let key = format!("iptfs_{}", key.replace('-', "_"));
                self.child
                    .set(setting.reworded(&key, setting.value.as_str()));
            }
        }
        if let Some(switch) = switch {
            self.child.set(switch.reworded("mode", "iptfs"));
        }
    }

    fn actions(&mut self) {
        let Some(auto) = self.common.take("auto") else {
            return;
        };
        let start = auto.value.replace("keep", "none");
        self.child.set(auto.reworded("start_action", &start));
        // Libreswan revives what it started.
        if self.is_libreswan && (start == "start" || auto.value == "keep") {
            self.child.set(auto.reworded("close_action", "start"));
            self.child.set(auto.reworded("dpd_action", "restart"));
        }
        if self.is_libreswan {
            return self.revival();
        }
        let tries = self.common.take("keyingtries").map(|s| s.value);
        if tries.is_some() || start != "none" {
            let tries = tries.as_deref().unwrap_or("3");
            self.connection.imply("keyingtries", tries);
        }
    }

    /// Libreswan 5 goes by `auto` alone. The keys of its older versions may say something else.
    fn revival(&mut self) {
        let revives = self.child.get("dpd_action").is_some();
        let is_limited = |tries: &Setting| tries.value != "0";
        if let Some(tries) = self.common.take("keyingtries").filter(is_limited) {
            let why = "attempts are not limited, as in Libreswan 5";
            self.common.note(&tries, Changed, why);
        }
        self.connection.imply("keyingtries", "0");
        let differs = |action: &Setting| action.value.starts_with("restart") != revives;
        if let Some(action) = self.common.take("dpdaction").filter(differs) {
            let why = "auto decides whether the tunnel is started again, as in Libreswan 5";
            self.common.note(&action, Changed, why);
        }
    }

    /// In Libreswan, an end with a source address and no subnet protects that address.
    fn source_addresses(&mut self) {
        let is_libreswan = self.is_libreswan;
        for end in [&mut self.local, &mut self.remote] {
            let source = end
                .get("sourceip")
                .filter(|_| is_libreswan && end.get("subnets").is_none());
            let subnet = source.map(|source| source.reworded("subnet", &source.value));
            end.inherit(&subnet);
        }
        if is_libreswan {
            self.remote.take("sourceip");
        }
    }

    /// Libreswan narrows on request, and for virtual addresses. We always do.
    fn narrowing(&mut self) {
        let is_virtual = ["pools", "vips"]
            .iter()
            .any(|key| self.connection.get(key).is_some());
        if !self
            .common
            .take_as("narrowing", values::boolean)
            .unwrap_or(is_virtual)
        {
            let why = "as with narrowing=yes, a peer may get a part of the subnets";
            self.common.remark(Changed, why);
        }
    }

    fn addresses(&mut self) {
        for (end, side) in [(&mut self.local, "local"), (&mut self.remote, "remote")] {
            let port = format!("{side}_port");
            rename(end, &mut self.connection, &[("ikeport", &port)]);
            let mut allows_any = end.take_as("allowany", values::boolean) == Some(true);
            let Some(setting) = end.take("host") else {
                continue;
            };
            let mut hosts = Vec::new();
            for host in setting.items() {
                match host.strip_prefix('%') {
                    None | Some("any" | "any4" | "any6") => hosts.push(host),
                    Some("defaultroute") => hosts.push("%any"),
                    Some("group" | "opportunistic" | "opportunisticgroup") => {
                        let why = "opportunistic encryption and policy groups are not supported";
                        end.note(&setting, LeftOut, why);
                    }
                    Some(_) if self.is_libreswan => {
                        end.note(&setting, Changed, "any interface is accepted");
                    }
                    Some(host) => {
                        hosts.push(host);
                        allows_any = true;
                    }
                }
            }
            hosts.extend(allows_any.then_some("%any"));
            let addresses = setting.reworded(&format!("{side}_addrs"), hosts.join(","));
            self.connection.set(addresses);
        }
    }

    fn virtual_addresses(&mut self, pools: &mut Section, remote_ts: &[Setting]) {
        let is_v6 = remote_ts.iter().all(|s| s.value.contains(':'));
        let any = if is_v6 { "::" } else { "0.0.0.0" };
        let (offered, dns) = if self.is_libreswan {
            if self.local.take_as("modecfgclient", values::boolean) == Some(true) {
                self.connection.imply("vips", any);
            }
            // These follow from the pool, and from the role of the other end.
            self.local.take("modecfgserver");
            self.remote.take("modecfgserver");
            self.remote.take("modecfgclient");
            (self.remote.take("addresspool"), "modecfgdns")
        } else {
            if let Some(setting) = self.local.take("sourceip") {
                let vips = setting.items().map(|item| match item {
                    "%config4" => "0.0.0.0",
                    "%config6" => "::",
                    "%config" | "%cfg" | "%modeconfig" | "%modecfg" => any,
                    address => address,
                });
                let vips = Vec::from_iter(vips).join(",");
                self.connection.set(setting.reworded("vips", vips));
            }
            (self.remote.take("sourceip"), "dns")
        };
        if let Some(offered) = offered {
            let dns = self.common.take(dns).or_else(|| self.remote.take(dns));
            self.add_pools(&offered, dns.as_ref(), pools);
        }
    }

    /// Names the pools of this connection. Those with the same addresses are shared.
    fn add_pools(&mut self, offered: &Setting, dns: Option<&Setting>, pools: &mut Section) {
        let dns = dns.map(|dns| dns.reworded("dns", dns.value.replace(' ', ",")));
        let domains = self.common.take("modecfgdomains");
        let domains = domains.map(|all| all.reworded("domains", all.value.replace(' ', ",")));
        let mut names = Vec::new();
        for addresses in offered.items() {
            if let Some(plugin @ ("radius" | "dhcp")) = addresses.strip_prefix('%') {
                names.push(plugin.to_owned());
                for setting in dns.iter().chain(&domains) {
                    let why = "not announced with addresses from a server: set it in the pool";
                    self.common.note(setting, Changed, why);
                }
                continue;
            }
            if addresses.starts_with('%') {
                let why = "addresses can only come from a network or a range";
                self.common.note(offered, LeftOut, why);
                continue;
            }
            let mut known = pools.sections.iter();
            if let Some(pool) = known.find(|pool| pool.value("addrs") == Some(addresses)) {
                if pool.value("dns") != dns.as_ref().map(|dns| dns.value.as_str()) {
                    let why = "the pool is shared, and has the DNS servers of its first connection";
                    self.common.note(offered, Changed, why);
                }
                names.push(pool.name.clone());
                continue;
            }
            let name = format!("pool-{}", pools.sections.len() + 1);
            let pool = pools.section(&name, &offered.origin);
            pool.set(offered.reworded("addrs", addresses));
            pool.settings.extend(dns.iter().chain(&domains).cloned());
            names.push(name);
        }
        let names = offered.reworded("pools", names.join(","));
        self.connection.set(names);
    }

    fn liveness(&mut self) {
        // In strongSwan, only an action switches the checks on.
        if !self.is_libreswan {
            let Some(action) = self.common.take("dpdaction") else {
                self.common.take("dpddelay");
                return;
            };
            self.child.set(action.reworded("dpd_action", &action.value));
        }
        let delay = [("dpddelay", "dpd_delay")];
        rename(&mut self.common, &mut self.connection, &delay);
    }

    fn uniqueness(&mut self, context: &Context<'_>) {
        let unique = context.defaults.get("unique").cloned();
        self.connection.settings.extend(unique);
        // Clients of Libreswan that share a key may share an identity, too.
        let mut rounds = self.connection.sections.iter();
        let is_group = self.is_libreswan
            && self.connection.get("pools").is_some()
            && rounds.all(|round| round.value("auth") == Some("psk"));
        if !is_group {
            self.connection.imply("unique", "replace");
        }
    }

    fn updown(&mut self) {
        let updown = self.local.take("updown");
        let updown = updown.filter(|script| script.value != "%disabled");
        self.child.settings.extend(updown);
    }

    fn libreswan_extensions(&mut self) {
        let common = &mut self.common;
        let connection = &mut self.connection;
        if let Some(setting) = common.take("encapsulation") {
            match values::is_off(&setting.value) {
                true => common.note(&setting, Changed, "ESP is in UDP whenever there is a NAT"),
                false => connection.set(setting.reworded("encap", &setting.value)),
            }
        }
        let follows = common.take_as("accept-redirect", values::boolean) == Some(true);
        let targets = common.take("accept-redirect-to");
        match targets.filter(|targets| follows && targets.value != "%any") {
            Some(targets) => common.note(&targets, Changed, "no redirects are followed"),
            None if follows => connection.imply("follow_redirects", "yes"),
            None => {}
        }
        connection.imply("follow_redirects", "no");
        let inwards = common.take_as("decap-dscp", values::boolean) == Some(true);
        let outwards = common.take_as("encap-dscp", values::boolean) != Some(false);
        match (inwards, outwards) {
            (true, true) => self.child.imply("copy_dscp", "yes"),
            (true, false) => self.child.imply("copy_dscp", "in"),
            (false, false) => self.child.imply("copy_dscp", "no"),
            (false, true) => {}
        }
        if common.take_as("nopmtudisc", values::boolean) == Some(true) {
            self.child.imply("copy_df", "no");
        }
    }

    /// Libreswan routes the peer's networks into an XFRM interface, and into a VTI on request.
    fn interface(&mut self) {
        let xfrm = self
            .common
            .take("ipsec-interface")
            .filter(|s| s.value != "no");
        let (device, is_routed) = if let Some(setting) = xfrm {
            let Ok(number @ 1..) = setting.value.replace("yes", "1").parse::<u32>() else {
                return self
                    .common
                    .note(&setting, LeftOut, "expected yes, or a number from 1");
            };
            (setting.reworded(DEVICE, format!("ipsec{number}")), true)
        } else if let Some(setting) = self.common.take("vti-interface") {
            // They are the key of the VTI.
            self.child.take("mark_in");
            self.child.take("mark_out");
            // Children that name the same interface always share it.
            self.common.take("vti-shared");
            let is_routed = self.common.take_as("vti-routing", values::boolean);
            (
                setting.reworded(DEVICE, &setting.value),
                is_routed == Some(true),
            )
        } else {
            return;
        };
        let addresses = [
            ("interface-ip", DEVICE_ADDRESSES),
            ("vti", DEVICE_ADDRESSES),
        ];
        rename(&mut self.common, &mut self.child, &addresses);
        rename(&mut self.local, &mut self.child, &addresses);
        rename(&mut self.common, &mut self.child, &[("mtu", DEVICE_MTU)]);
        if is_routed {
            self.child.imply(DEVICE_IS_ROUTED, "yes");
        }
        self.child.set(device);
    }

    /// Adds a child for each pair of selectors.
    fn add_children(&mut self, [locals, remotes]: [Vec<Setting>; 2]) {
        let pairs = locals.len() * remotes.len();
        if !(1..=MAX_CHILDREN).contains(&pairs) {
            let why = format!("expected 1 to {MAX_CHILDREN} pairs of subnets");
            return self.common.remark(LeftOut, &why);
        }
        let children = self.connection.section("children", &self.child.origin);
        for (i, local) in (1..).zip(&locals) {
            for (j, remote) in (1..).zip(&remotes) {
                let mut child = self.child.clone();
                if pairs > 1 {
                    child.name += &format!("-{i}x{j}");
                }
                child.set(local.reworded("local_ts", &local.value));
                child.set(remote.reworded("remote_ts", &remote.value));
                children.sections.push(child);
            }
        }
    }
}

/// The selectors of an end: one list, or one for each of its `subnets`.
fn selectors(end: &mut Section) -> Vec<Setting> {
    let restriction = end.take("protoport").map(|setting| {
        let all_ports = ["/0", "/%any"]
            .iter()
            .find_map(|any| setting.value.strip_suffix(any));
        format!("[{}]", all_ports.unwrap_or(&setting.value))
    });
    let one = |subnet: &str| match subnet.split_once('[') {
        Some((addresses, rest)) => format!("{}[{rest}", network(addresses)),
        // Libreswan 5 has NETWORK/LENGTH/PROTOCOL/PORT.
        None => match subnet.match_indices('/').nth(1) {
            Some((at, _)) => format!("{}[{}]", network(&subnet[..at]), &subnet[at + 1..]),
            None => network(subnet) + restriction.as_deref().unwrap_or_default(),
        },
    };
    if let Some(setting) = end.take("subnets") {
        let subnets = setting.value.split(['{', '}', ',', ' ', '\t']);
        let single = end.take("subnet").map(|single| single.value);
        let subnets = single.as_deref().into_iter().chain(subnets);
        let subnets = subnets.filter(|subnet| !subnet.is_empty());
        return subnets.map(|s| setting.reworded("", one(s))).collect();
    }
    end.imply("subnet", "%dynamic");
    let list = |setting: Setting| {
        let list: Vec<String> = setting.items().map(one).collect();
        setting.reworded("", list.join(","))
    };
    Vec::from_iter(end.take("subnet").map(list))
}

/// A subnet in our notation, which has no netmasks.
fn network(subnet: &str) -> String {
    let masked = subnet.split_once('/').and_then(|(address, mask)| {
        Ipv4Net::with_netmask(address.parse().ok()?, mask.parse::<Ipv4Addr>().ok()?).ok()
    });
    masked.map_or_else(|| subnet.replace("%dynamic", "dynamic"), |n| n.to_string())
}
