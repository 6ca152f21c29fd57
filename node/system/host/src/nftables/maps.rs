//! Maps from addresses to lists and to policers, and sets of the lists' destinations, in inet
//! tables.

use super::{
    Attributes, CREATE, DELETE_ELEMENT, FlowSet, NEW_ELEMENT, NEW_SET, NftFamily, NftKeyType,
    SET_INTERVAL, SET_TIMEOUT, Transaction,
    counter::NEW_OBJECT,
    transaction::{element, list_of},
};

const DELETE_OBJECT: u16 = 20;
const SET_MAP: u32 = 8;
/// Set flag: rules add the elements.
const SET_DYNAMIC: u32 = 0x20;
const SET_OBJECTS: u32 = 0x40;
/// Set flag: the key has several fields, each with its own ranges (since Linux 5.6).
const SET_CONCATENATED: u32 = 0x80;
/// The type of named objects that are token buckets.
const LIMIT: u32 = 4;
/// The numbers by which `nft` knows the types of protocols, of ports and of priorities.
const PROTOCOL_TYPE: u32 = 12;
const PORT_TYPE: u32 = 13;
const PRIORITY_TYPE: u32 = 23;

impl Transaction {
    /// The number of changes so far.
    pub(crate) fn size(&self) -> usize {
        self.messages.len()
    }

    /// Adds a map from addresses to the numbers of lists.
    pub(crate) fn add_list_map(&mut self, table: &str, map: &str, key: NftKeyType) {
        let body = self.set(table, map, SET_MAP, (key.type_number(), key.len()));
        let body = body.number(6, PRIORITY_TYPE).number(7, 4);
        self.push(NftFamily::Inet, NEW_SET, CREATE, body);
    }

    /// Adds a map from addresses to policers.
    pub(crate) fn add_policer_map(&mut self, table: &str, map: &str, key: NftKeyType) {
        let body = self.set(table, map, SET_OBJECTS, (key.type_number(), key.len()));
        self.push(NftFamily::Inet, NEW_SET, CREATE, body.number(15, LIMIT));
    }

    /// Adds a set whose elements are the number of a list and a range of addresses, and perhaps
    /// ranges of protocols and of ports.
    pub(crate) fn add_list_set(
        &mut self,
        table: &str,
        set: &str,
        key: NftKeyType,
        has_ports: bool,
    ) {
        let all = [
            (PRIORITY_TYPE, 4),
            (key.type_number(), key.len()),
            (PROTOCOL_TYPE, 1),
            (PORT_TYPE, 2),
        ];
        let mut fields = Attributes::default();
        let mut kind = 0;
        let mut size = 0;
        for (own, len) in all.into_iter().take(if has_ports { 4 } else { 2 }) {
            fields = fields.nested(1, Attributes::default().number(1, len));
            (kind, size) = ((kind << 6) | own, size + len.next_multiple_of(4));
        }
        let body = self.set(table, set, SET_INTERVAL | SET_CONCATENATED, (kind, size));
        let body = body.nested(9, Attributes::default().nested(2, fields));
        self.push(NftFamily::Inet, NEW_SET, CREATE, body);
    }

    /// Adds a set that keeps up to `size` flows, each for `millis`.
    pub(crate) fn add_flow_set(&mut self, table: &str, set: FlowSet<'_>, size: u32, millis: u64) {
        let address = set.addresses.type_number();
        let last = if set.has_port {
            PORT_TYPE
        } else {
            PROTOCOL_TYPE
        };
        let key = (
            address << 12 | address << 6 | last,
            2 * set.addresses.len() + 4,
        );
        let body = self
            .set(table, set.name, SET_TIMEOUT | SET_DYNAMIC, key)
            .nested(9, Attributes::default().number(1, size))
            .bytes(11, &millis.to_be_bytes());
        self.push(NftFamily::Inet, NEW_SET, CREATE, body);
    }

    pub(super) fn set(
        &self,
        table: &str,
        set: &str,
        flags: u32,
        (kind, len): (u32, u32),
    ) -> Attributes {
        let id = u32::try_from(self.messages.len()).unwrap_or(u32::MAX);
        let body = named(table, set).number(3, flags).number(4, kind);
        body.number(5, len).number(10, id)
    }

    /// Adds the keys from `first` to `last`, whose fields are padded to four bytes. They must not
    /// overlap others.
    pub(crate) fn add_range(&mut self, table: &str, set: &str, [first, last]: &[Vec<u8>; 2]) {
        self.add_entry(table, set, keyed(first).nested(10, value(last)));
    }

    /// Removes what [`Self::add_range`] has added.
    pub(crate) fn remove_range(&mut self, table: &str, set: &str, [first, last]: &[Vec<u8>; 2]) {
        let body = list_of(table, set, keyed(first).nested(10, value(last)));
        self.push(NftFamily::Inet, DELETE_ELEMENT, 0, body);
    }

    /// Maps a key to the number of a list.
    pub(crate) fn map_to_list(&mut self, table: &str, map: &str, key: &[u8], list: u32) {
        self.add_entry(table, map, keyed(key).nested(2, value(&list.to_ne_bytes())));
    }

    /// Maps a key to a policer.
    pub(crate) fn map_to_policer(&mut self, table: &str, map: &str, key: &[u8], policer: &str) {
        self.add_entry(table, map, keyed(key).string(9, policer));
    }

    fn add_entry(&mut self, table: &str, set: &str, entry: Attributes) {
        let body = list_of(table, set, entry);
        self.push(NftFamily::Inet, NEW_ELEMENT, CREATE, body);
    }

    /// Removes a key that a set or map has.
    pub(crate) fn remove_key(&mut self, table: &str, set: &str, key: &[u8]) {
        let body = element(table, set, key, None);
        self.push(NftFamily::Inet, DELETE_ELEMENT, 0, body);
    }

    /// Adds a token bucket that matches the packets above `rate` bytes per second. It holds the
    /// bytes of one second, and `burst` more.
    pub(crate) fn add_policer(&mut self, table: &str, name: &str, rate: u64, burst: u32) {
        let in_bytes = 1;
        let inverted = 1;
        let limit = Attributes::default()
            .bytes(1, &rate.to_be_bytes())
            .bytes(2, &1u64.to_be_bytes())
            .number(3, burst)
            .number(4, in_bytes)
            .number(5, inverted);
        let body = named(table, name).number(3, LIMIT).nested(4, limit);
        self.push(NftFamily::Inet, NEW_OBJECT, CREATE, body);
    }

    /// Removes a policer that no map names.
    pub(crate) fn remove_policer(&mut self, table: &str, name: &str) {
        let body = named(table, name).number(3, LIMIT);
        self.push(NftFamily::Inet, DELETE_OBJECT, 0, body);
    }
}

fn named(table: &str, name: &str) -> Attributes {
    Attributes::default().string(1, table).string(2, name)
}

fn value(bytes: &[u8]) -> Attributes {
    Attributes::default().bytes(1, bytes)
}

fn keyed(key: &[u8]) -> Attributes {
    Attributes::default().nested(1, value(key))
}
