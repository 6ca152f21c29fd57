//! Counts the traffic of accounting sessions, and of users. The data plane counts per Child SA,
//! from the time this process installed the SA. The meter adds these counters to the traffic that
//! earlier epochs have reported.

use crate::children::counters::ChildCounters;
use evergate_dataplane::DataPlane;
use evergate_model::SaId;
use evergate_state::Traffic;
use evergate_sync::{Mutex, MutexGuard};
use std::{collections::HashMap, hash::Hash};

/// The traffic of a gateway's sessions, each identified by its first IKE SA or by another key.
pub(crate) struct Meter<K = SaId>(Mutex<Tallies<K>>);

impl<K> Default for Meter<K> {
    fn default() -> Self {
        Self(Mutex::new(Tallies {
            sessions: HashMap::new(),
            owners: HashMap::new(),
        }))
    }
}

struct Tallies<K> {
    sessions: HashMap<K, Tally>,
    /// The session of each Child SA, by our inbound SPI.
    owners: HashMap<u32, K>,
}

struct Tally {
    total: Traffic,
    /// The session's Child SAs, with their counters as last read.
    children: Vec<(u32, Traffic)>,
}

impl<K: Clone + Eq + Hash> Meter<K> {
    /// Starts counting a Child SA from the counter values `now`. A session that is new to this
    /// process continues from its `reported` traffic.
    pub(crate) fn watch(&self, (id, reported): (K, Traffic), spi_in: u32, now: Traffic) {
        let tallies = &mut *self.lock();
        if tallies.owners.insert(spi_in, id.clone()).as_ref() != Some(&id) {
            let tally = tallies.sessions.entry(id).or_insert(Tally {
                total: reported,
                children: Vec::new(),
            });
            tally.children.push((spi_in, now));
        }
    }

    /// Whether a Child SA is counted.
    pub(crate) fn is_watched(&self, spi_in: u32) -> bool {
        self.lock().owners.contains_key(&spi_in)
    }

    /// Stops counting a Child SA, and keeps what it has carried.
    pub(crate) fn unwatch(&self, spi_in: u32) {
        let Tallies { sessions, owners } = &mut *self.lock();
        if let Some(tally) = owners.remove(&spi_in).and_then(|id| sessions.get_mut(&id)) {
            tally.children.retain(|(spi, _)| *spi != spi_in);
        }
    }

    /// Reads the counters of a Child SA that is about to be removed, since they are removed with
    /// it.
    pub(crate) fn retire(&self, plane: &dyn DataPlane, spi_in: u32) {
        let owner = self.lock().owners.get(&spi_in).cloned();
        if let Some(id) = owner {
            self.read(&mut ChildCounters::new(plane), &id, true);
        }
    }

    /// Returns a session's traffic; `None` if the session has had no Child SA in this process.
    /// Unless `exact` is set, Child SAs that seem idle are skipped, because reading one from the
    /// kernel costs two queries.
    pub(super) fn read(
        &self,
        counters: &mut ChildCounters<'_>,
        id: &K,
        exact: bool,
    ) -> Option<Traffic> {
        self.count(id, |spi_in, before| {
            match !exact && counters.is_idle(spi_in)? {
                true => Some(before),
                false => counters.traffic(spi_in),
            }
        })
    }

    /// Returns the traffic since the last call, and forgets a key that has no Child SA left.
    pub(crate) fn take(&self, plane: &dyn DataPlane, id: &K) -> Traffic {
        self.read(&mut ChildCounters::new(plane), id, false);
        let sessions = &mut self.lock().sessions;
        let Some(tally) = sessions.get_mut(id) else {
            return Traffic::default();
        };
        let total = std::mem::take(&mut tally.total);
        if tally.children.is_empty() {
            sessions.remove(id);
        }
        total
    }

    /// Forgets a session.
    pub(crate) fn forget(&self, id: &K) {
        let Tallies { sessions, owners } = &mut *self.lock();
        for (spi_in, _) in sessions.remove(id).into_iter().flat_map(|t| t.children) {
            owners.remove(&spi_in);
        }
    }

    /// The sessions that are counted.
    pub(crate) fn keys(&self) -> Vec<K> {
        self.lock().sessions.keys().cloned().collect()
    }

    /// Adds what each Child SA has carried since it was last read, and forgets those that are gone.
    fn count(
        &self,
        id: &K,
        mut read: impl FnMut(u32, Traffic) -> Option<Traffic>,
    ) -> Option<Traffic> {
        let Tallies { sessions, owners } = &mut *self.lock();
        let Tally { total, children } = sessions.get_mut(id)?;
        children.retain_mut(|(spi_in, before)| {
            let Some(now) = read(*spi_in, *before) else {
                owners.remove(spi_in);
                return false;
            };
            let more = now.combine(*before, u64::saturating_sub);
            *total = total.combine(more, u64::saturating_add);
            *before = now.combine(*before, u64::max);
            true
        });
        Some(*total)
    }

    fn lock(&self) -> MutexGuard<'_, Tallies<K>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(bytes_out: u64) -> Traffic {
        Traffic {
            bytes_out,
            ..Traffic::default()
        }
    }

    #[test]
    fn child_sas_add_to_what_was_reported_and_keep_their_part_when_they_go() {
        let meter = Meter::<SaId>::default();
        let id = SaId(1);
        let total = |now: [Option<u64>; 2]| meter.count(&id, |spi, _| now[spi as usize].map(bytes));
        assert_eq!(total([None, None]), None);
        meter.watch((id, bytes(1000)), 0, bytes(0));
        assert_eq!(total([Some(30), None]), Some(bytes(1030)));
        // What is reported by now includes what was counted here.
        meter.watch((id, bytes(1030)), 0, bytes(35));
        meter.watch((id, bytes(1030)), 1, bytes(0));
        assert_eq!(total([Some(40), Some(5)]), Some(bytes(1045)));
        assert_eq!(total([None, Some(7)]), Some(bytes(1047)));
        assert_eq!(meter.lock().owners.len(), 1);
        meter.unwatch(1);
        assert_eq!(total([None, Some(99)]), Some(bytes(1047)));
    }
}
