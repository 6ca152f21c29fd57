//! A connection to the API, and the client at its other end.

use super::{Access, ApiTls, Caller, tokens};
use evergate_api::{AdminError, secrets};
use evergate_http::grpc::Connection;
use evergate_interconnect::{BoxStream, handshakes::HandshakePermit};
use evergate_state::ApiRole;
use evergate_sync::{Mutex, MutexGuard};
use futures::FutureExt;
use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::UnixStream,
    sync::OwnedSemaphorePermit,
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::codegen::http::HeaderValue;

/// The other end of a connection.
pub(crate) struct ApiClient {
    /// The client's address; `None` on a Unix socket.
    pub(super) from: Option<SocketAddr>,
    /// The credentials that apply to calls without a token.
    proof: Proof,
    state: Mutex<ClientState>,
    /// Cancelled to close the connection, and when it is closed.
    pub(super) closed: CancellationToken,
}

enum Proof {
    /// The client could open the Unix socket.
    Local(Box<Caller>),
    /// None: the client is a console, whose calls each bring a token.
    Console,
    /// The certificates of the client's TLS handshake, if any. They are validated again at each
    /// call.
    Chain(Arc<ApiTls>, Vec<Vec<u8>>),
}

#[derive(Default)]
struct ClientState {
    /// The client's slot among unauthenticated connections, until it has authenticated.
    probation: Option<HandshakePermit>,
    /// The client's slot among the connections of its role, once it has authenticated.
    place: Option<OwnedSemaphorePermit>,
    /// The digests of the valid tokens that the client has shown.
    tokens: BTreeSet<secrets::Digest>,
}

impl ApiClient {
    fn new(
        from: Option<SocketAddr>,
        proof: Proof,
        probation: Option<HandshakePermit>,
    ) -> Arc<Self> {
        let state = ClientState {
            probation,
            ..ClientState::default()
        };
        Arc::new(Self {
            from,
            proof,
            state: Mutex::new(state),
            closed: CancellationToken::new(),
        })
    }

    /// The other end of a TLS connection.
    pub(super) fn remote(
        from: SocketAddr,
        tls: Arc<ApiTls>,
        chain: Vec<Vec<u8>>,
        probation: HandshakePermit,
    ) -> Arc<Self> {
        Self::new(Some(from), Proof::Chain(tls, chain), Some(probation))
    }

    /// Whether the client has connected to the console socket.
    pub(super) fn is_console(&self) -> bool {
        matches!(self.proof, Proof::Console)
    }

    fn state(&self) -> MutexGuard<'_, ClientState> {
        self.state.lock()
    }

    /// The caller of a call with this authorization header. A token takes precedence over a
    /// certificate. The first success ends the connection's probation.
    pub(super) fn caller(
        &self,
        access: &Access,
        authorization: Option<&HeaderValue>,
    ) -> Result<Caller, AdminError> {
        let caller = match authorization {
            Some(header) => {
                let digest = tokens::in_header(header)?;
                let caller = access.bearer(&digest)?;
                // On a console's connection, each response checks its own token again.
                if !self.is_console() {
                    self.state().tokens.insert(digest);
                }
                caller
            }
            None => match &self.proof {
                Proof::Local(caller) => Caller::clone(caller),
                Proof::Console => {
                    let missing = "a session or a bearer token is needed";
                    return Err(AdminError::Unauthenticated(missing.into()));
                }
                Proof::Chain(tls, chain) => tls.caller(&access.node, chain)?,
            },
        };
        let mut state = self.state();
        if let Some(probation) = &state.probation {
            probation.proven();
            state.place = Some(access.connections.take(caller.role, "connections")?);
            state.probation = None;
        }
        Ok(caller)
    }

    /// Whether the client has yet to authenticate, or found no slot when it did.
    pub(super) fn is_on_probation(&self) -> bool {
        self.state().place.is_none()
    }

    /// Checks the credentials that the client has shown again. Streams outlast the check of their
    /// call.
    pub(super) fn check_again(&self, access: &Access) -> Result<(), AdminError> {
        // A certificate without a role may accompany a token.
        if let Proof::Chain(tls, chain) = &self.proof
            && !chain.is_empty()
            && let Err(error @ AdminError::Unauthenticated(_)) = tls.caller(&access.node, chain)
        {
            return Err(error);
        }
        let shown = self.state().tokens.clone();
        let mut shown = shown.iter();
        shown.try_for_each(|digest| access.bearer(digest).map(drop))
    }
}

/// A connection that ends when its client is disconnected.
pub(crate) struct ApiStream {
    stream: BoxStream,
    client: Arc<ApiClient>,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl ApiStream {
    pub(super) fn new(stream: BoxStream, client: Arc<ApiClient>) -> Self {
        let closed = Box::pin(client.closed.clone().cancelled_owned());
        Self {
            stream,
            client,
            closed,
        }
    }

    /// A connection to the Unix socket, which only administrators can open.
    pub(crate) fn local(stream: UnixStream) -> Self {
        let uid = stream.peer_cred().map(|peer| peer.uid().to_string());
        let name = format!("uid {}", uid.as_deref().unwrap_or("unknown"));
        let caller = Caller::named(name, ApiRole::Administrator);
        Self::new(
            Box::new(stream),
            ApiClient::new(None, Proof::Local(Box::new(caller)), None),
        )
    }

    /// A connection to the console socket, with its slot.
    pub(super) fn console(stream: UnixStream, slot: OwnedSemaphorePermit) -> Self {
        let client = ApiClient::new(None, Proof::Console, None);
        client.state().place = Some(slot);
        Self::new(Box::new(stream), client)
    }

    fn open(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut BoxStream>> {
        match self.closed.poll_unpin(cx) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(Pin::new(&mut self.stream)),
        }
    }
}

impl Drop for ApiStream {
    fn drop(&mut self) {
        self.client.closed.cancel();
    }
}

impl From<ApiStream> for Connection {
    fn from(stream: ApiStream) -> Self {
        Self::with_peer(stream.client.clone(), stream)
    }
}

impl AsyncRead for ApiStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for ApiStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.open(cx)?.poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(cx)?.poll_shutdown(cx)
    }
}
