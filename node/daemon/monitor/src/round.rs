//! One round of the monitor: it visits tunnels, probes some peers, and publishes the result.

use crate::{
    AlertKind, Monitor, PERIOD, Symptom, View, connections,
    echoes::Echoes,
    logins,
    losses::{Losses, Party},
    networks,
    samples::Sorter,
    sites::DownTimes,
    standby,
    tunnel::{Evidence, PeerKind, Tunnel, is_recent},
};
use evergate_gateway::service::GatewayService;
use evergate_ike::{
    policy::{Connection, StartAction},
    record::Record,
    sa::Contact,
};
use evergate_member::{running::RunningMember, uplinks::UplinkFault};
use evergate_model::SaId;
use evergate_proto::admin::TrafficState;
use evergate_tasks::{Task, contained_panics};
use ipnet::IpNet;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    ops::{Bound, RangeBounds},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use tokio::task::yield_now;

evergate_catalog::limits! {
/// IKE SAs that the monitor visits in a round of three seconds. More take turns.
pub(crate) const VISITS: usize = 10_240;
/// Probes that a member sends in such a round: so many to peers in doubt, and so many to
/// others. An idle member stays cheap.
pub(crate) const PROBES: usize = 30;
/// Networks of sites that get a share of the samples of their own. The set is rewritten
/// whenever it changes.
const SUSPECTS: usize = 1024;
}

/// Records that are read at a time. The monitor shares its runtime with the IKE workers.
pub(crate) const PIECE: usize = 256;
const PANIC_ALERT: Duration = Duration::from_secs(3600);

/// What the monitor keeps from one round to the next, besides its result.
#[derive(Default)]
pub(crate) struct Rounds {
    /// The last SA of the previous round, unless that has reached the end.
    after: Option<SaId>,
    losses: Losses,
    down: DownTimes,
    echoes: Echoes,
    links: BTreeMap<IpAddr, String>,
    /// The remote networks whose packets get samples of their own.
    suspects: Vec<IpNet>,
    /// The hosts to which this host has lately sent ICMP errors, while all flows had samples.
    own_errors: BTreeMap<IpAddr, Instant>,
}

impl Rounds {
    pub(crate) async fn next(&mut self, monitor: &Arc<Monitor>, node: &Arc<RunningMember>) {
        let policy = node.gateways.parts.policy.load_full();
        let mut host = Default::default();
        if monitor.host.is_some() {
            let monitor = Arc::clone(monitor);
            let node = Arc::clone(node);
            let policy = Arc::clone(&policy);
            let suspects = self.suspects.clone();
            let round = move || {
                Some(
                    monitor
                        .host
                        .as_ref()?
                        .lock()
                        .round(&node, &policy, &suspects),
                )
            };
            host = Task::contained("host-samples")
                .spawn_blocking(round)
                .await
                .ok()
                .flatten()
                .unwrap_or_default();
        }
        let crate::host::HostRound {
            samples,
            mut symptoms,
            unexamined,
            is_selective,
            own_errors,
        } = host;
        let first = self.after.map_or(Bound::Unbounded, Bound::Excluded);
        let records = self.read_records(node).await;
        let visited = (first, self.after.map_or(Bound::Unbounded, Bound::Included));

        let now = Instant::now();
        let mut alike = policy.connections.representatives();
        let is_open = alike.any(|c| c.remote_addrs.is_empty() && !c.can_call_peer());
        self.losses.forget_old(now);
        Sorter {
            node,
            losses: &mut self.losses,
            now,
            is_open,
            sees_all: !is_selective,
            links: &mut self.links,
        }
        .sort(&samples, &records);
        self.note_own_errors(own_errors, is_selective, now);
        self.echoes.collect(node, &self.losses);
        let mut tunnels = self.visit(monitor, node, &records).await;
        probe(node, &mut tunnels);
        standby::go_around_silent(node, &policy, &tunnels);
        if monitor.host.is_some() {
            self.echoes.share(node);
            self.echoes.send(node, monitor.mtu);
        }
        if is_selective {
            self.suspects = self.suspects(&tunnels);
        }
        let down = self.down.update(node, &policy);
        let has_traffic = tunnels
            .iter()
            .any(|(_, t)| t.evidence.is_busy_within(4 * PERIOD));
        symptoms.extend(of_member(node, has_traffic));
        symptoms.extend(monitor.reported.lock().values().cloned());

        let mut view = monitor.view.lock();
        view.tunnels.extend(
            tunnels
                .into_iter()
                .map(|(record, tunnel)| (record.id, tunnel)),
        );
        view.tunnels
            .retain(|sa, tunnel| tunnel.visited >= now || !visited.contains(sa));
        view.unexamined = unexamined;
        let View {
            inherited, tunnels, ..
        } = &mut *view;
        inherited.update(node, tunnels);
        let logins = logins::outages(node, &policy);
        symptoms.extend(connections::summarise(&mut view, node, &self.losses, down));
        symptoms.extend(connections::add_logins(&mut view, logins));
        view.conditions.set(symptoms);
        view.at = Some(now);
    }

    /// Returns the next established SAs that this member forwards for.
    async fn read_records(&mut self, node: &RunningMember) -> Vec<Arc<Record>> {
        let services = node.gateways.all();
        let own = Vec::from_iter(services.iter().filter(|s| s.may_send()).map(|s| s.gateway));
        let mut records = Vec::new();
        loop {
            let size = if own.is_empty() { 0 } else { PIECE };
            let piece: Vec<_> = node
                .replica
                .read(|state| state.sas_after(self.after).take(size).cloned().collect());
            self.after = piece.get(PIECE - 1).map(|last| last.id);
            records.extend(piece.into_iter().filter(|r| {
                own.contains(&r.gateway) && r.identities().is_some() && r.replaced_by().is_none()
            }));
            if self.after.is_none() || records.len() >= VISITS {
                return records;
            }
            yield_now().await;
        }
    }

    async fn visit<'r>(
        &mut self,
        monitor: &Monitor,
        node: &RunningMember,
        records: &'r [Arc<Record>],
    ) -> Vec<(&'r Record, Tunnel)> {
        let policy = node.gateways.parts.policy.load_full();
        let mut tunnels = Vec::with_capacity(records.len());
        for service in node.gateways.all() {
            let own = Vec::from_iter(records.iter().filter(|r| r.gateway == service.gateway));
            for piece in own.chunks(PIECE) {
                let contacts = service
                    .contacts(&Vec::from_iter(piece.iter().map(|r| r.id)))
                    .await;
                let view = monitor.view.lock();
                for &record in piece {
                    let site = policy.connection(&record.connection);
                    let site = site.filter(|_| record.peer_vips().is_empty());
                    let peer = site.map(peer_kind).unwrap_or_default();
                    let mut evidence = Evidence {
                        peer,
                        ..self.evidence(&service, record, contacts.get(&record.id))
                    };
                    if let Some(site) = site.filter(|site| site.always_up) {
                        if standby::sends(node, &view.tunnels, record) {
                            self.echoes.visit(node, record, &mut evidence);
                        }
                        evidence.missing = networks::missing(node, site, record).map(Box::new);
                    }
                    let before = view.tunnels.get(&record.id);
                    tunnels.push((&**record, Tunnel::new(&record.connection, evidence, before)));
                }
            }
        }
        tunnels
    }

    fn evidence(
        &self,
        service: &GatewayService,
        record: &Record,
        contact: Option<&Contact>,
    ) -> Evidence {
        let mut received = None;
        let mut sent = None;
        for last in record
            .children()
            .iter()
            .filter_map(|child| service.parts.plane.last_packets(child.spi_in))
        {
            received = received.max(last.inbound);
            sent = sent.max(last.outbound);
        }
        let age = |at: SystemTime| at.elapsed().unwrap_or_else(|ahead| ahead.duration());
        let clock = service.parts.local.clock.now();
        let now = Instant::now();
        let parties = [
            Party::Peer(record.path.remote.ip()),
            Party::Tunnel(record.id),
        ];
        Evidence {
            has_child: !record.children().is_empty(),
            received: received.map(age),
            sent: sent
                .filter(|_| !self.sends_only_errors(record, now))
                .map(age),
            heard: contact
                .and_then(|contact| contact.heard)
                .map(|at| clock.since(at)),
            asked: contact
                .map(|contact| clock.since(contact.asked))
                .unwrap_or_default(),
            is_waiting: contact.is_some_and(|contact| contact.is_waiting),
            loss: parties
                .into_iter()
                .find_map(|party| self.losses.lasting(party, now)),
            ..Evidence::default()
        }
    }

    fn note_own_errors(&mut self, sent_to: Vec<IpAddr>, is_selective: bool, now: Instant) {
        self.own_errors
            .extend(sent_to.into_iter().map(|to| (to, now)));
        self.own_errors
            .retain(|_, at| !is_selective && is_recent(Some(now - *at)));
    }

    /// Whether all that has lately gone into a tunnel are this host's own ICMP errors, as about a
    /// network that it cannot reach.
    fn sends_only_errors(&self, record: &Record, now: Instant) -> bool {
        let mut remote = record.children().iter().flat_map(|c| c.remote_ts.iter());
        remote.any(|s| s.start <= s.end && self.own_errors.range(s.range()).next().is_some())
            && !self.losses.has_sent_to(Party::Tunnel(record.id), now)
    }

    /// The networks of the sites that have lost a sample, or do not carry. Unless they are blocked,
    /// they have few packets, so their own share of the samples is enough for all of them.
    fn suspects(&self, tunnels: &[(&Record, Tunnel)]) -> Vec<IpNet> {
        let suspected = tunnels.iter().filter(|(record, tunnel)| {
            let loss = self.losses.latest(Party::Tunnel(record.id));
            let is_doubtful =
                !tunnel.evidence.is_busy_within(PERIOD) || loss.is_some_and(|loss| loss.is_inner);
            let fails = || {
                matches!(
                    tunnel.verdict().state,
                    TrafficState::OneWay | TrafficState::Blocked
                )
            };
            is_doubtful && (tunnel.evidence.peer != PeerKind::Device || fails())
        });
        let selectors = suspected
            .flat_map(|(record, _)| record.children())
            .flat_map(|child| child.remote_ts.iter());
        let networks = selectors.flat_map(|selector| selector.networks());
        networks
            .filter(|net| net.prefix_len() > 0)
            .take(SUSPECTS)
            .collect()
    }
}

fn peer_kind(connection: &Connection) -> PeerKind {
    let starts = connection
        .children
        .iter()
        .any(|child| child.start_action == StartAction::Start);
    match connection.can_call_peer() {
        _ if connection.always_up || starts => PeerKind::Site,
        true => PeerKind::OnDemand,
        false => PeerKind::Device,
    }
}

/// Probes the peers that have waited longest for it.
fn probe(node: &RunningMember, tunnels: &mut [(&Record, Tunnel)]) {
    let due = tunnels
        .iter_mut()
        .filter(|(_, tunnel)| tunnel.wants_probe());
    let (in_doubt, others): (Vec<_>, Vec<_>) = due.partition(|(_, tunnel)| tunnel.is_in_doubt());
    for mut due in [in_doubt, others] {
        if due.len() > PROBES {
            due.select_nth_unstable_by_key(PROBES, |(_, tunnel)| tunnel.probed);
        }
        for (record, tunnel) in due.into_iter().take(PROBES) {
            tunnel.probed = Some(Instant::now());
            if let Some(service) = node.gateways.get(record.gateway) {
                service.probe(record.id);
            }
        }
    }
}

/// The symptoms of the process itself, and of its links.
fn of_member(node: &RunningMember, has_traffic: bool) -> Vec<Symptom> {
    let member = &node.name;
    let mut found = Vec::new();
    let mut hooks = node.route_hook_failures();
    let mut faults = node.coordinator.uplinks.faults().into_iter();
    let of_link = faults.find(|fault| match fault {
        UplinkFault::Flapping(cause) => matches!(**cause, UplinkFault::NoCarrier(_)),
        // The fault may be a single member's own, or a firewall's that lets the tunnels pass.
        UplinkFault::NoMember { lost, .. } => *lost > 1 && !has_traffic,
        _ => false,
    });
    let of_link = of_link.map(|fault| format!("on {member}, {fault}"));
    for gateway in node.gateways.all().iter().map(|service| service.name()) {
        let is_stalled = node.coordinator.uplinks.progress().is_stalled;
        let stalled = is_stalled.then(|| format!("the workers of {member} make no progress"));
        found.extend(
            stalled
                .or(hooks.remove(&gateway))
                .or(of_link.clone())
                .map(|text| AlertKind::GatewayImpaired.of(&gateway, text)),
        );
    }
    for panic in contained_panics()
        .iter()
        .filter(|panic| panic.at.elapsed() < PANIC_ALERT)
    {
        let text = format!(
            "{member} has dropped work of the kind {:?} after a panic at {} ({} in all)",
            panic.name, panic.place, panic.count
        );
        found.push(AlertKind::Panic.of(&format!("{} on {member}", panic.name), text));
    }
    found
}
