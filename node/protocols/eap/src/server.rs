//! The server's side of a conversation: identity, choice of a method, the method, success.

use crate::{
    EapError, EapType, MAX_IDENTITY, Method, Packet, TlsTurn,
    mschapv2::{self, Challenge, Proof, Response},
    tls,
};
use evergate_model::Secret;
use serde::{Deserialize, Serialize};

/// Number of a peer's proposed methods that an error names.
const MAX_NAMED_METHODS: usize = 8;

/// A server that has sent a request and waits for the response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// The identifier of that request.
    id: u8,
    stage: Stage,
}

/// The stage of the conversation, named after the last message sent. `others` are the methods that
/// the peer may still ask for by a Nak.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "ServerStage")]
enum Stage {
    Identity,
    Challenge {
        challenge: Challenge,
        others: Vec<Method>,
    },
    TlsStart {
        others: Vec<Method>,
    },
    TlsData,
    /// The last request of a method that has succeeded.
    Last {
        method: Method,
        msk: Secret,
    },
}

/// The action required by a response.
#[derive(Debug, PartialEq, Eq)]
pub enum ServerEvent<'a> {
    /// The peer claims this identity, which may be empty. Go on with [`Server::offer`].
    Identity(&'a [u8]),
    /// Send this request.
    Send(Vec<u8>),
    /// Verify this response, and go on with [`Server::accept_password`].
    Password(Response),
    /// Give this to the conversation's [`TlsSession`](crate::TlsSession), and go on with
    /// [`Server::send_tls`].
    Tls {
        /// The type data.
        data: &'a [u8],
        /// Whether the session is yet to be created.
        is_first: bool,
    },
    /// The method has succeeded with this MSK. Send [`Packet::Success`].
    Success(Secret),
}

impl Server {
    /// Begins a conversation, and returns the identity request, which has this identifier.
    pub fn start(id: u8) -> (Self, Vec<u8>) {
        let stage = Stage::Identity;
        let request = Packet::Request(id, EapType::IDENTITY, &[]);
        (Self { id, stage }, request.to_bytes())
    }

    /// The identifier of the last request, which the final packet repeats (RFC 3748 §4.2).
    pub fn id(&self) -> u8 {
        self.id
    }

    /// Handles a response. `random` becomes the challenge if the peer asks for MSCHAPv2.
    ///
    /// # Errors
    /// If the response does not answer the last request, or declines all methods.
    pub fn receive<'a>(
        &mut self,
        packet: &'a [u8],
        random: Challenge,
    ) -> Result<ServerEvent<'a>, EapError> {
        let (kind, data) = match Packet::parse(packet)? {
            Packet::Response(id, kind, data) if id == self.id => (kind, data),
            _ => {
                return Err(EapError::OutOfOrder(
                    "the packet does not answer our request",
                ));
            }
        };
        match (&self.stage, kind) {
            (Stage::Identity, EapType::IDENTITY) if data.len() > MAX_IDENTITY => {
                Err(EapError::Malformed("the identity is too long"))
            }
            (Stage::Identity, EapType::IDENTITY) => Ok(ServerEvent::Identity(data)),
            // strongSwan without its plugin for identities declines the request.
            (Stage::Identity, EapType::NAK) => Ok(ServerEvent::Identity(&[])),
            (Stage::Challenge { others, .. } | Stage::TlsStart { others }, EapType::NAK) => {
                let mut wanted = others.clone();
                wanted.retain(|method| data.contains(&method.kind().0));
                let no_method =
                    || EapError::NoMethod(data.iter().copied().take(MAX_NAMED_METHODS).collect());
                let request = self.offer(&wanted, random).ok_or_else(no_method)?;
                Ok(ServerEvent::Send(request))
            }
            (Stage::Challenge { challenge, .. }, EapType::MSCHAPV2) => {
                Response::parse(data, challenge).map(ServerEvent::Password)
            }
            (Stage::TlsStart { .. } | Stage::TlsData, EapType::TLS) => {
                let is_first = self.stage != Stage::TlsData;
                Ok(ServerEvent::Tls { data, is_first })
            }
            (Stage::Last { method, msk }, kind) if kind == method.kind() => {
                let agrees = match method {
                    Method::Mschapv2 => data.first() == Some(&mschapv2::SUCCESS),
                    Method::Tls => tls::is_acknowledgement(data),
                };
                let objects = EapError::OutOfOrder("the peer does not accept our proof");
                agrees
                    .then(|| ServerEvent::Success(msk.clone()))
                    .ok_or(objects)
            }
            _ => Err(EapError::OutOfOrder(
                "the response type differs from the request type",
            )),
        }
    }

    /// Returns the first request of the first method; `None` if there is no method. The peer may
    /// ask for one of the others.
    pub fn offer(&mut self, methods: &[Method], challenge: Challenge) -> Option<Vec<u8>> {
        let (method, others) = methods.split_first()?;
        let others = others.to_vec();
        let (stage, data) = match method {
            Method::Mschapv2 => (
                Stage::Challenge { challenge, others },
                mschapv2::challenge(self.id.wrapping_add(1), &challenge),
            ),
            Method::Tls => (Stage::TlsStart { others }, vec![tls::START]),
        };
        Some(self.request(stage, *method, &data))
    }

    /// Returns the request that proves to the peer that we know its password.
    pub fn accept_password(&mut self, proof: Proof) -> Vec<u8> {
        let method = Method::Mschapv2;
        let data = mschapv2::success(self.id, &proof);
        let msk = proof.msk;
        self.request(Stage::Last { method, msk }, method, &data)
    }

    /// Returns the request with what the TLS session has to send.
    pub fn send_tls(&mut self, turn: TlsTurn) -> Vec<u8> {
        let method = Method::Tls;
        let stage = turn
            .msk
            .map_or(Stage::TlsData, |msk| Stage::Last { method, msk });
        self.request(stage, method, &turn.data)
    }

    fn request(&mut self, stage: Stage, method: Method, data: &[u8]) -> Vec<u8> {
        self.id = self.id.wrapping_add(1);
        self.stage = stage;
        Packet::Request(self.id, method.kind(), data).to_bytes()
    }
}
