//! The caller of a call, and the call in progress.

use super::sessions;
use evergate_api::{AdminError, secrets};
use evergate_handle::MemberHandle;
use evergate_model::UnixMillis;
use evergate_state::{ApiRole, ApiToken};

/// An authenticated caller.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// The kind of credential, and its name.
    pub(crate) name: String,
    pub(crate) role: ApiRole,
    /// Expiry time of the credential, in Unix milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
    /// The certificates that the credential depends on, in DER.
    pub(super) chain: Vec<Vec<u8>>,
    /// The digest of the API token that the caller has shown, or on which its session depends.
    pub(super) token: Option<secrets::Digest>,
    /// The session of the console that the caller has shown.
    pub(super) session: Option<sessions::Found>,
}

impl Caller {
    /// A caller that depends on no credential.
    pub(super) fn named(name: String, role: ApiRole) -> Self {
        Self {
            name,
            role,
            expires_at_ms: None,
            chain: Vec::new(),
            token: None,
            session: None,
        }
    }

    pub(super) fn session_digest(&self) -> Option<secrets::Digest> {
        Some(self.session.as_ref()?.session.token.digest)
    }

    /// Expiry time of the caller's certificate or API token, on the cluster's clock. For a session
    /// it is that of the underlying credential: what a session creates outlasts the session.
    pub(super) fn credential_until(&self, node: &MemberHandle) -> Option<UnixMillis> {
        if let Some(found) = &self.session {
            return found.session.credential_until;
        }
        let clock = &node.clock;
        let now = clock.now();
        let left = self.expires_at_ms?.saturating_sub(clock.shown(now));
        Some(UnixMillis(now.0.saturating_add(left)))
    }

    /// A token that is revoked together with the caller's certificate or API token.
    pub(super) fn child(
        &self,
        digest: secrets::Digest,
        role: ApiRole,
        until: UnixMillis,
    ) -> ApiToken {
        ApiToken {
            digest,
            role,
            until,
            creator: self.name.clone(),
            parent: self.token,
            chain: self.chain.clone(),
        }
    }
}

/// A call in progress. Handlers find it among the extensions of their request.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) caller: Caller,
    /// The caller's address; `None` on the administration socket.
    pub(crate) from: Option<std::net::SocketAddr>,
    pub(crate) request_id: String,
    /// The name of the method.
    pub(crate) method: String,
}

impl Call {
    /// The call that a request belongs to.
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Result<Self, AdminError> {
        let call = request.extensions().get().cloned();
        call.ok_or_else(|| AdminError::Internal("the call has not been authorised".into()))
    }
}
