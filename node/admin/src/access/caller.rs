//! The caller of a call, and the call in progress.

use super::tokens;
use crate::AdminError;
use evergate_state::ApiRole;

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
    /// The digest of the token, if the caller authenticated with a token.
    pub(super) token: Option<tokens::Digest>,
}

/// A call in progress. Handlers find it among the extensions of their request.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) caller: Caller,
    /// The caller's address; `None` on the Unix socket.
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

/// Cryptographically random bytes.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    evergate_ike::env::Entropy::fill(&mut evergate_gateway::clock::SystemEntropy, &mut bytes);
    bytes
}
