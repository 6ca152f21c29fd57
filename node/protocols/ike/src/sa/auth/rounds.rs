//! Multiple authentication rounds (RFC 4739). Each IKE_AUTH exchange is one round for every end
//! that has not finished. The first request's other payloads are answered in the last response.
//!
//! Like any exchange, each round is committed before it is answered, so a successor can continue
//! with the next.

use super::{
    AuthenticatedPeer, Identified, accepts, deferred, octets_of_initiator, pending::AuthRequest,
    verification,
};
use crate::{
    identity::Identity,
    policy::{Connection, Policy},
    record::{AuthRounds, HalfOpen, Negotiated, Phase},
    sa::{
        Failure,
        context::{Refused, StepContext, at_most_one, find_notify, notify, only},
    },
    wire::{
        self, Auth, AuthMethod, ExchangeType, Message, NotifyType, Payload, PayloadType,
        parse_chain,
    },
};

impl AuthRounds {
    /// The index of the current round.
    pub(in crate::sa) fn current(&self) -> usize {
        self.done as usize
    }

    /// Whether we authenticate in the current round.
    pub(in crate::sa) fn ours(&self) -> bool {
        self.done == 0 || self.ours_follow
    }

    /// Whether the peer authenticates in the current round.
    pub(in crate::sa) fn theirs(&self) -> bool {
        self.done == 0 || self.theirs_follow
    }

    /// The Message ID of the current IKE_AUTH exchange.
    pub(in crate::sa) fn message_id(&self, negotiated: &Negotiated) -> u32 {
        negotiated.auth_id() + self.done + self.eap_exchanges
    }

    /// The saved payloads of the first request.
    fn first_request(&self) -> Vec<Payload> {
        let (kind, chain) = &self.request;
        parse_chain(PayloadType(*kind), chain).unwrap_or_default()
    }
}

/// Whether an IKE_SA_INIT response announces support for multiple rounds.
pub(in crate::sa) fn announced(init: &[u8]) -> bool {
    Message::parse(init).is_ok_and(|m| supported(&m.payloads))
}

/// Whether the payloads contain MULTIPLE_AUTH_SUPPORTED (RFC 4739 §3.1).
pub(in crate::sa) fn supported(payloads: &[Payload]) -> bool {
    find_notify(payloads, NotifyType::MULTIPLE_AUTH_SUPPORTED).is_some()
}

/// Whether the sender announces another round (RFC 4739 §3.2).
pub(in crate::sa) fn follows(payloads: &[Payload]) -> bool {
    find_notify(payloads, NotifyType::ANOTHER_AUTH_FOLLOWS).is_some()
}

/// Whether the connection requires another round of the peer after this one.
pub(in crate::sa) fn wants_another(connection: &Connection, round: usize) -> bool {
    round + 1 < connection.rounds().1
}

/// The ANOTHER_AUTH_FOLLOWS notify.
pub(in crate::sa) fn another() -> Payload {
    notify(NotifyType::ANOTHER_AUTH_FOLLOWS, Vec::new())
}

impl AuthRequest {
    /// The payloads of the first request, which may be this one.
    pub(super) fn first(&self) -> &[Payload] {
        self.first.as_deref().unwrap_or(&self.payloads)
    }

    /// Records what the request has proved without the caller's help: a pre-shared key.
    pub(super) fn note_proof(&mut self, identified: &Identified, policy: &Policy) {
        let round = self.rounds.current();
        if round == 0 {
            self.rounds.proof.named_us = only!(self.payloads, IdR).is_ok();
        }
        if let Identified::Peer(peer) = identified
            && self.rounds.theirs()
            && !self.asks_for_eap()
        {
            let ids = (&peer.local_id, &peer.remote_id);
            self.rounds.proof.note_psk(round, ids, policy);
        }
    }

    /// Whether we authenticate once more after this.
    fn we_follow(&self, connection: &Connection) -> bool {
        self.rounds.ours()
            && self.rounds.current() + 1 < connection.rounds().0
            && supported(self.first())
    }

    /// Whether the peer omits AUTH in a round of its own, and so has proved nothing in it.
    pub(super) fn asks_for_eap(&self) -> bool {
        self.rounds.theirs() && !self.payloads.iter().any(|p| matches!(p, Payload::Auth(_)))
    }

    /// Whether this is the last round for both ends. A ticket stands for all rounds.
    pub(super) fn is_last(&self, connection: &Connection) -> bool {
        let they_follow = self.rounds.theirs() && follows(&self.payloads);
        self.own_auth.is_some()
            || !(self.we_follow(connection) || they_follow || self.asks_for_eap())
    }
}

impl<'e> StepContext<'_, 'e> {
    /// Identifies the peer in a round after the first.
    pub(super) fn identify_again(
        &self,
        half: &HalfOpen,
        payloads: &[Payload],
        auth: Option<&Auth>,
    ) -> Result<Identified, Refused> {
        let denied = |failure| Refused::new(NotifyType::AUTHENTICATION_FAILED, failure);
        let rounds = &half.rounds;
        let negotiated = &half.negotiated;
        let connection = self.connection_named(&self.record.connection)?;
        let round = rounds.current();
        let local = self.record.path.local.ip();
        let local_id = connection.own_identity(round, local);
        let peer = |remote_id: Identity| AuthenticatedPeer {
            connection: connection.name.clone(),
            local_id: local_id.clone(),
            remote_id,
        };
        if let (false, Some(id)) = (rounds.theirs(), &rounds.remote_id) {
            return Ok(Identified::Peer(peer(id.clone())));
        }
        let id_i = only!(payloads, IdI).map_err(Refused::syntax)?;
        let remote_id = Identity::from_wire(id_i);
        let wanted = at_most_one!(payloads, IdR).map_err(Refused::syntax)?;
        let ours = wanted.is_none_or(|id| Identity::from_wire(id).is_equivalent(&local_id));
        if !connection.remote_id_in(round).matches(&remote_id) || (rounds.ours() && !ours) {
            let remote = self.record.path.remote.ip();
            return Err(denied(Failure::UnknownIdentity {
                remote,
                id: Box::new(remote_id),
                asked: wanted.map(|id| Box::new(Identity::from_wire(id))),
            }));
        }
        if follows(payloads) != wants_another(connection, round) {
            return Err(denied(Failure::Rounds));
        }
        if auth.is_none() && connection.remote_auth(round).eap().is_some() {
            return Ok(Identified::Peer(peer(remote_id)));
        }
        let Some(auth) = auth.filter(|a| accepts(connection.remote_auth(round), a.method)) else {
            return Err(denied(Failure::BadAuthMethod(remote_id)));
        };
        let octets = octets_of_initiator(negotiated, id_i);
        if auth.method == AuthMethod::PSK {
            self.verify_psk(negotiated, (&local_id, &remote_id), &octets, auth)
                .map_err(denied)?;
            return Ok(Identified::Peer(peer(remote_id)));
        }
        let only = vec![connection.name.clone()];
        verification(&remote_id, auth, octets, payloads, (only, round))
            .map(Identified::Question)
            .map_err(denied)
    }

    /// Responds to a non-final round with our authentication payloads and waits for the next.
    pub(super) fn next_round(
        &mut self,
        connection: &Connection,
        request: &AuthRequest,
        peer: &AuthenticatedPeer,
        own: Vec<Payload>,
    ) -> Result<(), Refused> {
        let ours_follow = request.we_follow(connection);
        let theirs_follow = request.rounds.theirs() && follows(&request.payloads);
        let mut answer = Vec::new();
        if !own.is_empty() {
            answer.push(Payload::IdR(request.spelling_of(&peer.local_id).to_wire()));
            answer.extend(own);
        }
        if ours_follow {
            answer.push(another());
        }
        self.record.connection.clone_from(&peer.connection);
        if let Phase::HalfOpen(half) = &mut self.record.phase {
            half.negotiated = request.ppk_keys.negotiated.clone();
            half.rounds.done += 1;
            half.rounds.proof.clone_from(&request.rounds.proof);
            half.rounds.ours_follow = ours_follow;
            half.rounds.theirs_follow = theirs_follow;
            half.rounds.remote_id = Some(peer.remote_id.clone());
            if request.rounds.done == 0 {
                half.rounds.request = deferred::encode(&request.payloads, ours_follow)?;
            }
        }
        if request.ppk_keys.used && request.rounds.done == 0 {
            answer.push(notify(NotifyType::PPK_IDENTITY, Vec::new()));
        }
        self.respond(ExchangeType::IKE_AUTH, request.id, &answer);
        Ok(())
    }

    pub(super) fn connection_named(&self, name: &str) -> Result<&'e Connection, Refused> {
        let policy = self.env.policy;
        let failure = match policy.connection(name) {
            Some(connection) if !connection.disabled => return Ok(connection),
            Some(_) => Failure::Disabled(name.to_owned()),
            None => Failure::Unconfigured(name.to_owned()),
        };
        Err(Refused::new(NotifyType::AUTHENTICATION_FAILED, failure))
    }
}

/// The round state and saved payloads for a new request.
pub(super) fn of_request(half: &HalfOpen) -> (AuthRounds, Option<Vec<Payload>>) {
    let rounds = half.rounds.clone();
    let first = (rounds.done > 0 || rounds.login.is_some()).then(|| rounds.first_request());
    (rounds, first)
}
