//! Keeps the tables of the owned gateways like the kernel's.
//!
//! Notifications bring changes at once. A scan of the kernel's table finds what they miss: flows
//! from before the start, flows that were lost in an overflow, and flows that had no room.

use super::{Flow, FlowTables, Stage, capacity, tunnels::Tunnels};
use evergate_host::conntrack::{
    self, FlowChange, FlowDump, FlowEvents, FlowKey, FlowState, ProtocolState, Reading,
};
use evergate_model::GatewayId;
use ipnet::IpNet;
use std::{
    collections::{HashMap, VecDeque},
    io,
    os::fd::{AsFd, BorrowedFd},
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Interval between scans of the kernel's connection tracking on an owner. A scan finds what
    /// notifications have missed.
    const SCAN_INTERVAL: Duration = Duration::from_secs(60);
    /// The flows that one network behind a tunnel may have replicated, as a multiple of the room
    /// that is left. One user thus gets three quarters at most, and never the last of it.
    const SHARE: usize = 3;
}

/// The time from an overflow of notifications to the next scan.
const AFTER_OVERFLOW: Duration = Duration::from_millis(500);
/// The time for which a flow stays in the former gateway's table after its SA has moved. The new
/// owner takes the flow from its copy of that table.
const AFTER_MOVE: Duration = Duration::from_secs(2);
/// A timeout, in seconds, that the kernel does not give to a closed connection.
const LONGEST_CLOSE: u32 = 600;
/// The notifications that are read in one call.
const AT_ONCE: usize = 512;

/// The reader of the kernel's entries.
pub(super) struct Source {
    events: FlowEvents,
    tunnels: Tunnels,
    shares: Shares,
    scan: Option<FlowDump>,
    /// When the next scan begins; `None` if no gateway is served.
    next_scan: Option<Instant>,
    /// Closed connections that a successor has taken for established, and given their timeout.
    overdue: Vec<FlowKey>,
    /// The flows whose SAs have moved away, each with the time at which it leaves its table.
    departed: VecDeque<(Instant, GatewayId, FlowKey)>,
    /// Why the kernel's entries cannot be followed.
    failure: Option<String>,
}

impl Source {
    pub(super) fn new(events: FlowEvents, tunnels: Tunnels) -> Self {
        Self {
            events,
            tunnels,
            shares: Shares::default(),
            scan: None,
            next_scan: None,
            overdue: Vec::new(),
            departed: VecDeque::new(),
            failure: None,
        }
    }

    /// Adapts to a change of the owned gateways.
    pub(super) fn enter(&mut self, stage: Stage, tables: &FlowTables) {
        let owns = tables.values().any(|table| table.is_owned);
        self.note(self.events.listen(owns));
        // The round of a scan that has begun does not include a new table.
        if self.scan.take().is_some() || stage == Stage::Served {
            self.next_scan = Some(Instant::now());
        }
        match stage {
            // A takeover does not wait for the count.
            Stage::Acquired => self.shares.capacity = capacity(),
            _ if owns => self.shares.recount(tables),
            _ => (self.next_scan, self.failure, self.shares) = (None, None, Shares::default()),
        }
    }

    /// Reads some notifications, and returns whether none is left.
    pub(super) fn read(&mut self, tables: &mut FlowTables) -> bool {
        let mut changes = Vec::new();
        let reading = self.events.read(AT_ONCE, &mut changes);
        if reading == Reading::Incomplete {
            let soon = Instant::now() + AFTER_OVERFLOW;
            self.next_scan = self.next_scan.map(|planned| planned.min(soon));
        }
        self.record(changes, tables);
        reading == Reading::Done
    }

    /// Follows the SAs that have moved between gateways. Returns the flows that have joined an
    /// owned table.
    pub(super) fn follow_moves(
        &mut self,
        tables: &mut FlowTables,
        now: Instant,
    ) -> Vec<(FlowKey, FlowState)> {
        let moved = self.tunnels.take_moved();
        let mut leaving = Vec::new();
        let mut arrived = Vec::new();
        if moved.is_empty() || self.shares.capacity == 0 {
            return arrived;
        }
        for (&from, table) in tables.iter() {
            for (key, flow) in table.iter() {
                let to = moved.get(&flow.network).filter(|to| **to != from);
                leaving.extend(to.map(|to| (from, *to, *key, *flow)));
            }
        }
        self.tunnels.expire();
        for (from, to, key, flow) in leaving {
            let ends = self.tunnels.of(&key, &flow.state);
            let stays = ends.iter().flatten().any(|(gateway, _)| *gateway == from);
            if !stays && tables.get(&from).is_some_and(|table| table.is_owned) {
                self.departed.push_back((now + AFTER_MOVE, from, key));
            }
            if let Some(table) = tables.get_mut(&to)
                && table.is_owned
                && table.get(&key).is_none()
                && self.shares.take(flow.network)
            {
                table.insert(key, flow);
                arrived.push((key, flow.state));
            }
        }
        arrived
    }

    /// Removes the flows of SAs that have moved away, and returns when the next is due.
    pub(super) fn forget_departed(
        &mut self,
        tables: &mut FlowTables,
        now: Instant,
    ) -> Option<Instant> {
        loop {
            let &(at, gateway, key) = self.departed.front()?;
            if at > now {
                return Some(at);
            }
            self.departed.pop_front();
            let table = tables.get_mut(&gateway).filter(|table| table.is_owned);
            if let Some(flow) = table.and_then(|table| table.remove(&key)) {
                self.shares.give_back(flow.network);
            }
        }
    }

    /// Does a part of a scan, if one is due, and returns when the next part is. Older notifications
    /// must have been read.
    pub(super) fn scan(&mut self, tables: &mut FlowTables, now: Instant) -> Option<Instant> {
        if self.scan.is_none() && self.next_scan? <= now {
            self.next_scan = Some(now + SCAN_INTERVAL);
            let begun = self.begin_scan(tables);
            self.note(begun);
        }
        let Some(scan) = &mut self.scan else {
            return self.next_scan;
        };
        let mut entries = Vec::new();
        let outcome = scan.read(&mut entries);
        // A notification during the scan is newer, and another member's flow is not ours.
        entries.retain(|(key, _)| {
            let known = |owned| {
                tables
                    .values()
                    .find(|t| t.is_owned == owned && t.get(key).is_some())
            };
            known(true).map_or_else(|| known(false).is_none(), |table| !table.is_current(key))
        });
        self.record(entries, tables);
        match outcome {
            Ok(false) => return Some(now),
            Ok(true) => self.end_scan(tables),
            Err(error) => self.note(Err(error)),
        }
        self.scan = None;
        self.next_scan
    }

    fn begin_scan(&mut self, tables: &mut FlowTables) -> io::Result<()> {
        self.scan = Some(FlowDump::begin()?);
        self.shares.has_refused = false;
        for table in tables.values_mut().filter(|table| table.is_owned) {
            table.begin_round();
        }
        Ok(())
    }

    fn end_scan(&mut self, tables: &mut FlowTables) {
        for table in tables.values_mut().filter(|table| table.is_owned) {
            table.end_round();
        }
        self.shares.recount(tables);
        self.shares.crowded.take_if(|_| !self.shares.has_refused);
        let is_deaf = matches!(conntrack::setting("events"), None | Some(0));
        self.failure = (is_deaf && self.shares.total > 0).then(|| {
            format!(
                "the kernel does not report new flows, so they are replicated up to {} s late: set net.netfilter.nf_conntrack_events = 1",
                SCAN_INTERVAL.as_secs()
            )
        });
    }

    /// Notes a failure, unless the host tracks no connections.
    fn note(&mut self, outcome: io::Result<()>) {
        if let Err(error) = outcome
            && conntrack::setting("count").is_some_and(|count| count > 0)
        {
            self.failure = Some(format!(
                "the kernel's connection tracking cannot be read, so no flow is replicated: {error}; load the module nf_conntrack_netlink"
            ));
        }
    }

    fn record(&mut self, changes: Vec<FlowChange>, tables: &mut FlowTables) {
        if self.shares.capacity == 0 {
            return;
        }
        self.tunnels.expire();
        for (key, state) in changes {
            // A closed connection would only take room for two minutes.
            match state.filter(|state| !state.protocol.is_closed()) {
                Some(state) => self.set(key, as_replica(state), tables),
                None => {
                    let owned = tables.values_mut().filter(|table| table.is_owned);
                    for flow in owned.filter_map(|table| table.remove(&key)) {
                        self.shares.give_back(flow.network);
                        let is_overdue = state.is_some_and(|s| s.timeout > LONGEST_CLOSE);
                        self.overdue.extend(is_overdue.then_some(key));
                    }
                }
            }
        }
    }

    /// Updates a flow, or adds it to its gateways. A flow stays while the kernel has it, also if
    /// its tunnel or route is gone for a while.
    fn set(&mut self, key: FlowKey, state: FlowState, tables: &mut FlowTables) {
        let mut is_known = false;
        for table in tables.values_mut().filter(|table| table.is_owned) {
            if let Some(known) = table.get(&key).copied() {
                let state = updated(known.state, state);
                table.insert(key, Flow { state, ..known });
                is_known = true;
            }
        }
        if is_known {
            return;
        }
        for (gateway, network) in self.tunnels.of(&key, &state).into_iter().flatten() {
            let table = tables.get_mut(&gateway);
            let table = table.filter(|table| table.is_owned && table.get(&key).is_none());
            if let Some(table) = table
                && self.shares.take(network)
            {
                table.insert(key, Flow { state, network });
            }
        }
    }

    /// Counts a flow that another member has seen, and returns whether there is room for it.
    pub(super) fn admit(&mut self, flow: &Flow) -> bool {
        self.shares.take(flow.network)
    }

    /// Takes the flows whose entries should be removed. They ended on this host while it was the
    /// former owner, which reports nothing.
    pub(super) fn take_overdue(&mut self) -> Vec<FlowKey> {
        std::mem::take(&mut self.overdue)
    }

    pub(super) fn problem(&self) -> Option<String> {
        let crowded = self.shares.crowded.map(|network| {
            format!(
                "there are more flows with {network} than are replicated, and the rest would break in a takeover: look for a flood from there, or raise net.netfilter.nf_conntrack_max on all members"
            )
        });
        self.failure.clone().or(crowded)
    }
}

impl AsFd for Source {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.events.as_fd()
    }
}

/// The state in which a successor should have a flow. The answer to a SYN may pass just before a
/// takeover, and the successor must then accept the final ACK.
fn as_replica(mut state: FlowState) -> FlowState {
    if state.protocol == ProtocolState::SYN_SENT {
        (state.protocol, state.is_answered) = (ProtocolState::SYN_RECEIVED, true);
    }
    state
}

/// Merges what the kernel reports into what is known. The passing of time alone is no change.
fn updated(known: FlowState, mut reported: FlowState) -> FlowState {
    if reported.protocol == ProtocolState::Unknown {
        reported.protocol = known.protocol;
    }
    let timeout = known.timeout;
    let is_same = known
        == FlowState {
            timeout,
            ..reported
        };
    match is_same && reported.timeout <= timeout.saturating_mul(2) {
        true => known,
        false => reported,
    }
}

/// Divides the room for flows among the networks behind tunnels.
#[derive(Default)]
struct Shares {
    /// Zero while no gateway is owned.
    capacity: usize,
    total: usize,
    by_network: HashMap<IpNet, usize>,
    /// The first network that was refused, until a whole scan has refused none.
    crowded: Option<IpNet>,
    has_refused: bool,
}

impl Shares {
    fn recount(&mut self, tables: &FlowTables) {
        (self.capacity, self.total, self.by_network) = (capacity(), 0, HashMap::new());
        let owned = tables.values().filter(|table| table.is_owned);
        for (_, flow) in owned.flat_map(|table| table.iter()) {
            self.add(flow.network);
        }
    }

    fn add(&mut self, network: IpNet) {
        *self.by_network.entry(network).or_default() += 1;
        self.total += 1;
    }

    /// Counts a new flow, and returns whether there is room for it.
    fn take(&mut self, network: IpNet) -> bool {
        let has = self.by_network.get(&network).copied().unwrap_or(0);
        let has_room = has < SHARE * self.capacity.saturating_sub(self.total);
        if has_room {
            self.add(network);
        } else {
            self.crowded.get_or_insert(network);
            self.has_refused = true;
        }
        has_room
    }

    fn give_back(&mut self, network: IpNet) {
        self.total = self.total.saturating_sub(1);
        match self.by_network.get_mut(&network) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.by_network.remove(&network)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_host::conntrack::FlowTuple;

    #[test]
    fn floods_from_some_users_leave_room_for_the_others() {
        let user = |n: u8| IpNet::from(std::net::IpAddr::from([172, 20, 0, n]));
        let mut shares = Shares {
            capacity: 4000,
            ..Shares::default()
        };
        let mut flood = |n| (0..1_000_000).filter(|_| shares.take(user(n))).count();
        assert_eq!([flood(1), flood(2)], [3000, 750]);
        assert!((3..100).all(|n| shares.take(user(n))));
        assert_eq!(shares.crowded, Some(user(1)));

        (0..3000).for_each(|_| shares.give_back(user(1)));
        assert!(shares.take(user(2)) && !shares.by_network.contains_key(&user(1)));
    }

    #[test]
    fn an_older_timeout_and_a_report_without_the_protocol_change_nothing() {
        let end = ([10, 0, 0, 1].into(), 1);
        let known = FlowState {
            reply: FlowTuple {
                source: end,
                destination: end,
            },
            protocol: ProtocolState::ESTABLISHED,
            is_answered: true,
            is_assured: true,
            mark: 0,
            timeout: 300,
        };
        let protocol = ProtocolState::Unknown;
        let timeout = 240;
        assert_eq!(
            updated(
                known,
                FlowState {
                    protocol,
                    timeout,
                    ..known
                }
            ),
            known
        );
        for new in [
            FlowState {
                timeout: 432_000,
                ..known
            },
            FlowState { mark: 1, ..known },
        ] {
            assert_eq!(updated(known, new), new);
        }
    }
}
