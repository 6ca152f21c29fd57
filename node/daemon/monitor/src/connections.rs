//! The state of each connection, from those of its tunnels, and the alerts that follow.

use crate::{
    AlertKind, Symptom, View,
    condition::unix_ms_before,
    losses::{Losses, Party},
    round::VISITS,
    sites::DownConnection,
    tunnel::{PeerKind, Tunnel},
};
use evergate_host::host_links;
use evergate_member::cluster::MemberContext;
use evergate_model::SaId;
use evergate_proto::admin::{Observation, TrafficState};
use std::{
    collections::{BTreeMap, HashSet},
    net::IpAddr,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Connections for which a member raises alerts of their own. One more counts the others.
    pub(crate) const TUNNEL_ALERTS: usize = 16;
}

const COMPARE_SETTINGS: &str =
    "Compare the settings of both ends; `ctl site settings` prints those for the peer.";

/// Returns the state of a connection, if this member has a tunnel of it or misses one.
pub(crate) fn observation(view: &View, node: &MemberContext, name: &str) -> Option<Observation> {
    let seen = view.connections.get(name).cloned().or_else(|| {
        let sas: Vec<SaId> = node
            .replica
            .read(|state| state.sas_for(name).take(VISITS).map(|r| r.id).collect());
        let tunnels = sas.iter().filter_map(|sa| view.tunnels.get_key_value(sa));
        Some(representatives(tunnels).get(name)?.1.observation())
    })?;
    // The last round may be older than the beginning or the end of the Child SAs.
    let live = node.replica.read(|state| {
        let counts = state.sa_counts_for(name).into_iter();
        let children = counts.flat_map(|counts| counts.live_children.values());
        children.filter(|live| **live > 0).count()
    });
    let is_current = match seen.state() {
        TrafficState::Down => live < node.policy().connection(name)?.children.len(),
        _ => live > 0 || seen.outage,
    };
    is_current.then_some(seen)
}

/// Derives the states of the connections that are in doubt, and returns the outages.
pub(crate) fn summarise(
    view: &mut View,
    node: &MemberContext,
    losses: &Losses,
    down: Vec<DownConnection<'_>>,
) -> Vec<Symptom> {
    let before = std::mem::take(&mut view.connections);
    let mut outages = BTreeMap::new();
    view.counts.clear();
    let mut doubtful = HashSet::new();
    for tunnel in view.tunnels.values() {
        let verdict = tunnel.verdict();
        *view.counts.entry(verdict.state.into()).or_default() += 1;
        if verdict.is_outage || verdict.state == TrafficState::OneWay {
            doubtful.insert(&tunnel.connection);
        }
    }
    doubtful.extend(down.iter().map(|down| &down.connection.name));
    let judged = view
        .tunnels
        .iter()
        .filter(|(_, tunnel)| doubtful.contains(&tunnel.connection));
    for (name, (sa, tunnel)) in representatives(judged) {
        let observation = tunnel.observation();
        if observation.outage {
            // An explanation asks the kernel, and only the first ones are shown.
            let is_shown = outages.len() < TUNNEL_ALERTS;
            outages.insert(name, is_shown.then(|| outage(node, sa, tunnel, losses)));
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
        is_refused,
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
            let remedy = loss.map(|loss| &loss.remedy[..]);
            let remedy = remedy.or(is_refused.then_some(COMPARE_SETTINGS));
            outages.insert(
                name,
                Some(
                    AlertKind::TunnelOutage
                        .of(name, text.clone())
                        .with_remedy(remedy.map(str::to_owned)),
                ),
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
    let mut symptoms = Vec::from_iter(outages.into_values().flatten().take(TUNNEL_ALERTS));
    if more > 0 {
        let text = format!(
            "{more} more connections have an outage on {}: see `ctl connections`",
            node.name
        );
        symptoms.push(AlertKind::TunnelOutage.of(&format!("others on {}", node.name), text));
    }
    symptoms.extend(add_inherited(view));
    symptoms.extend(host_blocking(view, node, losses));
    symptoms
}

/// Marks the connections with an outage that only a former owner has seen, and returns these.
fn add_inherited(view: &mut View) -> Vec<Symptom> {
    let mut symptoms = Vec::new();
    let is_found = |name: &str| view.connections.get(name).is_some_and(|seen| seen.outage);
    for alert in Vec::from_iter(view.inherited.unconfirmed(is_found).cloned()) {
        let seen = Observation {
            outage: true,
            text: format!("{}; nothing has shown that this has ended", alert.text),
            ..Observation::default()
        };
        symptoms.push(AlertKind::TunnelOutage.of(&alert.subject, seen.text.clone()));
        view.connections.insert(alert.subject, seen);
    }
    symptoms
}

/// Marks the connections at which logins fail, and returns their outages.
pub(crate) fn add_logins(view: &mut View, outages: BTreeMap<String, String>) -> Vec<Symptom> {
    let mut symptoms = Vec::new();
    for (name, text) in outages {
        symptoms.push(AlertKind::LoginsFailing.of(&name, text.clone()));
        let mut tunnels = view.tunnels.values();
        let state = match tunnels.any(|t| t.connection == name && t.evidence.has_child) {
            true => TrafficState::Partial,
            false => TrafficState::Down,
        };
        let seen = Observation {
            state: state.into(),
            outage: true,
            text,
            evidence_ms: Some(unix_ms_before(Duration::ZERO)),
        };
        view.connections.insert(name, seen);
    }
    symptoms
}

fn is_raised(node: &MemberContext, connection: &str) -> bool {
    node.replica.read(|state| {
        state.alerts().iter().any(|alert| {
            alert.name == AlertKind::TunnelOutage.name() && alert.subject == connection
        })
    })
}

/// A loss that hits everybody, unless the alert of a connection tells of it.
fn host_blocking(view: &View, node: &MemberContext, losses: &Losses) -> Option<Symptom> {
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
fn representatives<'t>(
    tunnels: impl Iterator<Item = (&'t SaId, &'t Tunnel)>,
) -> BTreeMap<&'t str, (SaId, &'t Tunnel)> {
    let rank = |tunnel: &Tunnel| {
        let verdict = tunnel.verdict();
        let is_device = tunnel.evidence.peer == PeerKind::Device;
        // An SA that is cut off beside a working one is left over. A device that is blocked while
        // others are not is denied by the host's firewall.
        match (verdict.state, verdict.is_outage) {
            (TrafficState::OneWay, true) if !tunnel.is_cut_off() => 6,
            (TrafficState::Blocked, _) if !is_device => 6,
            (TrafficState::Carrying | TrafficState::Partial, _) => 5,
            (TrafficState::Blocked, _) => 4,
            (TrafficState::Idle | TrafficState::OneWay | TrafficState::Unconfirmed, false) => 3,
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

fn outage(node: &MemberContext, sa: SaId, tunnel: &Tunnel, losses: &Losses) -> Symptom {
    let observation = tunnel.observation();
    let path = node.replica.read(|state| Some(state.sa(sa)?.path));
    let peer = path
        .map(|path| format!(" with {}", path.remote.ip()))
        .unwrap_or_default();
    let mut text = format!(
        "connection {:?}{peer} is {} on {}: {}",
        tunnel.connection,
        observation.state().label(),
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
    let suspect = own.and_then(|loss| loss.egress.as_ref()?.suspect());
    text.extend(suspect.map(|suspect| format!("; {suspect}")));
    let of_size = tunnel
        .evidence
        .loses_large
        .then_some("Repair the path's MTU, or lower `mtu` in [dataplane].");
    let of_networks = (observation.state() == TrafficState::Partial).then_some(COMPARE_SETTINGS);
    let remedy = cause.or(own).map(|loss| &loss.remedy[..]);
    let mut remedy = remedy.or(of_size).or(of_networks);
    if let Some((why, cure)) =
        path.and_then(|path| unroutable(node, path.local.ip(), path.remote.ip()))
    {
        text += &format!("; {why}");
        remedy = Some(cure);
    }
    AlertKind::TunnelOutage
        .of(&tunnel.connection, text)
        .with_remedy(remedy.map(str::to_owned))
}

/// Says why this host cannot send to a peer, and what helps.
pub(crate) fn unroutable(
    node: &MemberContext,
    from: IpAddr,
    to: IpAddr,
) -> Option<(String, &'static str)> {
    if node
        .gateways
        .parts
        .plane
        .source_to(Some(from), to)
        .is_some()
    {
        return None;
    }
    let mut own = host_links().into_iter().flat_map(|link| link.addresses);
    Some(match own.any(|net| net.addr() == from) {
        true => (
            format!("there is no route from {from} to the peer {to}"),
            crate::host::REPAIR_ROUTES,
        ),
        false => (
            format!("the host no longer has the tunnel's address {from}"),
            "Restore that address, or give the peer the new one.",
        ),
    })
}
