//! The peer's side of a conversation.

use crate::{
    EapError, EapType, Method, Packet, TlsTurn,
    mschapv2::{self, Challenge},
};
use evergate_model::Secret;
use serde::{Deserialize, Serialize};

/// A peer that waits for the server's next packet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The identifier of the last request.
    id: u8,
    stage: Stage,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "PeerStage")]
enum Stage {
    /// No method has begun.
    #[default]
    Open,
    /// We have answered a challenge, and expect this authenticator response.
    Responded {
        authenticator: Secret,
        msk: Secret,
    },
    Tls,
    /// The method has authenticated the server.
    Done {
        msk: Secret,
    },
}

/// The peer's identity and credentials.
#[derive(Clone, Copy, Debug)]
pub struct PeerSettings<'a> {
    /// The peer's identity, which is also its name in MSCHAPv2.
    pub identity: &'a [u8],
    /// The peer's methods, the preferred one first.
    pub methods: &'a [Method],
    /// The NT hash of the peer's password.
    pub nt_hash: Option<&'a Secret>,
}

/// The action required by a server's packet.
#[derive(Debug, PartialEq, Eq)]
pub enum PeerEvent<'a> {
    /// Send this response.
    Send(Vec<u8>),
    /// Give this to the conversation's [`TlsSession`](crate::TlsSession), and go on with
    /// [`Peer::send_tls`].
    Tls {
        /// The type data.
        data: &'a [u8],
        /// Whether the session is yet to be created.
        is_first: bool,
    },
    /// Both ends are authenticated, and share this MSK.
    Success(Secret),
}

impl Peer {
    /// Handles a packet. `random` becomes our challenge in MSCHAPv2.
    ///
    /// An identity request starts the conversation over, at any point: that is how a server that
    /// has lost its TLS session asks for another try.
    ///
    /// # Errors
    /// If the server refuses us, fails to prove itself, or claims success before it has done so.
    pub fn receive<'a>(
        &mut self,
        packet: &'a [u8],
        settings: PeerSettings<'_>,
        random: Challenge,
    ) -> Result<PeerEvent<'a>, EapError> {
        let (id, kind, data) = match (Packet::parse(packet)?, &self.stage) {
            (Packet::Request(id, kind, data), _) => (id, kind, data),
            (Packet::Success(_), Stage::Done { msk }) => {
                return Ok(PeerEvent::Success(msk.clone()));
            }
            (Packet::Failure(_), _) => return Err(EapError::Refused),
            _ => return Err(EapError::OutOfOrder("expected a request")),
        };
        self.id = id;
        let send = |kind, data: &[u8]| PeerEvent::Send(Packet::Response(id, kind, data).to_bytes());
        let has = |method| settings.methods.contains(&method);
        let nt_hash = settings.nt_hash.filter(|_| has(Method::Mschapv2));
        let (stage, event) = match (&self.stage, kind, nt_hash) {
            (_, EapType::IDENTITY, _) => (Stage::Open, send(kind, settings.identity)),
            (_, EapType::NOTIFICATION, _) => return Ok(send(kind, &[])),
            (Stage::Open, EapType::MSCHAPV2, Some(hash)) => {
                let (response, proof) =
                    mschapv2::respond(data, settings.identity, hash.expose(), &random)?;
                let mschapv2::Proof { authenticator, msk } = proof;
                (
                    Stage::Responded { authenticator, msk },
                    send(kind, &response),
                )
            }
            (Stage::Responded { authenticator, msk }, EapType::MSCHAPV2, _) => {
                mschapv2::check_success(data, authenticator)?;
                (
                    Stage::Done { msk: msk.clone() },
                    send(kind, &[mschapv2::SUCCESS]),
                )
            }
            (Stage::Open | Stage::Tls, EapType::TLS, _) if has(Method::Tls) => {
                let is_first = self.stage == Stage::Open;
                (Stage::Tls, PeerEvent::Tls { data, is_first })
            }
            (Stage::Open, ..) => {
                let wanted: Vec<u8> = settings.methods.iter().map(|m| m.kind().0).collect();
                return Ok(send(EapType::NAK, &wanted));
            }
            _ => return Err(EapError::OutOfOrder("the method has changed")),
        };
        self.stage = stage;
        Ok(event)
    }

    /// Returns the response with what the TLS session has to send.
    pub fn send_tls(&mut self, turn: TlsTurn) -> Vec<u8> {
        if let Some(msk) = turn.msk {
            self.stage = Stage::Done { msk };
        }
        Packet::Response(self.id, EapType::TLS, &turn.data).to_bytes()
    }
}
