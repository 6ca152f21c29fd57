//! The state of each connection, from those of its tunnels, and the alerts that follow.

use crate::{
    AlertKind, Symptom, View,
    condition::unix_ms_before,
    losses::{Losses, Party},
    sites::DownConnection,
    state_label,
    tunnel::{PeerKind, Tunnel},
};
use evergate_member::running::RunningMember;
use evergate_model::SaId;
use evergate_proto::admin::{Observation, TrafficState};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Connections for which a member raises alerts of their own. One more counts the others.
    const TUNNEL_ALERTS: usize = 16;
}

/// Derives the state of each connection, and returns the outages.
pub(crate) fn summarise(
    view: &mut View,
    node: &RunningMember,
    losses: &Losses,
    down: Vec<DownConnection<'_>>,
) -> Vec<Symptom> {
    let before = std::mem::take(&mut view.connections);
    let mut outages = BTreeMap::new();
    view.counts.clear();
    for tunnel in view.tunnels.values() {
        *view
            .counts
            .entry(tunnel.verdict().state.into())
            .or_default() += 1;
    }
    for (name, (sa, tunnel)) in representatives(&view.tunnels) {
        let observation = tunnel.observation();
        if observation.outage {
            outages.insert(name, outage(node, sa, tunnel, losses));
        } else if observation.state() == TrafficState::OneWay
            && tunnel.evidence.peer != PeerKind::Device
            && view.unexamined.len() < TUNNEL_ALERTS
        {
            view.unexamined.push(format!(
                "whether the packets of connection {name:?} arrive: {}",
                observation.text
            ));
        }
        view.connections.insert(name.to_owned(), observation);
    }
    for DownConnection {
        connection,
        mut text,
        is_overdue,
    } in down
    {
        let name = &connection.name;
        // An outage goes on when its SA is given up, and after a takeover.
        let outage =
            is_overdue || before.get(name).is_some_and(|was| was.outage) || is_raised(node, name);
        let loss = connection
            .remote_addrs
            .iter()
            .find_map(|net| losses.latest(Party::Peer(net.addr())));
        text.extend(loss.map(|loss| format!("; on {}, {}", node.name, loss.text)));
        if outage {
            outages.insert(
                name,
                AlertKind::TunnelOutage
                    .of(name, text.clone())
                    .with_remedy(loss.map(|loss| loss.remedy.clone())),
            );
        }
        let state = TrafficState::Down.into();
        let evidence_ms = Some(unix_ms_before(Duration::ZERO));
        if view
            .connections
            .insert(
                name.clone(),
                Observation {
                    state,
                    outage,
                    text,
                    evidence_ms,
                },
            )
            .is_none()
        {
            *view.counts.entry(state).or_default() += 1;
        }
    }
    let more = outages.len().saturating_sub(TUNNEL_ALERTS);
    let mut symptoms = Vec::from_iter(outages.into_values().take(TUNNEL_ALERTS));
    if more > 0 {
        let text = format!(
            "{more} more connections have an outage on {}: see `ctl connections`",
            node.name
        );
        symptoms.push(AlertKind::TunnelOutage.of(&format!("others on {}", node.name), text));
    }
    symptoms.extend(host_blocking(view, node, losses));
    symptoms
}

fn is_raised(node: &RunningMember, connection: &str) -> bool {
    node.replica.read(|state| {
        state.alerts().iter().any(|alert| {
            alert.name == AlertKind::TunnelOutage.name() && alert.subject == connection
        })
    })
}

/// A loss that hits everybody, unless the alert of a connection tells of it.
fn host_blocking(view: &View, node: &RunningMember, losses: &Losses) -> Option<Symptom> {
    let loss = losses.lasting(Party::Everybody, Instant::now())?;
    let is_told = view
        .connections
        .values()
        .any(|c| c.state() == TrafficState::Blocked);
    let text = format!(
        "on {}, {}, like all packets of its kind",
        node.name, loss.text
    );
    (!is_told).then(|| {
        AlertKind::HostBlocking
            .of(&node.name, text)
            .with_remedy(Some(loss.remedy.clone()))
    })
}

/// Chooses the tunnel that stands for each connection.
fn representatives(tunnels: &BTreeMap<SaId, Tunnel>) -> BTreeMap<&str, (SaId, &Tunnel)> {
    let rank = |tunnel: &Tunnel| {
        let verdict = tunnel.verdict();
        let is_device = tunnel.evidence.peer == PeerKind::Device;
        // A silent SA beside a working one is left over. A device that is blocked while others are
        // not is denied by the host's firewall.
        match (verdict.state, verdict.is_outage) {
            (TrafficState::OneWay, true) => 6,
            (TrafficState::Blocked, _) if !is_device => 6,
            (TrafficState::Carrying, _) => 5,
            (TrafficState::Blocked, _) => 4,
            (TrafficState::Idle | TrafficState::OneWay, _) => 3,
            (_, true) => 2,
            (TrafficState::Unspecified, _) => 1,
            _ => 0,
        }
    };
    let mut chosen = BTreeMap::new();
    for (sa, tunnel) in tunnels {
        let best = chosen
            .entry(&tunnel.connection[..])
            .or_insert((*sa, tunnel));
        if rank(tunnel) > rank(best.1) {
            *best = (*sa, tunnel);
        }
    }
    chosen
}

fn outage(node: &RunningMember, sa: SaId, tunnel: &Tunnel, losses: &Losses) -> Symptom {
    let observation = tunnel.observation();
    let path = node.replica.read(|state| Some(state.sa(sa)?.path));
    let peer = path
        .map(|path| format!(" with {}", path.remote.ip()))
        .unwrap_or_default();
    let mut text = format!(
        "connection {:?}{peer} is {} on {}: {}",
        tunnel.connection,
        state_label(observation.state()),
        node.name,
        observation.text
    );
    // A loss on this host may explain the outage before it has lasted long enough to be one.
    let own = tunnel.evidence.loss.as_deref();
    let outer = path.and_then(|path| losses.latest(Party::Peer(path.remote.ip())));
    let cause = outer
        .or(own.and(losses.latest(Party::Tunnel(sa))))
        .filter(|_| observation.state() != TrafficState::Blocked);
    text.extend(cause.map(|loss| format!("; {}", loss.text)));
    let mut remedy = cause.or(own).map(|loss| loss.remedy.clone());
    if path.is_some_and(|path| {
        node.gateways
            .parts
            .plane
            .source_to(Some(path.local.ip()), path.remote.ip())
            .is_none()
    }) {
        text += "; the host has no route to the peer, or has lost its own address";
        remedy = Some(crate::host::REPAIR_ROUTES.to_owned());
    }
    AlertKind::TunnelOutage
        .of(&tunnel.connection, text)
        .with_remedy(remedy)
}
