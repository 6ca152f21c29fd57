//! Changes to tables, chains, rules and sets, which the kernel applies all at once or not at all.

use super::{
    ACCEPT, APPEND, Attributes, CREATE, DELETE_CHAIN, DELETE_ELEMENT, DELETE_RULE, DELETE_SET,
    DELETE_TABLE, EXCLUSIVE, Expression, INTERVAL_END, NEW_CHAIN, NEW_ELEMENT, NEW_RULE, NEW_SET,
    NEW_TABLE, NftFamily, NftKeyType, SET_INTERVAL, SET_TIMEOUT, TABLE_OWNER, TABLE_PERSIST,
    expression::encode,
};
use std::time::Duration;

/// The place of a base chain in an inet table.
#[derive(Clone, Copy)]
pub(crate) struct Hook {
    kind: &'static str,
    at: (u32, i32),
}

impl Hook {
    pub(crate) const fn filter(hook: u32, priority: i32) -> Self {
        let (kind, at) = ("filter", (hook, priority));
        Self { kind, at }
    }

    /// A packet whose mark such a chain changes is routed again.
    pub(crate) const fn route(hook: u32, priority: i32) -> Self {
        let (kind, at) = ("route", (hook, priority));
        Self { kind, at }
    }
}

/// A set of changes to apply atomically.
#[derive(Default)]
pub struct Transaction {
    pub(super) messages: Vec<NftMessage>,
}

pub(super) struct NftMessage {
    pub(super) family: u8,
    pub(super) kind: u16,
    pub(super) flags: u16,
    pub(super) body: Vec<u8>,
}

impl Transaction {
    pub(super) fn push(&mut self, family: NftFamily, kind: u16, flags: u16, body: Attributes) {
        self.messages.push(NftMessage {
            family: family as u8,
            kind,
            flags,
            body: body.0,
        });
    }

    /// Removes a table, whether or not it exists.
    pub fn remove_table(&mut self, family: NftFamily, table: &str) {
        let named = || Attributes::default().string(1, table);
        self.push(family, NEW_TABLE, CREATE, named());
        self.push(family, DELETE_TABLE, 0, named());
    }

    pub(crate) fn add_table(&mut self, family: NftFamily, table: &str) {
        let body = Attributes::default().string(1, table);
        self.push(family, NEW_TABLE, CREATE, body);
    }

    /// Replaces a table by an empty one. If it is `owned`, other programs cannot change it.
    pub(crate) fn replace_table(&mut self, family: NftFamily, table: &str, owned: bool) {
        self.remove_table(family, table);
        match owned {
            true => self.add_persistent_table(family, table),
            false => self.add_table(family, table),
        }
    }

    /// Adds a table that only this socket can change or remove while it is open, and that persists
    /// afterwards (since Linux 6.9).
    fn add_persistent_table(&mut self, family: NftFamily, table: &str) {
        let body = Attributes::default()
            .string(1, table)
            .number(2, TABLE_OWNER | TABLE_PERSIST);
        self.push(family, NEW_TABLE, CREATE, body);
    }

    /// Adds a table that must not exist yet and is removed when this socket closes (since Linux
    /// 5.12).
    pub fn add_own_table(&mut self, family: NftFamily, table: &str) {
        let body = Attributes::default()
            .string(1, table)
            .number(2, TABLE_OWNER);
        self.push(family, NEW_TABLE, CREATE | EXCLUSIVE, body);
    }

    /// Adds a base chain. Hook numbers depend on the family, and a netdev chain names its
    /// interfaces. Chains on one hook run in ascending order of priority.
    pub fn add_chain(
        &mut self,
        family: NftFamily,
        table: &str,
        chain: &str,
        hook: (u32, i32),
        devices: &[String],
    ) {
        self.add_chain_of("filter", family, (table, chain), hook, devices);
    }

    /// Adds a base chain to an inet table that sees the first packet of each flow, and may
    /// translate its addresses.
    pub(crate) fn add_nat_chain(&mut self, table: &str, chain: &str, hook: (u32, i32)) {
        self.add_chain_of("nat", NftFamily::Inet, (table, chain), hook, &[]);
    }

    pub(crate) fn add_base_chain(&mut self, table: &str, chain: &str, hook: Hook) {
        self.add_chain_of(hook.kind, NftFamily::Inet, (table, chain), hook.at, &[]);
    }

    /// Removes a chain that nothing jumps to.
    pub(crate) fn remove_chain(&mut self, family: NftFamily, table: &str, chain: &str) {
        let body = Attributes::default().string(1, table).string(3, chain);
        self.push(family, DELETE_CHAIN, 0, body);
    }

    /// Removes a set that no rule uses.
    pub(crate) fn remove_set(&mut self, family: NftFamily, table: &str, set: &str) {
        let body = Attributes::default().string(1, table).string(2, set);
        self.push(family, DELETE_SET, 0, body);
    }

    /// Adds a chain that only jumps lead to.
    pub(crate) fn add_regular_chain(&mut self, family: NftFamily, table: &str, chain: &str) {
        let body = Attributes::default().string(1, table).string(3, chain);
        self.push(family, NEW_CHAIN, CREATE, body);
    }

    fn add_chain_of(
        &mut self,
        kind: &str,
        family: NftFamily,
        (table, chain): (&str, &str),
        (hook, priority): (u32, i32),
        devices: &[String],
    ) {
        let mut at = Attributes::default()
            .number(1, hook)
            .number(2, priority.cast_unsigned());
        if !devices.is_empty() {
            let names = devices.iter();
            let names = names.fold(Attributes::default(), |a, name| a.string(1, name));
            at = at.nested(4, names);
        }
        let body = Attributes::default()
            .string(1, table)
            .string(3, chain)
            .nested(4, at)
            .number(5, ACCEPT)
            .string(7, kind);
        self.push(family, NEW_CHAIN, CREATE, body);
    }

    /// A set of addresses, whose elements may have timeouts.
    pub(crate) fn add_set(
        &mut self,
        family: NftFamily,
        table: &str,
        set: &str,
        key: NftKeyType,
        timeouts: bool,
    ) {
        let flags = if timeouts { SET_TIMEOUT } else { 0 };
        self.add_set_with(family, table, set, key, flags);
    }

    /// A set of ranges of addresses.
    pub(crate) fn add_interval_set(
        &mut self,
        family: NftFamily,
        table: &str,
        set: &str,
        key: NftKeyType,
    ) {
        self.add_set_with(family, table, set, key, SET_INTERVAL);
    }

    fn add_set_with(
        &mut self,
        family: NftFamily,
        table: &str,
        set: &str,
        key: NftKeyType,
        flags: u32,
    ) {
        let id = u32::try_from(self.messages.len()).unwrap_or(u32::MAX);
        let body = Attributes::default()
            .string(1, table)
            .string(2, set)
            .number(3, flags)
            .number(4, key.type_number())
            .number(5, key.len())
            .number(10, id);
        self.push(family, NEW_SET, CREATE, body);
    }

    /// Appends a rule to a chain.
    pub fn add_rule(
        &mut self,
        family: NftFamily,
        table: &str,
        chain: &str,
        rule: &[Expression<'_>],
    ) {
        let expressions = rule.iter().fold(Attributes::default(), encode);
        let body = Attributes::default()
            .string(1, table)
            .string(2, chain)
            .nested(4, expressions);
        self.push(family, NEW_RULE, CREATE | APPEND, body);
    }

    /// Removes all rules of a chain.
    pub(crate) fn empty_chain(&mut self, family: NftFamily, table: &str, chain: &str) {
        let body = Attributes::default().string(1, table).string(2, chain);
        self.push(family, DELETE_RULE, 0, body);
    }

    /// Adds an element. With a timeout, the element must not exist yet.
    pub(crate) fn add_element(
        &mut self,
        family: NftFamily,
        table: &str,
        set: &str,
        key: &[u8],
        timeout: Option<Duration>,
    ) {
        let body = element(table, set, key, timeout);
        self.push(family, NEW_ELEMENT, CREATE, body);
    }

    /// Adds the range from `first` up to the exclusive end `behind`, if any. The range must not
    /// touch another range.
    pub(crate) fn add_interval(
        &mut self,
        family: NftFamily,
        table: &str,
        set: &str,
        first: &[u8],
        behind: Option<&[u8]>,
    ) {
        let body = element(table, set, first, None);
        self.push(family, NEW_ELEMENT, CREATE, body);
        if let Some(behind) = behind {
            let value = Attributes::default().bytes(1, behind);
            let end = Attributes::default().nested(1, value);
            let body = list_of(table, set, end.number(3, INTERVAL_END));
            self.push(family, NEW_ELEMENT, CREATE, body);
        }
    }

    /// Removes all elements of a set.
    pub(crate) fn empty_set(&mut self, family: NftFamily, table: &str, set: &str) {
        let body = Attributes::default().string(1, table).string(2, set);
        self.push(family, DELETE_ELEMENT, 0, body);
    }

    /// Removes an element, whether or not it exists.
    pub(crate) fn remove_element(&mut self, family: NftFamily, table: &str, set: &str, key: &[u8]) {
        self.push(family, NEW_ELEMENT, CREATE, element(table, set, key, None));
        self.push(family, DELETE_ELEMENT, 0, element(table, set, key, None));
    }
}

pub(super) fn element(table: &str, set: &str, key: &[u8], timeout: Option<Duration>) -> Attributes {
    let value = Attributes::default().bytes(1, key);
    let mut element = Attributes::default().nested(1, value);
    if let Some(timeout) = timeout {
        let millis = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        element = element.bytes(4, &millis.to_be_bytes());
    }
    list_of(table, set, element)
}

pub(super) fn list_of(table: &str, set: &str, element: Attributes) -> Attributes {
    let list = Attributes::default().nested(1, element);
    Attributes::default()
        .string(1, table)
        .string(2, set)
        .nested(3, list)
}
