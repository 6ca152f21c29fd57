//! Moves of established IKE SAs between gateways that share their outer addresses.
//!
//! The IV of an IKE message begins with the epoch of its gateway, and two gateways can have equal
//! epochs. A gateway that has ever received an SA therefore uses an *IV prefix* instead, a new one
//! in each epoch. Prefixes come from one counter for the cluster, and lie above every epoch from
//! which an SA may move. So no two services have the same IVs for one SA (invariant 1).

use crate::{
    command::{Outcome, Refusal},
    limits::MAX_EPOCH,
    sessions::Traffic,
    state::State,
};
use evergate_ike::record::Record;
use evergate_model::{GatewayId, SaId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The first IV prefix: the middle of the 24 bits.
const FIRST_IV_PREFIX: u32 = 1 << 23;

evergate_catalog::limits! {
    /// Unreserved sequence numbers that each Child SA needs for a move to another gateway. A move
    /// skips the rest of a reservation, and must leave half of 32 bits to traffic and takeovers.
    const MIN_UNRESERVED: u64 = 1 << 31;
}

/// The content of [`Command::MoveSas`](crate::Command::MoveSas).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaMove {
    /// The gateway that has the SAs, and its epoch.
    pub from: (GatewayId, u32),
    /// The sibling that gets the SAs, and its epoch.
    pub to: (GatewayId, u32),
    /// The IKE SAs.
    pub sas: BTreeMap<SaId, MovedSa>,
    /// Our inbound SPI of each Child SA that has received packets, and its final replay edge.
    pub edges: Vec<(u32, u64)>,
}

/// One IKE SA of an [`SaMove`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedSa {
    /// The revision that the SA's record must have.
    pub revision: u64,
    /// The traffic of the SA's accounting session so far, if it is metered.
    pub traffic: Option<Traffic>,
    /// How long the SA should stay at the new gateway (advisory).
    pub hold_down: Duration,
}

/// The latest move of an IKE SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastMove {
    /// The value of [`State::moves`] after the move.
    serial: u64,
    /// The time of the move.
    pub at: UnixMillis,
    /// How long the SA should stay from then on.
    pub hold_down: Duration,
}

/// The part of the state that records moves.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moves {
    count: u64,
    /// The SAs that have moved, for as long as they have a record.
    pub(crate) latest: BTreeMap<SaId, LastMove>,
    /// The IV prefix of the current epoch, for each gateway that has ever received an SA.
    iv_prefixes: BTreeMap<GatewayId, u32>,
    issued_prefixes: u32,
}

impl Moves {
    /// Gives a gateway's next epoch its own IV prefix, if the gateway needs one. Changes nothing if
    /// it fails.
    pub(crate) fn begin_epoch(&mut self, gateway: GatewayId) -> Result<(), Refusal> {
        match self.iv_prefixes.contains_key(&gateway) {
            true => self.issue_prefix(gateway),
            false => Ok(()),
        }
    }

    fn issue_prefix(&mut self, gateway: GatewayId) -> Result<(), Refusal> {
        let prefix = FIRST_IV_PREFIX.saturating_add(self.issued_prefixes);
        if prefix >= MAX_EPOCH {
            return Err(Refusal::Limit("IV prefixes"));
        }
        self.issued_prefixes += 1;
        self.iv_prefixes.insert(gateway, prefix);
        Ok(())
    }
}

impl State {
    /// The number of [`Command::MoveSas`](crate::Command::MoveSas) that were applied.
    pub fn moves(&self) -> u64 {
        self.body.moves.count
    }

    /// The latest move of an IKE SA, if it has moved. A rekey creates an SA that has not.
    pub fn last_move(&self, sa: SaId) -> Option<LastMove> {
        self.body.moves.latest.get(&sa).copied()
    }

    /// The records of the IKE SAs that have moved since [`State::moves`] had this value.
    pub fn moved_since(&self, moves: u64) -> impl Iterator<Item = &Arc<Record>> {
        let all = (moves < self.moves()).then_some(&self.body.moves.latest);
        let newer = all
            .into_iter()
            .flatten()
            .filter(move |(_, last)| last.serial > moves);
        newer.filter_map(|(id, _)| self.sa(*id))
    }

    /// The value that replaces a gateway's current epoch in the IVs of IKE messages, if any. The
    /// owner must use it before it serves an SA that has moved.
    pub fn iv_prefix(&self, gateway: GatewayId) -> Option<u32> {
        self.body.moves.iv_prefixes.get(&gateway).copied()
    }

    /// Whether a record is established, and its Child SAs have the sequence numbers for a move.
    pub fn can_move(&self, record: &Record) -> bool {
        let has_numbers = |spi| self.unreserved(spi).is_some_and(|n| n >= MIN_UNRESERVED);
        record.identities().is_some() && record.children().iter().all(|c| has_numbers(c.spi_in))
    }

    /// Applies [`Command::MoveSas`](crate::Command::MoveSas).
    pub(crate) fn move_sas(&mut self, movement: &SaMove) -> Result<Outcome, Refusal> {
        self.check_move(movement)?;
        if self.iv_prefix(movement.to.0).is_none() {
            self.body.moves.issue_prefix(movement.to.0)?;
        }
        self.record_replay_edges(movement.from.0, movement.from.1, &movement.edges)?;
        self.body.moves.count += 1;
        for (&id, moved) in &movement.sas {
            self.move_sa(id, moved, movement.to);
        }
        Ok(Outcome::Applied)
    }

    fn check_move(&self, movement: &SaMove) -> Result<(), Refusal> {
        let (from, epoch) = movement.from;
        let (to, to_epoch) = movement.to;
        self.check_epoch(from, epoch)?;
        // The refusal of `check_epoch` would tell the proposer that it has lost its own gateway.
        let is_served = self.check_epoch(to, to_epoch).is_ok();
        if !is_served || from == to || !self.policy().are_siblings(from, to) {
            return Err(Refusal::NoSibling(to));
        }
        if epoch >= FIRST_IV_PREFIX {
            return Err(Refusal::Limit("epochs of a gateway whose SAs move"));
        }
        for (&sa, moved) in &movement.sas {
            let record = self.sa(sa).filter(|r| r.gateway == from);
            let record = record.ok_or(Refusal::WrongGateway { sa, given: from })?;
            if record.revision != moved.revision || !self.can_move(record) {
                return Err(Refusal::CannotMove(sa));
            }
        }
        Ok(())
    }

    fn move_sa(&mut self, id: SaId, moved: &MovedSa, (gateway, epoch): (GatewayId, u32)) {
        let Some(before) = self.sa(id).cloned() else {
            return;
        };
        let after = Arc::new(Record {
            gateway,
            revision: before.revision.saturating_add(1),
            ..Record::clone(&before)
        });
        for child in after.children() {
            if let Some(reservation) = self.body.reservations.get_mut(&child.spi_in) {
                reservation.move_to(gateway, epoch);
            }
        }
        let last = LastMove {
            serial: self.moves(),
            at: self.clock(),
            hold_down: moved.hold_down,
        };
        self.body
            .sessions
            .move_to(&before, gateway, moved.traffic, last.at);
        self.body.moves.latest.insert(id, last);
        self.index.replace(Some(&before), &after);
        self.changes.note(id);
        self.assert_stored(&after, epoch);
        self.body.sas.insert(id, after);
    }
}
