//! The invariants.

use evergate_ike::{
    policy::Policy,
    record::{AnyPhase, DELETE_TIMEOUT, Phase, Record},
    sa::SaCommand,
    wire::{ExchangeType, Header, Message},
};
use evergate_model::{SaId, UnixMillis};
use evergate_observer::seen::{Comparison, Seen};
use std::collections::{BTreeMap, BTreeSet};

/// Sampling interval of the serialisation check, which would otherwise take a third of the run
/// time. The sample depends only on the records, so findings are reproducible.
const ONE_OF: u64 = 8;

/// Checks that a record round-trips through serialisation, as replication requires.
///
/// # Panics
/// If it does not.
pub(super) fn survives_serialisation(record: &Record) {
    if !record
        .id
        .0
        .wrapping_add(record.revision)
        .is_multiple_of(ONE_OF)
    {
        return;
    }
    let put = evergate_state::Command::PutSas {
        epoch: 1,
        records: vec![record.clone().into()],
    };
    crate::replicated::survives_the_log(&evergate_state::Entry {
        at: record.created,
        commands: vec![put],
    });
}

/// Checks that the data plane holds exactly the Child SAs of the records.
///
/// # Panics
/// If they differ.
pub(super) fn plane_agrees<'a>(plane: &BTreeSet<u32>, records: impl Iterator<Item = &'a Record>) {
    let recorded: BTreeSet<u32> = records
        .flat_map(|record| record.children().iter().map(|child| child.spi_in))
        .collect();
    assert_eq!(
        plane, &recorded,
        "the data plane has other Child SAs than the records"
    );
}

/// The times by which SAs must be gone (invariant 11). They follow from the commands and the
/// policy, not from the deadlines in the records.
#[derive(Clone, Default)]
pub(super) struct Endings {
    ike: BTreeMap<SaId, UnixMillis>,
    children: BTreeMap<u32, UnixMillis>,
}

impl Endings {
    /// Notes a command that this record's SA has taken.
    pub(super) fn commanded(&mut self, record: &Record, command: &SaCommand, now: UnixMillis) {
        let soon = now + DELETE_TIMEOUT;
        let has = |spi| record.children().iter().any(|c| c.spi_in == spi);
        let (at, noted) = match *command {
            _ if record.phase.established().is_none() => return,
            SaCommand::Delete => (soon, self.ike.entry(record.id).or_insert(soon)),
            SaCommand::End(end) => (end.at, self.ike.entry(record.id).or_insert(end.at)),
            SaCommand::DeleteChild(spi) if has(spi) => {
                (soon, self.children.entry(spi).or_insert(soon))
            }
            _ => return,
        };
        *noted = at.min(*noted);
    }

    /// Notes an IKE SA that a step of another has created.
    pub(super) fn created(&mut self, by: SaId, new: &Record) {
        if let (Some(&at), Some(_)) = (self.ike.get(&by), new.phase.established()) {
            self.ike.insert(new.id, at);
        }
    }

    /// Checks that no Child SA outlives a command or its `life_time`.
    ///
    /// # Panics
    /// If one does.
    pub(super) fn check(&self, record: &Record, policy: &Policy, now: UnixMillis) {
        let connection = policy.connection(&record.connection);
        for child in record.children() {
            let config = connection.and_then(|c| c.child(&child.name));
            let expiry = config
                .filter(|c| c.is_life_time_strict)
                .map(|c| child.created + c.life_time + DELETE_TIMEOUT);
            let commanded = [self.ike.get(&record.id), self.children.get(&child.spi_in)];
            let mut ends = commanded.into_iter().flatten().copied().chain(expiry);
            assert!(ends.all(|at| now < at), "an SA has outlived its deadline");
        }
    }
}

/// Identifies a key and an IV used with it.
type KeyAndIv = (u64, u64, bool, [u8; 8]);
/// Identifies a message: SPIs, sender, response flag, exchange, Message ID and fragment number.
type SentMessageId = (u64, u64, bool, bool, u8, u32, u16);

/// History of all sent messages.
#[derive(Clone, Default)]
pub(super) struct Log {
    sealed: Seen<KeyAndIv>,
    said: Seen<SentMessageId>,
    /// All messages, by receiver.
    genuine: BTreeSet<(bool, Vec<u8>)>,
}

impl Log {
    /// Records a message sent by an end.
    ///
    /// # Panics
    /// If it does not parse, reuses an IV for different bytes, or differs from an earlier
    /// transmission of the same message.
    pub(super) fn sent(&mut self, to_b: bool, bytes: &[u8]) {
        let message = Message::parse(bytes).expect("we send what parses");
        let h: Header = message.header;
        if let Some(protected) = &message.protected {
            let iv = *protected.body.first_chunk().expect("an IV");
            let key = (h.initiator_spi, h.responder_spi, h.from_initiator, iv);
            let sight = self.sealed.see(key, bytes);
            assert!(sight != Comparison::Other, "an IV was used twice");
            // A successor may resend empty messages and responses to a return routability check
            // with a different IV.
            if h.exchange != ExchangeType::INFORMATIONAL {
                let fragment = protected.fragment.map_or(0, |(number, _)| number);
                let key = (
                    h.initiator_spi,
                    h.responder_spi,
                    h.from_initiator,
                    h.is_response,
                    h.exchange.0,
                    h.message_id,
                    fragment,
                );
                let sight = self.said.see(key, bytes);
                assert!(
                    sight != Comparison::Other,
                    "the same message in other words"
                );
            }
        }
        self.genuine.insert((to_b, bytes.to_vec()));
    }

    /// Whether an end with the keys has sent these bytes to this end.
    pub(super) fn is_genuine(&self, to_b: bool, bytes: &[u8]) -> bool {
        self.genuine.contains(&(to_b, bytes.to_vec()))
    }

    /// Marks arbitrary bytes as sent by a peer that has the keys.
    pub(super) fn vouch(&mut self, to_b: bool, bytes: &[u8]) {
        self.genuine.insert((to_b, bytes.to_vec()));
    }
}

/// Checks that IKE SAs established at both ends have the same Child SAs with the same keys.
///
/// # Panics
/// If they differ.
pub(super) fn ends_agree<'a>(
    ours: impl Iterator<Item = &'a Record>,
    theirs: impl Iterator<Item = &'a Record> + Clone,
) {
    for a in ours {
        let is_same = |b: &&Record| (a.id.0, a.remote_spi) == (b.remote_spi, b.id.0);
        let Some(b) = theirs.clone().find(is_same) else {
            continue;
        };
        let (Phase::Established(x), Phase::Established(y)) = (&a.phase, &b.phase) else {
            continue;
        };
        if x.replaced_by.is_some() || y.replaced_by.is_some() {
            continue;
        }
        let of_a: BTreeSet<_> = x.children.iter().map(|c| (c.spi_in, c.spi_out)).collect();
        let of_b: BTreeSet<_> = y.children.iter().map(|c| (c.spi_out, c.spi_in)).collect();
        assert_eq!(of_a, of_b, "the ends have other Child SAs");
        for child in &x.children {
            let other = y.children.iter().find(|c| c.spi_out == child.spi_in);
            let other = other.expect("just compared");
            assert!(
                child.key_in == other.key_out && child.key_out == other.key_in,
                "other keys"
            );
            assert_eq!(
                (&child.local_ts, &child.remote_ts),
                (&other.remote_ts, &other.local_ts)
            );
        }
    }
}
