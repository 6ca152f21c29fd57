//! Quick crash detection (RFC 6290), as token maker and token taker.
//!
//! Each end gives the other a token under the SA's protection. An end that has lost the SA computes
//! the token again and sends it in the clear ([`super::unknown_spi`]), which ends the SA at its
//! peer.

use super::{
    Failure,
    context::{EstablishedContext, StepContext},
};
use crate::{
    crypto::Prf,
    policy::CrashDetection,
    record::{CloseReason, Phase, QcdState, RequestKind},
    wire::{ExchangeType, Notify, NotifyType, Payload, Protocol},
};
use evergate_model::{SaId, Secret};
use std::{net::IpAddr, ops::RangeInclusive, time::Duration};
use subtle::ConstantTimeEq;

/// Valid lengths of a token (§5).
const TOKEN_LENS: RangeInclusive<usize> = 16..=128;

/// Length of our tokens: the shortest, because they also go to unverified addresses.
const TOKEN_LEN: usize = *TOKEN_LENS.start();

/// Maximum number of tokens checked in one message (§4.5).
const MAX_TOKENS: usize = 4;

evergate_catalog::limits! {
    /// Time between INVALID_SPI hints that an SA acts on. Anyone on the path can forge one.
    const HINT_INTERVAL: Duration = Duration::from_secs(2);
}

/// Our token for an IKE SA (§5.1). It covers our address, so that a copy of the cluster at another
/// address cannot be asked for it.
pub(super) fn token(secret: &Secret, local: IpAddr, id: SaId, remote_spi: u64) -> Payload {
    let address = match local {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    };
    let mac = Prf::HmacSha256.compute(
        secret.expose(),
        &[
            &address.octets(),
            &id.0.to_be_bytes(),
            &remote_spi.to_be_bytes(),
        ],
    );
    Payload::Notify(Notify {
        protocol: Protocol::IKE,
        spi: Vec::new(),
        kind: NotifyType::QCD_TOKEN,
        data: mac.expose()[..TOKEN_LEN].to_vec(),
    })
}

/// The well-formed tokens of a message.
fn tokens(payloads: &[Payload]) -> impl Iterator<Item = &[u8]> {
    let all = payloads.iter().filter_map(|payload| match payload {
        Payload::Notify(n) if n.kind == NotifyType::QCD_TOKEN => Some(&n.data[..]),
        _ => None,
    });
    all.take(MAX_TOKENS)
        .filter(|token| TOKEN_LENS.contains(&token.len()))
}

impl<P> StepContext<'_, '_, P> {
    fn crash_detection(&self) -> CrashDetection {
        let connection = self.env.policy.connection(&self.record.connection);
        connection.map_or(CrashDetection::No, |c| c.crash_detection)
    }

    /// Our token for this SA, if we make any.
    pub(super) fn own_token(&self) -> Option<Payload> {
        self.token_for(self.record.id, self.record.remote_spi)
    }

    /// Our token for this SA or its replacement, if we make any.
    pub(super) fn token_for(&self, id: SaId, remote_spi: u64) -> Option<Payload> {
        let secret = self.env.qcd_secret?;
        (self.crash_detection() != CrashDetection::No)
            .then(|| token(secret, self.record.path.local.ip(), id, remote_spi))
    }

    /// The token state after IKE_AUTH, in which the peer sent `payloads` (§4.2).
    pub(super) fn qcd_after_auth(&self, payloads: &[Payload]) -> QcdState {
        let peer_token = self.peer_token(payloads);
        QcdState {
            renews: peer_token.is_some() || self.crash_detection() == CrashDetection::Always,
            issued_for: Some(self.record.path.local.ip()),
            peer_token,
        }
    }

    fn peer_token(&self, payloads: &[Payload]) -> Option<Secret> {
        let token = tokens(payloads).next()?;
        (self.crash_detection() != CrashDetection::No).then(|| Secret::new(token.to_vec()))
    }
}

impl StepContext<'_, '_> {
    /// Whether this is a tombstone that prevents a returning peer from getting its token, which is
    /// sent only for an SA without a record. For a displaced SA this is intended: two devices with
    /// one identity would otherwise displace each other continuously.
    pub(super) fn withholds_token(&self) -> bool {
        matches!(&self.record.phase, Phase::Closed(c) if c.reason == CloseReason::PeerSilent)
            && self.own_token().is_some()
    }
}

impl EstablishedContext<'_, '_> {
    /// The token state of a replacement that the peer asked for: our response has a token (§4.3).
    pub(super) fn qcd_as_rekey_responder(&self) -> QcdState {
        QcdState {
            peer_token: None,
            issued_for: Some(self.record.path.local.ip()),
            renews: self.record.phase.qcd.renews,
        }
    }

    /// The token state of a replacement that we asked for, before we knew the peer's SPI (§4.3).
    pub(super) fn qcd_as_rekey_initiator(&self, response: &[Payload]) -> QcdState {
        QcdState {
            peer_token: self.peer_token(response),
            issued_for: None,
            renews: self.record.phase.qcd.renews,
        }
    }

    /// Commits the token of a protected message, if it has a new one (§4.4).
    pub(super) fn note_token(&mut self, payloads: &[Payload]) {
        let token = self.peer_token(payloads);
        if token.is_some() && token != self.record.phase.qcd.peer_token {
            self.established().qcd.peer_token = token;
            self.commit();
        }
    }

    /// Sends our token in an exchange of its own (§4.3, §4.4).
    pub(super) fn send_token(&mut self) {
        self.established().qcd.issued_for = Some(self.record.path.local.ip());
        if let Some(token) = self.own_token() {
            self.request(ExchangeType::INFORMATIONAL, &[token], RequestKind::QcdToken);
        }
        self.commit();
    }

    /// Handles an unprotected message, from any address: the peer's token ends the SA (§3, §4.5).
    pub(super) fn unprotected(&mut self, payloads: &[Payload]) {
        let stored = self.record.phase.qcd.peer_token.as_ref();
        let is_proof = |token: &[u8]| stored.is_some_and(|s| s.expose().ct_eq(token).into());
        if !tokens(payloads).any(is_proof) || self.crash_detection() == CrashDetection::No {
            return self.ignore(Failure::Invalid(
                "the message has neither protection nor a valid QCD token",
            ));
        }
        // The token does not apply to an SA with which the peer has replaced this one.
        self.adopt_colliding_rekey();
        let is_deleting = self
            .record
            .outbound
            .tasks()
            .any(|t| *t == RequestKind::DeleteIke);
        let reason = match is_deleting || self.established().replaced_by.is_some() {
            true => self.delete_reason(),
            false => CloseReason::PeerLostState,
        };
        self.close(reason);
    }

    /// Acts on an unprotected INVALID_SPI by sending a request, which a token can answer (§8.2).
    /// Anyone may have sent the hint, so it does not use up retransmissions.
    pub(super) fn invalid_spi_hint(&mut self) {
        let now = self.now();
        if now < self.runtime.pacing.next_hint {
            return self.ignore(Failure::Invalid("INVALID_SPI is repeated too often"));
        }
        self.runtime.pacing.next_hint = now + HINT_INTERVAL;
        match self.record.outbound.pending.first() {
            Some(pending) => self.send(&pending.datagrams.clone()),
            None => self.runtime.probe_due = true,
        }
    }
}
