//! The tables of one topic: turns changes into messages on the owner, and back on other members.

use super::{
    message::{Message, Update},
    table::{Change, Table, Tables},
    topic::{Stage, Topic},
};
use bytes::Bytes;
use evergate_model::{GatewayId, wire};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Changes in one message of streamed state. Such a message has some tens of kilobytes, and
    /// does not delay others for long.
    const PORTION: usize = 512;

    /// Time for which a former owner offers its last streamed state to the successor. Streams take
    /// some seconds to open after a split.
    const LATE_OFFER: Duration = Duration::from_secs(30);
}

/// The longest time from the last flush of a handover to the release of its gateway.
const HANDOVER: Duration = Duration::from_secs(5);

/// The last table of a gateway that was taken from this process.
struct LateTable {
    messages: Vec<Bytes>,
    until: Instant,
    /// Whether the streams that are open have the messages.
    is_published: bool,
}

/// A topic with its tables.
pub(super) struct Store<T: Topic> {
    pub(super) topic: T,
    pub(super) tables: Tables<T::Key, T::Value>,
    late: BTreeMap<GatewayId, LateTable>,
    /// The time at which a handover last had all changes sent to its successor.
    pub(super) flushed: Option<Instant>,
}

impl<T: Topic> Store<T> {
    pub(super) fn new(topic: T) -> Self {
        Self {
            topic,
            tables: Tables::new(),
            late: BTreeMap::new(),
            flushed: None,
        }
    }

    /// Returns the number of entries in the owned tables, or in the copies.
    pub(super) fn count(&self, owned: bool) -> usize {
        let such = self.tables.values().filter(|t| t.is_owned == owned);
        such.map(Table::len).sum()
    }

    /// Whether there is anything to send to other members.
    pub(super) fn has_news(&self) -> bool {
        !self.late.is_empty() || self.tables.values().any(|table| table.is_owned)
    }

    /// See [`Topic::catch_up`].
    pub(super) fn catch_up(&mut self) -> bool {
        self.topic.catch_up(&mut self.tables)
    }

    /// Turns a gateway's copy into the original.
    pub(super) fn acquire(&mut self, gateway: GatewayId, epoch: u32) {
        self.release(gateway);
        let table = self.tables.entry(gateway).or_default();
        (table.epoch, table.is_owned) = (epoch, true);
        self.topic.enter(Stage::Acquired, gateway, &mut self.tables);
        // The gateway may have come back before its last owner had the late table.
        let late = self.late.remove(&gateway).into_iter();
        for message in late.flat_map(|late| late.messages) {
            if let Ok(Message::Update(_, epoch, update)) = wire::decode(&message) {
                self.apply(gateway, epoch, update);
            }
        }
    }

    pub(super) fn serve(&mut self, gateway: GatewayId) {
        if self.tables.get(&gateway).is_some_and(|t| t.is_owned) {
            self.topic.enter(Stage::Served, gateway, &mut self.tables);
        }
    }

    /// Turns a gateway's original into a copy.
    pub(super) fn release(&mut self, gateway: GatewayId) {
        if let Some(table) = self.tables.get_mut(&gateway).filter(|t| t.is_owned) {
            table.is_owned = false;
            table.take_changes(usize::MAX);
            let is_handover = self.flushed.is_some_and(|at| at.elapsed() < HANDOVER);
            if T::WANTS_LATE && !is_handover && table.len() > 0 {
                self.late.insert(gateway, late_table::<T>(gateway, table));
            }
            self.topic.enter(Stage::Released, gateway, &mut self.tables);
        }
    }

    /// Empties the copies of gateways that no longer exist.
    pub(super) fn keep_only(&mut self, gateways: &[GatewayId]) {
        let copies = self.tables.iter_mut().filter(|(_, table)| !table.is_owned);
        for (_, table) in copies.filter(|(id, _)| !gateways.contains(id)) {
            // A gateway of that name would begin with its first epoch again.
            table.epoch = 0;
            table.begin_round();
            table.end_round();
        }
    }

    /// Takes the changes of the owned tables as messages.
    pub(super) fn changes(&mut self) -> Vec<Bytes> {
        let mut messages = Vec::new();
        self.late.retain(|_, late| Instant::now() < late.until);
        for late in self.late.values_mut().filter(|late| !late.is_published) {
            late.is_published = true;
            messages.extend_from_slice(&late.messages);
        }
        for (gateway, table) in self.tables.iter_mut().filter(|(_, t)| t.is_owned) {
            while table.has_changes() {
                let update = Update::Changes(table.take_changes(PORTION));
                messages.extend(encode(&Message::Update(*gateway, table.epoch, update)));
            }
        }
        messages
    }

    /// Returns the messages that replace a copy, for the owned tables that are `wanted`. The
    /// [changes](Self::changes) must have been taken.
    pub(super) fn snapshot(&self, wanted: impl Fn(GatewayId) -> bool) -> Vec<Bytes> {
        let late = self.late.iter().filter(|(gateway, _)| wanted(**gateway));
        let mut messages = Vec::from_iter(late.flat_map(|(_, late)| &late.messages).cloned());
        let owned = self.tables.iter().filter(|(_, table)| table.is_owned);
        for (gateway, table) in owned.filter(|(gateway, _)| wanted(**gateway)) {
            let mut entries = table.iter().map(|(key, value)| (key, Some(value)));
            let portion = || {
                let changes = Vec::from_iter(entries.by_ref().take(PORTION));
                (!changes.is_empty()).then_some(Update::Changes(changes))
            };
            let updates = [Update::Begin].into_iter();
            let updates = updates
                .chain(std::iter::from_fn(portion))
                .chain([Update::End]);
            let message = |update| encode(&Message::Update(*gateway, table.epoch, update));
            messages.extend(updates.filter_map(message));
        }
        messages
    }

    /// Applies an update from a gateway's owner, unless there is a later owner.
    pub(super) fn apply(
        &mut self,
        gateway: GatewayId,
        epoch: u32,
        update: Update<T::Key, T::Value>,
    ) {
        let known = self.tables.entry(gateway).or_default();
        if let Update::Late(mut entries) = update {
            if known.is_owned && epoch < known.epoch {
                entries.retain(|(key, _)| known.get(key).is_none());
                self.topic.adopt_late(&mut entries);
                for (key, value) in entries {
                    known.insert(key, value);
                }
            }
            return;
        }
        if epoch < known.epoch || (epoch == known.epoch && known.is_owned) {
            return;
        }
        // The successor's stream can arrive before this process has learnt of its loss.
        self.release(gateway);
        let table = self.tables.entry(gateway).or_default();
        if let Some(late) = self.late.get_mut(&gateway) {
            // Only an owner takes the late table, so each new owner needs it again.
            late.is_published &= table.epoch == epoch;
        }
        table.epoch = epoch;
        match update {
            Update::Begin => table.begin_round(),
            Update::Changes(changes) => changes.into_iter().for_each(|c| change::<T>(table, c)),
            Update::End => table.end_round(),
            Update::Late(_) => {}
        }
    }
}

fn late_table<T: Topic>(gateway: GatewayId, table: &Table<T::Key, T::Value>) -> LateTable {
    let entries = Vec::from_iter(table.iter());
    let updates = entries
        .chunks(PORTION)
        .map(|some| Update::Late(some.to_vec()));
    let messages =
        updates.filter_map(|update| encode(&Message::Update(gateway, table.epoch, update)));
    LateTable {
        messages: messages.collect(),
        until: Instant::now() + LATE_OFFER,
        is_published: false,
    }
}

/// Until a round ends, a copy has the old entries beside the new, and so up to twice the limit.
fn change<T: Topic>(table: &mut Table<T::Key, T::Value>, (key, value): Change<T::Key, T::Value>) {
    match value {
        Some(value) if table.len() < 2 * T::LIMIT || table.get(&key).is_some() => {
            table.insert(key, value);
        }
        Some(_) => {}
        None => drop(table.remove(&key)),
    }
}

/// Encodes a message. That fails only for sequences of unknown length, which no message has.
pub(super) fn encode(message: &impl serde::Serialize) -> Option<Bytes> {
    wire::encode(message).ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::{super::Kind, *};
    use std::os::fd::BorrowedFd;

    const G: GatewayId = GatewayId(7);

    /// A topic that records its stages.
    #[derive(Default)]
    struct Stages(Vec<Stage>);

    impl Topic for Stages {
        const KIND: Kind = Kind::Flows;
        const LIMIT: usize = 1000;
        const WANTS_LATE: bool = true;
        type Key = u32;
        type Value = u8;

        fn notifications(&self) -> Option<BorrowedFd<'_>> {
            None
        }

        fn work(&mut self, _: &mut Tables<u32, u8>) -> Option<Instant> {
            None
        }

        fn enter(&mut self, stage: Stage, _: GatewayId, _: &mut Tables<u32, u8>) {
            self.0.push(stage);
        }

        fn problems(&self) -> Vec<String> {
            Vec::new()
        }
    }

    fn owner(epoch: u32, keys: impl Iterator<Item = u32>) -> Store<Stages> {
        let mut store = Store::new(Stages::default());
        store.acquire(G, epoch);
        keys.for_each(|key| store.tables.get_mut(&G).unwrap().insert(key, 1));
        store
    }

    fn deliver(messages: Vec<Bytes>, to: &mut Store<Stages>) {
        for message in messages {
            let Message::Update(gateway, epoch, update) = wire::decode(&message).unwrap() else {
                panic!("not an update");
            };
            to.apply(gateway, epoch, update);
        }
    }

    fn keys(store: &Store<Stages>) -> Vec<u32> {
        store.tables[&G].iter().map(|(key, _)| *key).collect()
    }

    #[test]
    fn a_snapshot_replaces_a_copy_that_has_missed_changes() {
        let mut owner = owner(1, 0..900);
        let mut other = Store::new(Stages::default());
        deliver(owner.changes(), &mut other);
        assert_eq!(keys(&other), keys(&owner));

        let table = owner.tables.get_mut(&G).unwrap();
        table.remove(&5);
        table.insert(901, 1);
        drop(owner.changes());
        deliver(owner.snapshot(|_| true), &mut other);
        assert_eq!(keys(&other), keys(&owner));
    }

    #[test]
    fn the_later_owner_wins_in_either_order() {
        let mut former = owner(1, 0..3);
        let mut successor = owner(2, 3..5);
        deliver(former.changes(), &mut successor);
        assert_eq!(keys(&successor), [3, 4]);

        deliver(successor.snapshot(|_| true), &mut former);
        assert_eq!(keys(&former), [3, 4]);
        assert_eq!(former.topic.0, [Stage::Acquired, Stage::Released]);
    }

    #[test]
    fn the_entries_of_a_former_owner_reach_whoever_has_the_gateway_next() {
        let mut former = owner(1, 0..2);
        for epoch in [2, 3] {
            let mut successor = owner(epoch, 5..6);
            deliver(successor.snapshot(|_| true), &mut former);
            deliver(former.changes(), &mut successor);
            assert_eq!(keys(&successor), [0, 1, 5]);
            assert!(former.changes().is_empty());
        }
        former.acquire(G, 4);
        assert_eq!(keys(&former), [0, 1, 5]);
    }

    #[test]
    fn a_copy_is_bounded_and_ends_with_its_gateway() {
        let mut other = Store::new(Stages::default());
        deliver(owner(1, 0..5000).changes(), &mut other);
        assert_eq!(other.count(false), 2 * Stages::LIMIT);
        other.keep_only(&[]);
        assert_eq!(other.count(false), 0);
    }
}
