//! The monitor's work on the host. All of it blocks.

mod addresses;
mod egress;
mod explain;

pub(crate) use egress::Egress;
pub(crate) use explain::{Explainer, Outcome, REPAIR_ROUTES, is_leak_filter};

use crate::{Symptom, flow::Flow};
use evergate_config::Config;
use evergate_host::{
    outer_sources::OuterSources,
    packet_path::{Fate, PacketPath, Sample, SampleKind, SampleSettings, logs_traces},
};
use evergate_ike::policy::Policy;
use evergate_member::cluster::MemberContext;
use ipnet::IpNet;
use std::{io, net::IpAddr};

/// The number of inner samples in a round below which every flow has had one.
const FEW: usize = 25;

/// The member's tables for samples and for its outer addresses.
pub(crate) struct Host {
    /// The settings that do not depend on the policy. The only device is the member's own.
    pub(crate) settings: SampleSettings,
    path: Option<PacketPath>,
    sources: Option<OuterSources>,
    addresses: addresses::AddressChecks,
}

/// The result of one round on the host.
#[derive(Default)]
pub(crate) struct HostRound {
    pub(crate) samples: Vec<JudgedSample>,
    pub(crate) symptoms: Vec<Symptom>,
    pub(crate) unexamined: Vec<String>,
    /// Whether some flows get no sample unless they are suspected.
    pub(crate) is_selective: bool,
    /// The destinations of the ICMP errors that this host has made for tunnels.
    pub(crate) own_errors: Vec<IpAddr>,
}

/// A sample, with what the host alone can say about it.
pub(crate) struct JudgedSample {
    pub(crate) sample: Sample,
    /// The sample's relation to tunnels; `None` for an outer packet.
    pub(crate) flow: Option<Flow>,
    /// Whether the packet has come from one of our devices, or is routed to one.
    pub(crate) is_tunnelled: bool,
    pub(crate) outcome: Outcome,
}

impl Host {
    pub(crate) fn new(config: &Config) -> Self {
        let member = config.member.iter();
        let settings = SampleSettings {
            only_suspects: false,
            devices: vec![config.dataplane.tun.clone()],
            mark: (config.dataplane.mark.value, config.dataplane.mark.mask),
            udp_ports: member
                .clone()
                .flat_map(|m| [m.ike_port, m.nat_port])
                .collect(),
            tcp_ports: member
                .filter(|m| m.listen_tcp)
                .map(|m| m.tcp_port)
                .collect(),
        };
        Self {
            settings,
            path: None,
            sources: None,
            addresses: Default::default(),
        }
    }

    /// Closes the sockets that own the tables, so that a stopping member can remove those.
    pub(crate) fn release(&mut self) {
        self.path = None;
        self.sources = None;
    }

    pub(crate) fn path(&mut self) -> io::Result<&mut PacketPath> {
        let path = self
            .path
            .take()
            .map_or_else(|| PacketPath::open(&self.settings.devices[0]), Ok)?;
        Ok(self.path.insert(path))
    }

    pub(crate) fn settings_for(&self, policy: &Policy) -> SampleSettings {
        let mut settings = self.settings.clone();
        settings.only_suspects = logs_traces();
        settings.devices.extend(
            policy
                .interfaces
                .iter()
                .map(|interface| interface.name.clone()),
        );
        settings
            .tcp_ports
            .extend(policy.access.portal.iter().map(|portal| {
                let port = portal
                    .url
                    .rsplit(':')
                    .next()
                    .and_then(|port| port.parse::<u16>().ok());
                port.unwrap_or(443)
            }));
        settings
    }

    pub(crate) fn round(
        &mut self,
        node: &MemberContext,
        policy: &Policy,
        suspects: &[IpNet],
    ) -> HostRound {
        let mut round = HostRound::default();
        let settings = self.settings_for(policy);
        let sources = self
            .sources
            .get_or_insert_with(|| OuterSources::new(&settings.devices[0], settings.mark));
        let direct = policy
            .gateways
            .iter()
            .filter(|gateway| gateway.forwarded.is_none());
        if let Err(error) = sources.keep(&direct.flat_map(|g| &g.outer).map(IpNet::addr).collect())
        {
            round
                .unexamined
                .push(format!("whether source NAT rewrites IKE and ESP: {error}"));
        }
        match self.path().and_then(|path| path.take_samples(&settings)) {
            Ok(samples) => {
                // Otherwise their packets share the samples with all others.
                let _ = self.path().and_then(|path| path.suspect(suspects));
                let mut explainer = Explainer::new(&settings);
                let errors = samples.iter().filter(|sample| is_own_error(sample));
                round.own_errors = errors.map(|s| s.packet.destination.ip()).collect();
                round.samples = samples
                    .into_iter()
                    .filter_map(|sample| judge(&mut explainer, sample))
                    .collect();
            }
            Err(error) => round
                .unexamined
                .push(format!("the way of packets through its host: {error}")),
        }
        if settings.only_suspects {
            round.unexamined.push("the host's firewall for tunnels that are busy in both directions, since iptables-legacy logs each sample: change to iptables-nft".into());
        }
        round.is_selective = settings.only_suspects
            || round.samples.iter().filter(|s| s.flow.is_some()).count() >= FEW;
        round.symptoms = self.addresses.symptoms(node, policy);
        round
    }
}

fn is_own_error(sample: &Sample) -> bool {
    let is_error = sample.packet.is_icmp() && !sample.packet.is_echo();
    is_error && sample.kind == SampleKind::Inner && sample.input.is_none()
}

fn judge(explainer: &mut Explainer<'_>, sample: Sample) -> Option<JudgedSample> {
    let packet = sample.packet;
    // No router forwards these.
    if packet.hop_limit <= 1
        || packet.destination.ip().is_multicast()
        || explainer.is_broadcast(packet.destination.ip())
    {
        return None;
    }
    // Errors, and the answers to probes, say nothing about the pings of users.
    if packet.is_icmp() && (!packet.is_echo() || matches!(sample.fate, Fate::Delivered(_))) {
        return None;
    }
    let from = sample
        .input
        .as_deref()
        .and_then(|name| explainer.tunnel_device(name));
    let is_inner = sample.kind == SampleKind::Inner;
    let device =
        from.or_else(|| is_inner.then(|| explainer.tunnel_towards(packet.destination.ip()))?);
    Some(JudgedSample {
        flow: is_inner.then_some(Flow {
            packet,
            is_inbound: from.is_some(),
            interface: device.and_then(|device| device.interface),
        }),
        is_tunnelled: device.is_some(),
        outcome: explainer.outcome(&sample),
        sample,
    })
}
