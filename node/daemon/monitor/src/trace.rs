//! `ctl trace`: follows one packet and its answer through a member.
//!
//! The host's part is not computed: a test packet takes the real routes, rules and translations.
//! The data plane's part is read from the selectors, the rights and the state that it uses.

use crate::{
    Monitor,
    flow::Flow,
    host::{Explainer, Host, Outcome, is_leak_filter},
    round::PIECE,
};
use evergate_host::{
    conntrack::{Conntrack, FlowKey, FlowState, FlowTuple, ProtocolState},
    packet_path::{Fate, Packet, SampleSettings},
};
use evergate_ike::{
    policy::{ChildConfig, Connection, Policy},
    record::{ChildRecord, ChildState, Record},
};
use evergate_member::cluster::MemberContext;
use evergate_model::{
    GatewayId,
    rights::{Payload, TCP, UDP, Way},
    selector::TrafficSelector,
};
use evergate_proto::admin::{TracePacketRequest, TracePacketResponse, TraceStep, TrafficState};
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

/// The source port of test packets: that of the discard service, from which no client connects.
const SOURCE_PORT: u16 = 9;

/// Reads the packet of a request.
///
/// # Errors
/// The name of a field that is wrong, and what is expected.
pub fn packet_of(request: &TracePacketRequest) -> Result<Packet, (&'static str, &'static str)> {
    let is_host = |ip: &IpAddr| !ip.is_unspecified() && !ip.is_multicast() && !ip.is_loopback();
    let source = request.source.parse().ok().filter(is_host);
    let source = source.ok_or(("source", "expected the address of one host"))?;
    let (destination, protocol) = match (
        request.destination.parse::<SocketAddr>(),
        request.destination.parse::<IpAddr>(),
    ) {
        (Ok(end), _) if end.port() != 0 => (end, if request.udp { UDP } else { TCP }),
        (_, Ok(_)) if request.udp => return Err(("destination", "expected a port for UDP")),
        (_, Ok(ip)) => ((ip, 0).into(), if ip.is_ipv4() { 1 } else { 58 }),
        _ => {
            return Err((
                "destination",
                "expected ADDRESS, ADDRESS:PORT or [ADDRESS]:PORT",
            ));
        }
    };
    if !is_host(&destination.ip()) || destination.is_ipv4() != source.is_ipv4() {
        return Err((
            "destination",
            "expected one host of the source's address family",
        ));
    }
    Ok(Packet::first(
        (source, SOURCE_PORT).into(),
        destination,
        protocol,
    ))
}

impl Monitor {
    /// The gateway whose owner can trace a packet best. Blocks.
    pub fn gateway_for(&self, node: &MemberContext, packet: Packet) -> Option<GatewayId> {
        let policy = node.gateways.parts.policy.load();
        let settings = self.host.as_ref()?.lock().settings_for(&policy);
        let mut explainer = Explainer::new(&settings);
        let found = [true, false].into_iter().find_map(|is_inbound| {
            let mut flow = Flow {
                packet,
                is_inbound,
                interface: None,
            };
            flow.interface = explainer.tunnel_towards(flow.remote().ip())?.interface;
            Some(find_sa(node, flow)?.0.gateway)
        });
        // A standby may lack the routes that a routing daemon gives the owner.
        found.or(policy.gateway_ids().into_iter().next())
    }

    /// Follows a packet and its answer through this member. Blocks for some tenths of a second.
    /// Returns `None` if the member has no host.
    pub fn trace(&self, node: &MemberContext, packet: Packet) -> Option<TracePacketResponse> {
        let policy = node.gateways.parts.policy.load_full();
        let mut host = self.host.as_ref()?.lock();
        let settings = host.settings_for(&policy);
        let mut tracer = Tracer {
            monitor: self,
            node,
            policy: &policy,
            host: &mut host,
            explainer: Explainer::new(&settings),
            settings: &settings,
            steps: Vec::new(),
            other_outage: None,
        };
        tracer.both_ways(packet);
        let steps = tracer.steps;
        let what = if steps.iter().any(|step| step.name == WAY_BACK) {
            "answer"
        } else {
            "packet"
        };
        let last = steps.last()?;
        let mut text = match last.passes {
            Some(true) => format!(
                "the packet and its answer pass {}; the hosts at both ends were not asked",
                node.name
            ),
            Some(false) if last.text == UNPROTECTED => {
                format!("the {what} passes {} in the clear", node.name)
            }
            Some(false) => format!(
                "the {what} ends on {} at the step {:?}",
                node.name, last.name
            ),
            None => format!(
                "it is not certain that the {what} passes the step {:?}",
                last.name
            ),
        };
        let is_from_peer = ["selectors", "sa"].contains(&&steps.first()?.name[..]);
        let is_outside_tunnels = !is_from_peer && steps.iter().all(|step| step.name != "member");
        if is_outside_tunnels && let Some(aliases) = aliases_of(&policy, packet.destination.ip()) {
            text += &format!("; a partner's host is reached by its alias: {aliases}");
        }
        Some(TracePacketResponse {
            passes: last.passes,
            steps,
            text,
        })
    }
}

const UNPROTECTED: &str = "neither address is behind a tunnel for this packet: it is not protected";
const WAY_BACK: &str = "way back";

/// A trace in progress. A method returns `None` if the trace is over.
struct Tracer<'a> {
    monitor: &'a Monitor,
    node: &'a MemberContext,
    policy: &'a Policy,
    host: &'a mut Host,
    settings: &'a SampleSettings,
    explainer: Explainer<'a>,
    steps: Vec<TraceStep>,
    /// The outage of other packets in a tunnel on the way.
    other_outage: Option<String>,
}

impl Tracer<'_> {
    fn step(&mut self, name: &str, passes: impl Into<Option<bool>>, text: String) -> Option<()> {
        let passes = passes.into();
        self.steps.push(TraceStep {
            name: name.to_owned(),
            passes,
            text,
        });
        passes?.then_some(())
    }

    fn both_ways(&mut self, packet: Packet) -> Option<()> {
        if self.explainer.is_broadcast(packet.destination.ip()) {
            return self.step("route", false, "no router forwards a broadcast".into());
        }
        let input = self.input_for(packet)?;
        let (output, arrived) = self.one_way(packet, &input)?;
        if [&input, &output]
            .iter()
            .all(|device| self.explainer.tunnel_device(device).is_none())
        {
            return self.step("selectors", false, UNPROTECTED.into());
        }
        let answer = arrived.answer();
        self.step(WAY_BACK, true, format!("{answer} follows"))?;
        let _entry = TrackedFlow::add(&packet, &answer);
        self.one_way(answer, &output)?;
        let other = self.other_outage.take()?;
        self.step(
            "peer",
            None,
            format!("both pass, but real traffic of the tunnel does not: {other}"),
        )
    }

    /// The interface on which a packet would arrive; `lo` if this host would send it.
    fn input_for(&mut self, packet: Packet) -> Option<String> {
        let source = packet.source.ip();
        let flow = Flow {
            packet,
            is_inbound: true,
            interface: None,
        };
        // The route back to a tunnel may be the very fault.
        if find_sa(self.node, flow).is_some_and(|(_, child)| flow.fits(&child)) {
            return self.settings.devices.first().cloned();
        }
        let input = self.clear_way_from(packet);
        let input = input.or_else(|| self.explainer.route(source));
        if input.is_none() {
            self.step(
                "route",
                false,
                format!("there is no route to the source {source}"),
            )?;
        }
        input
    }

    /// The link of a source that is routed into the tunnel, if such a packet may travel in the
    /// clear. The leak filter knows that, and shows it by where it sends the answer.
    fn clear_way_from(&mut self, packet: Packet) -> Option<String> {
        let connections = self.policy.connections.representatives();
        let mut children = connections.flat_map(|connection| &connection.children);
        if !children.any(ChildConfig::is_selective) {
            return None;
        }
        self.explainer.tunnel_towards(packet.source.ip())?;
        let input = self.explainer.route(packet.destination.ip())?;
        let input = Some(&input[..]).filter(|name| *name != "lo");
        let sample = self
            .host
            .path()
            .ok()?
            .test(&packet.answer(), input)
            .ok()??;
        match sample.fate {
            Fate::Sent(link, _) if self.explainer.tunnel_device(&link).is_none() => Some(link),
            _ => None,
        }
    }

    /// Returns the interface on which a packet leaves, and the packet as it is then.
    fn one_way(&mut self, packet: Packet, input: &str) -> Option<(String, Packet)> {
        if let Some(device) = self.explainer.tunnel_device(input) {
            self.tunnel(Flow {
                packet,
                is_inbound: true,
                interface: device.interface,
            })?;
        }
        let (output, packet) = self.through_host(packet, input)?;
        if let Some(device) = self.explainer.tunnel_device(&output) {
            self.tunnel(Flow {
                packet,
                is_inbound: false,
                interface: device.interface,
            })?;
        }
        Some((output, packet))
    }

    fn through_host(&mut self, packet: Packet, input: &str) -> Option<(String, Packet)> {
        let tested = self
            .host
            .path()
            .and_then(|path| path.test(&packet, Some(input).filter(|name| *name != "lo")));
        let sample = match tested {
            Ok(Some(sample)) => sample,
            Ok(None) => return self.step("firewall", false, format!("{packet} ends as it arrives on {input}: the link is down, or tc or a netdev table drops it")).and(None),
            Err(error) => return self.step("firewall", None, format!("no test packet can be made: {error}")).and(None),
        };
        let outcome = self.explainer.outcome(&sample);
        if let Outcome::Denied(loss) | Outcome::Lost(loss) = &outcome {
            let name = match &sample.fate {
                Fate::Dropped(place, _) | Fate::Diverted(place) if !is_leak_filter(place) => {
                    "firewall"
                }
                _ => "route",
            };
            self.step(
                name,
                false,
                format!("{}. {}", loss.text, loss.remedy).trim_end().into(),
            )?;
        }
        let (output, after) = match sample.fate {
            Fate::Sent(output, after) => (output, after),
            Fate::Delivered(after) => ("lo".to_owned(), after),
            _ => return None,
        };
        let [from, to] = [input, &output].map(|name| if name == "lo" { "this host" } else { name });
        match outcome {
            Outcome::Detoured(detour) => self.step("route", None, detour.text.clone())?,
            _ => self.step("route", true, format!("from {from} to {to}"))?,
        }
        let rules = Vec::from_iter(
            sample
                .accepted_by
                .iter()
                .filter(|place| place.handle.is_some())
                .map(ToString::to_string),
        );
        self.step(
            "firewall",
            true,
            if rules.is_empty() {
                "no rule stops the packet".into()
            } else {
                format!("accepted by {}", rules.join(", and "))
            },
        )?;
        if (after.source, after.destination) != (packet.source, packet.destination) {
            let tunnel = self.explainer.tunnel_towards(packet.destination.ip());
            let is_diverted = tunnel.is_some()
                && [input, &output]
                    .iter()
                    .all(|name| self.explainer.tunnel_device(name).is_none());
            let consequence = if is_diverted {
                ", which keeps it out of its tunnel"
            } else {
                ""
            };
            self.step(
                "nat",
                !is_diverted,
                format!("translated to {after}{consequence}"),
            )?;
        }
        Some((output, after))
    }

    fn tunnel(&mut self, flow: Flow) -> Option<()> {
        let Some((record, child)) = find_sa(self.node, flow) else {
            return self.step("sa", false, self.without_sa(flow));
        };
        let list =
            |all: &[TrafficSelector]| Vec::from_iter(all.iter().map(ToString::to_string)).join(" ");
        let fits = flow.fits(&child);
        self.step(
            "selectors",
            fits,
            format!(
                "{} is {} {} === {} of connection {:?}",
                flow.packet,
                if fits { "within" } else { "outside" },
                list(&child.local_ts),
                list(&child.remote_ts),
                record.connection
            ),
        )?;
        let alias = flow.remote().ip();
        let real = child.aliases.translate(alias);
        if child.aliases.iter().any(|one| one.real.contains(&alias)) {
            self.step(
                "alias",
                false,
                format!("the peer's {alias} is reached as {real}"),
            )?;
        } else if real != alias {
            self.step("alias", true, format!("{alias} is {real} at the peer"))?;
        }
        let is_here = self.member(&record)?;
        let parts = &self.node.gateways.parts;
        if let Some(rights) = parts.rights.of(record.id) {
            let way = if flow.is_inbound {
                Way::FromClient
            } else {
                Way::ToClient
            };
            let allowed = rights.allow(
                way,
                flow.local().ip(),
                flow.packet.protocol,
                Payload::Start(&flow.packet.transport_header()),
            );
            self.step(
                "rights",
                allowed,
                if allowed {
                    "an access rule allows the packet"
                } else {
                    "no access rule allows the packet: see `ctl access explain`"
                }
                .into(),
            )?;
        }
        if !is_here {
            return Some(());
        }
        let lack = match parts.plane.stats(child.spi_in) {
            None => Some("is not in the data plane"),
            Some(stats) if !flow.is_inbound && stats.remaining == 0 => {
                Some("has no sequence numbers left")
            }
            Some(_) => None,
        };
        let verb = if flow.is_inbound {
            "decrypts the packet"
        } else {
            "encrypts the packet"
        };
        self.step(
            "sa",
            lack.is_none(),
            format!("Child SA {:#010x} {}", child.spi_in, lack.unwrap_or(verb)),
        )?;
        if flow.is_inbound {
            Some(())
        } else {
            self.peer(&record)
        }
    }

    /// Returns whether this member serves the SA.
    fn member(&mut self, record: &Record) -> Option<bool> {
        let gateway = self.policy.gateway_name(record.gateway);
        let own = &self.node.name;
        let service = self.node.gateways.get(record.gateway);
        let owner = self.node.replica.read(|state| {
            Some(
                state
                    .gateway(record.gateway)?
                    .owner
                    .as_ref()?
                    .member
                    .clone(),
            )
        });
        let relays = self.node.gateways.parts.plane.directory().is_some();
        let (passes, text) = match (&service, owner, self.node.gateways.relay_problems().pop()) {
            (Some(service), ..) if service.may_send() => {
                (true, format!("{own} serves gateway {gateway}"))
            }
            (Some(_), ..) => (false, format!("{own} has no lease for gateway {gateway}")),
            (None, None, _) => (false, format!("gateway {gateway} has no owner")),
            (None, Some(_), Some(problem)) => (false, problem),
            (None, Some(owner), None) if relays => (
                true,
                format!("relayed between {own} and {owner}, whose host is not examined"),
            ),
            (None, Some(owner), None) => (
                false,
                format!("the data plane of {own} cannot relay to {owner}"),
            ),
        };
        self.step("member", passes, text)?;
        Some(service.is_some())
    }

    /// The way of ESP is known from real packets only.
    fn peer(&mut self, record: &Record) -> Option<()> {
        let peer = record.path.remote.ip();
        if let Some((why, _)) =
            crate::connections::unroutable(self.node, record.path.local.ip(), peer)
        {
            return self.step("route", false, why);
        }
        let tunnel = self.monitor.view.lock().tunnels.get(&record.id).cloned();
        let Some(tunnel) = tunnel else {
            return self.step(
                "peer",
                true,
                format!("the tunnel with {peer} is not observed yet"),
            );
        };
        let seen = tunnel.observation();
        let is_other_packet = tunnel
            .evidence
            .loss
            .as_ref()
            .is_some_and(|loss| loss.is_inner);
        if is_other_packet {
            self.other_outage = Some(seen.text);
            return Some(());
        }
        let fails = seen.state() == TrafficState::Silent || seen.outage;
        self.step(
            if seen.state() == TrafficState::Blocked {
                "member"
            } else {
                "peer"
            },
            !fails,
            format!(
                "the tunnel with {peer} is {}: {}",
                seen.state().label(),
                seen.text
            ),
        )
    }

    fn without_sa(&self, flow: Flow) -> String {
        let remote = flow.remote().ip();
        let configured = self.policy.connections.iter().find(|connection| {
            let selectors = connection
                .children
                .iter()
                .filter(|c| {
                    c.interface.as_deref().map(evergate_model::InterfaceId::of) == flow.interface
                })
                .flat_map(|child| &child.remote_ts);
            selectors
                .flat_map(|selector| selector.fixed_networks())
                .any(|net| net.contains(&remote))
        });
        match configured {
            None => format!("no peer has the address {remote} now"),
            Some(connection) if connection.disabled => {
                format!("connection {:?} is disabled", connection.name)
            }
            Some(connection) => format!(
                "connection {0:?} has no Child SA for this packet: see `ctl connections {0}`",
                connection.name
            ),
        }
    }
}

/// The first aliases of an address, which may have been traced in place of one of them.
fn aliases_of(policy: &Policy, real: IpAddr) -> Option<String> {
    const LISTED: usize = 5;
    let has_aliases = |c: &Connection| c.children.iter().any(|child| !child.aliases.is_empty());
    let has_it = |child: &&ChildConfig| child.aliases.iter().any(|one| one.real.contains(&real));
    let connections = policy.connections.with_settings(has_aliases).into_iter();
    let found = connections.filter_map(|connection| {
        let alias = connection
            .children
            .iter()
            .find(has_it)?
            .aliases
            .translate(real);
        Some(format!("{alias} at {:?}", connection.name))
    });
    Some(Vec::from_iter(found.take(LISTED)).join(", ")).filter(|all| !all.is_empty())
}

/// Finds the Child SA that takes a packet, or else one whose peer has the packet's remote end.
fn find_sa(node: &MemberContext, flow: Flow) -> Option<(Arc<Record>, ChildRecord)> {
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let piece: Vec<Arc<Record>> = node
            .replica
            .read(|state| state.sas_after(after).take(PIECE).cloned().collect());
        let Some(last) = piece.last() else {
            return found
                .into_iter()
                .max_by_key(|(_, child): &(_, ChildRecord)| {
                    (
                        flow.fits(child),
                        flow.closeness(child),
                        child.state == ChildState::Live,
                        child.created,
                    )
                });
        };
        after = Some(last.id);
        for record in &piece {
            let children = record
                .children()
                .iter()
                .filter(|child| flow.closeness(child).is_some());
            found.extend(children.map(|child| (Arc::clone(record), child.clone())));
        }
    }
}

/// The entry of connection tracking that a test packet would have left. Stateful rules and NAT need
/// it for the answer.
struct TrackedFlow(Conntrack, FlowKey);

impl TrackedFlow {
    /// Returns `None` on a host without connection tracking.
    fn add(packet: &Packet, answer: &Packet) -> Option<Self> {
        const SECONDS: u32 = 5;
        let tuple = |p: &Packet| FlowTuple {
            source: (p.source.ip(), p.source.port()),
            destination: (p.destination.ip(), p.destination.port()),
        };
        let key = FlowKey {
            original: tuple(packet),
            protocol: packet.protocol,
            zone: 0,
        };
        let protocol = if packet.is_syn() {
            ProtocolState::SYN_SENT
        } else {
            ProtocolState::Unknown
        };
        let state = FlowState {
            reply: tuple(answer),
            protocol,
            is_answered: false,
            is_assured: false,
            mark: 0,
            timeout: SECONDS,
        };
        let mut table = Conntrack::open().ok()?;
        table.replace(&[(key, state, SECONDS)]).ok()?;
        Some(Self(table, key))
    }
}

impl Drop for TrackedFlow {
    fn drop(&mut self) {
        // Otherwise the entry expires.
        let _ = self.0.remove(&[self.1]);
    }
}
