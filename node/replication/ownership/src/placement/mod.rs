//! Placement of virtual gateways on members. Pure and deterministic: the leader reruns it on every
//! change.

#[cfg(test)]
mod tests;
mod uplink_health;

pub use uplink_health::{Condition, Impairment, UplinkHealth, UplinkHealthTracker};

use evergate_model::GatewayId;
use evergate_state::{MemberPlacement, Owner};
use std::{
    cmp::{Ordering, Reverse},
    collections::BTreeMap,
};

/// A configured virtual gateway, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayPlacement {
    /// The gateway's ID.
    pub gateway: GatewayId,
    /// The gateway's epoch; 0 if it was never assigned.
    pub epoch: u32,
    /// Current ownership.
    pub holding: Holding,
    /// For a shared gateway, the first of the gateways that have its outer addresses.
    pub siblings: Option<GatewayId>,
    /// The number of its established IKE SAs.
    pub sas: u32,
}

/// The ownership status of a gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holding {
    /// Unowned, or the owner's lease has certainly expired.
    Free,
    /// The owner is unresponsive but its lease may still be valid, so the leader must wait.
    Uncertain,
    /// A live process owns the gateway.
    Held(Owner),
}

/// A live process of a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Candidate {
    /// The process.
    pub owner: Owner,
    /// Whether the member should have no gateways.
    pub draining: bool,
    /// The member's zone and weight.
    pub placement: MemberPlacement,
    /// The member's uplink health.
    pub uplink_health: UplinkHealth,
}

/// A placement action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlacementAction {
    /// Assign a free gateway.
    Assign {
        /// The gateway to assign.
        gateway: GatewayId,
        /// The epoch that ends.
        epoch: u32,
        /// The new owner.
        to: Owner,
    },
    /// Ask the holder of a gateway to hand it over.
    Move {
        /// The gateway to move.
        gateway: GatewayId,
        /// The epoch that ends.
        epoch: u32,
        /// The current owner.
        from: Owner,
        /// The intended owner.
        to: Owner,
    },
}

/// Computes the actions to take now. `moving` holds the targets of requested handovers; such a
/// gateway already counts toward its target and is assigned there once free. With `balance`,
/// gateways move as long as that reduces the largest share: with equal weights, until no member has
/// two more than another. Zones are then balanced likewise, without pushing any member above its
/// share.
///
/// A free gateway goes to the member with the smallest resulting share for its weight; ties are
/// broken by zone share, then by lowest name. Draining members are used only if there are no
/// others. [`UplinkHealth`] comes before shares: a gateway goes to the healthiest members, leaves
/// its owner if another member has been healthier for long enough, and is not moved for balance to
/// a member that is less healthy than another. A free shared gateway goes to a member without a
/// sibling of it, if there is one.
pub fn plan(
    placements: &[GatewayPlacement],
    candidates: &[Candidate],
    moving: &BTreeMap<GatewayId, Owner>,
    balance: bool,
) -> Vec<PlacementAction> {
    Plan::new(placements, candidates, moving).run(balance)
}

/// Computes the moves after which every healthy member has one of each group of siblings, as far as
/// other members have several. A member without a sibling relays all that the network sends to it.
/// [`plan`] never takes a member's last sibling for balance, so the two do not undo each other.
pub fn spread_siblings(
    placements: &[GatewayPlacement],
    candidates: &[Candidate],
) -> Vec<PlacementAction> {
    let moving = BTreeMap::new();
    let mut plan = Plan::new(placements, candidates, &moving);
    plan.leave_out_the_unfit();
    plan.spread();
    plan.actions
}

/// Gateways per weight, compared exactly as a fraction.
#[derive(Clone, Copy, Debug)]
struct WeightedShare {
    count: u64,
    weight: u64,
}

impl WeightedShare {
    fn with_one_more(self) -> Self {
        let count = self.count + 1;
        Self { count, ..self }
    }
}

impl Ord for WeightedShare {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.count * other.weight).cmp(&(other.count * self.weight))
    }
}

impl PartialOrd for WeightedShare {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for WeightedShare {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for WeightedShare {}

/// The zone and planned share of an eligible member.
struct Load<'a> {
    zone: &'a str,
    uplink_health: &'a UplinkHealth,
    share: WeightedShare,
}

struct Plan<'a> {
    placements: Vec<&'a GatewayPlacement>,
    moving: BTreeMap<GatewayId, &'a Owner>,
    load: BTreeMap<&'a Owner, Load<'a>>,
    actions: Vec<PlacementAction>,
}

impl<'a> Plan<'a> {
    fn new(
        placements: &'a [GatewayPlacement],
        candidates: &'a [Candidate],
        moving: &'a BTreeMap<GatewayId, Owner>,
    ) -> Self {
        let draining = candidates.iter().all(|c| c.draining);
        let wanted = candidates.iter().filter(|c| draining || !c.draining);
        let mut load: BTreeMap<&Owner, Load<'_>> = wanted
            .map(|c| {
                let weight = u64::from(c.placement.weight.max(1));
                let share = WeightedShare { count: 0, weight };
                let zone = c.placement.zone.as_str();
                let uplink_health = &c.uplink_health;
                (
                    &c.owner,
                    Load {
                        zone,
                        uplink_health,
                        share,
                    },
                )
            })
            .collect();
        // Ignore targets that are gone or draining.
        let moving: BTreeMap<GatewayId, &Owner> = moving
            .iter()
            .map(|(gateway, to)| (*gateway, to))
            .filter(|(_, to)| load.contains_key(to))
            .collect();
        let mut placements: Vec<&GatewayPlacement> = placements.iter().collect();
        placements.sort_by_key(|s| s.gateway);
        for placement in &placements {
            let with = moving
                .get(&placement.gateway)
                .copied()
                .or(match &placement.holding {
                    Holding::Held(owner) => Some(owner),
                    Holding::Free | Holding::Uncertain => None,
                });
            if let Some(load) = with.and_then(|owner| load.get_mut(owner)) {
                load.share.count += 1;
            }
        }
        Self {
            placements,
            moving,
            load,
            actions: Vec::new(),
        }
    }

    fn run(mut self, balance: bool) -> Vec<PlacementAction> {
        self.fill();
        self.drain();
        self.relieve();
        if balance {
            self.leave_out_the_unfit();
            self.balance();
        }
        self.actions
    }

    /// A zone's planned share. Members without a zone form one zone.
    fn zone(&self, zone: &str) -> WeightedShare {
        let members = self.load.values().filter(|l| l.zone == zone);
        members.fold(
            WeightedShare {
                count: 0,
                weight: 0,
            },
            |sum, l| WeightedShare {
                count: sum.count + l.share.count,
                weight: sum.weight + l.share.weight,
            },
        )
    }

    /// The member with the smallest share after gaining one gateway.
    fn least(&self) -> Option<&'a Owner> {
        self.least_by(|_| ())
    }

    /// The member with the smallest resulting share, among the members that are healthiest for a
    /// gateway.
    fn best_for(&self, gateway: GatewayId) -> Option<&'a Owner> {
        self.least_by(|uplink_health| uplink_health.of(gateway))
    }

    fn least_by<K: Ord>(&self, first: impl Fn(&UplinkHealth) -> K) -> Option<&'a Owner> {
        self.least_by_member(|_, uplink_health| first(uplink_health))
    }

    fn least_by_member<K: Ord>(
        &self,
        first: impl Fn(&Owner, &UplinkHealth) -> K,
    ) -> Option<&'a Owner> {
        let least = self.load.iter().min_by_key(|(owner, load)| {
            let zone = self.zone(load.zone).with_one_more();
            (
                first(owner, load.uplink_health),
                load.share.with_one_more(),
                zone,
                **owner,
            )
        });
        least.map(|(owner, _)| *owner)
    }

    fn add(&mut self, owner: &'a Owner) {
        if let Some(load) = self.load.get_mut(owner) {
            load.share.count += 1;
        }
    }

    fn take(&mut self, owner: &'a Owner) {
        if let Some(load) = self.load.get_mut(owner) {
            load.share.count = load.share.count.saturating_sub(1);
        }
    }

    fn fill(&mut self) {
        for placement in self.placements.clone() {
            if placement.holding != Holding::Free {
                continue;
            }
            let to = match self.moving.get(&placement.gateway) {
                Some(to) => *to,
                None => {
                    // A member that has just started may lack the gateway's connections and routes.
                    let best = self.least_by_member(|owner, h| {
                        let has_sibling = self.siblings_at(placement, owner) > 0;
                        (h.of(placement.gateway), !h.is_observed, has_sibling)
                    });
                    let Some(to) = best else {
                        return;
                    };
                    self.add(to);
                    self.moving.insert(placement.gateway, to);
                    to
                }
            };
            self.actions.push(PlacementAction::Assign {
                gateway: placement.gateway,
                epoch: placement.epoch,
                to: to.clone(),
            });
        }
    }

    /// How many gateways with the shared addresses of `of` a member is planned to have.
    fn siblings_at(&self, of: &GatewayPlacement, member: &Owner) -> usize {
        if of.siblings.is_none() {
            return 0;
        }
        let is_there = |other: &GatewayPlacement| match self.moving.get(&other.gateway) {
            Some(to) => *to == member,
            None => matches!(&other.holding, Holding::Held(owner) if owner == member),
        };
        let all = self.placements.iter();
        all.filter(|other| other.siblings == of.siblings && is_there(other))
            .count()
    }

    /// Gives surplus siblings to members that have none.
    fn spread(&mut self) {
        for (placement, from) in self.resting().into_iter().rev() {
            if self.siblings_at(placement, from) < 2 {
                continue;
            }
            let emptiest = self.least_by_member(|owner, _| self.siblings_at(placement, owner));
            if let Some(to) = emptiest.filter(|to| self.siblings_at(placement, to) == 0) {
                self.take(from);
                self.move_gateway(placement, from, to);
            }
        }
    }

    /// Owned gateways with no handover pending; the last is the first to move. The peers of a busy
    /// sibling arrive at its present member.
    fn resting(&self) -> Vec<(&'a GatewayPlacement, &'a Owner)> {
        let resting = self
            .placements
            .iter()
            .filter_map(|placement| match &placement.holding {
                Holding::Held(owner) if !self.moving.contains_key(&placement.gateway) => {
                    Some((*placement, owner))
                }
                _ => None,
            });
        let mut resting: Vec<_> = resting.collect();
        resting.sort_by_key(|(p, _)| Reverse(p.siblings.map_or(0, |_| p.sas)));
        resting
    }

    fn move_gateway(&mut self, placement: &GatewayPlacement, from: &Owner, to: &'a Owner) {
        self.add(to);
        self.moving.insert(placement.gateway, to);
        self.actions.push(PlacementAction::Move {
            gateway: placement.gateway,
            epoch: placement.epoch,
            from: from.clone(),
            to: to.clone(),
        });
    }

    fn drain(&mut self) {
        for (placement, from) in self.resting() {
            if self.load.contains_key(from) {
                continue;
            }
            let Some(to) = self.best_for(placement.gateway) else {
                return;
            };
            self.move_gateway(placement, from, to);
        }
    }

    /// Moves gateways away from owners that serve them worse than another member would.
    fn relieve(&mut self) {
        for (placement, from) in self.resting() {
            let gateway = placement.gateway;
            let owner = self.load.get(from).map(|load| load.uplink_health);
            let Some(owner) = owner.filter(|f| f.of(gateway).lasting != Impairment::default())
            else {
                continue;
            };
            let best = self.least_by(|f| (!f.relieves(owner, gateway), f.of(gateway)));
            if let Some(to) =
                best.filter(|to| self.load[*to].uplink_health.relieves(owner, gateway))
            {
                self.take(from);
                self.move_gateway(placement, from, to);
            }
        }
    }

    /// Drops the members that are less healthy than another for some gateway, or recently were.
    fn leave_out_the_unfit(&mut self) {
        let all: Vec<&UplinkHealth> = self.load.values().map(|load| load.uplink_health).collect();
        self.load.retain(|_, load| {
            let mut conditions = load.uplink_health.gateways.iter();
            conditions.all(|(gateway, own)| {
                let mut others = all.iter().map(|other| other.of(*gateway));
                others.all(|other| own.lasting <= other.lasting && own.recent <= other.recent)
            })
        });
    }

    fn balance(&mut self) {
        let mut movable = self.resting();
        // Each round makes the greater of two shares smaller, so this ends.
        loop {
            movable.retain(|(placement, from)| self.siblings_at(placement, from) != 1);
            let between_members = self.between_members(&movable);
            let Some((from, to)) = between_members.or_else(|| self.between_zones(&movable)) else {
                return;
            };
            let Some(at) = movable.iter().rposition(|(_, owner)| *owner == from) else {
                return;
            };
            let (placement, _) = movable.remove(at);
            self.take(from);
            self.move_gateway(placement, from, to);
        }
    }

    /// Members with movable gateways, and their loads.
    fn givers(
        &self,
        movable: &[(&'a GatewayPlacement, &'a Owner)],
    ) -> impl Iterator<Item = (&'a Owner, &Load<'a>)> {
        let gives = |owner: &Owner| movable.iter().any(|(_, from)| *from == owner);
        let givers = self.load.iter().filter(move |(owner, _)| gives(owner));
        givers.map(|(owner, load)| (*owner, load))
    }

    /// A move from the most loaded to the least loaded member, if the target's new share is below
    /// the source's current one.
    fn between_members(
        &self,
        movable: &[(&'a GatewayPlacement, &'a Owner)],
    ) -> Option<(&'a Owner, &'a Owner)> {
        let to = self.least()?;
        let (from, most) = self
            .givers(movable)
            .max_by_key(|(owner, load)| (load.share, self.zone(load.zone), *owner))?;
        (most.share > self.load[to].share.with_one_more()).then_some((from, to))
    }

    /// A move to a zone with a smaller share that does not worsen the balance between members.
    fn between_zones(
        &self,
        movable: &[(&'a GatewayPlacement, &'a Owner)],
    ) -> Option<(&'a Owner, &'a Owner)> {
        let better = |from: &Load<'_>, to: &Load<'_>| {
            from.zone != to.zone
                && from.share >= to.share.with_one_more()
                && self.zone(from.zone) > self.zone(to.zone).with_one_more()
        };
        let pairs = self.givers(movable).flat_map(|(from, load)| {
            let others = self.load.iter().filter(move |(_, to)| better(load, to));
            others.map(move |(to, _)| (from, *to))
        });
        pairs.max_by_key(|(from, to)| {
            let zones = [from, to].map(|owner| self.zone(self.load[*owner].zone));
            (zones[0], Reverse(zones[1]), *from, Reverse(*to))
        })
    }
}
