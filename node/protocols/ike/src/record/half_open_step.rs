//! The change that one exchange makes to a half-open SA, and the bytes that such changes may take.
//!
//! Most of the record is the first messages, which the peer may have padded. Those messages are
//! written to the log only once.

use super::{AuthRounds, HalfOpen, InboundWindow, Intermediates, LoginStage, Path, Phase, Record};
use crate::crypto::IkeKeys;
use evergate_model::{GatewayId, SaId, UnixMillis};
use serde::{Deserialize, Serialize};

evergate_catalog::limits! {
    /// Bytes of the log for one login. This leaves room for ML-DSA chains in IKE and in TLS; one
    /// more exchange and the removal stay below 64 kB.
    const MAX_WRITTEN: usize = 56_000;

    /// Bytes of the log for one login, apart from our own messages, until the peer has
    /// authenticated in a round. An unauthenticated peer chooses these bytes; this allows about 30
    /// exchanges besides those that carry the server's certificates.
    const MAX_WRITTEN_FOR_PEER: usize = 10_000;

    /// EAP exchanges until the peer has authenticated in a round, unless our own certificates are
    /// post-quantum ones. The store writes about 2 kB for each, which stays below 64 kB; a client's
    /// chain of 9 kB fits.
    const MAX_EXCHANGES_FOR_PEER: u32 = 28;
}

/// Size in bytes of our own messages above which the stricter limit on exchanges no longer applies.
/// That size indicates post-quantum certificates, and the peer's certificates then need as many
/// fragments.
const LONG_CHAINS: usize = 16_000;

/// The minimum number of bytes charged for an exchange besides its response: the size of a relayed
/// exchange.
const LEAST_PER_EXCHANGE: usize = 240;

/// Length from which a response is assumed to be a fragment of our certificates, so that its
/// exchange is charged to us instead of the peer.
const LONG_RESPONSE: usize = 900;

/// Bytes that the log adds to a command: the entry, its sealing and its checksum.
const ENTRY_OVERHEAD: usize = 128;

/// The bytes that were written to the log for a half-open SA.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The total number of bytes.
    pub all: usize,
    /// The bytes of our responses, and of the exchanges that our certificates need.
    pub ours: usize,
}

/// The next revision of a half-open SA's record. A part that is `None` stays as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HalfOpenStep {
    /// The SA.
    pub sa: SaId,
    /// The half-open SA's gateway.
    pub gateway: GatewayId,
    /// The new revision.
    pub revision: u64,
    inbound: InboundWindow,
    expires_at: UnixMillis,
    written: Written,
    eap_exchanges: u32,
    path: Option<Path>,
    connection: Option<String>,
    keys: Option<IkeKeys>,
    intermediates: Option<Intermediates>,
    /// The stage of the login, if the rounds change in nothing else.
    stage: Option<LoginStage>,
    rounds: Option<AuthRounds>,
}

fn changed<T: Clone + PartialEq>(before: &T, after: &T) -> Option<T> {
    (before != after).then(|| after.clone())
}

fn update<T: Clone>(part: &mut T, new: Option<&T>) {
    if let Some(new) = new {
        part.clone_from(new);
    }
}

fn encoded_len(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).unwrap_or(MAX_WRITTEN)
}

impl HalfOpenStep {
    /// The step from one record to the next; `None` unless both are half-open and differ only in
    /// what a step holds.
    pub fn between(before: &Record, after: &Record) -> Option<Self> {
        let (Phase::HalfOpen(old), Phase::HalfOpen(new)) = (&before.phase, &after.phase) else {
            return None;
        };
        let had = &old.negotiated;
        let has = &new.negotiated;
        let stage = |half: &HalfOpen| half.rounds.login.as_ref().map(|login| login.stage.clone());
        let mut step = Self {
            sa: after.id,
            gateway: after.gateway,
            revision: after.revision,
            inbound: after.inbound.clone(),
            expires_at: new.expires_at,
            written: new.written,
            eap_exchanges: new.rounds.eap_exchanges,
            path: changed(&before.path, &after.path),
            connection: changed(&before.connection, &after.connection),
            keys: changed(&had.keys, &has.keys),
            intermediates: changed(&had.intermediates, &has.intermediates),
            stage: changed(&stage(old), &stage(new)).flatten(),
            rounds: None,
        };
        if step.apply(before).as_ref() == Some(after) {
            return Some(step);
        }
        (step.stage, step.rounds) = (None, Some(new.rounds.clone()));
        (step.apply(before).as_ref() == Some(after)).then_some(step)
    }

    /// The record after the step; `None` if the SA is not half-open. Revisions are not checked.
    pub fn apply(&self, before: &Record) -> Option<Record> {
        let mut record = before.clone();
        let Phase::HalfOpen(half) = &mut record.phase else {
            return None;
        };
        (record.revision, record.inbound) = (self.revision, self.inbound.clone());
        update(&mut record.path, self.path.as_ref());
        update(&mut record.connection, self.connection.as_ref());
        (half.expires_at, half.written) = (self.expires_at, self.written);
        let negotiated = &mut half.negotiated;
        update(&mut negotiated.keys, self.keys.as_ref());
        update(&mut negotiated.intermediates, self.intermediates.as_ref());
        update(&mut half.rounds, self.rounds.as_ref());
        half.rounds.eap_exchanges = self.eap_exchanges;
        if let Some(login) = &mut half.rounds.login {
            update(&mut login.stage, self.stage.as_ref());
        }
        Some(record)
    }
}

impl Record {
    /// Counts the commit of this record, if it is half-open and follows `before`. The first record
    /// is counted with the second.
    pub(crate) fn count_written(&mut self, before: &Self) {
        if !matches!(self.phase, Phase::HalfOpen(_)) {
            return;
        }
        let step = HalfOpenStep::between(before, self);
        let len = step.map_or_else(|| encoded_len(self), |step| encoded_len(&step));
        let mut ours = encoded_len(&self.inbound.answered);
        let mut all = (ENTRY_OVERHEAD + len).max(LEAST_PER_EXCHANGE + ours);
        if ours >= LONG_RESPONSE {
            ours += LEAST_PER_EXCHANGE;
        }
        if before.revision == 1 {
            all += ENTRY_OVERHEAD + encoded_len(before);
            // The first response is kept for retransmissions, and again for AUTH.
            ours += 2 * encoded_len(&before.inbound.answered);
        }
        if let Phase::HalfOpen(half) = &mut self.phase {
            half.written.all += all;
            half.written.ours += ours;
        }
    }
}

impl HalfOpen {
    /// Whether the login has used up its bytes. An authenticated user may still finish.
    pub(crate) fn has_written_enough(&self) -> bool {
        let Written { all, ours } = self.written;
        let stage = self.rounds.login.as_ref().map(|login| &login.stage);
        let is_proven = matches!(
            stage,
            Some(LoginStage::Local {
                proven: Some(_),
                ..
            })
        );
        let is_drawn_out =
            ours < LONG_CHAINS && self.rounds.eap_exchanges >= MAX_EXCHANGES_FOR_PEER;
        let has_chosen_enough = is_drawn_out || all.saturating_sub(ours) > MAX_WRITTEN_FOR_PEER;
        !is_proven && (all > MAX_WRITTEN || (self.rounds.done == 0 && has_chosen_enough))
    }
}
