//! Sends decrypted packets to their next hop on an inner interface.
//!
//! The kernel gets the packets that its firewall must see: those to a protected address, for the
//! leak filter, and those to a destination of the guard. It also gets all that are not simple.

use super::{
    FastPath, Port, Side,
    header::{decrement_hop_limit, is_simple},
    hops::{AT_MOST_EVERY, CachedHop},
};
use crate::userspace::{child::UserspaceChild, context::PlaneContext};
use evergate_esp::packet::InnerPacket;
use evergate_host::hop::Hop;
use std::{
    collections::HashMap,
    net::IpAddr,
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

evergate_catalog::limits! {
    /// Pairs of inner addresses whose next hop a worker caches. Then the cache starts anew.
    const MAX_PAIRS: usize = 1 << 16;
    /// Lookups of inner next hops by a worker in a tenth of a second. Peers choose the addresses;
    /// the kernel forwards the packets of further pairs.
    const MAX_LOOKUPS: usize = 500;
}

/// A worker's decrypted packets on their way to inner interfaces. The buffers are reused.
#[derive(Default)]
pub(crate) struct Forwarder {
    routes: HashMap<(IpAddr, IpAddr), InnerRoute>,
    /// The start of the present interval, and the lookups in it.
    lookups: (u64, usize),
    bytes: Vec<u8>,
    waiting: Vec<Waiting>,
}

/// What is known of a pair of source and destination.
struct InnerRoute {
    next: CachedHop,
    /// Whether the firewall must see the packets, and the round of the rules that said so.
    screened: Option<(bool, u64)>,
}

struct Waiting {
    child: Arc<UserspaceChild>,
    hop: Hop,
    ipv4: bool,
    bytes: Range<usize>,
}

impl Forwarder {
    /// Keeps a packet for [`Self::flush`] if it can bypass the kernel, and returns whether it can.
    /// `now` is in milliseconds since the plane started.
    pub(crate) fn takes(
        &mut self,
        fast_path: &FastPath,
        child: &Arc<UserspaceChild>,
        (packet, inner): (&[u8], &InnerPacket),
        now: u64,
    ) -> bool {
        let ports = fast_path.ports();
        let has_inner = ports.iter().any(|port| port.sides[Side::Inner as usize]);
        if !has_inner || child.steering().outlet().is_some() || !is_simple(packet) {
            return false;
        }
        let pair = (inner.selectors.source, inner.selectors.destination);
        let Some(hop) = self.hop(fast_path, pair, now) else {
            return false;
        };
        let carries = |port: &Port| port.leads_to(Side::Inner, hop) && port.fits(packet.len());
        if !ports.iter().any(carries) {
            return false;
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(packet);
        self.waiting.push(Waiting {
            child: Arc::clone(child),
            hop,
            ipv4: pair.0.is_ipv4(),
            bytes: start..self.bytes.len(),
        });
        true
    }

    /// Sends the packets that were kept. Those for which no interface has room go to `otherwise`.
    pub(crate) fn flush(
        &mut self,
        (shared, fast_path): (&PlaneContext, &FastPath),
        worker: usize,
        mut otherwise: impl FnMut(&UserspaceChild, &[u8]),
    ) {
        let ports = fast_path.ports();
        for run in self.waiting.chunk_by(|a, b| a.hop.device == b.hop.device) {
            let port = ports.iter().find(|p| p.leads_to(Side::Inner, run[0].hop));
            let taken = port.map_or(0, |port| self.send(shared, port, worker, run));
            for waiting in &run[taken..] {
                otherwise(&waiting.child, &self.bytes[waiting.bytes.clone()]);
            }
        }
        self.waiting.clear();
        self.bytes.clear();
    }

    /// Sends or drops the first packets of a run, and returns their number.
    fn send(&self, shared: &PlaneContext, port: &Port, worker: usize, run: &[Waiting]) -> usize {
        let mut burst = port.burst(worker, Side::Inner);
        let mut taken = 0;
        for waiting in run {
            let shape = (waiting.ipv4, waiting.bytes.len());
            let Some(buffer) = burst.add(waiting.hop, shape, waiting.child.gate.deadline()) else {
                break;
            };
            buffer.copy_from_slice(&self.bytes[waiting.bytes.clone()]);
            decrement_hop_limit(buffer);
            taken += 1;
        }
        let (sent, reason) = burst.send();
        let mut bytes = 0;
        for waiting in &run[..sent] {
            waiting.child.traffic.received(1, waiting.bytes.len());
            bytes += waiting.bytes.len();
        }
        shared.traffic.received(sent, bytes);
        for waiting in &run[sent..taken] {
            waiting.child.dropped(reason, &shared.traffic);
        }
        taken
    }

    /// Returns the next hop of a pair's packets, unless the kernel must forward them.
    fn hop(&mut self, fast_path: &FastPath, pair: (IpAddr, IpAddr), now: u64) -> Option<Hop> {
        let round = fast_path.hops.round();
        if let Some(route) = self.routes.get_mut(&pair)
            && route.next.is_valid(round, now)
        {
            return route.hop(fast_path, pair.1);
        }
        if now.saturating_sub(self.lookups.0) >= AT_MOST_EVERY {
            self.lookups = (now, 0);
        }
        if self.lookups.1 >= MAX_LOOKUPS {
            return None;
        }
        self.lookups.1 += 1;
        if self.routes.len() >= MAX_PAIRS {
            self.routes.clear();
        }
        let mut route = InnerRoute {
            next: fast_path.hops.behind_tunnel(pair, now),
            screened: None,
        };
        let hop = route.hop(fast_path, pair.1);
        self.routes.insert(pair, route);
        hop
    }
}

impl InnerRoute {
    /// Returns the next hop, unless the present rules want the firewall to see the packets.
    fn hop(&mut self, fast_path: &FastPath, destination: IpAddr) -> Option<Hop> {
        let round = fast_path.rules_round.load(Ordering::Acquire);
        let is_screened = match self.screened {
            Some((is_screened, of)) if of == round => is_screened,
            _ => fast_path.rules.lock().screens(destination),
        };
        self.screened = Some((is_screened, round));
        self.next.hop.filter(|_| !is_screened)
    }
}
