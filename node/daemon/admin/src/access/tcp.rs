//! Connections over TCP. Anybody can open a connection, so unauthenticated connections are limited
//! to a few slots and a few seconds.

use super::{Access, ApiStream, ApiTls, connection::ApiClient};
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_interconnect::handshakes::{HandshakeLimiter, HandshakePermit, MIN_HOLD_TIME};
use evergate_member::marked;
use evergate_tasks::Task;
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout_at},
};

evergate_catalog::limits! {
    /// Time in which a client of the API over TCP must authenticate. Anybody can connect.
    const PROBATION: Duration = Duration::from_secs(10);
}

/// Interval at which the credentials of a connection are checked again.
const RECHECK: Duration = Duration::from_secs(1);

evergate_catalog::limits! {
    /// API calls in progress on one TCP connection. Further ones wait in the client.
    pub(crate) const MAX_STREAMS: u32 = 16;
}

/// Connections that the kernel holds until they are accepted.
const BACKLOG: u32 = 128;

/// Connections that are accepted before other tasks get their turn, and the pause that follows. It
/// caps the CPU time that a flood of connections takes from IKE.
const ACCEPTED_AT_ONCE: usize = 32;
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// Opens the port. Its connections depend on no tunnel, unless `management_from` is set.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    marked::mark_management(&socket);
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Accepts connections, and passes on those that complete the TLS handshake.
pub(crate) async fn accept(
    listener: TcpListener,
    tls: Arc<ApiTls>,
    access: Arc<Access>,
    server: mpsc::Sender<ApiStream>,
) {
    let unauthenticated = HandshakeLimiter::new(Vec::new);
    loop {
        for _ in 0..ACCEPTED_AT_ONCE {
            // An error is a connection that is gone again, or a temporary lack of file descriptors.
            let Ok((tcp, from)) = listener.accept().await else {
                break;
            };
            let Some(probation) = unauthenticated.try_acquire(Some(from.ip())) else {
                access.log_refusal(from, &"too many connections have yet to authenticate");
                continue;
            };
            let shared = (Arc::clone(&tls), Arc::clone(&access));
            Task::contained("api-connection").spawn(attend(
                tcp,
                from,
                probation,
                shared,
                server.clone(),
            ));
        }
        sleep(ACCEPT_PAUSE).await;
    }
}

/// Hands a connection to the server, and closes it when it has no valid credentials.
async fn attend(
    tcp: TcpStream,
    from: SocketAddr,
    probation: HandshakePermit,
    (tls, access): (Arc<ApiTls>, Arc<Access>),
    server: mpsc::Sender<ApiStream>,
) {
    let began = Instant::now();
    // If this fails the socket is dead, which the handshake detects.
    let _ = tcp.set_nodelay(true);
    let trust = tls.current();
    let accepted = timeout_at(began + PROBATION, trust.acceptor.accept(tcp)).await;
    let stream = match accepted.unwrap_or_else(|late| Err(late.into())) {
        Ok(stream) => stream,
        Err(error) => {
            access.log_refusal(from, &format_args!("TLS: {error}"));
            // Holding the slot makes the number of slots a rate limit too.
            return sleep_until(began + MIN_HOLD_TIME).await;
        }
    };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let chain = chain.iter().map(|der| der.to_vec()).collect();
    let client = ApiClient::remote(from, tls, chain, probation);
    // A certificate ends the probation at once. If it does not, the first call fails with the
    // reason.
    let _ = client.caller(&access, None);
    let connection = ApiStream::new(Box::new(stream), Arc::clone(&client));
    if server.send(connection).await.is_err() {
        return;
    }
    let check = || {
        if client.is_on_probation() && began.elapsed() > PROBATION {
            return Err(AdminError::Unauthenticated(
                "the client was not admitted in time".into(),
            ));
        }
        client.check_again(&access)
    };
    while client
        .closed
        .run_until_cancelled(sleep(RECHECK))
        .await
        .is_some()
    {
        if let Err(why) = check() {
            log!(ApiClosed, %from, "closing a connection to the API: {why}");
            client.closed.cancel();
        }
    }
    if client.is_on_probation() {
        sleep_until(began + MIN_HOLD_TIME).await;
    }
}
