//! Hash sets of prefixes of one length, and of pairs of them.

use super::{
    Attributes, Base, CREATE, FAMILIES, NEW_SET, NftFamily, Transaction,
    expression::{lookup, octets},
};
use ipnet::IpNet;

/// The first of the registers of 32 bits. They overlay the one that lookups read.
const FIRST_REGISTER: u32 = 8;

/// An address of a packet, cut to a length.
#[derive(Clone, Copy, Debug)]
pub struct Prefix {
    /// The offset of the address in the IP header.
    pub(crate) offset: u32,
    /// Any prefix of that family and length.
    pub(crate) length: IpNet,
}

impl Transaction {
    /// Adds a set to an inet table whose keys are two addresses of the family with index `i`.
    pub(crate) fn add_pair_set(&mut self, table: &str, set: &str, i: usize) {
        let (_, address) = FAMILIES[i];
        let kind = address.type_number() << 6 | address.type_number();
        let body = self.set(table, set, 0, (kind, 2 * address.len()));
        self.push(NftFamily::Inet, NEW_SET, CREATE, body);
    }
}

/// Looks up one prefix, or two, in a set.
pub(super) fn are_in(
    mut list: Attributes,
    prefixes: (Prefix, Option<Prefix>),
    set: &str,
) -> Attributes {
    let mut register = FIRST_REGISTER;
    for Prefix { offset, length } in [prefixes.0].into_iter().chain(prefixes.1) {
        let len = u32::from(length.max_prefix_len() / 8);
        let load = Attributes::default()
            .number(1, register)
            .number(2, Base::Network as u32)
            .number(3, offset)
            .number(4, len);
        list = list.expression("payload", load);
        if length.prefix_len() < length.max_prefix_len() {
            let data = |value: &[u8]| Attributes::default().bytes(1, value);
            let mask = octets(length.netmask());
            let cut = Attributes::default()
                .number(1, register)
                .number(2, register)
                .number(3, len)
                .nested(4, data(&mask))
                .nested(5, data(&vec![0; mask.len()]));
            list = list.expression("bitwise", cut);
        }
        register += len / 4;
    }
    lookup(list, set, false)
}
