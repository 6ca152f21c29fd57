//! Lookup tables from packets to Child SAs.

mod standby;

use crate::{
    ChildSa, PlaneError,
    userspace::{child::UserspaceChild, direction::ThreadRole, per_cpu::CpuGroups},
};
use arc_swap::ArcSwap;
use evergate_esp::{Policies, PolicyId, Sad, Spd, SpdAction, SpdEntry, packet::PacketSelectors};
use evergate_model::{Lane, rights::Rights};
use evergate_sync::{Mutex, MutexGuard};
use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Child SAs in the user-space data plane. Several times a member's intended load.
    const MAX_CHILDREN: usize = 1 << 20;
}

/// Bits that order SAs created in the same millisecond, enough for more than can start sending in
/// one. The remaining bits hold times up to the year 2527.
const ORDER_BITS: u32 = 20;

/// Maps packets to Child SAs. Lookups are lock-free.
pub(crate) struct SaTables {
    sad: Sad<UserspaceChild>,
    policies: Arc<Policies<UserspaceChild>>,
    /// The policies of the other lanes. The configuration bounds their number.
    lanes: ArcSwap<HashMap<Lane, Arc<Policies<UserspaceChild>>>>,
    writer: Mutex<SaTablesWriter>,
    workers: usize,
    /// Whether any Child SA is one of a per-CPU group.
    has_groups: AtomicBool,
    /// The number of preinstalled Child SAs. Statistics read this, so that they need no lock.
    preinstalled: AtomicUsize,
}

/// State needed only for updates.
#[derive(Default)]
struct SaTablesWriter {
    spd: Spd<UserspaceChild>,
    lanes: HashMap<Lane, Spd<UserspaceChild>>,
    /// The policy of each Child SA that sends.
    sending: HashMap<u32, PolicyId>,
    /// Removed SAs that still receive, with the end of their grace period.
    leaving: HashMap<u32, Instant>,
    /// The same SAs, ordered by time.
    ends: BTreeSet<(Instant, u32)>,
    /// SAs that defer to another, with their deadline.
    deferring: BTreeSet<(Instant, u32)>,
    /// How often a Child SA has started sending.
    starts: u64,
    groups: CpuGroups,
}

#[cfg(test)]
impl Default for SaTables {
    fn default() -> Self {
        Self::new(1)
    }
}

impl SaTables {
    /// Creates empty tables for this many workers.
    pub(crate) fn new(workers: usize) -> Self {
        let writer = SaTablesWriter::default();
        Self {
            sad: Sad::default(),
            policies: Arc::clone(writer.spd.policies()),
            lanes: ArcSwap::default(),
            writer: Mutex::new(writer),
            workers,
            has_groups: AtomicBool::new(false),
            preinstalled: AtomicUsize::new(0),
        }
    }

    pub(crate) fn install(&self, sa: &ChildSa, now: Instant) -> Result<(), PlaneError> {
        let child = UserspaceChild::new(sa)?;
        let mut writer = self.writer();
        self.discard_with(&mut writer, sa.spi_in);
        self.check_room(sa.spi_in)?;
        let child = match sa.per_cpu {
            Some(place) => {
                self.has_groups.store(true, Ordering::Relaxed);
                writer.groups.join(child, place, self.workers)
            }
            None => Arc::new(child),
        };
        self.insert(&mut writer, &child);
        match sa.outbound_active {
            true if writer.defer(&child, now, sa.defer_for) => {}
            true => writer.start_sending(&child),
            false => child
                .deferring
                .store(!sa.defer_for.is_zero(), Ordering::Relaxed),
        }
        Ok(())
    }

    fn check_room(&self, spi_in: u32) -> Result<(), PlaneError> {
        if self.sad.get(spi_in).is_some() {
            return Err(PlaneError::SpiInUse(spi_in));
        }
        if self.sad.len() >= MAX_CHILDREN {
            return Err(PlaneError::Limit("Child SAs"));
        }
        Ok(())
    }

    /// Adds a Child SA to the SAD, and publishes its lane.
    fn insert(&self, writer: &mut SaTablesWriter, child: &Arc<UserspaceChild>) {
        let lane = child.steering().lane();
        if lane != Lane::default() && !writer.lanes.contains_key(&lane) {
            let mut lanes = HashMap::clone(&self.lanes.load());
            lanes.insert(lane, Arc::clone(writer.spd_of(child).policies()));
            self.lanes.store(Arc::new(lanes));
        }
        self.sad.insert(child.spi_in, Arc::clone(child));
    }

    /// The Child SA that receives with this SPI.
    pub(crate) fn inbound(&self, spi: u32) -> Option<Arc<UserspaceChild>> {
        self.sad.get(spi).filter(|child| child.is_installed())
    }

    /// Prefetches the state needed to open packets with these SPIs; see [`Sad::look_ahead`].
    pub(crate) fn look_ahead_in(&self, spis: &[u32]) {
        let (fetch, warm) = ahead(ThreadRole::In);
        self.sad.look_ahead(spis, fetch, warm);
    }

    /// Prefetches the state needed to send these packets.
    pub(crate) fn look_ahead_out(&self, packets: &[PacketSelectors]) {
        let (fetch, warm) = ahead(ThreadRole::Out);
        self.policies.look_ahead(packets, fetch, warm);
    }

    /// The Child SA that sends this packet.
    pub(crate) fn outbound(
        &self,
        lane: Lane,
        packet: &PacketSelectors,
    ) -> Option<Arc<UserspaceChild>> {
        self.search(lane, |policies| {
            policies.lookup(packet, UserspaceChild::is_installed)?.sa
        })
    }

    /// The Child SA on which a worker sends this packet. It differs from [`Self::outbound`] only
    /// within a group of per-CPU SAs.
    #[inline]
    pub(crate) fn outbound_for(
        &self,
        worker: usize,
        lane: Lane,
        packet: &PacketSelectors,
    ) -> Option<Arc<UserspaceChild>> {
        let found = self.outbound(lane, packet)?;
        let own = found
            .per_cpu
            .as_ref()
            .and_then(|group| group.sender(worker));
        Some(own.unwrap_or(found))
    }

    /// Whether received packets may belong to another worker than the one that reads them.
    pub(crate) fn spreads_inbound(&self) -> bool {
        self.workers > 1 && self.has_groups.load(Ordering::Relaxed)
    }

    /// Whether ports can decide which Child SA sends the packets between these hosts.
    pub(crate) fn depends_on_ports(&self, lane: Lane, packet: &PacketSelectors) -> bool {
        let from = packet.source;
        let to = packet.destination;
        let found = self.search(lane, |p| {
            p.depends_on_ports(from, to, UserspaceChild::is_installed)
                .then_some(())
        });
        found.is_some()
    }

    /// Searches a lane's policies. Policies without a mark match marked packets too, but last.
    fn search<T>(
        &self,
        lane: Lane,
        find: impl Fn(&Policies<UserspaceChild>) -> Option<T>,
    ) -> Option<T> {
        let within = |lane: Lane| match lane == Lane::default() {
            true => find(&self.policies),
            false => find(self.lanes.load().get(&lane)?),
        };
        match within(lane) {
            None if !lane.mark.is_none() => within(Lane::unmarked(lane.interface)),
            found => found,
        }
    }

    /// See [`DataPlane::replay_edges`](crate::DataPlane::replay_edges).
    pub(crate) fn replay_edges(&self, spis: &[u32]) -> Vec<(u32, u64)> {
        let children = spis.iter().filter_map(|&spi| self.inbound(spi));
        let edges = children.map(|child| (child.spi_in, child.replay_edge()));
        edges.filter(|&(_, edge)| edge > 0).collect()
    }

    /// Replaces the rights of a Child SA in any state.
    pub(crate) fn set_rights(&self, spi_in: u32, rights: Option<Arc<Rights>>) {
        if let Some(child) = self.sad.get(spi_in) {
            child.rights.store(rights);
        }
    }

    pub(crate) fn set_outbound(&self, spi_in: u32, active: bool) -> Result<(), PlaneError> {
        let mut writer = self.writer();
        let child = self.live_of(&writer, spi_in)?;
        match (active, writer.is_sending(spi_in)) {
            (true, false) => writer.start_sending(&child),
            (true, true) if child.confirm_by_peer() => writer.promote(&child),
            (false, true) => writer.stop_sending(&child),
            _ => {}
        }
        Ok(())
    }

    /// Returns a Child SA that is not being removed.
    pub(crate) fn live(&self, spi_in: u32) -> Result<Arc<UserspaceChild>, PlaneError> {
        self.live_of(&self.writer(), spi_in)
    }

    fn live_of(
        &self,
        writer: &SaTablesWriter,
        spi_in: u32,
    ) -> Result<Arc<UserspaceChild>, PlaneError> {
        let stays = !writer.leaving.contains_key(&spi_in);
        let child = self.inbound(spi_in).filter(|_| stays);
        child.ok_or(PlaneError::NoSuchChild(spi_in))
    }

    /// Stops sending at once and receiving at `until`; a later call can only shorten that time.
    /// Returns the Child SA on the first call.
    pub(crate) fn remove(
        &self,
        spi_in: u32,
        until: Instant,
    ) -> Result<Option<Arc<UserspaceChild>>, PlaneError> {
        let mut writer = self.writer();
        let child = self.inbound(spi_in);
        let child = child.ok_or(PlaneError::NoSuchChild(spi_in))?;
        writer.stop_sending(&child);
        // Order matters: a worker that finds no number left repeats the lookup, and must not find
        // this SA again.
        child.outbound.revoke();
        let first = writer.schedule_removal(spi_in, until);
        Ok(first.then_some(child))
    }

    /// Whether [`Self::sweep`] has something to do.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        let writer = self.writer();
        let first = [writer.ends.first(), writer.deferring.first()];
        first.into_iter().flatten().any(|(until, _)| *until <= now)
    }

    /// Whether [`Self::sweep`] has work now or later.
    pub(crate) fn has_deadlines(&self) -> bool {
        let writer = self.writer();
        !writer.ends.is_empty() || !writer.deferring.is_empty()
    }

    /// Removes SAs whose grace period has ended, and promotes those that have deferred long enough.
    pub(crate) fn sweep(&self, now: Instant) {
        let pop = |set: &mut BTreeSet<(Instant, u32)>| {
            let due = set.first().is_some_and(|(until, _)| *until <= now);
            due.then(|| set.pop_first()).flatten()
        };
        let mut writer = self.writer();
        while let Some((_, spi_in)) = pop(&mut writer.ends) {
            writer.leaving.remove(&spi_in);
            if let Some(child) = self.sad.get(spi_in) {
                writer.groups.leave(&child);
            }
            self.sad.remove(spi_in);
        }
        let has_groups = !writer.groups.is_empty();
        self.has_groups.store(has_groups, Ordering::Relaxed);
        while let Some((_, spi_in)) = pop(&mut writer.deferring) {
            if let Some(child) = self.inbound(spi_in)
                && writer.is_sending(spi_in)
            {
                writer.promote(&child);
            }
        }
    }

    /// Promotes a deferring Child SA to sender.
    pub(crate) fn promote(&self, child: &Arc<UserspaceChild>) {
        self.writer().promote(child);
    }

    fn writer(&self) -> MutexGuard<'_, SaTablesWriter> {
        self.writer.lock()
    }
}

fn ahead(direction: ThreadRole) -> (impl Fn(&UserspaceChild), impl Fn(&UserspaceChild)) {
    let fetch = move |child: &UserspaceChild| child.fetch(direction);
    let warm = move |child: &UserspaceChild| child.warm(direction);
    (fetch, warm)
}

impl SaTablesWriter {
    /// The policies of a Child SA's lane.
    fn spd_of(&mut self, child: &UserspaceChild) -> &mut Spd<UserspaceChild> {
        match child.steering().lane() {
            lane if lane == Lane::default() => &mut self.spd,
            lane => self.lanes.entry(lane).or_default(),
        }
    }

    fn is_sending(&self, spi_in: u32) -> bool {
        self.sending.contains_key(&spi_in)
    }

    /// Schedules removal, no later than any previous deadline. Returns true if there was none.
    fn schedule_removal(&mut self, spi_in: u32, until: Instant) -> bool {
        let before = self.leaving.get(&spi_in).copied();
        let until = before.map_or(until, |t| until.min(t));
        if let Some(before) = before {
            self.ends.remove(&(before, spi_in));
        }
        self.leaving.insert(spi_in, until);
        self.ends.insert((until, spi_in));
        before.is_none()
    }

    /// The policy of the Child SA to which this one defers, if it is to wait at all.
    fn predecessor(&mut self, child: &UserspaceChild, wait: Duration) -> Option<PolicyId> {
        if wait.is_zero() {
            return None;
        }
        let spd = self.spd_of(child);
        // A standby tunnel must not take the place of the one that is preferred, nor wait for it.
        let is_equal = |id: &PolicyId| {
            spd.get(*id)
                .is_some_and(|e| e.priority == child.steering().priority)
        };
        let same = spd.same(child.inbound.selectors(), UserspaceChild::is_installed);
        same.filter(is_equal)
    }

    /// Makes a Child SA defer to one with the same selectors, if there is one, which keeps sending.
    fn defer(&mut self, child: &Arc<UserspaceChild>, now: Instant, wait: Duration) -> bool {
        let Some(id) = self.predecessor(child, wait) else {
            return false;
        };
        child.deferring.store(true, Ordering::Relaxed);
        self.deferring
            .insert((now.checked_add(wait).unwrap_or(now), child.spi_in));
        self.sending.insert(child.spi_in, id);
        child.sending.store(true, Ordering::Relaxed);
        self.groups.refresh(child);
        self.spd_of(child).add_behind(id, Arc::clone(child))
    }

    /// Promotes a deferring or inactive Child SA to sender. It joins its new policy before leaving
    /// the old one, because lookups run concurrently.
    fn promote(&mut self, child: &Arc<UserspaceChild>) {
        if self.leaving.contains_key(&child.spi_in) {
            return;
        }
        let before = self.sending.get(&child.spi_in).copied();
        child.deferring.store(false, Ordering::Relaxed);
        self.start_sending(child);
        if let Some(before) = before {
            self.leave_policy(before, child);
        }
    }

    /// One policy per sending Child SA: among policies with the same selectors the lowest id wins,
    /// so ids count down with age, and for the same age in the order they started sending.
    fn start_sending(&mut self, child: &Arc<UserspaceChild>) {
        self.starts += 1;
        let order = self.starts & ((1 << ORDER_BITS) - 1);
        let id = u64::MAX - (child.created_at << ORDER_BITS | order);
        let selectors = Arc::clone(child.inbound.selectors());
        let mut entry = SpdEntry::new(id, SpdAction::Protect, child.steering().priority, selectors);
        entry.add(Arc::clone(child), true);
        child.sending.store(true, Ordering::Relaxed);
        // Update the group first, or a worker might use this SA because it finds none of its own.
        self.groups.refresh(child);
        self.spd_of(child).insert(entry);
        self.sending.insert(child.spi_in, id);
    }

    fn stop_sending(&mut self, child: &Arc<UserspaceChild>) {
        child.deferring.store(false, Ordering::Relaxed);
        child.sending.store(false, Ordering::Relaxed);
        self.groups.refresh(child);
        if let Some(id) = self.sending.remove(&child.spi_in) {
            self.leave_policy(id, child);
        }
    }

    fn leave_policy(&mut self, id: PolicyId, child: &Arc<UserspaceChild>) {
        let alone = |e: &SpdEntry<UserspaceChild>| e.sas().all(|(sa, _)| Arc::ptr_eq(sa, child));
        let spd = self.spd_of(child);
        if spd.get(id).is_some_and(alone) {
            spd.remove(id);
        } else {
            spd.remove_sa(id, child);
        }
    }
}

#[cfg(test)]
mod tests;
