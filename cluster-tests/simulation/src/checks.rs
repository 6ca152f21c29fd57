//! Safety checks: one for each architectural invariant that is observable from outside a process.

use crate::{
    answers::Requests,
    conductor::{self, Pid},
    network::HostId,
    packet::Esp,
    trace,
};
use evergate_ike::{
    crypto,
    record::{AnyPhase, Datagrams, Record},
    wire::{ExchangeType, Header, Message, NotifyType, Payload},
};
use evergate_model::SaId;
use evergate_observer::seen::{Comparison, Seen};
use evergate_state::State;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    ops::Range,
};

/// Length of an encrypted message without payloads under AES-GCM with a whole ICV: header, payload
/// header, IV, length of the padding, ICV.
const EMPTY: usize = 28 + 4 + 8 + 1 + 16;

/// Payload types (RFC 7296 §3.2, RFC 7383 §2.5).
const ENCRYPTED: u8 = 46;
const FRAGMENT: u8 = 53;

/// Reports a violated invariant and ends the simulation.
pub(crate) fn violated(invariant: &str, what: &str) -> ! {
    trace::fatal(&format!("violated: {invariant}: {what}"))
}

/// One direction of one IKE SA, and an IV.
type IkeIv = (u64, u64, bool, [u8; 8]);

/// Identifies an IKE message: SPIs, Initiator flag, Response flag, Message ID and exchange.
type MessageName = (u64, u64, bool, bool, u32, u8);

/// The observations that the checks have made so far.
#[derive(Default)]
pub(crate) struct Checks {
    ike_ivs: Seen<IkeIv>,
    esp_ivs: Seen<(u64, u64)>,
    reserved: HashMap<u64, Vec<(Range<u64>, HostId)>>,
    messages: HashMap<MessageName, Vec<u8>>,
    first_answers: HashMap<(IpAddr, u64), HashSet<u64>>,
    /// Responses that were seen to be committed.
    committed: HashSet<u64>,
    /// Responses that were allowed without a commit: in holdover, or to an overdue request.
    excepted: HashSet<u64>,
    pub(crate) requests: Requests,
    /// Numbers of IKE messages and ESP packets checked.
    pub(crate) ike: u64,
    pub(crate) esp: u64,
}

fn digest(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |digest, byte| {
        (digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Returns the offset of a message's IV, or `None` if it is not encrypted.
fn iv_at(message: &[u8]) -> Option<usize> {
    match *message.get(16)? {
        ENCRYPTED => Some(32),
        FRAGMENT => Some(36),
        _ => None,
    }
}

/// Whether a message's type and length show that its exchange changes no state.
fn is_harmless(header: &Header, message: &[u8]) -> bool {
    header.exchange == ExchangeType::INFORMATIONAL && message.len() <= EMPTY
}

/// Whether this is an RFC 6311 synchronisation exchange, which reuses Message ID 0.
fn is_sync(header: &Header) -> bool {
    header.exchange == ExchangeType::INFORMATIONAL && header.message_id == 0
}

fn has(datagrams: &Datagrams, message: &[u8]) -> bool {
    datagrams.iter().any(|d| d == message)
}

impl Checks {
    /// Checks invariants 1 and 5 for an outgoing IKE message.
    pub(crate) fn ike(&mut self, message: &[u8], remote: IpAddr) {
        self.ike += 1;
        let Ok(header) = Header::parse(message) else {
            violated("well-formed messages", "no IKE header");
        };
        self.requests.see(&header);
        let i = header.initiator_spi;
        let r = header.responder_spi;
        if let Some(at) = iv_at(message) {
            let iv: [u8; 8] = message[at..at + 8].try_into().unwrap_or_default();
            let name = (i, r, header.from_initiator, iv);
            if self.ike_ivs.see(name, message) == Comparison::Other {
                violated("1, no IV twice", &format!("IKE SA {i:016x}, IV {iv:02x?}"));
            }
        }
        let stateless = header.exchange == ExchangeType::IKE_SA_INIT && r == 0;
        if is_harmless(&header, message)
            || is_sync(&header)
            || stateless
            || iv_at(message).is_none()
        {
            return self.first_answer(&header, message, remote);
        }
        let exchange = header.exchange.0;
        let name = (
            i,
            r,
            header.from_initiator,
            header.is_response,
            header.message_id,
            exchange,
        );
        if self.excepted.contains(&digest(message)) {
            return;
        }
        // Fragments of one message differ.
        if message[16] == FRAGMENT {
            return;
        }
        let before = self
            .messages
            .entry(name)
            .or_insert_with(|| message.to_vec());
        if before != message {
            let kind = if header.is_response {
                "response to"
            } else {
                "request"
            };
            violated(
                "5, the same answer from anyone",
                &format!(
                    "{kind} {} of IKE SA {i:016x}: {header:?}",
                    header.message_id
                ),
            );
        }
    }

    /// Checks that a retransmitted IKE_SA_INIT request gets the same response while its SA exists.
    fn first_answer(&mut self, header: &Header, message: &[u8], remote: IpAddr) {
        let answers = header.exchange == ExchangeType::IKE_SA_INIT && header.is_response;
        if answers && header.responder_spi != 0 {
            let digests = self.first_answers.entry((remote, header.responder_spi));
            let digests = digests.or_default();
            digests.insert(digest(message));
            if digests.len() > 1 {
                violated(
                    "5, the same answer from anyone",
                    &format!("two answers to the first message of {remote}"),
                );
            }
        }
    }

    /// Checks invariant 1 for an outgoing ESP packet.
    pub(crate) fn esp(&mut self, packet: &Esp, host: HostId) {
        self.esp += 1;
        let name = (packet.key, packet.sequence);
        if self.esp_ivs.see(name, &packet.id.to_be_bytes()) != Comparison::First {
            violated(
                "1, no IV twice",
                &format!(
                    "SPI {:08x}, sequence number {}",
                    packet.spi, packet.sequence
                ),
            );
        }
        let reserved = self.reserved.get(&packet.key);
        let within = reserved.is_some_and(|all| {
            all.iter()
                .any(|(range, by)| *by == host && range.contains(&packet.sequence))
        });
        if !within {
            violated(
                "1, only reserved sequence numbers",
                &format!(
                    "SPI {:08x}, sequence number {}",
                    packet.spi, packet.sequence
                ),
            );
        }
    }

    /// Invariant 1: a reservation given to a data plane overlaps no earlier one.
    pub(crate) fn reserved(&mut self, host: HostId, key: u64, range: &Range<u64>) {
        if range.is_empty() {
            return;
        }
        let all = self.reserved.entry(key).or_default();
        let meets = |(r, _): &&(Range<u64>, HostId)| r.start < range.end && range.start < r.end;
        if let Some((other, by)) = all.iter().find(meets) {
            violated(
                "1, disjoint reservations",
                &format!("{range:?} of host {host} meets {other:?} of host {by}"),
            );
        }
        all.push((range.clone(), host));
    }

    /// Whether any host has ever had sequence numbers for this key.
    pub(crate) fn has_reservation(&self, key: u64) -> bool {
        self.reserved.contains_key(&key)
    }

    /// Invariant 8: a process does not even try to send without a lease. The exception is a thread
    /// that checked the gate before a pause and sends on resuming; the dead-man switch covers that
    /// case.
    pub(crate) fn silenced(&self, process: Pid, from: IpAddr) {
        const LATE: u64 = 5 * conductor::MILLI;
        if conductor::since_pause(process).is_none_or(|since| since > LATE) {
            let what = format!("process {process} sends from {from}, and has no lease");
            violated("8, fail closed", &what);
        }
    }

    /// Whether a response was previously seen committed. It may be retransmitted after the record
    /// has dropped it, because the peer already has it.
    pub(crate) fn was_committed(&self, message: &[u8]) -> bool {
        self.committed.contains(&digest(message))
    }

    /// Records a response as committed.
    pub(crate) fn is_committed(&mut self, message: &[u8]) {
        if Header::parse(message).is_ok_and(|h| h.is_response) {
            self.committed.insert(digest(message));
        }
    }

    /// Excepts a response and its retransmissions from invariants 3 and 5.
    pub(crate) fn except(&mut self, message: &[u8]) {
        self.excepted.insert(digest(message));
        self.is_committed(message);
    }
}

/// The SA of a message at its sender.
pub(crate) fn sender_of(header: &Header) -> SaId {
    SaId(if header.from_initiator {
        header.initiator_spi
    } else {
        header.responder_spi
    })
}

/// Decrypts a message with its sender's record.
pub(crate) fn open(record: &Record, message: &Message<'_>) -> Option<Vec<Payload>> {
    let e = record.phase.established()?;
    let key = if message.header.from_initiator {
        &e.keys.ei
    } else {
        &e.keys.er
    };
    crypto::open(e.suite.cipher(), key, message.protected.as_ref()?).ok()
}

/// Whether a message is a response that may be sent without a commit: a TEMPORARY_FAILURE, or
/// the answer to a liveness check that tests the path.
pub(crate) fn changes_nothing(state: &State, bytes: &[u8]) -> bool {
    let response = Message::parse(bytes).ok().filter(|m| m.header.is_response);
    let payloads = response.and_then(|m| open(state.sa(sender_of(&m.header))?, &m));
    let allowed = [
        NotifyType::TEMPORARY_FAILURE,
        NotifyType::NAT_DETECTION_SOURCE_IP,
        NotifyType::NAT_DETECTION_DESTINATION_IP,
        NotifyType::COOKIE2,
    ];
    let is_allowed = |p: &Payload| matches!(p, Payload::Notify(n) if allowed.contains(&n.kind));
    payloads.is_some_and(|all| all.iter().all(is_allowed))
}

/// Invariants 3 and 4: an outgoing message is already committed in its sender's state.
pub(crate) fn committed(state: &State, message: &[u8], process: Pid) {
    let Ok(header) = Header::parse(message) else {
        return;
    };
    if is_harmless(&header, message) {
        return;
    }
    let record: Option<&Record> = state.sa(sender_of(&header)).map(|r| &**r);
    let Some(record) = record else {
        // Without an SA, only stateless responses are allowed: cookies and refusals.
        let refusal = iv_at(message).is_none() && header.is_response;
        if !refusal {
            let what = format!("process {process} sends {header:?}, but no SA is committed");
            violated("3, commit before reply", &what);
        }
        return;
    };
    if is_sync(&header) {
        return;
    }
    if header.is_response {
        let response = record.inbound.response(header.message_id);
        if !response.is_some_and(|r| has(r, message)) {
            let what =
                format!("process {process} sends {header:?}, which is not what is committed");
            violated("3, commit before reply", &what);
        }
    } else {
        let pending = record.outbound.get(header.message_id);
        if !pending.is_some_and(|p| has(&p.datagrams, message)) {
            let what =
                format!("process {process} sends {header:?}, which is not what is committed");
            violated("4, write ahead", &what);
        }
    }
}

/// Invariant 6: no virtual address belongs to SAs of two peers.
pub(crate) fn addresses(state: &State) {
    let mut owners: BTreeMap<IpAddr, String> = BTreeMap::new();
    for record in state.sas() {
        let evergate_ike::record::Phase::Established(established) = &record.phase else {
            continue;
        };
        for address in &established.peer_vips {
            let who = established.remote_id.to_string();
            let owner = owners.entry(*address).or_insert_with(|| who.clone());
            if *owner != who {
                violated(
                    "6, no inner address twice",
                    &format!("{address}: {owner}, {who}"),
                );
            }
        }
    }
}

/// Invariant 9: no peer receives traffic meant for another peer or for a virtual gateway.
pub(crate) fn entitlement(state: &State) {
    let gateways = &state.policy().gateways;
    for record in state.sas() {
        let Some((_, peer)) = record.identities() else {
            continue;
        };
        let selectors = record.children().iter().flat_map(|c| &c.remote_ts);
        for address in selectors.filter(|ts| ts.start == ts.end).map(|ts| ts.start) {
            let lease = state.lease_of(address);
            let of_another = lease.is_some_and(|l| l.identity() != peer);
            let of_gateway = gateways
                .iter()
                .any(|g| g.outer.iter().any(|n| n.addr() == address));
            if of_another || of_gateway {
                violated(
                    "9, a peer receives only what is for it",
                    &format!("{peer} is sent what is for {address}"),
                );
            }
        }
    }
}
