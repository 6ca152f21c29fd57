//! Unprotected answers to packets that belong to no SA (RFC 7296 §1.5, §2.21.4, RFC 6290 §4.5).
//! The caller must rate-limit them.

use super::{
    context::{find_notify, notify},
    qcd,
};
use crate::wire::{self, ExchangeType, Header, Message, NotifyType, Payload};
use evergate_model::{SaId, Secret};
use std::net::IpAddr;

/// Longest message that is examined for INVALID_SPI; enough for one with four QCD tokens.
const MAX_HINT: usize = 600;

/// A protected request for an unknown IKE SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StrayRequest(Header);

impl StrayRequest {
    /// Recognises a request that may be answered.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let message = Message::parse(bytes).ok()?;
        let request = Self(message.header);
        let has_spis = !request.spis().contains(&SaId(0));
        (has_spis && !message.header.is_response && message.protected.is_some()).then_some(request)
    }

    /// The request's SPIs, beginning with the one that it claims to be ours.
    pub fn spis(&self) -> [SaId; 2] {
        let initiator = SaId(self.0.initiator_spi);
        let responder = SaId(self.0.responder_spi);
        match self.0.from_initiator {
            true => [responder, initiator],
            false => [initiator, responder],
        }
    }

    /// INVALID_IKE_SPI from the address `local`, with one QCD token for each secret. Anyone who
    /// reads the token can close the SA, so the caller must know that no member has the SA
    /// (RFC 6290 §9.2).
    pub fn answer(&self, local: IpAddr, secrets: &[Secret]) -> Vec<u8> {
        let [ours, theirs] = self.spis();
        let mut payloads = vec![notify(NotifyType::INVALID_IKE_SPI, Vec::new())];
        payloads.extend(secrets.iter().map(|s| qcd::token(s, local, ours, theirs.0)));
        response(self.0, &payloads)
    }
}

/// Answers a request of a later major version (RFC 7296 §2.5), or the first message of IKEv1.
pub fn answer_other_version(bytes: &[u8]) -> Option<Vec<u8>> {
    let (major, header) = Header::parse_any_version(bytes).ok()?;
    if major == 1 {
        // The source may be forged, so the answer is never longer than the request.
        return refuse_ikev1(&header).filter(|answer| answer.len() <= bytes.len());
    }
    (major > 2 && !header.is_response).then(|| {
        response(
            header,
            &[notify(NotifyType::INVALID_MAJOR_VERSION, Vec::new())],
        )
    })
}

/// INVALID-MAJOR-VERSION in an Informational exchange of ISAKMP (RFC 2408 §3.14, §4.8, §5.2): a
/// peer that has only IKEv1 cannot read a message of IKEv2. No notification is answered, so two
/// gateways cannot keep each other busy.
fn refuse_ikev1(request: &Header) -> Option<Vec<u8>> {
    const MAIN_MODE: u8 = 2;
    const AGGRESSIVE_MODE: u8 = 4;
    const INFORMATIONAL: u8 = 5;
    const NOTIFICATION: u8 = 11;
    const VERSION: u8 = 0x10;
    let is_phase_1 = [MAIN_MODE, AGGRESSIVE_MODE].contains(&request.exchange.0);
    if !is_phase_1 || request.responder_spi != 0 || request.message_id != 0 {
        return None;
    }
    let mut answer = request.initiator_spi.to_be_bytes().to_vec();
    answer.extend([0; 8]); // no responder's cookie: there is no SA
    answer.extend([NOTIFICATION, VERSION, INFORMATIONAL, 0]);
    answer.extend([0; 4]); // Message ID
    answer.extend(40_u32.to_be_bytes());
    answer.extend([0, 0, 0, 12]); // the last payload, and its length
    answer.extend([0, 0, 0, 1]); // the IPsec DOI
    answer.extend([1, 0]); // about ISAKMP, without an SPI
    answer.extend(NotifyType::INVALID_MAJOR_VERSION.0.to_be_bytes());
    Some(answer)
}

/// The message that reports an ESP packet with an unknown SPI.
pub fn invalid_spi(spi: u32) -> Vec<u8> {
    let header = Header {
        initiator_spi: 0,
        responder_spi: 0,
        minor_version: 0,
        exchange: ExchangeType::INFORMATIONAL,
        from_initiator: true,
        is_response: false,
        higher_version: false,
        message_id: 0,
    };
    wire::emit(
        &header,
        &[notify(NotifyType::INVALID_SPI, spi.to_be_bytes().to_vec())],
    )
}

/// The ESP SPI that an unprotected INVALID_SPI reports. Its IKE SPIs mean nothing.
pub fn reported_spi(bytes: &[u8]) -> Option<u32> {
    if bytes.len() > MAX_HINT {
        return None;
    }
    let message = Message::parse(bytes)
        .ok()
        .filter(|m| m.protected.is_none())?;
    let notify = find_notify(&message.payloads, NotifyType::INVALID_SPI)?;
    notify.data[..].try_into().ok().map(u32::from_be_bytes)
}

fn response(request: Header, payloads: &[Payload]) -> Vec<u8> {
    let header = Header {
        from_initiator: !request.from_initiator,
        is_response: true,
        minor_version: 0,
        higher_version: false,
        ..request
    };
    wire::emit(&header, payloads)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_message_of_ikev1_is_answered_and_never_at_greater_length() {
        let mut first = [0; 80];
        (first[0], first[16], first[17], first[18]) = (7, 1, 0x10, 2);
        let answer = answer_other_version(&first).unwrap();
        assert_eq!(answer[..16], first[..16]);
        assert_eq!(usize::from(answer[27]), answer.len());
        assert_eq!(answer_other_version(&answer), None);
        assert_eq!(answer_other_version(&first[..39]), None);
        // Aggressive Mode; Quick Mode; a later message of Main Mode.
        for (at, byte, is_answered) in [(18, 4, true), (18, 32, false), (8, 1, false)] {
            let mut other = first;
            other[at] = byte;
            assert_eq!(answer_other_version(&other).is_some(), is_answered);
        }
    }
}
