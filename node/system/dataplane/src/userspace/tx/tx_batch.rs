//! Batches of packets that have their sequence numbers, and await sealing and transmission.

use crate::{
    Gate,
    userspace::{
        child::UserspaceChild, iptfs::Carried, pipeline::Batch, sender_lock::BatchId,
        tx::egress::TxDestination,
    },
};
use evergate_esp::{
    HEADROOM, SequenceNumber, TAILROOM,
    wesp::{self, Carrier},
};
use std::{ops::Range, sync::Arc};

/// Batch capacity in bytes, sized to fit one core's cache alongside other data.
const CAPACITY: usize = 256 << 10;
/// The largest inner packet.
pub(crate) const MAX_INNER: usize = 65_535;
evergate_catalog::limits! {
    /// Packets per transmit batch. Bounds the first packet's delay.
    pub(crate) const MAX_PACKETS: usize = 256;
}
/// Maximum segments per GSO message (UDP_MAX_SEGMENTS of older kernels).
const MAX_SEGMENTS: usize = 64;
/// Maximum bytes per GSO message: one UDP datagram over IPv4.
const MAX_BYTES: usize = 65_507;

/// Consecutive packets with one destination and equal length; only the last may be shorter. They
/// may belong to several Child SAs that share a gate.
pub(crate) struct GsoRun {
    pub(crate) to: TxDestination,
    /// The packets' range in the batch buffer.
    bytes: Range<usize>,
    /// The length of each packet except the last.
    pub(crate) segment: usize,
    pub(crate) count: usize,
    /// Index of the run's first packet in the batch.
    first: usize,
    /// The last packet was shorter, so no more can follow.
    complete: bool,
}

/// Consecutive packets of one Child SA in a batch, from the end of the previous group up to `end`.
struct ChildSpan {
    child: Arc<UserspaceChild>,
    end: usize,
}

/// A packet that is in the buffer in the clear.
struct Unsealed {
    number: SequenceNumber,
    next_header: u8,
    inner: Range<usize>,
    wesp: Option<Carrier>,
}

/// The packets since the last transmission. The buffers are reused.
pub(crate) struct TxBatch {
    bytes: Vec<u8>,
    used: usize,
    /// The inner packets that each ESP packet carries.
    carried: Vec<Carried>,
    groups: Vec<ChildSpan>,
    runs: Vec<GsoRun>,
    unsealed: Vec<Unsealed>,
    /// The number of packets that are sealed, which are the first ones.
    sealed: usize,
    /// The batches of other workers that must be sent first.
    pub(crate) earlier: Vec<BatchId>,
}

impl Default for TxBatch {
    fn default() -> Self {
        Self {
            // The last packet may begin just before the capacity is reached.
            bytes: vec![0; CAPACITY + wesp::MAX_LEN + HEADROOM + MAX_INNER + TAILROOM],
            used: 0,
            carried: Vec::with_capacity(MAX_PACKETS),
            groups: Vec::with_capacity(MAX_PACKETS),
            runs: Vec::with_capacity(MAX_PACKETS),
            unsealed: Vec::with_capacity(MAX_PACKETS),
            sealed: 0,
            earlier: Vec::new(),
        }
    }
}

impl Unsealed {
    fn seal(self, child: &UserspaceChild, buffer: &mut [u8]) {
        let sa = &child.outbound;
        let sealed = sa.seal(self.number, self.next_header, buffer, self.inner);
        let sealed = sealed.expect("the buffer has room behind the last packet");
        if let Some(carrier) = self.wesp {
            let wrapped = sealed.start - carrier.wrapper_len()..sealed.end;
            wesp::wrap(carrier, sa.key().cipher(), &mut buffer[wrapped]);
        }
    }
}

impl Batch for TxBatch {
    fn apply_cipher(&mut self) {
        let mut packets = self.unsealed.drain(..);
        for ChildSpan { child, end } in &self.groups {
            for packet in packets.by_ref().take(end.saturating_sub(self.sealed)) {
                packet.seal(child, &mut self.bytes);
                self.sealed += 1;
            }
        }
    }
}

impl TxBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.carried.is_empty()
    }

    /// Whether the segments of another GSO packet might not fit.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.used + MAX_BYTES >= CAPACITY || self.carried.len() + MAX_SEGMENTS > MAX_PACKETS
    }

    /// Whether all packets are sealed.
    pub(crate) fn is_sealed(&self) -> bool {
        self.sealed == self.carried.len()
    }

    /// Whether the batch must be transmitted before adding to it.
    pub(crate) fn is_full(&self) -> bool {
        self.used >= CAPACITY || self.carried.len() >= MAX_PACKETS
    }

    pub(crate) fn runs(&self) -> &[GsoRun] {
        &self.runs
    }

    /// Adds a packet of `len` bytes, which `put` writes. The batch must not be full.
    pub(crate) fn push(
        &mut self,
        child: &Arc<UserspaceChild>,
        to: TxDestination,
        (number, next_header): (SequenceNumber, u8),
        (len, carried): (usize, Carried),
        put: impl FnOnce(&mut [u8]),
    ) {
        let start = self.used + to.wesp.map_or(0, Carrier::wrapper_len) + child.outbound.head_len();
        let inner = start..start + len;
        put(&mut self.bytes[inner.clone()]);
        let sealed = self.used..inner.end + child.outbound.tail_len(len);
        self.unsealed.push(Unsealed {
            number,
            next_header,
            inner,
            wesp: to.wesp,
        });
        self.add(child, to, sealed, carried);
    }

    /// Seals the packet that was just added while it is in the nearest cache, unless earlier ones
    /// wait to be sealed.
    pub(crate) fn seal_last(&mut self) {
        if self.unsealed.len() == 1
            && let (Some(packet), Some(last)) = (self.unsealed.pop(), self.groups.last())
        {
            packet.seal(&last.child, &mut self.bytes);
            self.sealed += 1;
        }
    }

    /// Records the place that a packet has in the buffer once it is sealed.
    fn add(
        &mut self,
        child: &Arc<UserspaceChild>,
        to: TxDestination,
        sealed: Range<usize>,
        carried: Carried,
    ) {
        let first = self.carried.len();
        self.used = sealed.end;
        self.carried.push(carried);
        let same_gate = self.belongs_to(child, first);
        if let Some(last) = self.runs.last_mut()
            && same_gate
            && last.takes(&to, sealed.len())
        {
            last.complete = sealed.len() < last.segment;
            last.bytes.end = sealed.end;
            last.count += 1;
            return;
        }
        self.runs.push(GsoRun {
            to,
            segment: sealed.len(),
            bytes: sealed,
            count: 1,
            first,
            complete: false,
        });
    }

    /// Records a packet's Child SA. Returns whether the previous packet has the same gate.
    fn belongs_to(&mut self, child: &Arc<UserspaceChild>, packet: usize) -> bool {
        let end = packet + 1;
        let same_gate = match self.groups.last_mut() {
            Some(last) if Arc::ptr_eq(&last.child, child) => {
                last.end = end;
                return true;
            }
            Some(last) => Arc::ptr_eq(&last.child.gate, &child.gate),
            None => false,
        };
        let child = Arc::clone(child);
        self.groups.push(ChildSpan { child, end });
        same_gate
    }

    pub(crate) fn clear(&mut self) {
        self.used = 0;
        self.carried.clear();
        self.groups.clear();
        self.runs.clear();
        self.unsealed.clear();
        self.sealed = 0;
        self.earlier.clear();
    }

    /// The bytes of packets of a run.
    pub(crate) fn bytes(&self, run: &GsoRun, packets: Range<usize>) -> &[u8] {
        let start = run.bytes.start + packets.start * run.segment;
        let end = run.bytes.start + packets.end * run.segment;
        &self.bytes[start..end.min(run.bytes.end)]
    }

    /// Counts the inner packets of these packets.
    pub(crate) fn carried(&self, run: &GsoRun, packets: Range<usize>) -> Carried {
        let each = &self.carried[run.first + packets.start..run.first + packets.end];
        each.iter().copied().fold(Carried::default(), Carried::and)
    }

    /// Splits these packets of a run into consecutive ranges by Child SA.
    pub(crate) fn children(
        &self,
        run: &GsoRun,
        packets: Range<usize>,
    ) -> impl Iterator<Item = (&Arc<UserspaceChild>, Range<usize>)> {
        let mut next = packets.start;
        let end = packets.end;
        let first = run.first;
        let at = self.groups.partition_point(|g| g.end <= first + next);
        let groups = self.groups[at..].iter();
        groups.map_while(move |group| {
            let start = next;
            next = end.min(group.end - first);
            (start < next).then_some((&group.child, start..next))
        })
    }

    /// Returns the gate of a run.
    pub(crate) fn gate(&self, run: &GsoRun) -> &Gate {
        let at = self.groups.partition_point(|g| g.end <= run.first);
        &self.groups[at].child.gate
    }
}

impl GsoRun {
    fn takes(&self, to: &TxDestination, len: usize) -> bool {
        !self.complete
            && self.to == *to
            && len <= self.segment
            && self.count < MAX_SEGMENTS
            && self.bytes.len() + len <= MAX_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::userspace::{child::tests::child_sa, tx::egress::Egress};

    /// Child SAs with one gate.
    fn children() -> [Arc<UserspaceChild>; 2] {
        let sa = child_sa(0x1000);
        [UserspaceChild::new(&sa), UserspaceChild::new(&sa)].map(|child| Arc::new(child.unwrap()))
    }

    fn to(class: u8) -> TxDestination {
        TxDestination {
            egress: Egress::Socket(1),
            remote: "192.0.2.2:4500".parse().unwrap(),
            local: "192.0.2.1".parse().unwrap(),
            traffic_class: class,
            mark: None,
            fragmentable: false,
            hop: None,
            wesp: None,
        }
    }

    /// Adds a packet whose bytes are all `fill`, as if sealing had added 4 bytes.
    fn add(tx_batch: &mut TxBatch, child: &Arc<UserspaceChild>, class: u8, fill: u8, len: usize) {
        let sealed = tx_batch.used..tx_batch.used + 4 + len;
        tx_batch.bytes[sealed.clone()].fill(fill);
        tx_batch.add(child, to(class), sealed, Carried::one(len));
    }

    fn shape(tx_batch: &TxBatch) -> Vec<(usize, usize)> {
        tx_batch
            .runs()
            .iter()
            .map(|r| (r.count, r.segment))
            .collect()
    }

    /// Returns the packet ranges, and whether each belongs to `a`.
    fn owners(
        tx_batch: &TxBatch,
        run: usize,
        of: Range<usize>,
        a: &Arc<UserspaceChild>,
    ) -> Vec<(bool, Range<usize>)> {
        let children = tx_batch.children(&tx_batch.runs()[run], of);
        children
            .map(|(child, range)| (Arc::ptr_eq(child, a), range))
            .collect()
    }

    #[test]
    fn equal_packets_of_one_way_run_together_and_a_shorter_one_is_the_last() {
        let mut tx_batch = TxBatch::default();
        let [a, _] = children();
        for (fill, len) in [(1, 100), (2, 100), (3, 60), (4, 60), (5, 100)] {
            add(&mut tx_batch, &a, 0, fill, len);
        }
        add(&mut tx_batch, &a, 8, 6, 100);
        let expected = [(3, 104), (1, 64), (1, 104), (1, 104)];
        assert_eq!(shape(&tx_batch), expected);
        let first = &tx_batch.runs()[0];
        assert_eq!(tx_batch.bytes(first, 0..3).len(), 104 + 104 + 64);
        assert_eq!(tx_batch.bytes(first, 1..2), [2; 104]);
        assert_eq!(tx_batch.bytes(first, 2..3), [3; 64]);
        assert_eq!(tx_batch.carried(first, 0..3).bytes, 260);
        assert_eq!(tx_batch.carried(first, 2..3).bytes, 60);
        assert_eq!(tx_batch.carried(&tx_batch.runs()[3], 0..1).bytes, 100);
        assert_eq!(owners(&tx_batch, 0, 0..3, &a), [(true, 0..3)]);
        assert_eq!(owners(&tx_batch, 3, 0..1, &a), [(true, 0..1)]);
    }

    #[test]
    fn child_sas_of_one_gate_run_together_and_each_packet_is_of_its_own() {
        let mut tx_batch = TxBatch::default();
        let [a, b] = children();
        for child in [&a, &b, &b, &a, &b] {
            add(&mut tx_batch, child, 0, 0, 100);
        }
        let other = Arc::new(UserspaceChild::new(&child_sa(0x2000)).unwrap());
        for child in [&other, &a] {
            add(&mut tx_batch, child, 0, 0, 100);
        }
        assert_eq!(shape(&tx_batch), [(5, 104), (1, 104), (1, 104)]);
        let all = [(true, 0..1), (false, 1..3), (true, 3..4), (false, 4..5)];
        assert_eq!(owners(&tx_batch, 0, 0..5, &a), all);
        assert_eq!(
            owners(&tx_batch, 0, 2..4, &a),
            [(false, 2..3), (true, 3..4)]
        );
        assert_eq!(owners(&tx_batch, 0, 2..2, &a), []);
        assert_eq!(owners(&tx_batch, 1, 0..1, &other), [(true, 0..1)]);
        assert!(std::ptr::eq(tx_batch.gate(&tx_batch.runs()[0]), &*a.gate));
        assert!(std::ptr::eq(
            tx_batch.gate(&tx_batch.runs()[1]),
            &*other.gate
        ));
        assert!(std::ptr::eq(tx_batch.gate(&tx_batch.runs()[2]), &*a.gate));
    }

    #[test]
    fn runs_and_trains_are_bounded() {
        let mut tx_batch = TxBatch::default();
        let [child, _] = children();
        for _ in 0..100 {
            add(&mut tx_batch, &child, 0, 0, 100);
        }
        assert_eq!(shape(&tx_batch), [(64, 104), (36, 104)]);
        assert!(!tx_batch.is_full());
        tx_batch.clear();
        assert!(tx_batch.runs().is_empty());
        while !tx_batch.is_full() {
            add(&mut tx_batch, &child, 0, 0, 1400);
        }
        assert_eq!(shape(&tx_batch)[0], (46, 1404), "no longer than a datagram");
        let packets: usize = tx_batch.runs().iter().map(|r| r.count).sum();
        assert!(packets < MAX_PACKETS && packets * 1404 >= CAPACITY);
        tx_batch.clear();
        while !tx_batch.is_full() {
            add(&mut tx_batch, &child, 0, 0, 40);
        }
        assert_eq!(shape(&tx_batch).len(), MAX_PACKETS / MAX_SEGMENTS);
        // A packet of any length fits as long as the batch is not full.
        tx_batch.clear();
        for _ in 0..4 {
            add(&mut tx_batch, &child, 0, 0, MAX_INNER - 4);
        }
        assert!(!tx_batch.is_full());
        add(&mut tx_batch, &child, 0, 0, MAX_INNER);
        assert!(tx_batch.is_full());
    }
}
