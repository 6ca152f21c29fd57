//! Expressions on where a packet comes from.

use super::{
    Attributes, Base,
    expression::{FIB_INPUT, META_IN_INDEX, REGISTER, equals, is_local, masked, meta, payload},
};

const FIB_OUT_INDEX: u32 = 1;
const FIB_SOURCE: u32 = 1;
const FIB_PRESENT: u32 = 32;
const SOCKET_MARK: u32 = 1;
/// The offset of the source in an Ethernet header.
const MAC_SOURCE: u32 = 6;

/// A test of a packet's origin.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    /// It has arrived on the interface with this index.
    Device(u32),
    /// Its frame has this source, in a rule that has matched Ethernet.
    Mac([u8; 6]),
    /// Its source is an address of this host.
    LocalAddress,
    /// No route to its source leads through the interface on which it has arrived.
    WrongLink,
    /// It answers a TCP or UDP socket with this mark, given as value and mask; only in
    /// `prerouting`. A kernel without `nft_socket` refuses it.
    PeerOfSocket(u32, u32),
}

pub(super) fn encode(list: Attributes, origin: Origin) -> Attributes {
    match origin {
        Origin::Device(index) => equals(meta(list, META_IN_INDEX), &index.to_ne_bytes()),
        Origin::Mac(mac) => equals(payload(list, Base::Link, MAC_SOURCE, 6), &mac),
        Origin::LocalAddress => is_local(list, FIB_SOURCE),
        Origin::WrongLink => {
            let query = Attributes::default()
                .number(1, REGISTER)
                .number(2, FIB_OUT_INDEX)
                .number(3, FIB_SOURCE | FIB_INPUT | FIB_PRESENT);
            equals(list.expression("fib", query), &[0])
        }
        Origin::PeerOfSocket(value, mask) => {
            let query = Attributes::default()
                .number(1, SOCKET_MARK)
                .number(2, REGISTER);
            let mark = masked(list.expression("socket", query), &mask.to_ne_bytes());
            equals(mark, &value.to_ne_bytes())
        }
    }
}
