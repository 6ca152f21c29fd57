//! The numbers of SAs by gateway and by connection. They follow every change of a record, so that
//! reading them takes the same time with any number of SAs.

use crate::state::State;
use evergate_ike::record::{ChildState, Phase, Record};
use evergate_model::GatewayId;
use std::{borrow::Borrow, collections::BTreeMap};

/// Numbers of IKE SAs by their phase, and of their Child SAs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SaCounts {
    /// IKE SAs that we are setting up.
    pub connecting: u32,
    /// IKE SAs that peers are setting up.
    pub half_open: u32,
    /// IKE SAs that are established and not replaced.
    pub established: u32,
    /// IKE SAs that a rekey has replaced.
    pub replaced: u32,
    /// Closed IKE SAs that still answer retransmissions.
    pub closed: u32,
    /// Child SAs in any state.
    pub children: u32,
}

impl SaCounts {
    /// The IKE SAs that are not closed.
    pub fn open(&self) -> u32 {
        self.connecting + self.half_open + self.established + self.replaced
    }

    fn count(&mut self, record: &Record, by: i32) {
        let phase = match &record.phase {
            Phase::InitSent(_) | Phase::Intermediate(_) | Phase::AuthSent(_) => {
                &mut self.connecting
            }
            Phase::HalfOpen(_) => &mut self.half_open,
            Phase::Established(e) if e.replaced_by.is_some() => &mut self.replaced,
            Phase::Established(_) => &mut self.established,
            Phase::Closed(_) => &mut self.closed,
        };
        step(phase, by);
        for _ in record.children() {
            step(&mut self.children, by);
        }
    }
}

/// The numbers of one connection's SAs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionCounts {
    /// All its SAs.
    pub sas: SaCounts,
    /// Its live Child SAs, by the name of their child.
    pub live_children: BTreeMap<String, u32>,
}

/// Derived from the records. It has no entry whose numbers are all zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Census {
    all: SaCounts,
    gateways: BTreeMap<GatewayId, SaCounts>,
    connections: BTreeMap<String, ConnectionCounts>,
}

impl Census {
    /// Counts a record that is added (`by` 1) or removed (`by` -1).
    pub(crate) fn count(&mut self, record: &Record, by: i32) {
        self.all.count(record, by);
        update(&mut self.gateways, &record.gateway, |sas| {
            sas.count(record, by)
        });
        update(
            &mut self.connections,
            record.connection.as_str(),
            |counts| {
                counts.sas.count(record, by);
                let children = record.children().iter();
                for child in children.filter(|child| child.state == ChildState::Live) {
                    update(&mut counts.live_children, child.name.as_str(), |n| {
                        step(n, by)
                    });
                }
            },
        );
    }
}

/// Changes a count.
pub(crate) fn step(count: &mut u32, by: i32) {
    *count = count.saturating_add_signed(by);
}

/// Changes an entry of a map in which a missing entry stands for the default value. The key is
/// copied only for a new entry.
pub(crate) fn update<Q, K, V>(map: &mut BTreeMap<K, V>, key: &Q, change: impl FnOnce(&mut V))
where
    Q: Ord + ToOwned<Owned = K> + ?Sized,
    K: Ord + Borrow<Q>,
    V: Default + PartialEq,
{
    let value = match map.get_mut(key) {
        Some(value) => value,
        None => map.entry(key.to_owned()).or_default(),
    };
    change(value);
    if *value == V::default() {
        map.remove(key);
    }
}

impl State {
    /// The numbers of all SAs.
    pub fn sa_counts(&self) -> SaCounts {
        self.index.census.all
    }

    /// The numbers of a virtual gateway's SAs.
    pub fn sa_counts_of(&self, gateway: GatewayId) -> SaCounts {
        let known = self.index.census.gateways.get(&gateway);
        known.copied().unwrap_or_default()
    }

    /// The numbers of a connection's SAs; `None` if it has no SA.
    pub fn sa_counts_for(&self, connection: &str) -> Option<&ConnectionCounts> {
        self.index.census.connections.get(connection)
    }
}
