//! IKE fragmentation (RFC 7383): messages too long for one datagram are split into individually
//! protected fragments.
//!
//! All sent fragments are stored in the record, so retransmissions are identical. Reassembly state
//! is not: a message counts only when complete, and the peer retransmits unanswered ones to a
//! successor.

use super::{
    Failure,
    context::{StepContext, header},
    sparse::free_if_empty,
};
use crate::{
    crypto::{self, IkeOpenError},
    policy::{FRAGMENT_SIZE, Fragmentation},
    record::{AnyPhase, Datagrams, Role},
    wire::{self, ExchangeType, Message, ParseError, Payload, PayloadType, Protected},
};
use evergate_model::UnixMillis;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};
use zeroize::Zeroizing;

evergate_catalog::limits! {
    /// Fragments of an IKE message. Fits the longest message at the smallest fragment size that
    /// peers use.
    const MAX_FRAGMENTS: u16 = 128;

    /// Bytes of IKE fragments in reassembly per SA. Enough for five certificates and two signatures
    /// of ML-DSA-87, and bounds the memory that an unauthenticated peer can tie up.
    const MAX_REASSEMBLED: usize = 48 << 10;

    /// IKE messages in reassembly per SA. A full window in each direction.
    const MAX_PARTIAL: usize = 16;
}

/// Length of a UDP header, and of the non-ESP marker (RFC 3948 §2.2).
const UDP_AND_MARKER: usize = 8 + 4;

/// The size up to which, by default, an additional key exchange goes unfragmented over IPv4. With
/// ML-KEM-768 it has 1281 to 1328 bytes, and would need a second datagram in every handshake.
const WHOLE_KEY_EXCHANGE: usize = 1330;

/// Identifies the message that a fragment belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MessageKey {
    is_response: bool,
    message_id: u32,
    exchange: ExchangeType,
}

impl MessageKey {
    fn of(message: &Message<'_>) -> Self {
        Self {
            is_response: message.header.is_response,
            message_id: message.header.message_id,
            exchange: message.header.exchange,
        }
    }
}

/// A partially reassembled message.
#[derive(Debug)]
struct PartialMessage {
    total: u16,
    first: PayloadType,
    parts: BTreeMap<u16, Zeroizing<Vec<u8>>>,
    expires_at: UnixMillis,
}

impl PartialMessage {
    fn len(&self) -> usize {
        self.parts.values().map(|p| p.len()).sum()
    }
}

/// A complete message's first payload type and encoded payloads.
pub(super) type DecryptedPayloads = (PayloadType, Zeroizing<Vec<u8>>);

/// An SA's reassembly buffer. Holds only authenticated fragments.
#[derive(Debug, Default)]
pub(super) struct Reassembly(BTreeMap<MessageKey, PartialMessage>);

impl Reassembly {
    /// Whether a fragment is needed: not a duplicate, and not from a set superseded by smaller
    /// fragments (RFC 7383 §2.6).
    fn misses(&self, name: MessageKey, number: u16, total: u16) -> bool {
        total <= MAX_FRAGMENTS
            && self.0.get(&name).is_none_or(|p| {
                total > p.total || (total == p.total && !p.parts.contains_key(&number))
            })
    }

    /// Adds a missing fragment and returns the message if it is now complete.
    fn add(
        &mut self,
        name: MessageKey,
        (number, total): (u16, u16),
        first: PayloadType,
        content: Zeroizing<Vec<u8>>,
        expires_at: UnixMillis,
    ) -> Result<Option<DecryptedPayloads>, Failure> {
        // A higher fragment count means a retry with smaller fragments, so discard the earlier
        // ones.
        self.0.retain(|n, p| *n != name || p.total >= total);
        let held: usize = self.0.values().map(PartialMessage::len).sum();
        if held + content.len() > MAX_REASSEMBLED {
            self.0.remove(&name);
            return Err(Failure::Invalid("the reassembled message is too long"));
        }
        if self.0.len() >= MAX_PARTIAL && !self.0.contains_key(&name) {
            return Err(Failure::Invalid(
                "too many fragmented messages are incomplete",
            ));
        }
        let partial = self.0.entry(name).or_insert_with(|| PartialMessage {
            total,
            first: PayloadType::NONE,
            parts: BTreeMap::new(),
            expires_at,
        });
        if number == 1 {
            partial.first = first;
        }
        partial.parts.insert(number, content);
        if partial.parts.len() < usize::from(total) {
            return Ok(None);
        }
        let whole = self.0.remove(&name).map(|p| {
            let mut content = Zeroizing::new(Vec::with_capacity(p.len()));
            p.parts.values().for_each(|part| content.extend(&**part));
            (p.first, content)
        });
        Ok(whole)
    }

    /// The earliest expiry time of an incomplete message.
    pub(super) fn expires_at(&self) -> Option<UnixMillis> {
        self.0.values().map(|p| p.expires_at).min()
    }

    /// Drops expired incomplete messages.
    pub(super) fn expire(&mut self, now: UnixMillis) {
        self.0.retain(|_, p| p.expires_at > now);
    }

    /// Frees the buffer if it is empty.
    pub(super) fn shrink(&mut self) {
        free_if_empty(&mut self.0);
    }
}

impl<P: AnyPhase> StepContext<'_, '_, P> {
    /// Opens the protected part of a message. Unverifiable messages are reported and ignored. A
    /// fragmented message is returned when its last fragment arrives.
    pub(super) fn open(
        &mut self,
        message: &Message<'_>,
    ) -> Option<Result<Vec<Payload>, ParseError>> {
        let (first, content) = self.open_whole(message)?;
        Some(crypto::parse_content(first, &content))
    }

    /// Opens a message without parsing its payloads.
    pub(super) fn open_whole(&mut self, message: &Message<'_>) -> Option<DecryptedPayloads> {
        let Some(protected) = &message.protected else {
            self.ignore(Failure::Invalid("the message is not protected"));
            return None;
        };
        match protected.fragment {
            None => Some((protected.first, self.open_content(protected)?)),
            Some(place) => self.open_fragment(message, protected, place),
        }
    }

    fn open_fragment(
        &mut self,
        message: &Message<'_>,
        protected: &Protected<'_>,
        (number, total): (u16, u16),
    ) -> Option<DecryptedPayloads> {
        if !self.record.fragmentation {
            self.ignore(Failure::Invalid("fragmentation was not negotiated"));
            return None;
        }
        let name = MessageKey::of(message);
        if !self.runtime.reassembly.misses(name, number, total) {
            self.ignore(Failure::Invalid("an unusable fragment"));
            return None;
        }
        let content = self.open_content(protected)?;
        // A peer silent for this long has abandoned the exchange (RFC 7383 §2.6).
        let patience = self.env.policy.retransmit.total();
        let added = self.runtime.reassembly.add(
            name,
            (number, total),
            protected.first,
            content,
            self.env.now + patience,
        );
        match added {
            Ok(whole) => whole,
            Err(failure) => {
                self.ignore(failure);
                None
            }
        }
    }

    /// Whether the message, or this fragment of it, was sealed by the peer. Keeps nothing.
    pub(super) fn is_authentic(&mut self, protected: &Protected<'_>) -> bool {
        self.open_content(protected).is_some()
    }

    fn open_content(&mut self, protected: &Protected<'_>) -> Option<Zeroizing<Vec<u8>>> {
        let (suite, keys) = self.protection()?;
        match crypto::open_content(suite.cipher(), self.opening_key(keys), protected) {
            Ok(content) => Some(content),
            Err(IkeOpenError::Integrity) => {
                self.ignore(Failure::Integrity);
                None
            }
            Err(IkeOpenError::Content(error)) => {
                self.ignore(Failure::Malformed(error));
                None
            }
        }
    }

    /// Seals a message, fragmenting it as needed. Returns `None` if there are no keys or no IVs
    /// left, in which case nothing may be sent.
    pub(super) fn seal(
        &mut self,
        exchange: ExchangeType,
        is_response: bool,
        message_id: u32,
        payloads: &[Payload],
    ) -> Option<Datagrams> {
        let whole = self.seal_whole(exchange, is_response, message_id, payloads)?;
        let Some(room) = self.room(exchange, is_response, whole.len()) else {
            return Some(vec![whole]);
        };
        let (first, content) = wire::emit_chain(payloads);
        let content = Zeroizing::new(content);
        let header = header(&self.record, exchange, is_response, message_id);
        let (suite, keys) = self.protection()?;
        let cipher = suite.cipher();
        let key = match self.record.role {
            Role::Initiator => &keys.ei,
            Role::Responder => &keys.er,
        };
        let parts: Vec<&[u8]> = content
            .chunks(crypto::fragment_capacity(cipher, room).max(1))
            .collect();
        // The fragment count overflows its field, so send the message unfragmented.
        let Ok(total) = u16::try_from(parts.len()) else {
            return Some(vec![whole]);
        };
        (1..=total)
            .zip(parts)
            .map(|(number, part)| {
                let iv = self.env.ivs.next()?;
                let place = (number, total);
                Some(crypto::seal_fragment(
                    cipher, key, iv, &header, first, place, part,
                ))
            })
            .collect()
    }

    /// The maximum length of the fragments of a message of `len` bytes; `None` if it is sent whole.
    fn room(&self, exchange: ExchangeType, is_response: bool, len: usize) -> Option<usize> {
        let connection = self.env.policy.connection(&self.record.connection)?;
        if !self.record.fragmentation || connection.fragmentation != Fragmentation::Yes {
            return None;
        }
        // A response uses its request's transport. TCP does its own segmentation (RFC 9329 §7.5).
        let transport = if is_response {
            self.transport
        } else {
            self.record.path.transport
        };
        if transport.is_tcp() {
            return None;
        }
        let ip = match self.record.path.remote.ip() {
            IpAddr::V4(_) => 20,
            IpAddr::V6(_) => 40,
        };
        let is_key_exchange = matches!(
            exchange,
            ExchangeType::IKE_INTERMEDIATE | ExchangeType::IKE_FOLLOWUP_KE
        );
        let size = usize::from(match connection.fragment_size {
            0 => FRAGMENT_SIZE,
            size => size,
        });
        let whole = match (connection.fragment_size, self.record.path.remote) {
            (0, SocketAddr::V4(_)) if is_key_exchange => WHOLE_KEY_EXCHANGE,
            _ => size,
        };
        let headers = ip + UDP_AND_MARKER;
        (len + headers > whole).then(|| size.saturating_sub(headers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: MessageKey = MessageKey {
        is_response: false,
        message_id: 1,
        exchange: ExchangeType::IKE_AUTH,
    };

    fn add(
        r: &mut Reassembly,
        name: MessageKey,
        place: (u16, u16),
        len: usize,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let content = Zeroizing::new(vec![u8::try_from(place.0).unwrap(); len]);
        let whole = r.add(name, place, PayloadType::ID_I, content, UnixMillis(10))?;
        Ok(whole.map(|(_, content)| content.to_vec()))
    }

    #[test]
    fn a_set_of_more_fragments_replaces_one_of_fewer() {
        let mut r = Reassembly::default();
        assert_eq!(add(&mut r, NAME, (1, 2), 1), Ok(None));
        assert!(!r.misses(NAME, 1, 2) && r.misses(NAME, 2, 2) && r.misses(NAME, 1, 3));
        assert_eq!(add(&mut r, NAME, (3, 3), 1), Ok(None));
        assert!(!r.misses(NAME, 2, 2), "the former set is void");
        assert_eq!(add(&mut r, NAME, (2, 3), 1), Ok(None));
        assert_eq!(add(&mut r, NAME, (1, 3), 1), Ok(Some(vec![1, 2, 3])));
        assert_eq!(r.expires_at(), None);
    }

    #[test]
    fn fragments_bytes_and_messages_are_bounded() {
        let mut r = Reassembly::default();
        assert!(r.misses(NAME, 1, MAX_FRAGMENTS) && !r.misses(NAME, 1, MAX_FRAGMENTS + 1));
        let of = |message_id| MessageKey { message_id, ..NAME };
        for id in 0..16 {
            assert_eq!(add(&mut r, of(id), (1, 9), MAX_REASSEMBLED / 16), Ok(None));
        }
        assert!(add(&mut r, of(17), (1, 9), 0).is_err(), "too many messages");
        assert!(add(&mut r, of(0), (2, 9), 1).is_err(), "too many bytes");
        // The oversized message was dropped, which frees its space.
        assert_eq!(add(&mut r, of(17), (1, 9), 1), Ok(None));
        r.expire(UnixMillis(10));
        assert_eq!(r.expires_at(), None);
    }
}
