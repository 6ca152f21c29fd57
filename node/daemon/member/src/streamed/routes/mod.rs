//! The routes that a routing daemon has learnt through a gateway's tunnels, and its BGP sessions.
//!
//! The owner reads both from its kernel. The other members keep copies of the routes in theirs, and
//! a successor keeps those until its own daemon has the routes.
//!
//! - `tunnels`: which interface belongs to which gateway.
//! - `survey`: what the kernel has.
//! - `plan`: what the kernel and the tables should have.
//! - `sessions`: the end of the sessions that a move has broken.

mod plan;
mod sessions;
mod survey;
#[cfg(test)]
mod tests;
mod tunnels;

use super::{
    RoutedNetworks,
    table::Tables,
    topic::{Kind, Stage, Topic},
};
use evergate_gateway::service::ServiceParts;
use evergate_host::routing_tables::{Destination, Origin, RoutingTables, TableRoute};
use evergate_ike::policy::Policy;
use evergate_model::{GatewayId, InterfaceId};
use plan::{Inheritance, Inheritances};
use serde::{Deserialize, Serialize};
use sessions::{Session, Sessions};
use std::{
    collections::BTreeMap,
    io, mem,
    os::fd::BorrowedFd,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};
use survey::{Copies, Survey};
use tunnels::Tunnels;

evergate_catalog::limits! {
    /// Learnt routes that follow a gateway. Of more, those to the widest networks do.
    const ROUTES: usize = 10_000;
    /// BGP sessions of a gateway that a successor has reset. Further ones end by their hold timers.
    const SESSIONS: usize = 4096;
    /// Time for which a successor keeps a route of its predecessor that its own routing daemon does
    /// not learn. It is the usual restart time of BGP's graceful restart.
    const INHERITANCE: Duration = Duration::from_secs(120);
    /// Least time for which a successor keeps the routes of its predecessor, and a new process
    /// those of the last. Until then, a route of the daemon may be a stale one that is about to go.
    const SETTLE: Duration = Duration::from_secs(10);
}

/// After reading the kernel's routes, the thread rests so many times as long as that took.
const REST: u32 = 20;
const LONGEST_REST: Duration = Duration::from_secs(5);

/// The time after which a failed reading is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// What an entry is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Key {
    Route(Destination),
    Session(Session),
}

/// The value for the [`Key`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Value {
    Route(Path),
    Session,
}

/// Where a learnt route leads. A tunnel has one far end, so the router's address does not matter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Path {
    /// The metric that the daemon gave it.
    metric: u32,
    /// The interfaces, each with its weight less one.
    hops: BTreeMap<InterfaceId, u8>,
}

type RouteTables = Tables<Key, Value>;

/// The topic of learnt routes.
pub(super) struct Routes {
    parts: Arc<ServiceParts>,
    /// This member's name.
    member: String,
    routed: RoutedNetworks,
    kernel: RoutingTables,
    started: Instant,
    /// The policy that the tunnels are from.
    policy: Weak<Policy>,
    tunnels: Tunnels,
    /// The gateway of each interface whose SAs can be at several, once it has had an SA.
    carriers: BTreeMap<InterfaceId, GatewayId>,
    survey: Survey,
    /// Whether the kernel's routes must be read again, and the earliest time for that.
    is_stale: bool,
    next_survey: Instant,
    /// The time at which routes expire.
    next_expiry: Option<Instant>,
    owned: Inheritances,
    sessions: Sessions,
    read_error: Option<io::Error>,
    write_error: Option<io::Error>,
}

impl Routes {
    /// Opens the sockets in the network namespace of the calling thread.
    pub(super) fn open(
        parts: Arc<ServiceParts>,
        routed: RoutedNetworks,
        member: &str,
    ) -> io::Result<Self> {
        let now = Instant::now();
        Ok(Self {
            parts,
            member: member.to_owned(),
            routed,
            kernel: RoutingTables::open()?,
            started: now,
            policy: Weak::new(),
            tunnels: Tunnels::default(),
            carriers: BTreeMap::new(),
            survey: Survey::default(),
            is_stale: true,
            next_survey: now,
            next_expiry: None,
            owned: Inheritances::new(),
            sessions: Sessions::default(),
            read_error: None,
            write_error: None,
        })
    }

    /// Notes changes of the policy, the kernel and the copies. Returns whether a copy has changed.
    fn notice_changes(&mut self, tables: &mut RouteTables) -> bool {
        let policy = Arc::downgrade(&self.parts.policy.load_full());
        self.is_stale |= !mem::replace(&mut self.policy, policy).ptr_eq(&self.policy);
        let matters = |route: &TableRoute| {
            let mut devices = route.hops.keys();
            devices.any(|device| self.tunnels.on(*device).is_some()) || is_listed(tables, route.to)
        };
        self.is_stale |= self.kernel.have_changed(matters);
        let mut has_changed = false;
        for table in tables.values_mut().filter(|table| !table.is_owned) {
            has_changed |= !table.take_changes(usize::MAX).is_empty();
        }
        // A new destination may have rivals.
        self.is_stale |= has_changed;
        has_changed
    }

    /// The gateways that other members own, with their epochs. The log tells of that even if no
    /// stream of the owner has arrived.
    fn elsewhere(&self) -> BTreeMap<GatewayId, u32> {
        self.parts.log.read(|state| {
            let others = state.gateways().filter(|(id, gateway)| {
                let owner = gateway.owner.as_ref();
                owner.is_some_and(|owner| owner.member != self.member)
                    && !self.owned.contains_key(id)
            });
            others.map(|(id, gateway)| (id, gateway.epoch)).collect()
        })
    }

    /// Finds the tunnels and their gateways. A daemon learns routes only through an SA, and such an
    /// SA stays with its gateway, so it is enough to look when routes or owners change.
    fn find_tunnels(&mut self) {
        let former = mem::take(&mut self.carriers);
        let mut all = None;
        self.tunnels = Tunnels::of(&self.parts.policy.load(), |interface| {
            let all = all.get_or_insert_with(|| self.parts.log.read(tunnels::carriers));
            let now = all.remove(&interface).unwrap_or_default();
            let is_owned = |gateway| self.owned.contains_key(&gateway);
            let chosen = tunnels::choose_carrier(&now, former.get(&interface).copied(), is_owned)?;
            self.carriers.insert(interface, chosen);
            Some(chosen)
        });
    }

    /// Reads the kernel's routes.
    fn read_kernel(&mut self, tables: &RouteTables) {
        let begun = Instant::now();
        self.find_tunnels();
        let tunnels = &self.tunnels;
        let mut survey = Survey::default();
        let known = &self.survey.copies;
        let read = match tunnels.is_empty() && known.is_empty() {
            true => Ok(()),
            false => self.kernel.each(|route| {
                let key = (route.to, route.metric);
                // A copy stays ours when no connection uses its interface any more.
                if route.origin == Origin::Copied && known.contains_key(&key) {
                    survey.copies.insert(key, route.hops);
                } else {
                    survey.add(route, tunnels, is_listed(tables, key.0));
                }
            }),
        };
        self.read_error = read.err();
        self.is_stale = self.read_error.is_some();
        self.next_survey = Instant::now() + LONGEST_REST.min(begun.elapsed() * REST);
        if self.is_stale {
            self.next_survey += RETRY;
        } else {
            self.survey = survey;
            // New routes often come from a new session.
            self.sessions.look_soon();
        }
    }

    /// Brings the routed networks and the kernel's copies up to date.
    fn update_routes(&mut self, now: Instant, tables: &RouteTables) {
        for (gateway, inheritance) in &mut self.owned {
            inheritance.expire(now, *gateway, &self.survey);
        }
        let routed = plan::routed(&self.survey, &self.owned);
        let wanted = plan::copies(tables, &self.owned, &routed, &self.survey, &self.tunnels);
        *self.routed.write() = routed;
        // The last process's copies stay until the owners' streams have had time to arrive.
        let grace = Some(self.started + SETTLE).filter(|end| *end > now);
        self.write_error = self.install(&wanted, grace.is_some()).err();
        let expiries = self.owned.values().filter_map(|owned| owned.due(now));
        self.next_expiry = expiries.chain(grace).min();
    }

    /// Adds copies before it removes any, so that there is no gap. Goes on after an error.
    fn install(&mut self, wanted: &Copies, keep_others: bool) -> io::Result<()> {
        let there = &mut self.survey.copies;
        let mut outcome = Ok(());
        for (key @ (to, metric), hops) in wanted {
            let present = there.get(key);
            if present != Some(hops) {
                match self.kernel.add_copy(*to, *metric, hops, present.is_some()) {
                    Ok(()) => drop(there.insert(*key, hops.clone())),
                    Err(error) => outcome = Err(error),
                }
            }
        }
        there.retain(|key @ (to, metric), _| {
            let is_replaced = wanted.range((*to, 0)..=(*to, u32::MAX)).next().is_some();
            if wanted.contains_key(key) || (keep_others && !is_replaced) {
                return true;
            }
            let removed = self.kernel.remove_copy(*to, *metric);
            removed.map_err(|error| outcome = Err(error)).is_err()
        });
        outcome
    }

    /// Writes the tables of the owned gateways.
    fn publish(&self, tables: &mut RouteTables) {
        for (gateway, inheritance) in &self.owned {
            let Some(table) = tables.get_mut(gateway) else {
                continue;
            };
            table.begin_round();
            for (to, path) in plan::passed_on(*gateway, &self.survey, inheritance) {
                table.insert(Key::Route(to), Value::Route(path.clone()));
            }
            for session in self.sessions.of(*gateway) {
                table.insert(Key::Session(session), Value::Session);
            }
            table.end_round();
        }
    }
}

impl Topic for Routes {
    const KIND: Kind = Kind::Routes;
    const LIMIT: usize = ROUTES + SESSIONS;

    type Key = Key;
    type Value = Value;

    fn notifications(&self) -> Option<BorrowedFd<'_>> {
        Some(self.kernel.notifications())
    }

    fn work(&mut self, tables: &mut RouteTables) -> Option<Instant> {
        let now = Instant::now();
        let mut has_changed = self.notice_changes(tables);
        has_changed |= self.next_expiry.is_some_and(|at| at <= now);
        if self.is_stale && self.next_survey <= now {
            self.read_kernel(tables);
            has_changed = true;
        }
        if has_changed {
            self.update_routes(now, tables);
        }
        // After the routes: a daemon whose session is aborted may withdraw its own.
        has_changed |= self.sessions.work(now, self.elsewhere(), &self.tunnels);
        if has_changed {
            self.publish(tables);
        }
        let survey = self.is_stale.then_some(self.next_survey);
        let times = [survey, self.next_expiry, self.sessions.due()];
        times.into_iter().flatten().min()
    }

    fn catch_up(&mut self, tables: &mut RouteTables) -> bool {
        self.sessions.look_soon();
        self.work(tables);
        true
    }

    fn enter(&mut self, stage: Stage, gateway: GatewayId, tables: &mut RouteTables) {
        let now = Instant::now();
        match stage {
            Stage::Acquired => {
                let entries = tables.get(&gateway).into_iter().flat_map(|t| t.iter());
                let routes = entries.filter_map(|entry| match entry {
                    (Key::Route(to), Value::Route(path)) => Some((*to, path.clone())),
                    _ => None,
                });
                self.owned
                    .insert(gateway, Inheritance::new(now, routes.collect()));
                self.sessions.acquire(gateway, tables);
            }
            Stage::Served => return self.sessions.serve(gateway, now),
            Stage::Released => {
                self.owned.remove(&gateway);
                self.sessions.release(gateway);
            }
        }
        self.is_stale |= !self.carriers.is_empty();
        self.update_routes(now, tables);
        self.publish(tables);
    }

    fn problems(&self) -> Vec<String> {
        let overflowed = self.survey.overflowed.iter();
        let overflowed = overflowed.filter(|gateway| self.owned.contains_key(*gateway));
        let overflowed = overflowed.map(|gateway| {
            let name = self.parts.policy.load().gateway_name(*gateway).to_owned();
            format!("more than {ROUTES} routes lead into the interfaces of gateway {name}, and only those to the widest networks follow it: limit what the routing daemon accepts")
        });
        let unattended = self
            .owned
            .iter()
            .filter(|(_, owned)| owned.is_unattended(Instant::now()));
        let unattended = unattended.map(|(gateway, _)| {
            let name = self.parts.policy.load().gateway_name(*gateway).to_owned();
            format!("the routing daemon has learnt none of the routes that gateway {name} had on its former owner, and their copies end {} s after the move: check the daemon and its sessions", INHERITANCE.as_secs())
        });
        let errors = [
            ("read the kernel's routes", &self.read_error),
            ("write copies of learnt routes", &self.write_error),
            ("list BGP sessions", &self.sessions.error),
        ];
        let errors = errors.into_iter().filter_map(|(what, error)| {
            let error = error.as_ref()?;
            Some(format!("this member cannot {what}: {error}"))
        });
        overflowed.chain(unattended).chain(errors).collect()
    }
}

/// Whether any gateway has a learnt route to this destination.
fn is_listed(tables: &RouteTables, to: Destination) -> bool {
    let key = Key::Route(to);
    tables.values().any(|table| table.get(&key).is_some())
}
