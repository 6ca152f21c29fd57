//! The EAP settings of a connection (RFC 7296 §2.16).

use super::{Connection, Credential, LocalAuth, RemoteAuth};
use crate::{
    identity::{IdPattern, Identity},
    record::Login,
};
use evergate_model::Secret;
use serde::{Deserialize, Serialize};

pub use evergate_eap::{EapType, Method as EapMethod};

/// Our authentication by EAP. As responder we then omit our signature (RFC 5998).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalEap {
    /// The methods that we accept as initiator, the preferred one first.
    pub methods: Vec<EapMethod>,
    /// Our EAP identity; defaults to our IKE identity.
    pub id: Option<String>,
    /// The identity in the certificate of an EAP-TLS server; defaults to the responder's.
    pub aaa_id: Option<Identity>,
    /// The NT hash of our password.
    pub nt_hash: Option<Secret>,
    /// Our certificates for EAP-TLS, of which the first is used.
    pub credentials: Vec<Credential>,
}

/// The peer's authentication by EAP, which is always its last round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteEap {
    /// The server that checks the peer's credentials.
    pub server: EapServer,
    /// The accepted users, by their proven identities.
    pub id: IdPattern,
    /// The user must be in one of these groups; an empty list admits all users.
    pub groups: Vec<String>,
}

/// The EAP server of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EapServer {
    /// The cluster itself, with its own users.
    Local {
        /// The methods, in the order in which they are offered.
        methods: Vec<EapMethod>,
        /// The certificates that EAP-TLS accepts: [`RemoteAuth::Pubkey`].
        trust: Option<RemoteAuth>,
    },
    /// The RADIUS server group of this name.
    Radius(String),
}

impl RemoteEap {
    /// Whether a user with this proven identity and these groups may use the connection.
    pub fn admits(&self, id: &Identity, groups: &[String]) -> bool {
        let is_member = self.groups.is_empty() || self.groups.iter().any(|g| groups.contains(g));
        is_member && self.id.matches_user(id)
    }
}

impl EapServer {
    /// The methods that the cluster runs itself.
    pub fn methods(&self) -> &[EapMethod] {
        match self {
            Self::Local { methods, .. } => methods,
            Self::Radius(_) => &[],
        }
    }
}

impl LocalAuth {
    /// The EAP settings, if this is EAP.
    pub fn eap(&self) -> Option<&LocalEap> {
        match self {
            Self::Eap(eap) => Some(eap),
            _ => None,
        }
    }

    /// Our certificates and raw public keys, whether for signatures or for EAP-TLS.
    pub fn credentials(&self) -> &[Credential] {
        match self {
            Self::Psk => &[],
            Self::Pubkey { credentials, .. } => credentials,
            Self::Eap(eap) => &eap.credentials,
        }
    }
}

impl RemoteAuth {
    /// The EAP settings, if this is EAP.
    pub fn eap(&self) -> Option<&RemoteEap> {
        match self {
            Self::Eap(eap) => Some(eap),
            _ => None,
        }
    }

    /// The settings by which the peer's certificates are checked: those of EAP-TLS, or else these.
    pub fn certificates(&self) -> &Self {
        match self.eap().map(|eap| &eap.server) {
            Some(EapServer::Local {
                trust: Some(trust), ..
            }) => trust,
            _ => self,
        }
    }

    /// The revocation policy, if the peer has certificates.
    pub fn revocation(&self) -> Option<super::RevocationPolicy> {
        match self.certificates() {
            Self::Pubkey { revocation, .. } => Some(*revocation),
            Self::Psk | Self::Eap(_) => None,
        }
    }

    /// The same, to be changed.
    pub fn revocation_mut(&mut self) -> Option<&mut super::RevocationPolicy> {
        match self {
            Self::Pubkey { revocation, .. } => Some(revocation),
            Self::Eap(eap) => match &mut eap.server {
                EapServer::Local { trust, .. } => trust.as_mut()?.revocation_mut(),
                EapServer::Radius(_) => None,
            },
            Self::Psk => None,
        }
    }

    /// Whether an identity denotes the same peer under both settings.
    pub fn has_trust_of(&self, other: &Self) -> bool {
        let servers = self.eap().zip(other.eap());
        match servers.map(|(one, other)| (&one.server, &other.server)) {
            Some((EapServer::Local { trust: a, .. }, EapServer::Local { trust: b, .. })) => {
                a.is_none() || b.is_none() || a == b
            }
            Some((one, other)) => one == other,
            None => self == other,
        }
    }
}

impl Connection {
    /// The settings of the peer's EAP round, if it has one.
    pub fn remote_eap(&self) -> Option<&RemoteEap> {
        self.remote_auths().last()?.eap()
    }

    /// Whether devices of the portal may log in. Only access rules confine a device whose owner's
    /// sign-in has lapsed, and the IKE identity of a device is not kept, so any must do.
    pub fn admits_devices(&self) -> bool {
        let by_password = |eap: &RemoteEap| eap.server.methods().contains(&EapMethod::Mschapv2);
        self.access_rules
            && self.remote_eap().is_some_and(by_password)
            && *self.remote_id_in(self.rounds().1 - 1) == IdPattern::Any
    }

    /// Whether a login is that of a device of the portal, and the connection admits none.
    pub(crate) fn refuses_device(&self, login: Option<&Login>) -> bool {
        login.and_then(Login::enrolled_device).is_some() && !self.admits_devices()
    }

    /// Whether both connections authenticate their peers with the same trust settings.
    pub fn has_trust_of(&self, other: &Self) -> bool {
        let ours = &self.auth.more_remote;
        let theirs = &other.auth.more_remote;
        let mut more = ours.iter().zip(theirs);
        self.auth.remote.has_trust_of(&other.auth.remote)
            && ours.len() == theirs.len()
            && more.all(|(a, b)| a.id == b.id && a.auth.has_trust_of(&b.auth))
    }

    /// Whether everything negotiated before EAP under `other` is also valid for this connection, so
    /// that the login may select between the two.
    pub(crate) fn begins_like(&self, other: &Self) -> bool {
        let earlier = self.rounds().1 - 1;
        let is_same = |round| {
            self.remote_id_in(round) == other.remote_id_in(round)
                && self.remote_auth(round) == other.remote_auth(round)
        };
        self.rounds() == other.rounds()
            && (&self.local_id, &self.auth.local) == (&other.local_id, &other.auth.local)
            && (0..earlier).all(is_same)
            && (earlier == 0 || self.auth.ppk == other.auth.ppk)
    }
}
