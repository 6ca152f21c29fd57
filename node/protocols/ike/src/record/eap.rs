//! EAP conversations in progress (RFC 7296 §2.16).

use super::Login;
use crate::{identity::Identity, wire::Identification};
use evergate_eap::{EapType, Peer, Server};
use evergate_model::Secret;
use serde::{Deserialize, Serialize};

/// The responder's state of an initiator's login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginProgress {
    /// The initiator's ID payload, which its final AUTH covers.
    pub id_i: Identification,
    /// Our identity, which our final AUTH covers.
    pub local_id: Identity,
    /// The stage of the login: the input that we wait for.
    pub stage: LoginStage,
    /// The number of times that the conversation has restarted.
    pub restarts: u8,
}

/// The stages of a login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginStage {
    /// We have asked for the identity.
    Identifying(Server),
    /// We run a method ourselves.
    Local {
        /// The conversation.
        server: Server,
        /// The name that the peer claims.
        name: String,
        /// The user, once the method has proved it.
        proven: Option<Box<ProvenUser>>,
    },
    /// A RADIUS server runs the method.
    Relayed(Relayed),
    /// We have sent EAP-Success, and wait for the AUTH payload.
    Succeeded {
        /// The key of both AUTH payloads.
        msk: Secret,
        /// The user.
        proven: Box<ProvenUser>,
    },
}

/// A conversation that we relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relayed {
    /// The name of the server group.
    pub group: String,
    /// The name that the peer claims.
    pub name: String,
    /// Whether the peer has sent that name in ISO 8859-1, and not in UTF-8.
    pub is_latin1: bool,
    /// Whether the method has used that name without its domain or realm.
    pub is_shortened: bool,
    /// The state that the relay needs to continue, opaque here.
    pub state: Vec<u8>,
    /// The identifier and type of the last request.
    pub request: (u8, EapType),
    /// The method, once the peer has answered it. No other may follow (RFC 3748 §2.1).
    pub method: Option<EapType>,
    /// Number of the peer's responses in that method.
    pub responses: u8,
}

/// An authenticated user whom a connection admits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvenUser {
    /// The connection.
    pub connection: String,
    /// The proven identity.
    pub id: Identity,
    /// The login.
    pub login: Login,
}

/// Our own login, as initiator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnLogin {
    /// We have sent an EAP response.
    Running(Peer),
    /// We have sent the AUTH payload, made with this MSK.
    Succeeded(Secret),
}
