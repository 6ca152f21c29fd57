//! The hosts that may use each gateway address, their watches for a successor, and the checks of
//! invariant 2.
//!
//! A switch that is opened while its host watches counts as holdover. Any other claims a lease,
//! so promises are held to the same rule as leases.

use crate::{
    checks::violated,
    conductor::{self, MICRO, MILLI},
    config::SHARED,
    links::{Port, Side},
    network::HostId,
    world::{World, WorldState, world},
};
use evergate_ike::policy::GatewayConfig;
use evergate_member::machine::{Conflict, ConflictDetector};
use futures::{FutureExt, future::BoxFuture};
use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};
use tokio::{sync::Notify, time::timeout};

const INVARIANT: &str = "2, one active member";

/// The interval between the probes of a watch.
const PROBE: Duration = Duration::from_millis(100);

/// The time in which an owner in holdover must fall silent after an announcement.
const REACTION: u64 = 5 * MILLI;

/// One host's use of one address.
#[derive(Default)]
struct Claim {
    /// The time at which the dead-man switch closes.
    open_until: u64,
    /// The part of that time which rests on a lease.
    leased_until: u64,
    /// Whether the host has the address, and answers a probe with an announcement.
    is_defended: bool,
    /// The time until which the host is heard to ask for the address, as a former owner.
    contends_until: u64,
    watch: Option<Arc<Notify>>,
    /// The time at which another host's announcement has reached the watch.
    warned: Option<u64>,
    /// Whether the address was last handed over to this host, while a fault of its ports was new.
    is_misplaced: bool,
}

/// The claims of all hosts.
#[derive(Default)]
pub(crate) struct Claims(BTreeMap<(IpAddr, HostId), Claim>);

impl Claims {
    fn of(&mut self, address: IpAddr, host: HostId) -> &mut Claim {
        self.0.entry((address, host)).or_default()
    }

    fn others(&self, address: IpAddr, host: HostId) -> impl Iterator<Item = (HostId, &Claim)> {
        let all = self.0.range((address, 0)..=(address, HostId::MAX));
        all.map(|((_, other), claim)| (*other, claim))
            .filter(move |(other, _)| *other != host)
    }

    /// Checks that no other host has a lease for an address. All members use a shared address, so
    /// there the ledger checks each SA instead.
    fn check_unleased(&self, address: IpAddr, host: HostId, act: &str) {
        if address == SHARED {
            return;
        }
        let now = conductor::now();
        if let Some((other, claim)) = self
            .others(address, host)
            .find(|(_, c)| c.leased_until > now)
        {
            let left = (claim.leased_until - now) / MICRO;
            violated(
                INVARIANT,
                &format!("host {host} {act} {address}, leased to host {other} for {left} us more"),
            );
        }
    }

    /// Records that a host may send from an address until `until`, replacing its earlier deadline.
    pub(crate) fn open(&mut self, address: IpAddr, host: HostId, until: u64) {
        let claim = self.of(address, host);
        let opens = until > conductor::now();
        claim.open_until = until;
        if opens && claim.watch.is_some() {
            return;
        }
        (claim.leased_until, claim.warned) = (until, None);
        if opens {
            self.check_unleased(address, host, "may speak from");
        }
    }

    /// Whether a host may send from an address.
    pub(crate) fn is_open(&self, address: IpAddr, host: HostId) -> bool {
        let claim = self.0.get(&(address, host));
        claim.is_some_and(|claim| claim.open_until > conductor::now())
    }

    /// The other hosts that contend for an address, or else those that answer for it.
    pub(crate) fn rivals(&self, address: IpAddr, host: HostId) -> Vec<HostId> {
        let now = conductor::now();
        let is_contended = self
            .others(address, host)
            .any(|(_, c)| c.contends_until > now);
        let heard = self
            .others(address, host)
            .filter(|(_, claim)| match is_contended {
                true => claim.contends_until > now,
                false => claim.is_defended && claim.open_until > now,
            });
        heard.map(|(other, _)| other).collect()
    }

    /// The host that an address was last handed over to, if a fault of its ports was too new for
    /// the leader to know.
    pub(crate) fn misplaced_at(&self, address: IpAddr) -> Option<HostId> {
        let mut claims = self.0.iter();
        let found = claims.find(|((of, _), claim)| *of == address && claim.is_misplaced);
        found.map(|((_, host), _)| *host)
    }

    /// Records that a former owner has asked for an address.
    pub(crate) fn contend(&mut self, address: IpAddr, host: HostId, until: u64) {
        self.of(address, host).contends_until = until;
    }

    /// Records that a host has removed an address.
    pub(crate) fn leave(&mut self, address: IpAddr, host: HostId) {
        self.of(address, host).is_defended = false;
    }

    /// The addresses that a host has taken.
    pub(crate) fn addresses_of(&self, host: HostId) -> Vec<IpAddr> {
        let all = self.0.iter();
        let own = all.filter(|((_, at), claim)| *at == host && claim.is_defended);
        own.map(|((address, _), _)| *address).collect()
    }

    /// Whether a host watches any address, as it does without a lease.
    pub(crate) fn is_watching(&self, host: HostId) -> bool {
        self.0
            .iter()
            .any(|((_, at), claim)| *at == host && claim.watch.is_some())
    }

    /// Records the death of a host's process. Its switch outlives it, unless the `machine` dies.
    pub(crate) fn died(&mut self, host: HostId, machine: bool) {
        for (_, claim) in self.0.iter_mut().filter(|((_, at), _)| *at == host) {
            conductor::leak_foreign(claim.watch.take());
            (claim.is_defended, claim.warned) = (false, None);
            if machine {
                *claim = Claim::default();
            }
        }
    }
}

/// Whether a member hears its outer link: not while it is cut off from a peer.
fn hears(scene: &WorldState, host: HostId) -> bool {
    (scene.members..scene.hosts.len()).all(|peer| !scene.cuts.is_cut(peer, host))
}

/// Records that a host takes an address, which must draw no traffic from a host with a lease. Only
/// an owner that resumes its holdover may overlook such a host, and only one that it cannot hear.
pub(crate) fn take(scene: &mut WorldState, address: IpAddr, host: HostId) {
    note_placement(scene, address, host);
    let claim = scene.claims.of(address, host);
    let resumes = std::mem::replace(&mut claim.is_defended, true) && claim.watch.is_some();
    let is_excused = resumes && defender(scene, address, host).is_none();
    if scene.claims.is_open(address, host) && !is_excused {
        scene.claims.check_unleased(address, host, "takes");
    }
}

/// Notes whether a host gets an address while a fault of its ports is new. A takeover from an owner
/// in holdover has no such excuse, since a survey comes before it.
fn note_placement(scene: &mut WorldState, address: IpAddr, host: HostId) {
    if let Some(other) = scene.claims.misplaced_at(address).filter(|at| *at != host) {
        scene.claims.of(address, other).is_misplaced = false;
    }
    let lacks_survey = (scene.claims.others(address, host)).all(|(_, other)| other.watch.is_none());
    let claim = scene.claims.of(address, host);
    if !claim.is_defended {
        claim.is_misplaced = lacks_survey && scene.cuts.ports.has_new_fault(host);
        if claim.is_misplaced {
            let why = "exception: a port has failed just before its member got a gateway";
            *scene.happened.entry(why).or_default() += 1;
        }
    }
}

/// Another host that answers a host's probe.
fn defender(scene: &WorldState, address: IpAddr, host: HostId) -> Option<HostId> {
    let mut others = scene.claims.others(address, host);
    let found = others.find(|(other, claim)| {
        claim.is_defended
            && claim.open_until > conductor::now()
            && is_awake(scene, *other)
            && hears(scene, *other)
            && scene.cuts.ports.share_a_link(host, *other)
    });
    found.map(|(other, _)| other)
}

/// Announces an address to the neighbours and to the hosts that watch it.
pub(crate) fn announce(world: &World, host: HostId, address: IpAddr) {
    let mut scene = world.scene();
    let now = conductor::now();
    // The dead-man switch blocks announcements too.
    if !scene.claims.is_open(address, host) {
        return;
    }
    if scene.cuts.ports.is_connected(host, Side::Outer) {
        scene.taken.insert(address, host);
    }
    if scene.cuts.ports.is_connected(host, Side::Inner) {
        scene.taken_inside.insert(address, host);
    }
    let others = scene
        .claims
        .others(address, host)
        .filter(|(other, _)| hears(&scene, *other) && scene.cuts.ports.share_a_link(host, *other));
    let watches: Vec<_> = others
        .filter_map(|(other, claim)| Some((other, claim.watch.clone()?)))
        .collect();
    for (other, _) in &watches {
        let claim = scene.claims.of(address, *other);
        if claim.open_until > now {
            claim.warned.get_or_insert(now);
        }
    }
    drop(scene);
    for (_, watch) in watches {
        watch.notify_one();
    }
}

/// Whether a host's process has been running for the last [`REACTION`].
fn is_awake(scene: &WorldState, host: HostId) -> bool {
    scene.hosts[host].process.is_some_and(|process| {
        conductor::paused_until(process).is_none()
            && conductor::since_pause(process).is_none_or(|since| since > REACTION)
    })
}

/// Checks that every owner in holdover has fallen silent if it could know of a successor.
pub(crate) fn check_silence(world: &World) {
    let scene = world.scene();
    let now = conductor::now();
    for ((address, host), claim) in &scene.claims.0 {
        let is_late = claim.warned.is_some_and(|at| at + REACTION < now);
        if is_late && claim.open_until > now && is_awake(&scene, *host) {
            violated(
                INVARIANT,
                &format!("host {host} may speak from {address} after its successor's announcement"),
            );
        }
    }
}

/// The conflict detector of a host. A simulated gateway has one address.
pub(crate) struct SimulatedDetector(pub(crate) HostId);

impl ConflictDetector for SimulatedDetector {
    fn watch(&mut self, gateway: &GatewayConfig) -> Option<BoxFuture<'static, Conflict>> {
        let on_link = gateway.outer.iter().find(|net| net.prefix_len() < 32);
        let host = self.0;
        let address = on_link?.addr();
        let announced = Arc::<Notify>::default();
        world().count("watch for a successor");
        world().scene().claims.of(address, host).watch = Some(Arc::clone(&announced));
        Some(
            Watch {
                host,
                address,
                announced,
            }
            .conflict()
            .boxed(),
        )
    }
}

struct Watch {
    host: HostId,
    address: IpAddr,
    announced: Arc<Notify>,
}

impl Watch {
    async fn conflict(self) -> Conflict {
        while timeout(PROBE, self.announced.notified()).await.is_err() {
            if world().scene().cuts.ports.has(self.host, Port::Down) {
                return Conflict::Blind("a link is down".to_owned());
            }
            let defender = defender(&world().scene(), self.address, self.host);
            if let Some(other) = defender {
                announce(world(), other, self.address);
            }
        }
        Conflict::InUse(self.address)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        world().scene().claims.of(self.address, self.host).watch = None;
    }
}
