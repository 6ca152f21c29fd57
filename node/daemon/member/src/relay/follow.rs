//! Keeps the data plane's directory in line with the replicated state.

use crate::{balance::moves, cluster::MemberContext, gateways::Gateways};
use evergate_dataplane::{Directory, ListedChild, ListedTraffic};
use evergate_gateway::children::gives_way;
use evergate_host::boot_time;
use evergate_ike::{
    policy::Policy,
    record::{AnyPhase, Record},
};
use evergate_model::{Lane, SaId, TcpEnd, Transport};
use evergate_state::{State, Topic};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};
use tokio::task::yield_now;

/// Records that are listed before other tasks get a turn.
const AT_ONCE: usize = 256;

/// A changed record, or `None` for a removed one.
type Change = (SaId, Option<Arc<Record>>);

/// What the directory has of an IKE SA.
struct Listed {
    spis: Box<[u32]>,
    has_claim: bool,
}

#[derive(Default)]
struct Follower {
    listed: HashMap<SaId, Listed>,
    /// The count of changes and the version of the policy that are listed.
    seen: Option<(u64, u64)>,
    moves: u64,
}

/// Follows the state for as long as the future is polled. Nothing is listed unless `lists`.
pub(super) async fn run(context: MemberContext, lists: bool) {
    let gateways = &*context.gateways;
    let mut applied = context.replica.follow(Topic::Sas);
    let mut follower = Follower::default();
    loop {
        applied.mark_unchanged();
        if let Some(directory) = gateways.parts.plane.directory().filter(|_| lists) {
            follower.follow(gateways, directory).await;
        } else {
            follower.moves = context.replica.read(State::moves);
        }
        gateways.relays.followed.send_replace(follower.moves);
        if applied.changed().await.is_err() {
            return;
        }
    }
}

impl Follower {
    async fn follow(&mut self, gateways: &Gateways, directory: &Directory) {
        let before = self.seen;
        let moves = self.moves;
        let (changes, policy) = gateways.parts.log.read(|state| {
            self.moves = state.moves();
            (self.changes(state), Arc::clone(state.policy()))
        });
        if before.map(|(_, version)| version) != self.seen.map(|(_, version)| version) {
            let addresses = policy.interfaces.iter().flat_map(|i| &i.addresses);
            directory.set_interface_addresses(addresses.map(ipnet::IpNet::addr).collect());
            for gateway in &policy.gateways {
                gateways.relays.queue(gateway.id);
            }
            gateways.relays.note_others();
        }
        if before.is_some() && moves != self.moves {
            // The directory must lead elsewhere until the Child SAs are installed.
            moves::adopt(gateways);
        }
        // An IKE rekey passes Child SAs from one record to another, so removals come last.
        let mut former = Vec::new();
        let mut present = HashSet::new();
        for some in changes.chunks(AT_ONCE) {
            for (id, record) in some {
                let record = record
                    .as_deref()
                    .filter(|r| policy.gateway(r.gateway).is_some());
                let now = record.map(|record| list(gateways, directory, &policy, record));
                let has_claim = now.as_ref().is_some_and(|now| now.has_claim);
                present.extend(now.iter().flat_map(|now| now.spis.iter().copied()));
                let was = match now {
                    Some(now) => self.listed.insert(*id, now),
                    None => self.listed.remove(id),
                };
                if !has_claim && was.as_ref().is_some_and(|was| was.has_claim) {
                    gateways.parts.plane.release_claim(claimant(*id));
                }
                former.extend(was.into_iter().flat_map(|was| was.spis));
            }
            if changes.len() > AT_ONCE {
                yield_now().await;
            }
        }
        former.retain(|spi| !present.contains(spi));
        former.into_iter().for_each(|spi| directory.remove(spi));
    }

    /// Returns the records that may have changed since the last call.
    fn changes(&mut self, state: &State) -> Vec<Change> {
        let version = state.policy_version();
        let seen = self.seen.replace((state.changes(), version));
        let seen = seen.filter(|(_, then)| *then == version);
        let mut ids: Vec<SaId> = match seen.and_then(|(changes, _)| state.changed_since(changes)) {
            Some(changed) => changed.collect(),
            None => state
                .sas()
                .map(|record| record.id)
                .chain(self.listed.keys().copied())
                .collect(),
        };
        ids.sort_unstable();
        ids.dedup();
        ids.into_iter()
            .map(|id| (id, state.sa(id).cloned()))
            .collect()
    }
}

/// The owner of a claim on the TCP connection of an SA that another member may serve. The SA's
/// worker claims by the SA's ID.
fn claimant(sa: SaId) -> u64 {
    !sa.0
}

/// Lists the SPIs of a record.
fn list(gateways: &Gateways, directory: &Directory, policy: &Policy, record: &Record) -> Listed {
    let gateway = gateways
        .relays
        .with(record.gateway, |queue, _| Arc::clone(queue));
    let path = record.children_path();
    let now = gateways.parts.local.clock.now();
    let connection = policy.connection(&record.connection);
    let children = record.children().iter().map(|child| {
        let config = connection.and_then(|c| c.child(&child.name));
        let traffic = ListedTraffic {
            lane: Lane {
                interface: child.interface,
                mark: config.map(|c| c.marks.mark_out).unwrap_or_default(),
            },
            local_ts: child.local_ts.clone(),
            remote_ts: child.remote_ts.clone(),
            priority: config.map_or(0, |c| c.priority),
            created_at: child.created.0,
            defers_until: boot_time() + gives_way(child, now),
        };
        (child.spi_in, Some(traffic))
    });
    let is_child = |spi: &u32| record.children().iter().any(|c| c.spi_in == *spi);
    let offered = record.offered_children().filter(|spi| !is_child(spi));
    let mut spis = Vec::new();
    for (spi_in, traffic) in children.chain(offered.map(|spi| (spi, None))) {
        spis.push(spi_in);
        directory.insert(ListedChild {
            spi_in,
            local: path.local.ip(),
            gateway: Arc::clone(&gateway),
            traffic,
        });
    }
    // A peer's connection to a shared address may end here, and would be closed without a claim.
    let has_claim = policy.is_shared(record.gateway)
        && record.phase.established().is_some()
        && path.transport == Transport::Tcp(TcpEnd::Responder);
    if has_claim {
        let plane = &gateways.parts.plane;
        plane.claim(
            claimant(record.id),
            path.local,
            path.remote,
            TcpEnd::Responder,
        );
    }
    Listed {
        spis: spis.into(),
        has_claim,
    }
}
