//! Status and SA listings, from the replicated state and the data plane.

use crate::{cluster::count, forward};
use evergate_api::walk;
use evergate_dataplane::{ChildStats, Drops};
use evergate_gateway::{clock::millis, service::GatewayService};
use evergate_ike::{
    crypto::{EspSuite, IkeSuite},
    proposal::{EspProposal, IkeProposal},
    record::{ChildRecord, ChildState, Phase, Record, Role},
};
use evergate_member::{cluster::MemberContext, relay::RelayedPackets};
use evergate_proto::{
    admin::{self, ChildSaState, GetStatusResponse, IkePhase, IkeSa},
    forward::{call_reply::Result as Answer, call_request::Call},
};
use evergate_state::State;
use evergate_store::Latencies;
use std::{collections::HashMap, time::Duration};

/// Returns this member's status.
pub(super) async fn status(node: &MemberContext) -> GetStatusResponse {
    let admission = &node.gateways.parts.admission;
    let mut status = GetStatusResponse {
        member: node.name.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        gateways: node
            .gateways
            .all()
            .iter()
            .map(|s| gateway(node, s))
            .collect(),
        uptime_ms: node.clock.uptime_millis(),
        data_plane: Some(data_plane(node)),
        ike_drops: labelled(admission.drops.nonzero()),
        redirects_sent: labelled(admission.redirects.sent.nonzero()),
        redirects_followed: labelled(admission.redirects.followed.nonzero()),
        drained_gateways: crate::redirect::drained(node),
        commits: Some(commits(node)),
        listing_holds: latencies(&node.replica.piece_times()),
        confirm_by_ms: crate::config::trial::deadline_ms(node),
        relaying: relaying(node),
        format_version: node.replica.read(|state| state.format_version().0.into()),
        backup_age_ms: crate::backup::age(node).map(|age| crate::history::micros(age) / 1000),
        ..GetStatusResponse::default()
    };
    let cluster = node.replica.cluster();
    status.leads = cluster.is_leader();
    if let Some(leader) = cluster.leader().borrow().as_ref() {
        status.leader.clone_from(&leader.name);
    }
    status.generation = cluster.generation().number;
    let lost = node.coordinator.quorum.lost_for();
    status.without_majority_ms =
        lost.map(|lost| u64::try_from(lost.as_millis()).unwrap_or(u64::MAX));
    node.replica.read(|state| {
        let policy = state.policy();
        status.policy_version = state.policy_version();
        status.connections = count(policy.connections.len());
        status.secrets = count(policy.secrets.len());
        status.pools = count(policy.pools.len());
        status.leases = count(state.leases().len());
        status.last_event = state.last_event();
    });
    let sas = walk::piece(&node.replica, State::sa_counts).await;
    status.ike_connecting = sas.connecting;
    status.ike_half_open = sas.half_open;
    status.ike_established = sas.established + sas.replaced;
    status.ike_closed = sas.closed;
    status.children = sas.children;
    status
}

fn data_plane(node: &MemberContext) -> admin::DataPlane {
    let totals = node.gateways.parts.plane.totals();
    admin::DataPlane {
        name: node.gateways.parts.plane.capabilities().name.to_owned(),
        packets_in: totals.packets_in,
        bytes_in: totals.bytes_in,
        packets_out: totals.packets_out,
        bytes_out: totals.bytes_out,
        ike_in: totals.ike_in,
        ike_out: totals.ike_out,
        drops: drops(&totals.drops),
        tcp_connections: totals.tcp_connections as u64,
    }
}

/// Returns the counters of relaying, unless they are all zero and no gateway is shared.
fn relaying(node: &MemberContext) -> Option<admin::Relaying> {
    let packets = |counts: RelayedPackets| admin::RelayedPackets {
        esp: counts.esp,
        ike: counts.ike,
        protected: counts.protected,
        replies: counts.replies,
    };
    let gateways = &node.gateways;
    let parts = &node.gateways.parts;
    let counts = gateways.relay_counts();
    let sent = packets(counts.sent);
    let received = packets(counts.received);
    let has_relayed = [sent, received] != [admin::RelayedPackets::default(); 2];
    let is_shared = parts.policy.load().gateways.iter().any(|g| g.shared);
    (has_relayed || is_shared).then(|| admin::Relaying {
        sent: Some(sent),
        received: Some(received),
        child_sas: count(parts.plane.directory().map_or(0, |d| d.detour_count())),
        moved_sas: gateways.moved_sas(),
    })
}

/// Returns the traffic that this member's data plane has carried.
pub(super) fn traffic_here(node: &MemberContext) -> admin::MemberTraffic {
    admin::MemberTraffic {
        member: node.name.clone(),
        uptime_ms: node.clock.uptime_millis(),
        data_plane: Some(data_plane(node)),
    }
}

/// Returns the traffic that the data planes of all members have carried.
pub(super) async fn traffic(node: &MemberContext) -> admin::ListTrafficResponse {
    let mut all = admin::ListTrafficResponse::default();
    all.members.push(traffic_here(node));
    let call = Call::Traffic(admin::ListTrafficRequest {});
    for (member, answer) in forward::ask_others(node, &call).await {
        match answer {
            Some(Answer::Traffic(there)) => all.members.push(there),
            _ => all.silent.push(member),
        }
    }
    all.members.sort_by(|a, b| a.member.cmp(&b.member));
    all
}

/// A virtual gateway that this process serves.
fn gateway(node: &MemberContext, service: &GatewayService) -> admin::Gateway {
    let policy = service.parts.policy.load();
    let config = policy.gateways.iter().find(|g| g.id == service.gateway);
    admin::Gateway {
        name: config.map(|g| g.name.clone()).unwrap_or_default(),
        id: service.gateway.0,
        epoch: service.epoch,
        active: node.gateways.is_served(service),
    }
}

fn labelled(counters: impl Iterator<Item = (&'static str, u64)>) -> HashMap<String, u64> {
    counters.map(|(label, n)| (label.to_owned(), n)).collect()
}

fn drops(drops: &Drops) -> HashMap<String, u64> {
    drops
        .iter()
        .filter(|(_, n)| *n != 0)
        .map(|(reason, n)| (reason.label().to_owned(), n))
        .collect()
}

pub(super) fn phase(record: &Record) -> IkePhase {
    match &record.phase {
        Phase::InitSent(_) | Phase::Intermediate(_) | Phase::AuthSent(_) => IkePhase::Connecting,
        Phase::HalfOpen(_) => IkePhase::HalfOpen,
        Phase::Established(e) if e.replaced_by.is_some() => IkePhase::Replaced,
        Phase::Established(_) => IkePhase::Established,
        Phase::Closed(_) => IkePhase::Closed,
    }
}

/// An IKE SA as operators see it, without the member that serves it and without statistics.
pub(super) fn ike_sa(node: &MemberContext, record: &Record) -> IkeSa {
    let mut sa = IkeSa {
        id: record.id.0,
        remote_spi: record.remote_spi,
        initiator: record.role == Role::Initiator,
        connection: record.connection.clone(),
        phase: phase(record).into(),
        local: record.path.local.to_string(),
        remote: record.path.remote.to_string(),
        nat_local: record.path.nat_local,
        nat_remote: record.path.nat_remote,
        tcp: record.path.transport.is_tcp(),
        created_ms: node.clock.shown(record.created),
        revision: record.revision,
        inbound_next: record.inbound.next,
        outbound_next: record.outbound.next,
        ..IkeSa::default()
    };
    match &record.phase {
        Phase::Established(e) => {
            sa.local_id = e.local_id.to_string();
            sa.remote_id = e.remote_id.to_string();
            let now = node.clock.now();
            sa.redirectable = record.check_redirectable(now).is_ok();
            sa.suite = ike_suite(e.suite);
            sa.downgrade_prevention = e.full_transcript;
            sa.crash_detection = e.qcd.peer_token.is_some();
            sa.authenticated_ms = Some(node.clock.shown(e.authenticated));
            sa.rekey_at_ms = e.rekey_at.map(|t| node.clock.shown(t));
            sa.expires_at_ms = e.expires_at.map(|t| node.clock.shown(t));
            if let Some(login) = &e.login {
                (sa.user, sa.groups) = (login.user.clone(), login.grant.groups.clone());
            }
            sa.resumed = e.resumed.is_some();
            sa.ticket_expires_at_ms = e.ticket_expires_at().map(|t| node.clock.shown(t));
            sa.peer_vips = e.peer_vips.iter().map(ToString::to_string).collect();
            sa.our_vips = e.our_vips.iter().map(ToString::to_string).collect();
            sa.children = e.children.iter().map(|c| child_sa(node, c)).collect();
        }
        Phase::HalfOpen(h) => {
            sa.suite = ike_suite(h.negotiated.suite);
            sa.expires_at_ms = Some(node.clock.shown(h.expires_at));
        }
        Phase::AuthSent(a) => {
            sa.suite = ike_suite(a.negotiated.suite);
            sa.local_id = a.local_id.to_string();
        }
        Phase::Closed(c) => sa.expires_at_ms = Some(node.clock.shown(c.expires_at)),
        Phase::InitSent(_) | Phase::Intermediate(_) => {}
    }
    sa
}

fn child_sa(node: &MemberContext, child: &ChildRecord) -> admin::ChildSa {
    let child_state = match child.state {
        ChildState::Standby => ChildSaState::Standby,
        ChildState::Live => ChildSaState::Live,
        ChildState::Replaced => ChildSaState::Replaced,
    };
    let remote_ts = child.aliases.translate_selectors(&child.remote_ts);
    admin::ChildSa {
        name: child.name.clone(),
        spi_in: child.spi_in,
        spi_out: child.spi_out,
        state: child_state.into(),
        suite: esp_suite(child.suite),
        wesp: child.suite.wesp,
        local_ts: child.local_ts.iter().map(ToString::to_string).collect(),
        remote_ts: remote_ts.iter().map(ToString::to_string).collect(),
        aliases: child.aliases.iter().map(|one| one.to_string()).collect(),
        created_ms: node.clock.shown(child.created),
        rekey_at_ms: child.rekey_at.map(|t| node.clock.shown(t)),
        expires_at_ms: child.expires_at.map(|t| node.clock.shown(t)),
        per_cpu: child.per_cpu.is_some(),
        cpu: child.cpu().map(u32::from),
        stats: None,
        transport: child.mode.is_transport(),
        iptfs: child.mode.is_iptfs(),
    }
}

/// Returns the local data plane's counters for a Child SA.
pub(super) fn counted(node: &MemberContext, spi_in: u32) -> Option<admin::ChildStats> {
    let plane = &node.gateways.parts.plane;
    let stats = plane.stats(spi_in)?;
    let detour = plane.directory().and_then(|d| d.detour_of(spi_in));
    Some(child_stats(&stats, detour.map(|detour| detour.member)))
}

fn commits(node: &MemberContext) -> admin::Commits {
    let stats = node.replica.stats();
    admin::Commits {
        entries: stats.commits,
        snapshots: stats.snapshots,
        latencies: latencies(&node.replica.latencies()),
    }
}

fn latencies(all: &Latencies) -> Vec<admin::Latency> {
    let latency = |(took, count): &(Duration, u64)| admin::Latency {
        micros: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
        count: *count,
    };
    all.counts().iter().map(latency).collect()
}

fn child_stats(stats: &ChildStats, relayed_by: Option<String>) -> admin::ChildStats {
    admin::ChildStats {
        packets_in: stats.packets_in,
        bytes_in: stats.bytes_in,
        packets_out: stats.packets_out,
        bytes_out: stats.bytes_out,
        last_inbound_ms: stats.last_inbound.map(|t| millis(t).0),
        last_outbound_ms: stats.last_outbound.map(|t| millis(t).0),
        next_sequence: stats.next_sequence,
        remaining: stats.remaining,
        replay_edge: stats.replay_edge,
        drops: drops(&stats.drops),
        relayed_by,
    }
}

fn ike_suite(suite: IkeSuite) -> String {
    let proposal = IkeProposal {
        encryption: vec![suite.encryption],
        integrity: suite.integrity.into_iter().collect(),
        prf: vec![suite.prf],
        groups: vec![suite.group],
        additional: suite.additional.0.map(|g| Vec::from_iter(g.map(Some))),
    };
    proposal.to_string()
}

fn esp_suite(suite: EspSuite) -> String {
    let proposal = EspProposal {
        encryption: vec![suite.encryption],
        integrity: suite.integrity.into_iter().collect(),
        groups: suite.group.into_iter().collect(),
        additional: suite.additional.0.map(|g| Vec::from_iter(g.map(Some))),
        esn: vec![suite.esn],
        responder_only: false,
    };
    proposal.to_string()
}
