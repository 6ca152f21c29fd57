//! Moves idle peers away from a member that has too many.
//!
//! Tunnels in use are not moved, because some clients delete the old SA before they set up the new
//! one when they follow a redirect. Neither are peers whose virtual address would change.

use super::ClusterDestinations;
use crate::gateways::Gateways;
use evergate_catalog::log;
use evergate_gateway::{
    operations, redirect::destinations::RedirectCandidate, service::GatewayService,
};
use evergate_ike::{
    policy::{Policy, PoolClient, RedirectPolicy},
    record::{AnyPhase, Record, RedirectSupport},
    sa::NotRedirectable,
    wire::GatewayIdentity,
};
use evergate_model::{GatewayId, SaId, UnixMillis};
use futures::future::join_all;
use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::time::{sleep, timeout};

/// No peer is moved this soon after a redirect: the loop detection period of RFC 5685 §7.
const REST: Duration = Duration::from_secs(300);

/// How long a member must be overloaded before it redirects peers. Gateway placement has settled by
/// then.
const SUSTAINED: Duration = Duration::from_secs(5);

/// Interval between load checks, and between batches of redirects.
const ROUND: Duration = Duration::from_secs(1);

/// Peers in a batch. Each costs another member a full handshake.
const BATCH: usize = 50;

/// Sheds peers whenever this member is overloaded, for as long as the future is polled.
pub(crate) async fn run(gateways: Arc<Gateways>, destinations: Arc<ClusterDestinations>) {
    let mut is_logged = false;
    loop {
        gateways.until_policy(super::is_in_use).await;
        sleep(ROUND).await;
        let services = gateways.all();
        let shedder = Shedder {
            gateways: &gateways,
            services: &services,
            destinations: &destinations,
        };
        if !shedder.is_overloaded() {
            is_logged = false;
            continue;
        }
        sleep(SUSTAINED).await;
        if shedder.is_overloaded() {
            let moved = shedder.shed().await;
            if moved > 0 || !is_logged {
                log!(
                    Rebalancing,
                    moved,
                    "this member has more than its share of peers; asked {moved} idle peers to move"
                );
            }
            is_logged = true;
        }
    }
}

/// One attempt to shed peers, which ends when the member's gateways change.
struct Shedder<'a> {
    gateways: &'a Gateways,
    services: &'a [Arc<GatewayService>],
    destinations: &'a ClusterDestinations,
}

impl Shedder<'_> {
    fn is_overloaded(&self) -> bool {
        let overloaded =
            |s: &Arc<GatewayService>| self.destinations.view().balancer.is_overloaded(s.gateway);
        self.may_act() && self.services.first().is_some_and(overloaded)
    }

    /// Whether gateway placement has settled. A member that is down or drained gets a gateway back
    /// with all its peers, which is better than any redirect.
    fn may_act(&self) -> bool {
        let parts = &self.gateways.parts;
        let stands_in = || {
            self.services.len() > 1
                && parts
                    .log
                    .read(|s| s.members().any(|(name, _)| s.gateways_of(name) == 0))
        };
        super::is_in_use(&parts.policy.load())
            && self.gateways.all().len() == self.services.len()
            && self.services.iter().all(|s| s.may_send())
            && !stands_in()
    }

    /// Redirects peers until the load is even or none may move. Returns how many peers were asked
    /// to move.
    async fn shed(&self) -> usize {
        let mut moved = 0;
        while self.may_act() {
            let redirects =
                self.next_batch()
                    .into_iter()
                    .map(|(service, sa, address)| async move {
                        let to = RedirectPolicy::Outside(GatewayIdentity::Address(address));
                        matches!(
                            timeout(SUSTAINED, operations::redirect(service, sa, &to)).await,
                            Ok(Ok(()))
                        )
                    });
            match join_all(redirects)
                .await
                .into_iter()
                .filter(|sent| *sent)
                .count()
            {
                0 => break,
                sent => moved += sent,
            }
            sleep(ROUND).await;
        }
        moved
    }

    /// The next peers to move, with their destinations.
    fn next_batch(&self) -> Vec<(&GatewayService, SaId, IpAddr)> {
        let parts = &self.gateways.parts;
        let now = parts.local.clock.now();
        let policy = parts.policy.load();
        let mut peers: Vec<(&GatewayService, Arc<Record>)> = Vec::new();
        for service in self.services {
            parts.log.read(|state| {
                let established = state
                    .sas_of(service.gateway)
                    .filter(|r| r.identities().is_some());
                peers.extend(established.map(|r| (&**service, Arc::clone(r))));
            });
        }
        // SPIs are random, so each gateway sheds peers in proportion to its number of peers.
        peers.sort_by_key(|(_, record)| record.id);
        let is_leaving = |r: &Record| r.check_redirectable(now) == Err(NotRedirectable::Recent);
        let mut leaving: u32 = peers.iter().map(|(_, r)| u32::from(is_leaving(r))).sum();
        let movable = peers
            .iter()
            .filter(|(service, r)| has_rested(r, now) && is_idle(service, r));
        let moves = movable.filter_map(|(service, record)| {
            let connection = policy.connection(&record.connection);
            let connection = connection.filter(|c| c.redirect == RedirectPolicy::Load)?;
            let peer = RedirectCandidate::of(record, connection);
            let to = self.destinations.choose(&peer, |balancer, reachable| {
                let serves = |to| reachable(to) && keeps_addresses(&policy, record, to);
                balancer.shed(peer.gateway, leaving, &serves)
            })?;
            leaving += 1;
            Some((*service, record.id, to))
        });
        moves.take(BATCH).collect()
    }
}

/// Whether a peer can be redirected, and has neither arrived by a redirect nor been redirected
/// recently. The answer comes from the replicated record, so it is the same on every member.
fn has_rested(record: &Record, now: UnixMillis) -> bool {
    let authenticated = record.phase.established().map(|e| e.authenticated);
    let came = authenticated.filter(|_| record.redirect.support == RedirectSupport::Redirected);
    let sent = record.redirect.sent().map(|(_, at)| at);
    record.check_redirectable(now).is_ok() && came.max(sent).is_none_or(|at| now.since(at) >= REST)
}

/// Whether a peer would have the same virtual addresses at another gateway. Its connections inside
/// the tunnel would not survive a change.
fn keeps_addresses(policy: &Policy, record: &Record, gateway: GatewayId) -> bool {
    let client = PoolClient::of(policy, record);
    let keeps = |address: &IpAddr| client.is_some_and(|c| c.keeps_address_at(*address, gateway));
    record.peer_vips().iter().all(keeps)
}

fn is_idle(service: &GatewayService, record: &Record) -> bool {
    let children = record.children().iter();
    let mut last = children.filter_map(|child| service.parts.plane.last_packets(child.spi_in));
    record.outbound.pending.is_empty() && last.all(|last| last.is_idle(SystemTime::now()))
}
