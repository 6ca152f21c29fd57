//! Chooses the virtual gateway that a peer is redirected to (RFC 5685), by the load of its owner.
//!
//! Every member has a [`Balancer`] of its own. They share nothing but the replicated state.

mod recent;
#[cfg(test)]
mod tests;

use evergate_model::GatewayId;
use evergate_state::MemberLoad;
use recent::{Expected, RecentChoices};
use std::{collections::BTreeMap, time::Duration};

/// Differences in load up to this factor are not worth a redirect.
const TOLERATED: f64 = 1.05;

/// Established peers are moved only from a member with this factor more than another.
const OVERLOADED: f64 = 1.25;

/// Setups per second that any member handles with ease.
const EASY_SETUPS: u32 = 50;

/// CPU use, in percent, up to which a member has its full weight.
const EASY_CPU: u32 = 50;

/// A member that owns gateways.
#[derive(Clone, Debug)]
pub struct LoadedMember {
    /// The member's configured weight.
    pub weight: u32,
    /// The member's last load report.
    pub load: MemberLoad,
    /// The member's gateways.
    pub gateways: Vec<LoadedGateway>,
}

/// A gateway that has an owner.
#[derive(Clone, Copy, Debug)]
pub struct LoadedGateway {
    /// The gateway's ID.
    pub id: GatewayId,
    /// The gateway's established IKE SAs. Half-open SAs do not count, because anyone can create
    /// them.
    pub sas: u32,
    /// Whether the gateway accepts new peers.
    pub is_open: bool,
}

/// Tells whether a peer can use a gateway.
pub type Reachable<'a> = &'a dyn Fn(GatewayId) -> bool;

/// A gateway with its owner, and the peers that each has or is about to get.
#[derive(Clone, Copy)]
struct GatewayLoad<'a> {
    gateway: &'a LoadedGateway,
    gateway_peers: f64,
    owner: &'a LoadedMember,
    owner_peers: f64,
}

impl GatewayLoad<'_> {
    /// The owner's load per capacity, with `more` peers. An SA counts as much as a setup per second
    /// or an Mbit/s. Capacity is the weight, and falls to a tenth as the CPUs fill up.
    fn load(&self, more: f64) -> f64 {
        let MemberLoad {
            setups,
            megabits,
            cpu,
        } = self.owner.load;
        let work = f64::from(setups.saturating_sub(EASY_SETUPS)) + f64::from(megabits);
        let spare = f64::from(100_u32.saturating_sub(cpu)) / f64::from(100 - EASY_CPU);
        self.share(more + work) / spare.clamp(0.1, 1.0)
    }

    /// The owner's peers per weight, with `more` of them.
    fn share(&self, more: f64) -> f64 {
        (self.owner_peers + more) / f64::from(self.owner.weight.max(1))
    }

    /// Whether a peer is clearly better placed at `other`. A member's gateways are kept even too,
    /// so that load stays even when they are spread over more members.
    fn yields_to(&self, other: &Self) -> bool {
        if std::ptr::eq(self.owner, other.owner) {
            self.gateway_peers > (other.gateway_peers + 1.0) * TOLERATED
        } else {
            self.load(0.0) > other.load(1.0) * TOLERATED
        }
    }
}

/// The load of a cluster as one member knows it, with the peers that this member has just placed.
#[derive(Debug, Default)]
pub struct Balancer {
    members: Vec<LoadedMember>,
    expected: BTreeMap<GatewayId, Expected>,
    choices: RecentChoices,
    now: Duration,
}

impl Balancer {
    /// Adopts the replicated load. `now` is on any monotonic clock.
    pub fn update(&mut self, members: Vec<LoadedMember>, now: Duration) {
        let mut before = std::mem::take(&mut self.expected);
        for gateway in members.iter().flat_map(|m| &m.gateways) {
            let mut expected = before.remove(&gateway.id).unwrap_or_default();
            expected.update(gateway.sas, now);
            self.expected.insert(gateway.id, expected);
        }
        (self.members, self.now) = (members, now);
    }

    /// Whether a gateway has an owner and accepts peers.
    pub fn is_open(&self, gateway: GatewayId) -> bool {
        let mut all = self.members.iter().flat_map(|m| &m.gateways);
        all.any(|g| g.id == gateway && g.is_open)
    }

    /// Returns the gateway that a new peer at `here` should go to; `None` if it should stay.
    /// `request` is a hash that a retransmission shares.
    pub fn place(
        &mut self,
        here: GatewayId,
        request: u64,
        reachable: Reachable<'_>,
    ) -> Option<GatewayId> {
        let to = self.choose_once(request, reachable, |balancer| {
            let best = balancer.best(reachable)?;
            match balancer.load_of(here) {
                Some(own) if own.gateway.is_open && !own.yields_to(&best) => {
                    // The peer stays with this member, though maybe not with this gateway.
                    let is_own = |id| own.owner.gateways.iter().any(|g| g.id == id);
                    let sibling = balancer.best(&|id| is_own(id) && reachable(id));
                    Some(
                        sibling
                            .filter(|s| own.yields_to(s))
                            .unwrap_or(own)
                            .gateway
                            .id,
                    )
                }
                _ => Some(best.gateway.id),
            }
        });
        to.filter(|to| *to != here)
    }

    /// The best gateway for a peer that has to leave `here`.
    pub fn evacuate(
        &mut self,
        here: GatewayId,
        request: u64,
        reachable: Reachable<'_>,
    ) -> Option<GatewayId> {
        let elsewhere = |id| id != here && reachable(id);
        self.choose_once(request, &elsewhere, |balancer| {
            Some(balancer.best(&elsewhere)?.gateway.id)
        })
    }

    /// Whether a gateway's owner has so many more peers than another member that some should move.
    pub fn is_overloaded(&self, here: GatewayId) -> bool {
        let both = self.load_of(here).zip(self.best(&|_| true));
        both.is_some_and(|(own, best)| own.share(0.0) > best.share(1.0) * OVERLOADED)
    }

    /// Returns the gateway that an established peer should move to once `leaving` others have left
    /// its member; `None` if that member then has no clear excess, both of peers and of load.
    pub fn shed(
        &mut self,
        here: GatewayId,
        leaving: u32,
        reachable: Reachable<'_>,
    ) -> Option<GatewayId> {
        let mut own = self.load_of(here)?;
        let best = self.best(reachable)?;
        // Only real SAs count here, so that forged requests cannot cause established peers to be
        // redirected.
        let sas: u32 = own.owner.gateways.iter().map(|g| g.sas).sum();
        own.owner_peers = sas.saturating_sub(leaving).into();
        let has_excess = own.share(0.0) > best.share(1.0) * TOLERATED && own.yields_to(&best);
        let to = has_excess.then_some(best.gateway.id)?;
        self.expected.get_mut(&to)?.add();
        Some(to)
    }

    /// Repeats the choice for a request while it is valid, or makes and counts a new one.
    fn choose_once(
        &mut self,
        request: u64,
        reachable: Reachable<'_>,
        choose: impl FnOnce(&Self) -> Option<GatewayId>,
    ) -> Option<GatewayId> {
        let before = self.choices.get(request, self.now);
        if before.is_some_and(|to| self.is_open(to) && reachable(to)) {
            return before;
        }
        let to = choose(self)?;
        self.choices.put(request, to, self.now);
        self.expected.get_mut(&to)?.add();
        Some(to)
    }

    /// The emptiest usable gateway of the least loaded member.
    fn best(&self, reachable: Reachable<'_>) -> Option<GatewayLoad<'_>> {
        let usable = self
            .loads()
            .filter(|s| s.gateway.is_open && reachable(s.gateway.id));
        usable.min_by(|a, b| {
            let by_owner = a.load(1.0).total_cmp(&b.load(1.0));
            by_owner.then(a.gateway_peers.total_cmp(&b.gateway_peers))
        })
    }

    fn load_of(&self, gateway: GatewayId) -> Option<GatewayLoad<'_>> {
        self.loads().find(|s| s.gateway.id == gateway)
    }

    fn loads(&self) -> impl Iterator<Item = GatewayLoad<'_>> {
        let peers = |g: &LoadedGateway| {
            f64::from(g.sas) + f64::from(self.expected.get(&g.id).map_or(0, Expected::count))
        };
        self.members.iter().flat_map(move |owner| {
            let owner_peers = owner.gateways.iter().map(peers).sum();
            owner.gateways.iter().map(move |gateway| GatewayLoad {
                gateway,
                gateway_peers: peers(gateway),
                owner,
                owner_peers,
            })
        })
    }
}
