//! Keeps the other members' flows in this kernel.
//!
//! A replica has a short timeout, which is renewed. So nothing stays for long once this process has
//! ended. A successor gives the replicas their real timeouts after the takeover.

use super::{FlowTables, capacity};
use evergate_host::conntrack::{self, Conntrack, FlowKey, FlowState, ProtocolState, TimedFlow};
use evergate_model::GatewayId;
use std::{
    collections::BTreeMap,
    io,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Time for which another member's flows are collected before they are written into the kernel.
    /// Short flows end meanwhile and are never written; a takeover writes the rest first.
    const WRITE_DELAY: Duration = Duration::from_millis(250);
    /// Interval at which the entries for other members' flows are renewed in the kernel. They
    /// expire after two and a half intervals.
    const RENEWAL: Duration = Duration::from_secs(60);
}

/// The timeout of a replica, in seconds.
const LIFETIME: u32 = 150;
const _: () = assert!(LIFETIME as u64 * 2 == RENEWAL.as_secs() * 5);
/// The entries that are written in one call.
const AT_ONCE: usize = 256;

/// The reason for a walk through a table that sets the timeouts in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// The replicas would expire otherwise.
    Renew,
    /// The gateway must not be served before the end: the kernel's entries may have expired, or
    /// expect the sequence numbers of an earlier time.
    Repair,
    /// The replicas have become the real entries.
    Promote,
}

/// The writer of the kernel's entries.
pub(super) struct Replicas {
    kernel: Conntrack,
    /// When the changes of the copies are written.
    write_at: Option<Instant>,
    renew_at: Option<Instant>,
    /// The walks that have begun, each with the last key that is done.
    walks: BTreeMap<GatewayId, (Purpose, Option<FlowKey>)>,
    /// Why a replica was not written, and when that last happened.
    failure: Option<(String, Instant)>,
}

impl Replicas {
    pub(super) fn new(kernel: Conntrack) -> Self {
        Self {
            kernel,
            write_at: None,
            renew_at: None,
            walks: BTreeMap::new(),
            failure: None,
        }
    }

    /// Ends the renewal of a gateway's replicas.
    pub(super) fn cancel(&mut self, gateway: GatewayId) {
        self.walks.remove(&gateway);
    }

    /// Gives a gateway's replicas their real timeouts.
    pub(super) fn promote(&mut self, gateway: GatewayId) {
        self.walks.insert(gateway, (Purpose::Promote, None));
    }

    /// Turns a gateway's entries into replicas. They stay in place, for the packets that are
    /// relayed to the successor.
    pub(super) fn demote(&mut self, gateway: GatewayId) {
        self.walks.insert(gateway, (Purpose::Repair, None));
    }

    /// Gives the replicas of flows whose SAs have moved here their real timeouts.
    pub(super) fn adopt(&mut self, flows: &[(FlowKey, FlowState)]) {
        for part in flows.chunks(AT_ONCE) {
            self.renew(&with_real_timeouts(part.iter().copied()));
        }
    }

    pub(super) fn is_promoting(&self) -> bool {
        self.walks
            .values()
            .any(|(purpose, _)| *purpose == Purpose::Promote)
    }

    /// Does a part of what is due, and returns when the next part is.
    pub(super) fn work(&mut self, tables: &mut FlowTables, now: Instant) -> Option<Instant> {
        self.plan(tables, now);
        if self.write_at.is_some_and(|at| at <= now) && self.write_changes(tables) {
            self.write_at = None;
        }
        let walking = (!self.walk(tables, |_| true)).then_some(now);
        let forgetting = self.failure.as_ref().map(|(_, at)| *at + RENEWAL * 3 / 2);
        self.failure
            .take_if(|_| forgetting.is_some_and(|at| at <= now));
        let all = [walking, self.write_at, self.renew_at, forgetting];
        all.into_iter().flatten().min()
    }

    /// Does a part of what a takeover needs, and returns whether nothing is left.
    pub(super) fn catch_up(&mut self, tables: &mut FlowTables) -> bool {
        self.plan(tables, Instant::now());
        self.write_changes(tables) && self.walk(tables, |purpose| purpose == Purpose::Repair)
    }

    fn plan(&mut self, tables: &FlowTables, now: Instant) {
        let copies = || tables.iter().filter(|(_, table)| !table.is_owned);
        if copies().any(|(_, table)| table.has_changes()) {
            self.write_at.get_or_insert(now + WRITE_DELAY);
        }
        if let Some(due) = self.renew_at.take_if(|at| *at <= now) {
            // This process may have been suspended.
            let purpose = match now - due > RENEWAL {
                true => Purpose::Repair,
                false => Purpose::Renew,
            };
            for (gateway, _) in copies() {
                self.walks.entry(*gateway).or_insert((purpose, None));
            }
        }
        if copies().any(|(_, table)| table.len() > 0) {
            self.renew_at.get_or_insert(now + RENEWAL);
        }
    }

    /// Writes some changes of the copies, and returns whether none was left.
    fn write_changes(&mut self, tables: &mut FlowTables) -> bool {
        let Some(table) = tables.values_mut().find(|t| !t.is_owned && t.has_changes()) else {
            return true;
        };
        let changes = table.take_changes(AT_ONCE);
        let is_last = changes.len() < AT_ONCE;
        let mut new = Vec::new();
        let mut gone = Vec::new();
        for (key, flow) in changes.into_iter().filter(|(key, _)| !is_live(tables, key)) {
            match flow {
                Some(flow) => new.push((key, flow.state, LIFETIME)),
                // The flow has moved to another gateway.
                None if tables.values().any(|table| table.get(&key).is_some()) => {}
                None => gone.push(key),
            }
        }
        self.remove(&gone);
        self.create(&new);
        is_last && !tables.values().any(|t| !t.is_owned && t.has_changes())
    }

    /// Does a part of one of the `wanted` walks, and returns whether none was left.
    fn walk(&mut self, tables: &FlowTables, wanted: impl Fn(Purpose) -> bool) -> bool {
        let next = self
            .walks
            .iter_mut()
            .find(|(_, (purpose, _))| wanted(*purpose));
        let Some((&gateway, (purpose, done))) = next else {
            return true;
        };
        let rest = tables
            .get(&gateway)
            .into_iter()
            .flat_map(|t| t.after(done.as_ref()));
        let part = Vec::from_iter(rest.take(AT_ONCE));
        let Some((last, _)) = part.last() else {
            self.walks.remove(&gateway);
            return false;
        };
        *done = Some(**last);
        let part = part.into_iter().map(|(key, flow)| (*key, flow.state));
        let flows: Vec<TimedFlow> = if *purpose == Purpose::Promote {
            with_real_timeouts(part)
        } else {
            let replicas = part.filter(|(key, _)| !is_live(tables, key));
            replicas
                .map(|(key, state)| (key, state, LIFETIME))
                .collect()
        };
        self.renew(&flows);
        false
    }

    fn renew(&mut self, flows: &[TimedFlow]) {
        match self.kernel.renew(flows) {
            Ok(missing) => self.create(&missing),
            Err(error) => self.note(Err(error)),
        }
    }

    pub(super) fn remove(&mut self, keys: &[FlowKey]) {
        let outcome = self.kernel.remove(keys);
        self.note(outcome);
    }

    /// Creates entries, as far as they leave room for the host's own connections.
    fn create(&mut self, flows: &[TimedFlow]) {
        if flows.is_empty() {
            return;
        }
        let used = conntrack::setting("count").unwrap_or(0) as usize;
        let room = capacity().saturating_sub(used);
        if room < flows.len() {
            let text = "the kernel's connection tracking table is too full for all flows of the other members, and the rest would break if this member took over: raise net.netfilter.nf_conntrack_max";
            self.failure = Some((text.to_owned(), Instant::now()));
        }
        let outcome = self.kernel.replace(&flows[..flows.len().min(room)]);
        self.note(outcome);
    }

    fn note(&mut self, outcome: io::Result<()>) {
        if let Err(error) = outcome {
            let text = format!(
                "the kernel refuses flows of the other members, which would break if this member took over: {error}; load the modules nf_conntrack_netlink and nf_nat"
            );
            self.failure = Some((text, Instant::now()));
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.failure.as_ref().map(|(text, _)| text.clone())
    }
}

/// Whether the packets of a flow pass this host. A flow from one gateway's tunnel into another's
/// can pass two members, and neither may touch its entry for the other's sake.
fn is_live(tables: &FlowTables, key: &FlowKey) -> bool {
    tables.values().any(|t| t.is_owned && t.get(key).is_some())
}

fn with_real_timeouts(flows: impl Iterator<Item = (FlowKey, FlowState)>) -> Vec<TimedFlow> {
    let established = conntrack::setting("tcp_timeout_established").unwrap_or(0);
    let timed = flows.map(|(key, state)| (key, state, real_timeout(&state, established)));
    timed.collect()
}

/// The kernel does not report that a timeout has grown. That of an established TCP connection is
/// short while data is not acknowledged.
fn real_timeout(state: &FlowState, established: u32) -> u32 {
    match state.protocol {
        ProtocolState::ESTABLISHED => state.timeout.max(established),
        _ => state.timeout.max(1),
    }
}
