//! The choice among per-CPU Child SAs (RFC 9611).
//!
//! Each per-CPU SA is in the SPD like any other SA. The SA that a lookup finds leads to its group,
//! which names the SA for each worker. Workers with SAs of their own never wait for one another.

use crate::userspace::child::UserspaceChild;
use arc_swap::ArcSwapOption;
use evergate_esp::Selectors;
use evergate_model::{Lane, PerCpu};
use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
};

/// The SA that each worker sends on, if one is assigned to the worker.
type Senders = [ArcSwapOption<UserspaceChild>];

/// A Child SA's place in a group.
pub(crate) struct GroupSlot {
    place: PerCpu,
    senders: Arc<Senders>,
}

impl GroupSlot {
    /// The SA of the group that a worker sends on.
    pub(crate) fn sender(&self, worker: usize) -> Option<Arc<UserspaceChild>> {
        self.senders.get(worker)?.load_full()
    }

    /// The worker that opens this SA's packets. A rekey does not change the worker, so no packet
    /// overtakes one of the old SA.
    pub(crate) fn receiver(&self) -> usize {
        // Groups start at different workers, since many may have fewer SAs than there are workers.
        let first = usize::from(self.place.group.to_le_bytes()[0]);
        (first + usize::from(self.place.cpu.unwrap_or(0))) % self.senders.len()
    }

    /// Whether this is the SA of one CPU rather than the fallback SA.
    pub(crate) fn has_cpu(&self) -> bool {
        self.place.cpu.is_some()
    }
}

/// The identity of a group of Child SAs. Rekeys under a new policy change the selectors one SA at a
/// time, and an SA must not get another's traffic meanwhile.
type GroupKey = (u64, Lane, Arc<Selectors>);

struct Group {
    senders: Arc<Senders>,
    /// In the order of installation.
    members: Vec<Arc<UserspaceChild>>,
}

/// All groups.
#[derive(Default)]
pub(crate) struct CpuGroups(HashMap<GroupKey, Group>);

fn key(child: &UserspaceChild, place: PerCpu) -> GroupKey {
    let selectors = Arc::clone(child.inbound.selectors());
    (place.group, child.steering().lane(), selectors)
}

impl CpuGroups {
    /// Adds a Child SA, which does not send yet, to its group.
    pub(crate) fn join(
        &mut self,
        mut child: UserspaceChild,
        place: PerCpu,
        workers: usize,
    ) -> Arc<UserspaceChild> {
        let group = self.0.entry(key(&child, place)).or_insert_with(|| Group {
            senders: (0..workers.max(1))
                .map(|_| ArcSwapOption::empty())
                .collect(),
            members: Vec::new(),
        });
        let senders = Arc::clone(&group.senders);
        child.per_cpu = Some(Box::new(GroupSlot { place, senders }));
        let child = Arc::new(child);
        group.members.push(Arc::clone(&child));
        child
    }

    /// Takes a Child SA that no longer sends out of its group, if it has one.
    pub(crate) fn leave(&mut self, child: &UserspaceChild) {
        let Some(key) = child.per_cpu.as_ref().map(|m| key(child, m.place)) else {
            return;
        };
        if let Some(group) = self.0.get_mut(&key) {
            group.members.retain(|other| other.spi_in != child.spi_in);
            if group.members.is_empty() {
                self.0.remove(&key);
            }
        }
    }

    /// Chooses the senders anew in the group of a Child SA that started or stopped sending.
    pub(crate) fn refresh(&self, child: &UserspaceChild) {
        let place = child.per_cpu.as_ref().map(|m| m.place);
        let Some(group) = place.and_then(|place| self.0.get(&key(child, place))) else {
            return;
        };
        let fallback = group.newest(None);
        for (cpu, sender) in (0..).zip(group.senders.iter()) {
            sender.store(group.newest(Some(cpu)).or(fallback).cloned());
        }
    }

    /// Whether there is no group.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Group {
    /// The newest SA for a CPU, or the newest fallback SA, that sends. An SA that the peer may not
    /// have yet leaves its CPU to the fallback.
    fn newest(&self, cpu: Option<u16>) -> Option<&Arc<UserspaceChild>> {
        let sends = |child: &&Arc<UserspaceChild>| {
            child.per_cpu.as_ref().is_some_and(|m| m.place.cpu == cpu)
                && child.sending.load(Ordering::Relaxed)
                && (cpu.is_none() || !child.deferring.load(Ordering::Relaxed))
        };
        self.members
            .iter()
            .filter(sends)
            .max_by_key(|c| c.created_at)
    }
}

impl Drop for Group {
    /// Breaks the cycle of references between the senders and their SAs.
    fn drop(&mut self) {
        self.senders.iter().for_each(|sender| sender.store(None));
    }
}
