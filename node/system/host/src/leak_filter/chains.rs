//! The chains of the leak filter. No I/O.
//!
//! Each base chain only looks up the packet's remote address. If that is routed into the tunnel, a
//! second chain [decides](Chains::decide) by the whole policy. Packets for the host's routes get
//! the mark of outer packets, which the routing rule leaves alone.

use super::{
    Surroundings,
    layout::{Layout, NEIGHBOURS, family_of},
    matches::{
        Direction, Rule, addresses, combined, discovery, later_fragment, listed, of_host, service,
    },
    names::{DESTINATIONS, EXCEPTIONS, NARROW, NETS, ROUTED, UNPROTECTED, hash_set},
    tuples::{Role, Tuples},
};
use crate::{
    ProtectionConfig,
    nftables::{Base, Expression as E, FAMILIES, Hook, Origin, Prefix, within},
};
use evergate_model::{
    packet_rule::Local,
    selector::{ICMP, ICMPV6},
};
use ipnet::IpNet;

const PREROUTING: u32 = 0;
const FORWARD: u32 = 2;
const OUTPUT: u32 = 3;
const POSTROUTING: u32 = 4;
/// The priorities around NAT. The guard sees no packet that is dropped before it.
const BEFORE_DESTINATION_NAT: i32 = -130;
const AFTER_DESTINATION_NAT: i32 = -80;
const BEFORE_SOURCE_NAT: i32 = -10;
const AFTER_SOURCE_NAT: i32 = 110;

/// The chain that drops a cleartext packet from a peer's address, unless it is exempt.
const CLEARTEXT: &str = "cleartext";

const TCP: u8 = 6;
const UDP: u8 = 17;
/// ESP and WESP.
const ESP: [u8; 2] = [50, 141];

/// The ICMP of a family: its protocol, its errors about a path, and the offsets of the quoted
/// packet's protocol and ports. Outer packets have no options.
struct Icmp {
    protocol: u8,
    errors: &'static [u8],
    quoted_protocol: u32,
    quoted_ports: u32,
}

const ICMPS: [Icmp; 2] = [
    Icmp {
        protocol: ICMP,
        errors: &[3, 11],
        quoted_protocol: 8 + 9,
        quoted_ports: 8 + 20,
    },
    Icmp {
        protocol: ICMPV6,
        errors: &[1, 2, 3],
        quoted_protocol: 8 + 6,
        quoted_ports: 8 + 40,
    },
];

/// A chain: its name, its hook if it is a base chain, and its rules.
pub(super) type Chain<'a> = (&'static str, Option<Hook>, Vec<Rule<'a>>);

/// The ends of the rules that [decide](Chains::decide).
struct Verdicts<'a> {
    /// For a packet that a rule lets pass, and the chain that finds those.
    passed: (&'static str, Rule<'a>),
    /// For a packet of a prefix that is protected as a whole.
    whole: Rule<'a>,
    /// For a packet that a rule protects.
    protected: Rule<'a>,
    /// For a packet that nothing covers, if anything is to happen.
    other: Option<Rule<'a>>,
}

/// The optional expressions that the kernel has.
#[derive(Clone, Copy)]
pub(super) struct Features {
    pub(super) xfrm: bool,
    pub(super) sockets: bool,
    pub(super) clamps_mss: bool,
}

/// The inputs from which the chains are built.
pub(super) struct Chains<'a> {
    config: &'a ProtectionConfig,
    features: Features,
    around: &'a Surroundings,
    tuples: &'a Tuples,
    /// The names of the hash sets of whole prefixes, each with its length.
    hash_sets: Vec<(IpNet, String)>,
    /// In user space, a Child SA with a mark has a device whose name begins like this: first for
    /// the plane's own device, and then for each interface.
    mark_devices: Vec<String>,
    has_default_route: bool,
}

impl<'a> Chains<'a> {
    pub(super) fn new(
        (config, features): (&'a ProtectionConfig, Features),
        around: &'a Surroundings,
        layout: &Layout,
        tuples: &'a Tuples,
    ) -> Self {
        let lengths = layout.lengths.iter();
        let devices = [&config.tun_name].into_iter().chain(&around.interfaces);
        Self {
            config,
            features,
            around,
            tuples,
            hash_sets: lengths.map(|length| (*length, hash_set(*length))).collect(),
            mark_devices: devices.map(|name| format!("{name:.11}m")).collect(),
            has_default_route: layout.has_default_route(),
        }
    }

    /// All chains. Each comes after those that it jumps to.
    pub(super) fn all(&self) -> Vec<Chain<'_>> {
        let mut all = self.inbound();
        all.extend(self.outbound());
        if self.tuples.has(Role::Protect) || self.tuples.has(Role::Pass) {
            all.extend(self.marking());
            all.extend(self.leaving());
        }
        // A packet that is routed into an XFRM interface gets the route of its SA, and with it the
        // MTU of the path, only after the forward hook.
        let clamps = [
            ("mss_forward", FORWARD, E::FromXfrm),
            ("mss_postrouting", POSTROUTING, E::ToXfrm),
        ];
        for (chain, hook, way) in clamps.into_iter().filter(|_| self.features.clamps_mss) {
            let rule = vec![E::L4Proto(TCP), way, E::ClampMss];
            all.push((
                chain,
                Some(Hook::filter(hook, BEFORE_SOURCE_NAT)),
                vec![rule],
            ));
        }
        all
    }

    /// Drops what should have come through a tunnel (RFC 4301 §5.2).
    fn inbound(&self) -> Vec<Chain<'_>> {
        let around = self.around;
        let mut all = vec![
            ("to_endpoint", None, self.outer_packets_in()),
            (CLEARTEXT, None, self.cleartext()),
            ("to_our_side", None, self.for_our_side()),
            ("from_whole", None, self.of_whole_prefix()),
        ];
        let verdicts = Verdicts {
            passed: ("passed_in", vec![E::Accept]),
            whole: vec![E::Jump("from_whole")],
            protected: vec![E::Jump(CLEARTEXT)],
            other: None,
        };
        all.extend(self.decide("from_protected", Direction::In, &verdicts));
        let decrypted = vec![E::FromName(&self.config.tun_name), E::Accept];
        let protected = self.by_family(Direction::In, "from_protected", Vec::new());
        if self.tuples.has(Role::Protect) || self.has_default_route {
            // These go by the destination, which another program's NAT may move to our side.
            let rules = [vec![decrypted.clone()], protected.clone()].concat();
            let hook = Hook::filter(PREROUTING, AFTER_DESTINATION_NAT - 1);
            all.push(("translated", Some(hook), rules));
        }
        let mut rules = vec![decrypted];
        if !around.routed.is_empty() {
            let mut routed = Vec::new();
            for (name, marking) in around.interfaces.iter().zip(&self.mark_devices[1..]) {
                let devices = [E::FromName(name), E::FromPrefix(marking)];
                routed.extend(devices.map(|device| vec![device, E::Return]));
            }
            routed.push(vec![E::Jump(CLEARTEXT)]);
            all.push(("from_routed", None, routed));
            rules.extend(listed(Direction::In, ROUTED, &[E::Jump("from_routed")]));
        }
        if !around.local_side.exceptions.is_empty() {
            let misplaced = [E::From(Origin::WrongLink), E::Jump("to_our_side")];
            rules.extend(listed(Direction::In, EXCEPTIONS, &misplaced));
        }
        rules.extend(protected);
        let hook = Hook::filter(PREROUTING, BEFORE_DESTINATION_NAT);
        all.push(("prerouting", Some(hook), rules));
        all
    }

    /// No answer could leave in the clear, so the destination matters only for what needs no
    /// answer, and for a default route, within which a source says nothing.
    fn of_whole_prefix(&self) -> Vec<Rule<'_>> {
        let mut rules = vec![vec![E::Jump("to_our_side")]];
        for icmp in &ICMPS {
            for &error in icmp.errors {
                let is_error = E::Byte(Base::Transport, 0, error);
                rules.push(vec![E::L4Proto(icmp.protocol), is_error, E::Return]);
            }
        }
        for net in NEIGHBOURS.iter().filter_map(|net| net.parse().ok()) {
            let family = E::NfProto(FAMILIES[family_of(net)].0);
            rules.push(vec![family, E::DestinationWithin(net), E::Return]);
        }
        let narrow = [0, 1].map(|i| self.whole_prefixes(Direction::In, i, NARROW));
        rules.extend(combined(&narrow.concat(), &[vec![E::Jump(CLEARTEXT)]]));
        rules
    }

    fn for_our_side(&self) -> Vec<Rule<'_>> {
        let mut tests = listed(Direction::Out, DESTINATIONS, &[]);
        if self.around.local_side.destinations.contains(&Local::Host) {
            tests.extend(of_host(Direction::In));
        }
        combined(&tests, &[vec![E::Jump(CLEARTEXT)]])
    }

    fn cleartext(&self) -> Vec<Rule<'_>> {
        let ours = [E::FromName("lo"), E::FromPrefix(&self.mark_devices[0])];
        let mut exempt = Vec::from_iter(ours.map(|device| vec![device]));
        for forwarder in &self.around.forwarders {
            let mut rule = vec![E::From(Origin::Device(forwarder.device))];
            if let Some(mac) = forwarder.mac {
                rule.extend([E::FromType(libc::ARPHRD_ETHER), E::From(Origin::Mac(mac))]);
            }
            exempt.push(rule);
        }
        let mut rules = combined(&exempt, &[vec![E::Accept]]);
        rules.extend(combined(
            &of_host(Direction::In),
            &[vec![E::Jump("to_endpoint")]],
        ));
        rules.extend(discovery());
        rules.push(vec![E::CountIn(UNPROTECTED), E::Drop]);
        rules
    }

    /// Accepts IKE, ESP, the member's own connections outside the tunnels, and errors about these.
    fn outer_packets_in(&self) -> Vec<Rule<'_>> {
        let exempt = &self.around.exemptions;
        let mut tests = Vec::from_iter(ESP.map(|protocol| vec![E::L4Proto(protocol)]));
        for (protocol, ports) in [(UDP, &exempt.udp_ports), (TCP, &exempt.tcp_ports)] {
            let to_port = |port: &u16| vec![E::L4Proto(protocol), E::DestinationPort(*port)];
            tests.extend(ports.iter().map(to_port));
        }
        for (icmp, (family, key)) in ICMPS.iter().zip(FAMILIES) {
            // Without its first fragment, which has the port, no datagram is delivered.
            tests.push(vec![
                E::NfProto(family),
                E::L4Proto(UDP),
                E::LaterFragment(key),
            ]);
            let of_protocol = |protocol| E::Byte(Base::Transport, icmp.quoted_protocol, protocol);
            let mut quotes = Vec::from_iter(ESP.map(of_protocol));
            for &port in exempt.udp_ports.iter().chain(&exempt.tcp_ports) {
                let at = |side| E::Between(icmp.quoted_ports + side, (port, port));
                quotes.extend([at(0), at(2)]);
            }
            for &error in icmp.errors {
                let is_error = [
                    E::L4Proto(icmp.protocol),
                    E::Byte(Base::Transport, 0, error),
                ];
                tests.extend(
                    quotes
                        .iter()
                        .map(|quote| [&is_error[..], &[*quote]].concat()),
                );
            }
        }
        let marked = Origin::PeerOfSocket(self.config.mark, self.config.mark_mask);
        tests.extend(self.features.sockets.then(|| vec![E::From(marked)]));
        combined(&tests, &[vec![E::Accept]])
    }

    /// Drops what leaves past its tunnel. Only after routing is the output device final.
    fn outbound(&self) -> Vec<Chain<'_>> {
        let dropped = vec![E::Count, E::Drop];
        let verdicts = Verdicts {
            passed: ("passed_out", vec![E::Accept]),
            whole: dropped.clone(),
            protected: dropped.clone(),
            other: None,
        };
        let mut all = self.decide("to_protected", Direction::Out, &verdicts);
        // The mark comes first: each ESP packet passes here, whereas inner packets pass in large
        // GSO buffers.
        let mut rules = vec![vec![self.mark(), E::Accept]];
        rules.extend(self.staying());
        if !self.around.routed.is_empty() {
            // Any tunnel will do, since two interfaces may lead to the same site.
            let interfaces = self.around.interfaces.iter();
            let mut routed = Vec::from_iter(interfaces.map(|name| vec![E::To(name), E::Return]));
            routed.extend(discovery().chain([dropped]));
            all.push(("to_routed", None, routed));
            rules.extend(listed(Direction::Out, ROUTED, &[E::Jump("to_routed")]));
        }
        rules.extend(self.by_family(Direction::Out, "to_protected", discovery().collect()));
        let hook = Hook::filter(POSTROUTING, BEFORE_SOURCE_NAT);
        all.push(("postrouting", Some(hook), rules));
        all
    }

    /// Marks the packets that are routed into the tunnel, but may travel in the clear.
    fn marking(&self) -> Vec<Chain<'_>> {
        let marked = vec![
            E::SetMark(self.config.mark, self.config.mark_mask),
            E::Accept,
        ];
        let verdicts = Verdicts {
            passed: ("passed_by_mark", marked.clone()),
            whole: vec![E::Accept],
            protected: vec![E::Accept],
            other: Some(marked),
        };
        let mut all = self.decide("other_traffic", Direction::Out, &verdicts);
        let mut rules = vec![vec![self.mark(), E::Accept]];
        rules.extend(self.by_family(Direction::Out, "other_traffic", Vec::new()));
        let forwarded = Hook::filter(PREROUTING, AFTER_DESTINATION_NAT);
        all.push(("mark_prerouting", Some(forwarded), rules.clone()));
        let own = Hook::route(OUTPUT, AFTER_DESTINATION_NAT);
        all.push(("mark_output", Some(own), rules));
        all
    }

    /// Looks at marked packets once more. Another program's source NAT may have made one a packet
    /// that a rule protects. Those that pass lose the mark, or a VXLAN packet around them would
    /// inherit it, and pass too.
    fn leaving(&self) -> Vec<Chain<'_>> {
        let exempt = &self.around.exemptions;
        let mut outer = Vec::from_iter(ESP.map(|protocol| vec![E::L4Proto(protocol)]));
        for (protocol, ports) in [(UDP, &exempt.udp_ports), (TCP, &exempt.tcp_ports)] {
            let from_port = |port: &u16| vec![E::L4Proto(protocol), E::SourcePort(*port)];
            outer.extend(ports.iter().map(from_port));
        }
        let to_port = |port: &u16| vec![E::L4Proto(TCP), E::DestinationPort(*port)];
        outer.extend(exempt.tcp_ports.iter().map(to_port));
        let accepted = [vec![E::Accept]];
        let mut unmark = combined(&outer, &accepted);
        unmark.push(vec![E::SetMark(0, self.config.mark_mask), E::Accept]);
        let mut escaped = combined(&combined(&outer, &of_host(Direction::Out)), &accepted);
        escaped.extend(discovery().chain([vec![E::Count, E::Drop]]));
        let verdicts = Verdicts {
            passed: ("passed_after_nat", vec![E::Jump("unmark")]),
            whole: vec![E::Accept],
            protected: vec![E::Jump("escaped")],
            other: Some(vec![E::Jump("unmark")]),
        };
        let mut all = vec![("unmark", None, unmark), ("escaped", None, escaped)];
        all.extend(self.decide("after_nat", Direction::Out, &verdicts));
        let mut rules = self.staying();
        rules.push(vec![self.mark(), E::Jump("after_nat")]);
        let hook = Hook::filter(POSTROUTING, AFTER_SOURCE_NAT);
        all.push(("leaving", Some(hook), rules));
        all
    }

    /// The policy, in the order of its precedence. The last of the chains is `name`.
    fn decide<'s>(
        &'s self,
        name: &'static str,
        direction: Direction,
        verdicts: &Verdicts<'s>,
    ) -> Vec<Chain<'s>> {
        let mut all = Vec::new();
        let mut rules = Vec::new();
        if self.tuples.has(Role::Pass) {
            let (chain, verdict) = &verdicts.passed;
            all.push((*chain, None, self.passing(direction, verdict)));
            rules.push(vec![E::Jump(chain)]);
        }
        let whole = [0, 1]
            .map(|i| self.whole_prefixes(direction, i, NETS))
            .concat();
        rules.extend(combined(&whole, std::slice::from_ref(&verdicts.whole)));
        let has_rules = self.tuples.has(Role::Protect);
        for (tuple, set) in self.tuples.sets.iter().filter(|_| has_rules) {
            let (services, verdict) = match tuple.role {
                Role::Exception => (vec![Vec::new()], vec![E::Accept]),
                Role::Protect => {
                    let mut services = Vec::from_iter(service(tuple.service, direction));
                    services.extend(later_fragment(tuple));
                    (services, verdicts.protected.clone())
                }
                Role::Pass | Role::Routed => continue,
            };
            let tests = combined(&services, &addresses(tuple, &set.name, direction));
            rules.extend(combined(&tests, &[verdict]));
        }
        rules.extend(verdicts.other.clone());
        all.push((name, None, rules));
        all
    }

    /// The rules for the packets that pass. A later fragment shows no port, and stays protected.
    fn passing<'s>(&'s self, direction: Direction, verdict: &Rule<'s>) -> Vec<Rule<'s>> {
        let mut rules = Vec::new();
        for has_ports in [false, true] {
            for (family, key) in FAMILIES.into_iter().filter(|_| has_ports) {
                rules.push(vec![E::NfProto(family), E::LaterFragment(key), E::Return]);
            }
            for (tuple, set) in &self.tuples.sets {
                if tuple.role == Role::Pass && tuple.service.has_ports() == has_ports {
                    let services = Vec::from_iter(service(tuple.service, direction));
                    let tests = combined(&services, &addresses(tuple, &set.name, direction));
                    rules.extend(combined(&tests, std::slice::from_ref(verdict)));
                }
            }
        }
        rules
    }

    /// Jumps to `chain` if the remote address is routed into the tunnel. A packet of IPv4 need not
    /// try the rules for IPv6, which begin with `between`.
    fn by_family<'s>(
        &'s self,
        direction: Direction,
        chain: &'static str,
        between: Vec<Rule<'s>>,
    ) -> Vec<Rule<'s>> {
        let [v4, v6] = [0, 1].map(|i| {
            let mut tests = self.whole_prefixes(direction, i, NETS);
            for (tuple, set) in &self.tuples.sets {
                if tuple.role == Role::Routed && family_of(tuple.remote.0) == i {
                    tests.extend(addresses(tuple, &set.name, direction));
                }
            }
            combined(&tests, &[vec![E::Jump(chain)]])
        });
        let other_family = vec![vec![E::NfProto(FAMILIES[0].0), E::Accept]];
        [v4, other_family, between, v6].concat()
    }

    /// Tests whether a remote address of the family with index `i` is protected as a whole. `sets`
    /// are the interval sets.
    fn whole_prefixes(
        &self,
        direction: Direction,
        i: usize,
        sets: [&'static str; 2],
    ) -> Vec<Rule<'_>> {
        let (_, offset) = direction.addresses(i);
        let hashed = self.hash_sets.iter();
        let hashed = hashed.filter(|(length, _)| family_of(*length) == i);
        hashed
            .map(|&(length, ref set)| E::PrefixesIn(Prefix { offset, length }, None, set))
            .chain([within(i, offset, sets[i], false)])
            .map(|test| vec![E::NfProto(FAMILIES[i].0), test])
            .collect()
    }

    fn mark(&self) -> E<'static> {
        E::Mark(self.config.mark, self.config.mark_mask)
    }

    /// Accepts the packets that do not leave the host as they are.
    fn staying(&self) -> Vec<Rule<'_>> {
        let devices = [E::To(&self.config.tun_name), E::To("lo")];
        // An XFRM interface passes each inner packet through the hook again, for the outer device.
        let ways = devices
            .into_iter()
            .chain(self.features.xfrm.then_some(E::ToXfrm));
        ways.map(|way| vec![way, E::Accept]).collect()
    }
}
