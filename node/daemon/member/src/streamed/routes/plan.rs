//! Decides which routes an owner passes on, and which copies a member has in its kernel.

use super::{
    INHERITANCE, Key, Path, ROUTES, RouteTables, SETTLE, Value,
    survey::{Copies, Survey},
    tunnels::Tunnels,
};
use evergate_host::routing_tables::{COPY_METRIC, Destination};
use evergate_model::{GatewayId, InterfaceId, prefix::PrefixMap};
use ipnet::IpNet;
use std::{collections::BTreeMap, iter::successors, time::Instant};

/// The routes that an owner has from its predecessor, and still needs.
#[derive(Debug)]
pub(super) struct Inheritance {
    since: Instant,
    pub(super) routes: BTreeMap<Destination, Path>,
    was_empty: bool,
    /// When this host's daemon first had a route of a family (IPv6 or not) into an interface.
    sessions: BTreeMap<(InterfaceId, bool), Instant>,
}

/// The inheritance of each gateway that this process owns.
pub(super) type Inheritances = BTreeMap<GatewayId, Inheritance>;

impl Inheritance {
    pub(super) fn new(since: Instant, routes: BTreeMap<Destination, Path>) -> Self {
        Self {
            since,
            was_empty: routes.is_empty(),
            routes,
            sessions: BTreeMap::new(),
        }
    }

    /// Drops the routes that this host's daemon has taken over, or all once their time is up.
    ///
    /// The daemon has taken over an interface some time after it has learnt any route there: the
    /// routes that it lacks then were withdrawn. And a copy into a dead tunnel must not stay ahead
    /// of a wider route into another.
    pub(super) fn expire(&mut self, now: Instant, gateway: GatewayId, survey: &Survey) {
        if self.routes.is_empty() && !self.is_unattended(now) {
            return;
        }
        for session in survey
            .learnt(gateway)
            .flat_map(|(to, path)| sessions(to, path))
        {
            self.sessions.entry(session).or_insert(now);
        }
        if now >= self.since + INHERITANCE {
            self.routes.clear();
        } else if now >= self.since + SETTLE {
            let has_settled = |session| {
                self.sessions
                    .get(&session)
                    .is_some_and(|at| now >= *at + SETTLE)
            };
            self.routes.retain(|to, path| {
                let mut wider = successors(Some(to.1), IpNet::supernet);
                !wider.any(|network| survey.has_learnt(gateway, (to.0, network)))
                    && !sessions(*to, path).any(has_settled)
            });
        }
    }

    /// The next time at which [`Self::expire`] may drop routes by itself.
    pub(super) fn due(&self, now: Instant) -> Option<Instant> {
        let settled = self
            .sessions
            .values()
            .chain([&self.since])
            .map(|at| *at + SETTLE);
        let times = settled.chain([self.since + INHERITANCE]);
        times
            .filter(|at| *at > now && !self.routes.is_empty())
            .min()
    }

    /// Whether the predecessor's daemon had routes, and this host's has had time but has learnt
    /// none.
    pub(super) fn is_unattended(&self, now: Instant) -> bool {
        !self.was_empty && self.sessions.is_empty() && now >= self.since + SETTLE
    }
}

/// The keys of [`Inheritance::sessions`] that a route belongs to.
fn sessions(to: Destination, path: &Path) -> impl Iterator<Item = (InterfaceId, bool)> {
    path.hops
        .keys()
        .map(move |hop| (*hop, to.1.addr().is_ipv6()))
}

/// The routes that a successor needs: those learnt here, and those inherited.
pub(super) fn passed_on<'a>(
    gateway: GatewayId,
    survey: &'a Survey,
    inheritance: &'a Inheritance,
) -> impl Iterator<Item = (Destination, &'a Path)> {
    let inherited = inheritance.routes.iter().map(|(to, path)| (*to, path));
    let inherited = inherited.filter(move |(to, _)| !survey.has_learnt(gateway, *to));
    survey.learnt(gateway).chain(inherited).take(ROUTES)
}

/// The networks that are routed into the interfaces of owned gateways.
pub(super) fn routed(survey: &Survey, owned: &Inheritances) -> PrefixMap<GatewayId> {
    let mut routed = PrefixMap::default();
    for (gateway, prefix) in survey.fixed.iter().filter(|(g, _)| owned.contains_key(g)) {
        routed.insert(*prefix, *gateway);
    }
    for (gateway, inheritance) in owned {
        for ((_, prefix), _) in passed_on(*gateway, survey, inheritance) {
            routed.insert(prefix, *gateway);
        }
    }
    routed
}

/// The copies that the kernel should have.
///
/// A standby has them too: packets that reach it early or late then enter the interface, and do not
/// follow a default route in the clear. There they rank behind the host's own routes to the same
/// network, and take nothing away from a tunnel that the standby serves itself (`routed`).
pub(super) fn copies(
    tables: &RouteTables,
    owned: &Inheritances,
    routed: &PrefixMap<GatewayId>,
    survey: &Survey,
    tunnels: &Tunnels,
) -> Copies {
    let mut copies = Copies::new();
    let mut add = |to: Destination, metric: u32, path: &Path| {
        for (interface, weight) in &path.hops {
            if let Some(device) = tunnels.device(*interface) {
                let hops = copies.entry((to, metric)).or_default();
                hops.insert(device, *weight);
            }
        }
    };
    for (to, path) in owned.values().flat_map(|inherited| &inherited.routes) {
        add(*to, survey.winning_metric(*to, path.metric), path);
    }
    for table in tables.values().filter(|table| !table.is_owned) {
        for entry in table.iter() {
            if let (Key::Route(to), Value::Route(path)) = entry
                && routed.around(to.1).next().is_none()
            {
                add(*to, COPY_METRIC, path);
            }
        }
    }
    // The kernel keeps no weight for a single hop.
    for hops in copies.values_mut().filter(|hops| hops.len() == 1) {
        hops.values_mut().for_each(|weight| *weight = 0);
    }
    copies
}
