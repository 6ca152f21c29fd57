//! Requests from an IKE SA to its caller during EAP, and the answers.
//!
//! The SA runs the conversation itself. It delegates three things to the caller: user lookups,
//! because users are many and change independently of the policy; TLS, which takes milliseconds;
//! and RADIUS.

use crate::{certificate::CertificateError, policy::User, record::Entitlements};
use evergate_eap::{
    EapError, Packet, TlsSession, TlsSettings, TlsTurn,
    mschapv2::{self, Proof, Response},
};
use evergate_model::{GatewayId, Secret};
use evergate_sync::Mutex;
use std::{fmt, net::SocketAddr, sync::Arc};

/// A question during EAP; answered by [`Input::Eap`](crate::sa::Input::Eap).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EapQuestion {
    /// Look up the user and [run](PasswordCheck::run) the check.
    Password(PasswordCheck),
    /// Find the local user that has one of these names; answered by [`EapAnswer::user_among`].
    User(Vec<String>),
    /// [Run](TlsStep::run) a step of TLS, where it blocks nothing else.
    Tls(TlsStep),
    /// Pass a packet to RADIUS; answered by [`EapAnswer::Relayed`].
    Relay(RelayRequest),
}

/// The answer to an [`EapQuestion`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EapAnswer {
    /// The password of this user is right.
    Password(Proof, User),
    /// The password of a device of the portal is right. The name and entry are its owner's.
    DevicePassword(Proof, String, User),
    /// The name and entry of the user that was found.
    User(Option<(String, User)>),
    /// The output of the TLS session.
    Tls(TlsTurn),
    /// The answer from RADIUS.
    Relayed(RelayAnswer),
    /// The login has failed, permanently or temporarily.
    Failed(LoginFailure),
}

/// The reason why a login fails. The reason is not revealed to the peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginFailure {
    /// The EAP conversation failed.
    #[error("{0}")]
    Eap(#[from] EapError),
    /// No local user with a password has the name.
    #[error("there is no such device, and no such user with a password")]
    UnknownUser,
    /// The response was made with another password.
    #[error("the password is wrong")]
    WrongPassword,
    /// The user may not log in.
    #[error("the user is disabled, suspended or removed, or must sign in at the portal first")]
    Disabled,
    /// The password is right, but the device has not been approved.
    #[error("the device awaits an administrator's approval")]
    NotApproved,
    /// The method names a different user than the EAP identity.
    #[error("the user name in the EAP method differs from the EAP identity")]
    OtherName,
    /// The peer has fallen silent after our first IKE_AUTH response.
    #[error("the client has not answered since it got our certificate")]
    NotBegun,
    /// The peer has fallen silent during the method.
    #[error("the client has not finished the login")]
    Unfinished,
    /// The certificate in EAP-TLS is not accepted.
    #[error("the certificate is not accepted: {0}")]
    Certificate(#[from] CertificateError),
    /// We have no certificate and key for EAP-TLS.
    #[error("we have no certificate for EAP-TLS")]
    NoCertificate,
    /// The RADIUS server sent an Access-Reject.
    #[error("the RADIUS server rejects the user")]
    Rejected,
    /// The RADIUS server sent an Access-Accept that cannot be used.
    #[error("the RADIUS server accepts the user, but its Access-Accept {0}")]
    BadAccept(String),
    /// The RADIUS server has kept the conversation waiting for too long.
    #[error("the RADIUS server has not decided in time")]
    Undecided,
    /// The user is authenticated, but matches no connection's `eap_id` and `groups`.
    #[error("no connection admits the user")]
    NotAdmitted,
    /// The method gave no MSK (RFC 7296 §2.16), or is not fit for EAP-only (RFC 5998 §4).
    #[error("the method gives no key, or does not authenticate the gateway well enough")]
    WeakMethod,
    /// The peer or the RADIUS server insists on methods, by type, that the group does not list.
    #[error("the EAP methods {0:?} are not relayed")]
    NotRelayed(Vec<u8>),
    /// The method proves a name that only the RADIUS server reads, and the server returns none.
    #[error("the Access-Accept does not name the user of a tunnelled method")]
    NoInnerName,
    /// The conversation exceeds its limit of exchanges or bytes.
    #[error("the conversation has too many exchanges, or too many bytes")]
    Endless,
    /// The TLS session or the RADIUS server of the conversation is gone.
    #[error("the conversation was interrupted, and starts over")]
    Interrupted,
    /// There were too many failures for the user or from the address.
    #[error("logins are throttled because of earlier failures")]
    Throttled,
    /// No RADIUS server answers.
    #[error("no RADIUS server answers")]
    NoServer,
}

impl LoginFailure {
    /// Whether the same request may succeed later, so that it gets no response.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Throttled
                | Self::NoServer
                | Self::Certificate(
                    CertificateError::RevocationUnknown | CertificateError::StatusOutOfReach
                )
        )
    }
}

impl EapAnswer {
    /// The user that a certificate with these names belongs to: one that is disabled, so that its
    /// holder cannot choose another, or else the first that exists.
    pub fn user_among(names: &[String], find: impl Fn(&str) -> Option<User>) -> Self {
        let entry = |name: &String| find(name).map(|user| (name.clone(), user));
        let found = names.iter().filter_map(entry);
        Self::User(found.min_by_key(|(_, user)| !user.disabled))
    }
}

impl EapQuestion {
    /// Answers at once, for callers that have these users, no RADIUS and no limit on guesses.
    pub fn answer_among<'u>(&self, user: impl Fn(&str) -> Option<&'u User>) -> EapAnswer {
        match self {
            Self::Password(check) => check.run(user(&check.user)),
            Self::User(names) => EapAnswer::user_among(names, |name| user(name).cloned()),
            Self::Tls(step) => step.run(),
            Self::Relay(_) => EapAnswer::Relayed(RelayAnswer::Silence),
        }
    }
}

/// An MSCHAPv2 response to verify.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PasswordCheck {
    /// The name of the local user, or the login name of a device.
    pub user: String,
    pub(crate) response: Response,
}

impl PasswordCheck {
    /// Verifies the response. The work is the same whether or not there is such a user.
    pub fn run(&self, user: Option<&User>) -> EapAnswer {
        self.verify(user.and_then(|user| Some((user, user.nt_hash.as_ref()?))))
    }

    /// Verifies the response of a device of the portal that has this NT hash, and whose owner has
    /// this name and entry.
    pub fn run_for_device(&self, nt_hash: &Secret, owner: &str, entry: Option<&User>) -> EapAnswer {
        match self.verify(entry.map(|entry| (entry, nt_hash))) {
            EapAnswer::Password(proof, entry) => {
                EapAnswer::DevicePassword(proof, owner.to_owned(), entry)
            }
            failed => failed,
        }
    }

    fn verify(&self, known: Option<(&User, &Secret)>) -> EapAnswer {
        let hash = known.map_or(&[0; 16][..], |(_, hash)| hash.expose());
        match (known, self.response.verify(hash)) {
            (None, _) => EapAnswer::Failed(LoginFailure::UnknownUser),
            (Some(_), None) => EapAnswer::Failed(LoginFailure::WrongPassword),
            (Some((user, _)), _) if user.disabled => EapAnswer::Failed(LoginFailure::Disabled),
            (Some((user, _)), Some(proof)) => EapAnswer::Password(proof, user.clone()),
        }
    }
}

/// The TLS session of an SA. The TLS session cannot be replicated, and is dropped with the SA's
/// runtime state.
#[derive(Clone)]
pub(crate) struct SharedTls(Arc<Mutex<TlsState>>);

struct TlsState {
    settings: TlsSettings,
    /// Created by the first step, because loading a key is slow.
    session: Option<TlsSession>,
    /// The last exchange and its result. An unanswered request is processed again when
    /// retransmitted, but a TLS session accepts each packet only once.
    last: Option<(u32, EapAnswer)>,
}

impl SharedTls {
    pub(crate) fn new(settings: TlsSettings) -> Self {
        Self(Arc::new(Mutex::new(TlsState {
            settings,
            session: None,
            last: None,
        })))
    }
}

impl PartialEq for SharedTls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for SharedTls {}

impl fmt::Debug for SharedTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedTls").finish_non_exhaustive()
    }
}

/// An EAP-TLS packet for the session of an SA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsStep {
    pub(crate) tls: SharedTls,
    /// The Message ID of the exchange.
    pub(crate) exchange: u32,
    pub(crate) data: Vec<u8>,
}

impl TlsStep {
    /// Handles the packet, which may take a key exchange and a signature.
    pub fn run(&self) -> EapAnswer {
        let mut state = self.tls.0.lock();
        if let Some((_, answer)) = state.last.as_ref().filter(|(id, _)| *id == self.exchange) {
            return answer.clone();
        }
        let session = state.session.take();
        let session = session.map_or_else(|| TlsSession::new(&state.settings), Ok);
        let turn = session.and_then(|session| state.session.insert(session).step(&self.data));
        let answer = turn.map_or_else(|error| EapAnswer::Failed(error.into()), EapAnswer::Tls);
        state.last = Some((self.exchange, answer.clone()));
        answer
    }
}

/// A peer's EAP response for a RADIUS server (RFC 3579 §2.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayRequest {
    /// The name of the server group.
    pub group: String,
    /// The first matching connection. The final connection is selected after the login.
    pub connection: String,
    /// The name that the peer claims.
    pub user: String,
    /// That name as the peer has encoded it.
    pub user_name: Vec<u8>,
    /// The virtual gateway.
    pub gateway: GatewayId,
    /// Our address and port.
    pub local: SocketAddr,
    /// The peer's address and port.
    pub remote: SocketAddr,
    /// Our SPI, which identifies the session.
    pub session: u64,
    /// The state of the last [`RelayAnswer::Challenge`]; empty before the first.
    pub state: Vec<u8>,
    /// The packet. The first of a conversation is the identity. Secret, because guesses of a
    /// password can be tested against an MSCHAPv2 response.
    pub packet: Secret,
    /// The packet's cost against the limits on password guessing.
    pub cost: GuessCost,
}

/// The cost of a relayed packet against the limits on password guessing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GuessCost {
    /// Whether an attempt must be charged before the packet leaves.
    pub is_attempt: bool,
    /// The attempts, this one included, that are refunded if the answer indicates success.
    pub refund: u8,
    /// Whether the password that is tried may be that of another name than the claimed one.
    pub hides_name: bool,
}

/// The outcome of a [`RelayRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelayAnswer {
    /// The conversation goes on.
    Challenge {
        /// The EAP request, which in MSCHAPv2 may be derived from the password too.
        packet: Secret,
        /// The state that any member needs for the next request. It is committed with the record.
        state: Vec<u8>,
    },
    /// The user is accepted.
    Accept {
        /// The receive key, then the send key; empty if the server sent none.
        msk: Secret,
        /// The user's name, if the server names one.
        user: Option<String>,
        /// The user's authorization.
        grant: Entitlements,
    },
    /// The user is accepted, but the Access-Accept cannot be used. The text says what it has or
    /// lacks.
    BadAccept(String),
    /// The server has kept the conversation waiting for too long. The server may have asked a
    /// person to confirm the login, and a new conversation would prompt that person again.
    Undecided,
    /// The user is refused.
    Reject,
    /// The conversation cannot go on, and a new one may succeed.
    Restart,
    /// No server has answered. The peer's retransmission triggers another attempt.
    Silence,
}

impl RelayAnswer {
    /// Whether the answer tells the peer that its guess was right.
    pub fn is_success(&self) -> bool {
        match self {
            Self::Challenge { packet, .. } => {
                Packet::parse(packet.expose()).is_ok_and(mschapv2::is_success)
            }
            Self::Accept { .. } => true,
            Self::BadAccept(_) | Self::Undecided => false,
            Self::Reject | Self::Restart | Self::Silence => false,
        }
    }
}
