//! IKE SAs that are not authenticated yet.

use super::{
    ChildOffer, HeldTicket, LoginProgress, OwnLogin, Proof, SavedSession, UsedPpk, Written,
};
use crate::{
    crypto::{IkeKeys, IkeSuite, KeyPair},
    identity::Identity,
    signature::AuthMethods,
    wire::{Identification, NotifyType},
};
use evergate_model::{Secret, UnixMillis};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// We sent IKE_SA_INIT or IKE_SESSION_RESUME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitSent {
    /// The child to set up with the SA, by name.
    pub child: String,
    /// Further (local, remote) address pairs to try if the peer does not respond.
    pub others: Vec<(IpAddr, IpAddr)>,
    /// Address pairs that got no response. Retried over TCP if the connection allows it (RFC
    /// 9329 §5.1).
    pub silent: Vec<(IpAddr, IpAddr)>,
    /// The input to key derivation.
    pub opening: Opening,
    /// Whether the connection's ticket is kept after this attempt, because the peer never answered
    /// the ticket.
    pub keeps_ticket: bool,
    /// Our nonce.
    pub nonce: Vec<u8>,
    /// Whether to send INITIAL_CONTACT: we have no other IKE SA with this peer (RFC 7296 §2.4).
    pub initial_contact: bool,
    /// The cookie that the responder asked us to return.
    pub cookie: Option<Vec<u8>>,
    /// Number of restarts for a cookie or a different group; bounded.
    pub restarts: u8,
}

/// The two ways to start an IKE SA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Opening {
    /// IKE_SA_INIT, with our key pair.
    KeyExchange(KeyPair),
    /// IKE_SESSION_RESUME (RFC 5723).
    Ticket(Box<HeldTicket>),
}

impl Opening {
    /// The ticket, if one is presented.
    pub fn ticket(&self) -> Option<&HeldTicket> {
        match self {
            Self::KeyExchange(_) => None,
            Self::Ticket(ticket) => Some(ticket),
        }
    }
}

/// The result of IKE_SA_INIT, kept until both ends are authenticated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Negotiated {
    /// The suite.
    pub suite: IkeSuite,
    /// The keys.
    pub keys: IkeKeys,
    /// The initiator's nonce.
    pub nonce_i: Vec<u8>,
    /// The responder's nonce.
    pub nonce_r: Vec<u8>,
    /// The encoded IKE_SA_INIT request, covered by AUTH.
    #[serde(with = "serde_bytes")]
    pub init_request: Vec<u8>,
    /// The encoded IKE_SA_INIT response, covered by AUTH.
    #[serde(with = "serde_bytes")]
    pub init_response: Vec<u8>,
    /// Whether each AUTH covers both of these messages (downgrade prevention).
    pub full_transcript: bool,
    /// The IKE_INTERMEDIATE exchanges so far.
    pub intermediates: Intermediates,
    /// The post-quantum pre-shared key that is mixed into the keys, if any.
    pub ppk: Option<UsedPpk>,
    /// The session being resumed, if the first exchange was IKE_SESSION_RESUME.
    pub resumes: Option<Box<SavedSession>>,
}

/// The IKE_INTERMEDIATE exchanges so far (RFC 9242), and what is left for them to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intermediates {
    /// Number of completed exchanges.
    pub done: u32,
    /// The MAC of the initiator's messages, covered by AUTH (IntAuth_i, RFC 9242 §3.3.2).
    pub auth_i: Secret,
    /// The MAC of the responder's messages, covered by AUTH (IntAuth_r).
    pub auth_r: Secret,
    /// The keys before the last exchange, which protect retransmissions of its request.
    pub previous: Option<IkeKeys>,
    /// The progress of a post-quantum pre-shared key.
    pub ppk: IntermediatePpk,
    /// Whether the responder has yet to list its authentication methods (RFC 9593 §3.1).
    pub methods_follow: bool,
    /// The authentication methods that the peer has listed in these exchanges.
    pub peer_methods: AuthMethods,
}

/// The progress of a post-quantum pre-shared key in IKE_INTERMEDIATE (RFC 9867 §3.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntermediatePpk {
    /// A PPK was not negotiated, or the ends have no key in common.
    #[default]
    Unused,
    /// The initiator is going to offer its keys, in notifies of this type.
    Agreed(NotifyType),
    /// The keys are derived from a PPK.
    Mixed,
}

/// We sent IKE_INTERMEDIATE.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intermediate {
    /// The negotiated state.
    pub negotiated: Negotiated,
    /// Parameters for the IKE_AUTH request.
    pub intent: AuthParams,
    /// Our key pair, if this is a key exchange.
    pub key: Option<KeyPair>,
    /// The data of our PPK_IDENTITY_KEY notify, if we sent one.
    pub ppk_offer: Option<Vec<u8>>,
}

/// Parameters for the upcoming IKE_AUTH request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthParams {
    /// The child to set up with the SA, by name.
    pub child: String,
    /// Whether to announce that this is our only IKE SA with the peer (INITIAL_CONTACT).
    pub initial_contact: bool,
    /// Whether to omit the Child SA (RFC 6023).
    pub childless: bool,
}

/// We answered IKE_SA_INIT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HalfOpen {
    /// The negotiated state.
    pub negotiated: Negotiated,
    /// Authentication progress of both ends.
    pub rounds: AuthRounds,
    /// The time when the half-open SA is discarded.
    pub expires_at: UnixMillis,
    /// The bytes written to the log for this SA so far.
    pub written: Written,
}

/// Progress of multi-round authentication (RFC 4739). Each IKE_AUTH exchange is one round for every
/// end that has not finished. Only EAP takes several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthRounds {
    /// Number of completed rounds.
    pub done: u32,
    /// Number of completed exchanges in the EAP round, which is the last.
    pub eap_exchanges: u32,
    /// Responder only: the peer's login, once it has begun.
    pub login: Option<Box<LoginProgress>>,
    /// Initiator only: our login, once it has begun.
    pub own_login: Option<Box<OwnLogin>>,
    /// Initiator only: the responder's ID payload, which its AUTH after EAP covers.
    pub id_r: Option<Identification>,
    /// Whether we announced another round.
    pub ours_follow: bool,
    /// Whether the peer announced another round.
    pub theirs_follow: bool,
    /// The peer's latest identity; `None` before the first exchange.
    pub remote_id: Option<Identity>,
    /// The credentials that the peer has proved so far.
    pub proof: Proof,
    /// Responder only: payloads of the first request, processed after the last round. Stored as the
    /// first payload type and the encoded chain.
    pub request: (u8, Vec<u8>),
}

/// We sent IKE_AUTH.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthSent {
    /// The negotiated state.
    pub negotiated: Negotiated,
    /// Our identity.
    pub local_id: Identity,
    /// Authentication progress of both ends.
    pub rounds: AuthRounds,
    /// Whether to send INITIAL_CONTACT: we have no other IKE SA with this peer.
    pub initial_contact: bool,
    /// Whether the child is requested only after the IKE SA is established (RFC 6023).
    pub childless: bool,
    /// The Child SA offered in IKE_AUTH.
    pub child: ChildOffer,
}
