//! The Child SAs and their kernel states.

mod groups;
mod jumps;

use super::{
    Tag,
    child::XfrmChild,
    flows::{ChildFlows, PolicyFlow},
    gates::Gates,
    kernel::{DeletionListener, XfrmSocket},
    leftovers::Leftovers,
    offload::OffloadRequest,
    per_cpu,
    reqids::Reqids,
    rights::RightsFilter,
    sequence::{ExtendAction, SequenceRange},
    spd::XfrmSpd,
    states::{StateId, StateParams, StateReport},
};
use crate::{ChildSa, Encapsulation, OuterEndpoints, PlaneError, contract::refused};
use evergate_catalog::log;
use evergate_host::boot_time;
use evergate_model::{InterfaceId, selector::TrafficSelector};
use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::IpAddr,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Child SAs in the kernel's data plane. Several times a member's intended load.
    const MAX_CHILDREN: usize = 1 << 18;
}

/// All Child SAs.
pub(super) struct Children {
    pub(super) kernel: XfrmSocket,
    tag: Tag,
    nat_port: u16,
    pub(super) all: HashMap<u32, XfrmChild>,
    /// Maps each outbound state to its Child SA's inbound SPI.
    by_outbound: HashMap<StateId, u32>,
    reqids: Reqids,
    /// The inbound SPIs in each group of per-CPU SAs, by its `reqid`.
    groups: HashMap<u32, Vec<u32>>,
    /// The number of CPUs that states can be bound to.
    pub(super) cpus: u16,
    pub(super) gates: Gates,
    pub(super) spd: XfrmSpd,
    pub(super) filter: RightsFilter,
    leftovers: Leftovers,
    /// Timers, as deadline and inbound SPI.
    due: BTreeSet<(Instant, u32)>,
    /// SAs whose need for more sequence numbers has not been reported yet.
    low_reservations: BTreeSet<u32>,
    /// The `reqid` of the trap for traffic without a Child SA.
    pub(super) trap: u32,
    /// The tunnel interfaces, which have that trap too.
    pub(super) interfaces: Vec<InterfaceId>,
}

/// The preferred source for the host's own packets to these selectors.
pub(super) type Hint = (Vec<TrafficSelector>, IpAddr);

impl Children {
    pub(super) fn new(
        mut kernel: XfrmSocket,
        tag: Tag,
        nat_port: u16,
        leftovers: Leftovers,
        filter: RightsFilter,
    ) -> Self {
        Self {
            cpus: per_cpu::cpus(&mut kernel),
            groups: HashMap::new(),
            kernel,
            tag,
            nat_port,
            all: HashMap::new(),
            by_outbound: HashMap::new(),
            reqids: Reqids::default(),
            gates: Gates::default(),
            spd: XfrmSpd::default(),
            filter,
            leftovers,
            due: BTreeSet::new(),
            low_reservations: BTreeSet::new(),
            trap: 0,
            interfaces: Vec::new(),
        }
    }

    /// Marks a Child SA as needing more sequence numbers, once until it is extended.
    pub(super) fn need(&mut self, spi_in: u32) {
        let child = self.all.get_mut(&spi_in);
        if let Some(child) = child.filter(|c| !c.extension_requested && c.leaving.is_none()) {
            child.extension_requested = true;
            self.low_reservations.insert(spi_in);
        }
    }

    /// Reports each SA that needs sequence numbers. If `tell` returns false, the report stays
    /// pending.
    pub(super) fn report_low_reservations(&mut self, mut tell: impl FnMut(u32, u64, u64) -> bool) {
        for spi_in in std::mem::take(&mut self.low_reservations) {
            let Some(child) = self.all.get(&spi_in).filter(|c| c.leaving.is_none()) else {
                continue;
            };
            let counted = match child.outbound.installed {
                true => {
                    let id = StateId::outbound(&child.sa);
                    let report = self.kernel.state(id).ok().flatten();
                    report.map_or(u64::MAX, |t| t.packets)
                }
                false => u64::MAX,
            };
            let numbers = &self.all[&spi_in].numbers;
            if !tell(spi_in, numbers.left(counted), numbers.peak()) {
                self.low_reservations.insert(spi_in);
            }
        }
    }

    /// The Child SA that receives with this SPI.
    pub(super) fn get(&self, spi_in: u32) -> Option<&XfrmChild> {
        self.all.get(&spi_in)
    }

    pub(super) fn get_mut(&mut self, spi_in: u32) -> Option<&mut XfrmChild> {
        self.all.get_mut(&spi_in)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &XfrmChild)> {
        self.all.iter().map(|(spi, child)| (*spi, child))
    }

    /// Returns the inbound SPI of the Child SA that sends with this state.
    pub(super) fn sender(&self, id: StateId) -> Option<u32> {
        self.by_outbound.get(&id).copied()
    }

    pub(super) fn install(&mut self, sa: ChildSa, now: Instant) -> Result<(), PlaneError> {
        let spi_in = sa.spi_in;
        if sa.spi_in < 256 || sa.spi_out < 256 {
            return Err(PlaneError::SpiReserved(sa.spi_in.min(sa.spi_out)));
        }
        if self.all.contains_key(&spi_in) {
            return Err(PlaneError::SpiInUse(spi_in));
        }
        if self.all.len() >= MAX_CHILDREN {
            return Err(PlaneError::Limit("Child SAs"));
        }
        if matches!(sa.outer.encapsulation, Encapsulation::Tcp(_)) {
            return Err(NO_TCP);
        }
        let flows = ChildFlows::of(&sa)?;
        let numbers = SequenceRange::new(sa.reservation.clone(), sa.esn, now)
            .map_err(|_| PlaneError::Reservation(sa.reservation.clone()))?;
        self.admit(&sa)?;
        let left = self.leftovers.edge(&sa);
        let edge = sa.replay_edge.unwrap_or(0).max(left.unwrap_or(0));
        let reqid = self.reqids.enter(&sa);
        let mut child = XfrmChild::new(sa, flows, reqid, numbers, edge);
        self.join_group(&mut child);
        let gives_way = child.sa.defer_for;
        let flows = child.flows.clone();
        self.gates.enter(&child.sa.gate, boot_time());
        self.all.insert(spi_in, child);
        if let Err(error) = self.make_states(spi_in) {
            self.forget(spi_in);
            return Err(error);
        }
        self.spd.add_receiver(&flows.received, reqid);
        if self.all[&spi_in].active {
            let behind = !gives_way.is_zero() && self.spd.is_sent(&flows.sent);
            let oldest = !behind && self.has_younger(spi_in, &flows.sent);
            self.spd.add_sender(&flows.sent, spi_in, !behind && !oldest);
            if behind {
                let until = now + gives_way;
                self.child(spi_in)?.defer_until = Some(until);
                self.due.insert((until, spi_in));
            }
        } else if !gives_way.is_zero() {
            // The SA starts sending as soon as the peer sends on it.
            self.child(spi_in)?.defer_until = Some(now);
        }
        self.bind_group(spi_in)
    }

    /// Whether a newer Child SA sends one of these flows.
    fn has_younger(&self, spi_in: u32, flows: &[PolicyFlow]) -> bool {
        let made = |spi: u32| self.all.get(&spi).map_or(0, |child| child.sa.created_at);
        let mut senders = flows.iter().flat_map(|flow| self.spd.senders(flow));
        senders.any(|other| made(other) > made(spi_in))
    }

    /// Returns a Child SA that is not being removed.
    fn child(&mut self, spi_in: u32) -> Result<&mut XfrmChild, PlaneError> {
        let child = self.all.get_mut(&spi_in).filter(|c| c.leaving.is_none());
        child.ok_or(PlaneError::NoSuchChild(spi_in))
    }

    pub(super) fn set_outbound(&mut self, spi_in: u32, active: bool) -> Result<(), PlaneError> {
        let child = self.child(spi_in)?;
        let was = child.active;
        let gave_way = child.defer_until.take().is_some();
        child.active = active;
        let flows = child.flows.clone();
        match (was, active) {
            (true, true) if !gave_way => return Ok(()),
            (_, true) => self.spd.add_sender(&flows.sent, spi_in, true),
            (_, false) => self.spd.remove_sender(&flows.sent, spi_in),
        }
        self.bind_group(spi_in)
    }

    /// Promotes a deferring Child SA once the peer has proved that it has it.
    pub(super) fn promote(&mut self, spi_in: u32) -> Result<(), PlaneError> {
        match self
            .all
            .get(&spi_in)
            .is_some_and(|c| c.defer_until.is_some())
        {
            true => self.set_outbound(spi_in, true),
            false => Ok(()),
        }
    }

    /// Replaces the states with ones for the new addresses and the remaining sequence numbers.
    /// Nothing is sent or received in between.
    pub(super) fn move_to(&mut self, spi_in: u32, outer: OuterEndpoints) -> Result<(), PlaneError> {
        if matches!(outer.encapsulation, Encapsulation::Tcp(_)) {
            return Err(NO_TCP);
        }
        self.child(spi_in)?;
        self.replace(spi_in, |children| {
            children.end_states(spi_in, &DeletionListener::open())?;
            let child = children.child(spi_in)?;
            child.sa.outer = outer;
            child.seen = None;
            children.make_states(spi_in)
        })
    }

    /// Replaces a Child SA's states while policy blocks its traffic. Otherwise a packet in the gap
    /// would make the kernel create a state of its own, which would conflict with the new one.
    fn replace(
        &mut self,
        spi_in: u32,
        work: impl FnOnce(&mut Self) -> Result<(), PlaneError>,
    ) -> Result<(), PlaneError> {
        let done = self.close(spi_in, true).and_then(|()| work(self));
        self.close(spi_in, false).and(done)
    }

    fn close(&mut self, spi_in: u32, closed: bool) -> Result<(), PlaneError> {
        if let Some(child) = self.all.get_mut(&spi_in) {
            child.closed = closed;
            self.spd.refresh(&child.flows.sent);
        }
        self.sync_policies()
    }

    pub(super) fn remove(
        &mut self,
        spi_in: u32,
        until: Instant,
        now: Instant,
    ) -> Result<Option<Hint>, PlaneError> {
        let child = self.all.get_mut(&spi_in);
        let child = child.ok_or(PlaneError::NoSuchChild(spi_in))?;
        let before = child.leaving;
        let until = before.map_or(until, |t| until.min(t));
        child.leaving = Some(until);
        child.active = false;
        child.numbers.revoke();
        let source = child.sa.source_hint.filter(|_| before.is_none());
        let hint = source.map(|source| (child.sa.remote_ts.clone(), source));
        let flows = child.flows.clone();
        let out = StateId::outbound(&child.sa);
        self.spd.remove_sender(&flows.sent, spi_in);
        let settled = self.bind_group(spi_in);
        if self.all[&spi_in].outbound.installed {
            let report = self.kernel.end_state(out);
            let report = report.map_err(|e| refused("remove an outbound XFRM state", e))?;
            self.half_ended(spi_in, report.as_ref());
        }
        self.due.insert((until, spi_in));
        if until <= now {
            self.sweep(now);
        }
        settled.map(|()| hint)
    }

    fn half_ended(&mut self, spi_in: u32, report: Option<&StateReport>) {
        if let Some(child) = self.all.get_mut(&spi_in) {
            child.outbound.ended(report);
            self.by_outbound.remove(&StateId::outbound(&child.sa));
        }
    }

    /// Handles expired timers.
    pub(super) fn sweep(&mut self, now: Instant) {
        while let Some(&(at, spi_in)) = self.due.first().filter(|(at, _)| *at <= now) {
            self.due.remove(&(at, spi_in));
            let Some(child) = self.all.get(&spi_in) else {
                continue;
            };
            let done = if child.leaving.is_some_and(|until| until <= now) {
                self.finish_removal(spi_in)
            } else if child.defer_until.is_some_and(|until| until <= now) {
                self.promote(spi_in)
            } else {
                Ok(())
            };
            if let Err(error) = done {
                log!(XfrmUpdateFailed, spi_in = format_args!("{spi_in:08x}"), %error, "cannot apply pending XFRM changes");
            }
        }
    }

    /// Removes a Child SA whose grace period has ended.
    fn finish_removal(&mut self, spi_in: u32) -> Result<(), PlaneError> {
        let Some(child) = self.all.get(&spi_in) else {
            return Ok(());
        };
        let flows = child.flows.clone();
        let reqid = child.reqid;
        let id = StateId::inbound(&child.sa);
        let removed = match child.inbound.installed {
            true => self.kernel.remove_state(id),
            false => Ok(()),
        };
        self.spd.remove_receiver(&flows.received, reqid);
        self.forget(spi_in);
        let settled = self.sync_policies();
        removed.map_err(|e| refused("remove an inbound XFRM state", e))?;
        settled
    }

    fn forget(&mut self, spi_in: u32) {
        if let Some(child) = self.all.remove(&spi_in) {
            self.filter.release(&child.sa);
            self.reqids.leave(&child.sa);
            self.leave_group(&child);
            self.gates.leave(&child.sa.gate);
            let out = StateId::outbound(&child.sa);
            if self.by_outbound.get(&out) == Some(&spi_in) {
                self.by_outbound.remove(&out);
            }
        }
    }

    pub(super) fn extend(&mut self, spi_in: u32, range: Range<u64>) -> Result<(), PlaneError> {
        let child = self.child(spi_in)?;
        let more = child
            .numbers
            .extend(range.clone(), child.sa.esn)
            .map_err(|_| PlaneError::Reservation(range.clone()))?;
        child.extension_requested = false;
        let is_there = child.outbound.installed;
        if more == ExtendAction::Raise && is_there && self.raise(spi_in)? {
            return Ok(());
        }
        // The state is gone or expiring, or the new range leaves a gap. Start a new state at the
        // new range.
        self.replace(spi_in, |children| {
            if is_there {
                let id = StateId::outbound(&children.child(spi_in)?.sa);
                let report = children.kernel.end_state(id);
                let report = report.map_err(|e| refused("remove an outbound XFRM state", e))?;
                children.half_ended(spi_in, report.as_ref());
            }
            children.child(spi_in)?.numbers.restart(&range);
            children.make_outbound(spi_in)
        })
    }

    /// Updates the state's limits. Returns false if the state no longer exists.
    fn raise(&mut self, spi_in: u32) -> Result<bool, PlaneError> {
        let child = &self.all[&spi_in];
        let Some(limits) = child.numbers.limits() else {
            return Ok(false);
        };
        let message = child.outbound_state(&self.description(child), limits)?;
        match self.kernel.update_state(message) {
            Ok(()) => Ok(true),
            // The state has reached its hard limit.
            Err(e) if matches!(e.raw_os_error(), Some(libc::ESRCH | libc::EINVAL)) => Ok(false),
            Err(e) => Err(refused("raise the limits of an XFRM state", e)),
        }
    }

    fn description<'a>(&self, child: &'a XfrmChild) -> StateParams<'a> {
        StateParams {
            sa: &child.sa,
            reqid: child.reqid,
            tag: self.tag,
            nat_port: self.nat_port,
        }
    }

    /// Creates a Child SA's missing states.
    fn make_states(&mut self, spi_in: u32) -> Result<(), PlaneError> {
        let child = &self.all[&spi_in];
        if child.held {
            return Ok(());
        }
        let id = StateId::inbound(&child.sa);
        self.make_inbound(spi_in)?;
        let made = self.make_outbound(spi_in);
        if made.is_err() {
            let _ = self.kernel.remove_state(id);
            if let Some(child) = self.all.get_mut(&spi_in) {
                child.inbound.installed = false;
            }
        }
        made
    }

    fn make_inbound(&mut self, spi_in: u32) -> Result<(), PlaneError> {
        let child = &self.all[&spi_in];
        let message = self.description(child).inbound(child.edge)?;
        let offload_request = OffloadRequest::inbound(&child.sa);
        offload_request.add(&mut self.kernel, message)?;
        if let Some(child) = self.all.get_mut(&spi_in) {
            child.inbound.installed = true;
            child.packets_then = child.inbound.packets;
        }
        Ok(())
    }

    fn make_outbound(&mut self, spi_in: u32) -> Result<(), PlaneError> {
        let child = &self.all[&spi_in];
        let Some(limits) = child.numbers.limits() else {
            return Ok(());
        };
        if child.held || child.leaving.is_some() || child.only_receives() {
            return Ok(());
        }
        let id = StateId::outbound(&child.sa);
        if self.by_outbound.contains_key(&id) {
            // Two peers behind one address that chose the same SPI: the kernel cannot tell them
            // apart.
            let twice = io::Error::from(io::ErrorKind::AlreadyExists);
            return Err(refused("add an outbound XFRM state", twice));
        }
        let message = child.outbound_state(&self.description(child), limits)?;
        let offload_request = OffloadRequest::outbound(&child.sa);
        offload_request.add(&mut self.kernel, message)?;
        self.by_outbound.insert(id, spi_in);
        if let Some(child) = self.all.get_mut(&spi_in) {
            child.outbound.installed = true;
        }
        Ok(())
    }

    /// Removes a Child SA's states and records their final counters.
    fn end_states(&mut self, spi_in: u32, deletions: &DeletionListener) -> Result<(), PlaneError> {
        self.end_outbound(spi_in, deletions)?;
        self.end_inbound(spi_in, deletions)
    }

    fn end_outbound(
        &mut self,
        spi_in: u32,
        deletions: &DeletionListener,
    ) -> Result<(), PlaneError> {
        let child = &self.all[&spi_in];
        if child.outbound.installed {
            let report = self
                .kernel
                .end_state_with(deletions, StateId::outbound(&child.sa));
            let report = report.map_err(|e| refused("terminate an XFRM state", e))?;
            self.half_ended(spi_in, report.as_ref());
            if let Some(child) = self.all.get_mut(&spi_in) {
                child.numbers.ended(report.as_ref().map(|t| t.last_sent));
                if child.numbers.limits().is_none() {
                    self.need(spi_in);
                }
            }
        }
        Ok(())
    }

    fn end_inbound(&mut self, spi_in: u32, deletions: &DeletionListener) -> Result<(), PlaneError> {
        let child = &self.all[&spi_in];
        if child.inbound.installed {
            let report = self
                .kernel
                .end_state_with(deletions, StateId::inbound(&child.sa));
            let report = report.map_err(|e| refused("terminate an XFRM state", e))?;
            if let Some(child) = self.all.get_mut(&spi_in) {
                child.inbound.ended(report.as_ref());
                child.advance_edge(report.map_or(0, |t| t.edge));
                child.previous_edge = child.edge;
            }
        }
        Ok(())
    }

    /// Handles the kernel's removal of an outbound state that reached its hard limit. The event may
    /// be stale if a new state exists by now.
    pub(super) fn exhausted(
        &mut self,
        spi_in: u32,
        report: &StateReport,
    ) -> Result<(), PlaneError> {
        let Some(child) = self.all.get(&spi_in) else {
            return Ok(());
        };
        let there = self.kernel.state(StateId::outbound(&child.sa));
        let there = there.map_err(|e| refused("query an outbound XFRM state", e))?;
        if there.is_some_and(|t| !t.is_embryonic()) {
            return Ok(());
        }
        self.half_ended(spi_in, Some(report));
        let Some(child) = self.all.get_mut(&spi_in) else {
            return Ok(());
        };
        child.numbers.ended(None);
        let flows = child.flows.clone();
        self.need(spi_in);
        self.spd.refresh(&flows.sent);
        self.sync_policies()
    }

    /// Removes the states of all Child SAs on these local addresses until the hold ends.
    pub(super) fn hold(&mut self, addresses: &[IpAddr]) {
        let deletions = DeletionListener::open();
        self.each_at(addresses, |children, spi_in| {
            children.end_states(spi_in, &deletions)?;
            children.all.entry(spi_in).and_modify(|c| c.held = true);
            Ok(())
        });
    }

    /// Recreates the states of held Child SAs, unless they are about to be removed.
    pub(super) fn unhold(&mut self, addresses: &[IpAddr]) {
        self.each_at(addresses, |children, spi_in| {
            let Some(child) = children.all.get_mut(&spi_in).filter(|c| c.held) else {
                return Ok(());
            };
            if child.sa.gate.is_shut() {
                return Ok(());
            }
            child.held = false;
            let flows = child.flows.clone();
            children.make_states(spi_in)?;
            children.spd.refresh(&flows.sent);
            Ok(())
        });
    }

    fn each_at(
        &mut self,
        addresses: &[IpAddr],
        mut work: impl FnMut(&mut Self, u32) -> Result<(), PlaneError>,
    ) {
        let there = |c: &XfrmChild| addresses.contains(&c.sa.outer.local.ip());
        let concerned: Vec<u32> = self
            .iter()
            .filter(|(_, c)| there(c))
            .map(|(spi, _)| spi)
            .collect();
        for spi_in in concerned {
            if let Err(error) = work(self, spi_in) {
                log!(XfrmFailed, spi_in = format_args!("{spi_in:08x}"), %error, "the kernel did not change a Child SA for a handover");
            }
        }
        if let Err(error) = self.sync_policies() {
            log!(XfrmFailed, %error, "the kernel did not change policies for a handover");
        }
    }

    /// Updates the kernel's policies for leases that started or ended. `now` is on the boot-time
    /// clock.
    pub(super) fn sync_gates(&mut self, now: Duration) {
        let changed = self.gates.poll(now);
        if changed.is_empty() {
            return;
        }
        for gate in changed {
            let children = self.all.values();
            for child in children.filter(|c| Arc::ptr_eq(&c.sa.gate, &gate)) {
                self.spd.refresh(&child.flows.sent);
            }
        }
        if let Err(error) = self.sync_policies() {
            log!(XfrmFailed, %error, "cannot apply a lease change in the kernel");
        }
    }

    /// Removes all our states and policies.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        self.kernel.remove_policies()?;
        for (id, _) in self.kernel.states()? {
            // Embryonic states have no SPI and expire on their own.
            if id.spi != 0 {
                self.kernel.remove_state(id)?;
            }
        }
        self.filter.remove();
        self.all.clear();
        self.groups.clear();
        self.by_outbound.clear();
        Ok(())
    }

    /// Returns the time until the next timer.
    pub(super) fn next_due(&self) -> Option<Duration> {
        let (at, _) = self.due.first()?;
        Some(at.saturating_duration_since(Instant::now()))
    }
}

const NO_TCP: PlaneError = PlaneError::Unsupported("the kernel's data plane has no ESP in TCP");
