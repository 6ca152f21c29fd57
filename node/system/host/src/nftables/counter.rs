//! Named counters, which can be read without listing the rules.

use super::{
    ACK, Attributes, COUNTER, CREATE, NESTED, NftFamily, Nftables, REQUEST, SUBSYSTEM, Transaction,
};
use std::io;

pub(super) const NEW_OBJECT: u16 = 18;
const GET_OBJECT: u16 = 19;
/// The attribute with an object's state, and within it the attribute with a counter's packets.
const DATA: u16 = 4;
const PACKETS: u16 = 2;

impl Transaction {
    /// Adds a counter that starts at this number of packets.
    pub(crate) fn add_counter(&mut self, family: NftFamily, table: &str, name: &str, packets: u64) {
        let state = Attributes::default().bytes(PACKETS, &packets.to_be_bytes());
        let body = counter(table, name).nested(DATA, state);
        self.push(family, NEW_OBJECT, CREATE, body);
    }
}

impl Nftables {
    /// Returns the packets that a counter has seen.
    ///
    /// # Errors
    /// If the kernel returns an error, as for a counter that does not exist.
    pub(crate) fn count(&mut self, family: NftFamily, table: &str, name: &str) -> io::Result<u64> {
        let kind = SUBSYSTEM << 8 | GET_OBJECT;
        let named = counter(table, name).0;
        let mut question = Vec::new();
        self.put(&mut question, kind, REQUEST | ACK, family as u8, 0, &named);
        self.socket.send(&question, 0)?;
        let mut packets = None;
        self.replies(self.sequence, self.sequence, |object| {
            let value = find(object, DATA).and_then(|state| find(state, PACKETS));
            packets = value.and_then(|bytes| bytes.try_into().ok());
        })?;
        let packets = packets.map(u64::from_be_bytes);
        packets.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

fn counter(table: &str, name: &str) -> Attributes {
    let named = Attributes::default().string(1, table).string(2, name);
    named.number(3, COUNTER)
}

/// Returns the value of the first attribute of this kind.
pub(super) fn find(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    each(attributes).find_map(|(own, value)| (own == kind).then_some(value))
}

/// Returns the kinds and values of attributes.
pub(super) fn each(mut attributes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let [a, b, c, d] = *attributes.first_chunk()?;
        let len = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..len)?;
        attributes = attributes
            .get(len.next_multiple_of(4)..)
            .unwrap_or_default();
        Some((u16::from_ne_bytes([c, d]) & !NESTED, value))
    })
}
