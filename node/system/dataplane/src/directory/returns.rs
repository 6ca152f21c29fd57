//! Return paths: flows on which only another member can answer the peer, because that member has
//! the TCP connection or the load balancer's mapping.
//!
//! The network chooses the member by a flow's addresses and ports. A forged packet of the flow
//! therefore arrives where an authentic one does, and a path needs no authentication.

use crate::{HeldPacket, Hold, OuterDatagram, Via};
use evergate_model::Endpoints;
use evergate_sync::RwLock;
use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

evergate_catalog::limits! {
    /// Flows of each transport that are answered through another member. Beyond that the older half
    /// is forgotten, and learnt again from the peers' next packets.
    const MAX_RETURN_PATHS: usize = 1 << 17;
}

type Flows = HashMap<(SocketAddr, SocketAddr), (Option<Via>, Arc<Hold>)>;

/// The queues through which flows are answered.
#[derive(Default)]
pub struct ReturnPaths {
    udp: Table,
    tcp: Table,
}

#[derive(Default)]
struct Table {
    /// Spares the lock while there is no path.
    has_any: AtomicBool,
    /// The newer and the older half.
    halves: RwLock<[Flows; 2]>,
}

impl ReturnPaths {
    fn table(&self, ends: &Endpoints) -> &Table {
        match ends.transport.is_tcp() {
            true => &self.tcp,
            false => &self.udp,
        }
    }

    /// Answers a flow through a member, to which this queue leads.
    pub fn learn(&self, ends: Endpoints, via: Option<Via>, queue: &Arc<Hold>) {
        let table = self.table(&ends);
        let flow = (ends.local, ends.remote);
        let is_known = |(_, known): &(_, Arc<Hold>)| Arc::ptr_eq(known, queue);
        if table.halves.read()[0].get(&flow).is_some_and(is_known) {
            return;
        }
        let [newer, older] = &mut *table.halves.write();
        if newer.len() >= MAX_RETURN_PATHS / 2 {
            *older = std::mem::take(newer);
        }
        newer.insert(flow, (via, Arc::clone(queue)));
        table.has_any.store(true, Ordering::Release);
    }

    /// Answers a flow directly again, because one of its packets has arrived directly.
    #[inline]
    pub fn forget(&self, ends: Endpoints) {
        if self.of(ends).is_some() {
            let table = self.table(&ends);
            let mut halves = table.halves.write();
            for half in halves.iter_mut() {
                half.remove(&(ends.local, ends.remote));
            }
            let has_any = halves.iter().any(|half| !half.is_empty());
            table.has_any.store(has_any, Ordering::Release);
        }
    }

    /// The queue through which a flow is answered, unless it is answered directly.
    #[inline]
    pub fn of(&self, ends: Endpoints) -> Option<Arc<Hold>> {
        self.find(ends).map(|(_, queue)| queue)
    }

    /// The member through which a flow arrives, if it is answered through that member.
    pub(crate) fn via(&self, ends: Endpoints) -> Option<Via> {
        self.find(ends)?.0
    }

    #[inline]
    fn find(&self, ends: Endpoints) -> Option<(Option<Via>, Arc<Hold>)> {
        let table = self.table(&ends);
        if !table.has_any.load(Ordering::Acquire) {
            return None;
        }
        let halves = table.halves.read();
        let flow = (ends.local, ends.remote);
        halves.iter().find_map(|half| half.get(&flow).cloned())
    }

    /// Queues an outer packet of ours if its flow has a return path, and returns whether it has.
    pub fn send(&self, ends: Endpoints, datagram: impl FnOnce() -> OuterDatagram) -> bool {
        self.of(ends).is_some_and(|queue| {
            queue.offer(HeldPacket::Reply(datagram()));
            true
        })
    }
}
