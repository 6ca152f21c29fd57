//! Says why a packet has ended on the host. A loss that nothing here explains is still a loss.

use crate::losses::Loss;
use evergate_host::{
    HostLink, RouteLookup, conntrack, host_links,
    packet_path::{Fate, Firewall, RulePlace, Sample, SampleKind, SampleSettings},
};
use evergate_model::InterfaceId;
use evergate_proto::admin::TrafficState;
use std::{
    cell::LazyCell,
    fs,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

pub(crate) const REPAIR_ROUTES: &str =
    "Correct the host's routes and routing rules (ip route, ip rule).";

/// The meaning of a packet's fate.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    Passed,
    /// The packet has left on another link than its destination's, which may be on purpose.
    Detoured(Arc<Loss>),
    /// The packet was dropped on purpose.
    Denied(Arc<Loss>),
    Lost(Arc<Loss>),
}

/// One of the member's devices.
#[derive(Clone, Copy)]
pub(crate) struct TunnelDevice {
    /// `None` for the device of policy-based tunnels.
    pub(crate) interface: Option<InterfaceId>,
}

/// A view of the host at one moment. Each part is read when it is first needed.
pub(crate) struct Explainer<'a> {
    settings: &'a SampleSettings,
    links: LazyCell<Vec<HostLink>>,
    firewalls: LazyCell<Vec<Firewall>>,
    routes: Option<RouteLookup>,
}

impl<'a> Explainer<'a> {
    pub(crate) fn new(settings: &'a SampleSettings) -> Self {
        Self {
            settings,
            links: LazyCell::new(host_links),
            firewalls: LazyCell::new(Firewall::detect),
            routes: None,
        }
    }

    /// The interface of the route to an address; `lo` for an address of this host.
    pub(crate) fn route(&mut self, to: IpAddr) -> Option<String> {
        self.routes = self.routes.take().or_else(|| RouteLookup::open().ok());
        self.routes.as_mut()?.device(None, to)
    }

    pub(crate) fn tunnel_device(&self, name: &str) -> Option<TunnelDevice> {
        let devices = &self.settings.devices;
        // In user space, Child SAs with marks have devices of their own.
        let with_marks = || {
            devices
                .iter()
                .position(|own| name.starts_with(&format!("{own:.11}m")))
        };
        let position = devices
            .iter()
            .position(|own| own == name)
            .or_else(with_marks)?;
        Some(TunnelDevice {
            interface: (position > 0).then(|| InterfaceId::of(&devices[position])),
        })
    }

    pub(crate) fn tunnel_towards(&mut self, to: IpAddr) -> Option<TunnelDevice> {
        let name = self.route(to)?;
        self.tunnel_device(&name)
    }

    pub(crate) fn is_broadcast(&self, address: IpAddr) -> bool {
        let mut networks = self.links.iter().flat_map(|link| &link.addresses);
        address == Ipv4Addr::BROADCAST
            || networks.any(|net| net.prefix_len() < 31 && net.broadcast() == address)
    }

    pub(crate) fn outcome(&mut self, sample: &Sample) -> Outcome {
        let loss = |what: String, remedy: &str| {
            Arc::new(Loss {
                state: TrafficState::Blocked,
                is_inner: sample.kind != SampleKind::Outer,
                egress: None,
                text: format!("{} {what}", sample.packet),
                remedy: remedy.to_owned(),
            })
        };
        match &sample.fate {
            Fate::Delivered(_) => Outcome::Passed,
            Fate::Sent(device, packet) => {
                let to = packet.destination.ip();
                let has_network =
                    |link: &&HostLink| link.addresses.iter().any(|net| net.contains(&to));
                let own = self.links.iter().find(|link| link.name == *device);
                match (own, self.links.iter().find(has_network)) {
                    (Some(own), _) if !own.has_carrier => Outcome::Lost(loss(
                        format!("is routed to {device}, which has no link"),
                        "Check the cable and the switch port.",
                    )),
                    (Some(own), Some(near))
                        if !near.has_carrier
                            && !has_network(&own)
                            && self.tunnel_device(device).is_none() =>
                    {
                        Outcome::Detoured(loss(
                            format!("is routed to {device}, because {} has no link", near.name),
                            "Bring the link up, or check its cable.",
                        ))
                    }
                    (Some(own), Some(near))
                        if !has_network(&own) && self.tunnel_device(device).is_none() =>
                    {
                        Outcome::Detoured(loss(
                            format!(
                                "is routed to {device}, although its network is on {}",
                                near.name
                            ),
                            REPAIR_ROUTES,
                        ))
                    }
                    _ => Outcome::Passed,
                }
            }
            Fate::Dropped(place, _) if is_leak_filter(place) && place.chain == "cleartext" => {
                let what =
                    "has arrived in the clear, and is dropped because it belongs in a tunnel";
                Outcome::Denied(loss(what.into(), ""))
            }
            Fate::Dropped(place, _) if is_leak_filter(place) => Outcome::Lost(loss(
                "is routed past the tunnel, and dropped so that it does not leak".into(),
                REPAIR_ROUTES,
            )),
            Fate::Dropped(place, scope) => {
                let what = format!("is dropped by {place}");
                let is_for_ports = scope.has_ports && sample.kind != SampleKind::Outer;
                match is_for_ports || scope.is_intended || place.table.starts_with("evergate") {
                    true => Outcome::Denied(loss(what, "")),
                    false => Outcome::Lost(loss(what, &self.remedy(sample, place))),
                }
            }
            Fate::Diverted(place) => Outcome::Lost(loss(
                format!("is passed to another program by {place}, and does not return"),
                "Check the program that reads that queue.",
            )),
            Fate::Vanished => {
                let (why, remedy) = self.outside_nftables(sample);
                Outcome::Lost(loss(format!("ends on the host: {why}"), remedy))
            }
        }
    }

    fn remedy(&self, sample: &Sample, place: &RulePlace) -> String {
        let SampleSettings {
            devices,
            udp_ports,
            tcp_ports,
            ..
        } = self.settings;
        let input = sample
            .input
            .as_ref()
            .filter(|name| self.tunnel_device(name).is_some());
        let tun = input.unwrap_or(&devices[0]);
        let is_for_host = input.is_some() && place.chain.contains("IN");
        let is_its = |firewall: &&Firewall| match firewall {
            Firewall::Firewalld => place.table == "firewalld",
            Firewall::Ufw | Firewall::Docker => place.table == "filter" && place.handle.is_none(),
        };
        match self.firewalls.iter().find(is_its).filter(|_| !is_for_host) {
            Some(firewall) => format!("The host has {firewall}. Run on every member: {}", firewall.commands(tun, udp_ports, tcp_ports).join("; ")),
            None if sample.kind == SampleKind::Outer => "Admit IKE, ESP and the gateway's other ports there; `nft -a list ruleset` shows the handles.".into(),
            None => format!("Admit the packets by the interface {tun}, and not by `-m policy`; `nft -a list ruleset` shows the handles. To deny them without an alert, use a rule that names ports or has the comment \"intended\"."),
        }
    }

    fn outside_nftables(&mut self, sample: &Sample) -> (String, &'static str) {
        let from = sample.packet.source.ip();
        let to = sample.packet.destination.ip();
        let input = sample.input.as_deref().unwrap_or("lo");
        let setting = |path: &str| {
            fs::read_to_string(format!("/proc/sys/net/{path}"))
                .ok()?
                .trim()
                .parse::<u8>()
                .ok()
        };
        let Some(output) = self.route(to) else {
            return (format!("there is no route to {to}"), REPAIR_ROUTES);
        };
        let has_source = |link: &&HostLink| link.addresses.iter().any(|net| net.addr() == from);
        if input != "lo"
            && let Some(link) = self.links.iter().find(has_source)
        {
            return (
                format!("{} of this host has the sender's address too", link.name),
                "Give that interface another network.",
            );
        }
        let forwarding = if to.is_ipv4() {
            format!("ipv4/conf/{input}/forwarding")
        } else {
            "ipv6/conf/all/forwarding".into()
        };
        if input != "lo" && output != "lo" && setting(&forwarding) == Some(0) {
            return (
                format!("net.{} is 0", forwarding.replace('/', ".")),
                "Enable IP forwarding on the host.",
            );
        }
        let [of_all, of_input] =
            ["all", input].map(|link| setting(&format!("ipv4/conf/{link}/rp_filter")));
        let is_filtered = match (of_all.max(of_input), self.route(from)) {
            (Some(1..), None) => true,
            (Some(1), Some(back)) => back != input,
            _ => false,
        };
        if is_filtered && to.is_ipv4() {
            return (
                format!("rp_filter finds no route back to {from} by {input}"),
                REPAIR_ROUTES,
            );
        }
        if conntrack::setting("max")
            .is_some_and(|max| max > 0 && conntrack::setting("count") >= Some(max))
        {
            return (
                "the conntrack table is full".into(),
                "Raise net.netfilter.nf_conntrack_max.",
            );
        }
        if self.settings.only_suspects {
            return (
                "probably in iptables-legacy".into(),
                "The lines with TRACE in the kernel's log name the rule.",
            );
        }
        if let Some(counter) = xfrm_drops() {
            return (
                format!("probably at an IPsec policy of the kernel, which counts {counter}"),
                "Look in `ip xfrm policy` for policies that another daemon has left.",
            );
        }
        (
            "no rule of nf_tables has dropped it".into(),
            "Look at `ip rule`, `iptables-legacy-save`, `ip xfrm policy` and the MTU.",
        )
    }
}

/// Whether a rule belongs to our filter for protected packets that are routed past their tunnel.
pub(crate) fn is_leak_filter(place: &RulePlace) -> bool {
    place.table.starts_with("evergate-clear-")
}

/// The name of a counter of packets that the kernel's IPsec policies have dropped, if one has any.
fn xfrm_drops() -> Option<&'static str> {
    let counts = fs::read_to_string("/proc/thread-self/net/xfrm_stat").ok()?;
    let has_any = |name: &&str| {
        counts
            .lines()
            .filter_map(|line| line.strip_prefix(name))
            .any(|count| count.trim() != "0")
    };
    [
        "XfrmOutNoStates",
        "XfrmOutPolBlock",
        "XfrmInPolBlock",
        "XfrmInTmplMismatch",
    ]
    .into_iter()
    .find(has_any)
}
