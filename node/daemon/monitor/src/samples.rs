//! Assigns a round's samples to tunnels, and compares them with the data plane's counters: a packet
//! that the host has passed to the plane must show there.

use crate::{
    PERIOD,
    flow::Flow,
    host::{Egress, JudgedSample, Outcome, REPAIR_ROUTES},
    losses::{Class, Loss, Losses, Party, Stream},
};
use evergate_host::packet_path::{Fate, Packet, Sample};
use evergate_ike::{
    policy::Policy,
    record::{ChildRecord, Record},
};
use evergate_member::cluster::MemberContext;
use evergate_model::{InterfaceId, rights::TCP};
use evergate_proto::admin::TrafficState;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::Arc,
    time::{Instant, SystemTime},
};

/// The number of local hosts whose links are remembered.
const MAX_HOSTS: usize = 4096;

/// Notes the samples of one round.
pub(crate) struct Sorter<'a> {
    pub(crate) node: &'a MemberContext,
    pub(crate) losses: &'a mut Losses,
    pub(crate) now: Instant,
    /// Whether the policy expects peers at any address.
    pub(crate) is_open: bool,
    /// Whether every flow has had a sample.
    pub(crate) sees_all: bool,
    /// The interface on which each local host was last heard.
    pub(crate) links: &'a mut BTreeMap<IpAddr, String>,
}

impl Sorter<'_> {
    pub(crate) fn sort(&mut self, samples: &[JudgedSample], records: &[Arc<Record>]) {
        let flows = || samples.iter().filter_map(|sample| sample.flow);
        let mut candidates: BTreeMap<IpAddr, Vec<(&Record, &ChildRecord)>> = flows()
            .map(|flow| (flow.remote().ip(), Vec::new()))
            .collect();
        for record in records {
            for child in record.children() {
                for selector in child.remote_ts.iter().filter(|s| s.start <= s.end) {
                    candidates
                        .range_mut(selector.range())
                        .for_each(|(_, all)| all.push((record, child)));
                }
            }
        }
        let mut without_sa = Vec::new();
        for sample in samples {
            let Some(flow) = sample.flow else {
                self.outer(sample);
                continue;
            };
            let all = candidates[&flow.remote().ip()].iter().copied();
            let all = all.filter(|(_, child)| {
                flow.closeness(child).is_some() && (sample.is_tunnelled || flow.fits(child))
            });
            // Of several Child SAs for the same traffic, only one is in use.
            match all.max_by_key(|(_, child)| {
                (
                    flow.fits(child),
                    self.is_active(child.spi_in, flow.is_inbound),
                    flow.closeness(child),
                )
            }) {
                Some((record, child)) => {
                    self.inner(sample, flow, record, child);
                    self.handshake(Party::Tunnel(record.id), flow, &sample.sample.fate);
                }
                None if flow.is_inbound => self.note(
                    &[Party::Everybody],
                    Stream::of(&flow.packet, true),
                    &sample.outcome,
                ),
                None if sample.is_tunnelled && sample.sample.input.is_some() => {
                    without_sa.push((flow, sample))
                }
                None => {}
            }
        }
        self.without_sa(&without_sa);
    }

    /// Notes the packets for tunnels that this member has no SA for. They must reach the data plane
    /// all the same, which sets the tunnel up or relays them to its owner.
    fn without_sa(&mut self, samples: &[(Flow, &JudgedSample)]) {
        let node = self.node;
        let policy = node.gateways.parts.policy.load_full();
        let is_wanted = |to| {
            is_behind_site(&policy, to)
                || node
                    .replica
                    .read(|state| state.sas_with(to).next().is_some())
        };
        for (flow, sample) in samples {
            let outcome = match sample.sample.fate {
                // A tunnel interface without an SA has no link, which is no fault of the host.
                Fate::Sent(..) => &Outcome::Passed,
                _ if flow.interface.is_some() || is_wanted(flow.remote().ip()) => &sample.outcome,
                _ => continue,
            };
            self.note(
                &[Party::Everybody],
                Stream::of(&flow.packet, false),
                outcome,
            );
        }
    }

    fn note(&mut self, parties: &[Party], stream: Stream, outcome: &Outcome) {
        let loss = match outcome {
            Outcome::Passed | Outcome::Detoured(_) => None,
            Outcome::Denied(_) => return,
            Outcome::Lost(loss) => Some(loss),
        };
        for party in parties {
            self.losses.note(*party, stream, loss, self.now);
        }
    }

    fn outer(
        &mut self,
        JudgedSample {
            sample, outcome, ..
        }: &JudgedSample,
    ) {
        let packet = &sample.packet;
        let is_inbound = sample.input.is_some();
        let flow = Flow {
            packet: *packet,
            is_inbound,
            interface: None,
        };
        let stream =
            Stream::of(packet, is_inbound).with(Class::Outer(packet.protocol, flow.local().port()));
        if packet.protocol != TCP {
            self.note(&[Party::Peer(flow.remote().ip())], stream, outcome);
        }
        // Anybody can send ESP, and a list of banned addresses is no outage.
        let is_banned = matches!(&sample.fate, Fate::Dropped(_, scope) if scope.has_addresses);
        if self.is_open && flow.local().port() != 0 && !is_banned {
            self.note(&[Party::Everybody], stream, outcome);
        }
        let sa = self.node.replica.read(|state| state.spi_owner(packet.spi));
        if let (Fate::Delivered(_), Some(sa)) = (&sample.fate, sa) {
            let outcome = match self.is_active(packet.spi, true) {
                true => Outcome::Passed,
                false => self.lost_in_plane(
                    sample,
                    "has ESP that the data plane does not accept",
                    packet.spi,
                ),
            };
            self.note(&[Party::Tunnel(sa)], stream.with(Class::Esp), &outcome);
        }
    }

    fn inner(&mut self, sample: &JudgedSample, flow: Flow, record: &Record, child: &ChildRecord) {
        let sends = record
            .children()
            .iter()
            .any(|child| self.is_active(child.spi_in, false));
        let back = Stream::of(&flow.packet, false);
        let is_answered = [Class::Other, Class::Udp, Class::Icmp]
            .into_iter()
            .any(|class| {
                self.losses
                    .is_passing(Party::Tunnel(record.id), back.with(class))
            });
        let has_rules = self.node.gateways.parts.rights.of(record.id).is_some();
        let rerouted = self.rerouted(sample, flow).filter(|_| !is_answered);
        let outcome = match (&sample.outcome, &sample.sample.fate) {
            (Outcome::Passed, _) if flow.is_inbound => {
                rerouted.map_or(Outcome::Passed, Outcome::Lost)
            }
            (Outcome::Detoured(loss), _) if flow.is_inbound && !is_answered => {
                Outcome::Lost(Arc::clone(loss))
            }
            // The packet is for this host, or a transparent proxy has taken it.
            (Outcome::Passed, Fate::Delivered(packet))
                if packet.destination == flow.packet.destination && flow.fits(child) =>
            {
                Outcome::Passed
            }
            (Outcome::Passed, &(Fate::Sent(_, packet) | Fate::Delivered(packet)))
                if !flow.is_inbound && sample.is_tunnelled =>
            {
                let still_fits = record
                    .children()
                    .iter()
                    .any(|child| Flow { packet, ..flow }.fits(child));
                let is_for_host = matches!(sample.sample.fate, Fate::Delivered(_));
                match still_fits {
                    true if sends || has_rules || is_for_host => Outcome::Passed,
                    true => self.lost_in_plane(
                        &sample.sample,
                        "is passed to the tunnel device, but does not leave as ESP",
                        child.spi_in,
                    ),
                    false if !flow.fits(child) => return,
                    false if packet.destination == flow.packet.destination || packet.is_syn() => {
                        translated(sample, &packet)
                    }
                    // The connection works at its new destination.
                    false => {
                        return self.note(
                            &[Party::Tunnel(record.id), Party::Everybody],
                            back.with(Class::Syn),
                            &Outcome::Passed,
                        );
                    }
                }
            }
            // Nobody has asked for a tunnel that carries this packet.
            _ if !flow.fits(child) => return,
            (outcome, _) => outcome.clone(),
        };
        self.note(
            &[Party::Tunnel(record.id), Party::Everybody],
            Stream::of(&flow.packet, flow.is_inbound),
            &outcome,
        );
    }

    /// Describes a packet that leaves on another interface than its destination was heard on.
    fn rerouted(&mut self, sample: &JudgedSample, flow: Flow) -> Option<Arc<Loss>> {
        if !flow.is_inbound {
            if self.links.len() == MAX_HOSTS {
                self.links.pop_first();
            }
            self.links
                .insert(flow.local().ip(), sample.sample.input.clone()?);
            return None;
        }
        let Fate::Sent(device, packet) = &sample.sample.fate else {
            return None;
        };
        let heard_on = self.links.get(&packet.destination.ip())?;
        (heard_on != device).then(|| Arc::new(Loss {
state: TrafficState::Blocked,
is_inner: true,
egress: None,
text: format!("{packet} is routed to {device}, although its destination was heard on {heard_on}"),
remedy: REPAIR_ROUTES.into(),
}))
    }

    /// A host that keeps asking for connections is alive. If it acknowledges none that is granted,
    /// the packets that we pass on do not arrive.
    fn handshake(&mut self, party: Party, flow: Flow, fate: &Fate) {
        let packet = flow.packet;
        let of_asker = Stream::of(&packet, flow.is_inbound != packet.is_syn_ack());
        let is_asked = self
            .losses
            .has_passed(party, of_asker.with(Class::Syn), self.now);
        let outcome = match fate {
            _ if !self.sees_all => Outcome::Passed,
            Fate::Sent(device, _) if is_asked && packet.is_syn_ack() => {
                unacknowledged(flow, device)
            }
            _ if packet.protocol == TCP && !packet.is_syn() && !packet.is_syn_ack() => {
                Outcome::Passed
            }
            _ => return,
        };
        self.note(&[party], of_asker.with(Class::Handshake), &outcome);
        if packet.is_syn_ack() {
            // Its sender has got a packet of ours, and its other segments may get no sample.
            let of_sender = Stream::of(&packet, flow.is_inbound).with(Class::Handshake);
            self.note(&[party], of_sender, &Outcome::Passed);
        }
    }

    /// Whether a Child SA has had a packet in this direction since the samples were taken.
    fn is_active(&self, spi_in: u32, is_inbound: bool) -> bool {
        let stats = self.node.gateways.parts.plane.stats(spi_in);
        let last = stats.and_then(|stats| {
            if is_inbound {
                stats.last_inbound
            } else {
                stats.last_outbound
            }
        });
        last.is_some_and(|at| at + 2 * PERIOD > SystemTime::now())
    }

    fn lost_in_plane(&self, sample: &Sample, what: &str, spi_in: u32) -> Outcome {
        let packet = sample.packet;
        let egress = match &sample.fate {
            Fate::Sent(device, _) => Some(Egress {
                device: device.clone(),
                to: packet.destination.ip(),
            }),
            _ => None,
        };
        let stats = self.node.gateways.parts.plane.stats(spi_in);
        let remedy = match stats {
            Some(_) => {
                "Look at the drops in `ctl status`, at `tc qdisc`, and at the route to the peer."
            }
            None => {
                "The Child SA is not installed. After `ctl terminate` or its expiry without a majority, restore the majority; otherwise see the member's log."
            }
        };
        let drops = stats.unwrap_or_default().drops;
        let usual = drops
            .iter()
            .filter(|(_, count)| *count > 0)
            .max_by_key(|(_, count)| *count);
        let reason = usual
            .map(|(reason, _)| format!(" ({})", reason.label()))
            .unwrap_or_default();
        Outcome::Lost(Arc::new(Loss {
            state: TrafficState::Blocked,
            is_inner: false,
            egress,
            text: format!("{packet} {what}{reason}"),
            remedy: remedy.into(),
        }))
    }
}

/// Whether an address is in a remote network of an enabled connection.
fn is_behind_site(policy: &Policy, address: IpAddr) -> bool {
    let interfaces = policy
        .interfaces
        .iter()
        .map(|i| Some(InterfaceId::of(&i.name)));
    let all = interfaces
        .chain([None])
        .flat_map(|i| policy.connections.reaching(address, i));
    all.filter(|connection| !connection.disabled)
        .flat_map(|connection| &connection.children)
        .flat_map(|child| &child.remote_ts)
        .flat_map(|selector| selector.fixed_networks())
        .any(|net| net.prefix_len() > 0 && net.contains(&address))
}

/// The loss of a SYN-ACK that has left on a device.
fn unacknowledged(flow: Flow, device: &str) -> Outcome {
    let to = flow.packet.destination.ip();
    let remedy = match flow.is_inbound {
        true => {
            "Check the route, `tc` and `ip neigh` for that interface, and the network behind it."
        }
        false => {
            "Check that the path to the peer passes ESP, and the peer's firewall. `ctl rekey` replaces an SA that the peer has lost."
        }
    };
    Outcome::Lost(Arc::new(Loss {
        state: TrafficState::OneWay,
        is_inner: false,
        egress: Some(Egress {
            device: device.to_owned(),
            to,
        }),
        text: format!(
            "{to} keeps asking for connections, and none of our answers reaches it by {device}"
        ),
        remedy: remedy.into(),
    }))
}

fn translated(sample: &JudgedSample, sent: &Packet) -> Outcome {
    Outcome::Lost(Arc::new(Loss {
        state: TrafficState::Blocked,
        is_inner: true,
        egress: None,
        text: format!(
            "{} becomes {sent} by NAT, which is outside the tunnel's selectors",
            sample.sample.packet
        ),
        remedy: "Exempt the tunnel's packets from the host's NAT; `ctl trace` lists the rules."
            .into(),
    }))
}
