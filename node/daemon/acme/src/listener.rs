//! The HTTP server for HTTP-01 challenges (RFC 8555 §8.3). Anybody can connect to it.
//!
//! Its sockets have no mark, so an answer to a protected address stays in its tunnel.

use bytes::Bytes;
use evergate_http::server::{Response, Server, StatusCode, response};
use socket2::{Domain, Socket, Type};
use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{net::TcpListener, sync::watch};

evergate_catalog::limits! {
    /// Connections to one address at which ACME challenges are answered. One more ends the oldest,
    /// so that idle connections cannot keep the CA out.
    const MAX_CHALLENGE_CONNECTIONS: usize = 128;

    /// Duration of a connection for an ACME challenge. A CA sends its request at once.
    const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(10);
}

/// Connections that the kernel holds until they are accepted.
const BACKLOG: i32 = 128;

/// The pause after each accepted connection. It caps the CPU time that a flood takes from IKE.
const ACCEPT_PAUSE: Duration = Duration::from_millis(1);

/// The key authorizations of the pending challenges, by token.
pub(crate) type Answers = BTreeMap<String, String>;

/// Opens a port. The unspecified address of IPv6 stands for both families.
pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match Socket::new(Domain::for_address(address), Type::STREAM, None) {
        // A host may have no IPv6 at all.
        Err(_) if address.ip() == Ipv6Addr::UNSPECIFIED => {
            return bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())));
        }
        socket => socket?,
    };
    // A gateway's address may be missing for a moment, while it is restored.
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
        socket.set_freebind_v6(true)?;
    } else {
        socket.set_freebind_v4(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Answers requests. All connections end when the future is dropped.
pub(crate) async fn serve(listener: TcpListener, answers: watch::Receiver<Answers>) {
    let server = Server {
        name: "acme-connection",
        max_connections: MAX_CHALLENGE_CONNECTIONS,
        timeout: CHALLENGE_TIMEOUT,
        accept_pause: Some(ACCEPT_PAUSE),
    };
    server
        .serve(
            listener,
            Arc::new(move |request| respond(request.uri.path(), &answers.borrow())),
        )
        .await;
}

fn respond(path: &str, answers: &Answers) -> Response {
    let token = path.strip_prefix("/.well-known/acme-challenge/");
    match token.and_then(|token| answers.get(token)) {
        Some(answer) => response(StatusCode::OK, answer.clone().into()),
        None => response(StatusCode::NOT_FOUND, Bytes::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_http::server::MAX_REQUEST;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
        time::timeout,
    };
    use tokio_util::task::AbortOnDropHandle;

    /// All that the server says to a request. It may reset the connection instead.
    async fn get(address: SocketAddr, path: &str) -> String {
        let mut tcp = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: vpn.example\r\n\r\n");
        let _ = tcp.write_all(request.as_bytes()).await;
        let mut said = String::new();
        let _ = tcp.read_to_string(&mut said).await;
        said
    }

    #[tokio::test]
    async fn only_a_pending_challenge_is_answered_and_idle_connections_keep_nobody_out() {
        let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(bind(address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let pending = Answers::from([("t".to_owned(), "t.thumbprint".to_owned())]);
        let (_sender, answers) = watch::channel(pending);
        let _server = AbortOnDropHandle::new(tokio::spawn(serve(listener, answers)));
        let mut idle = Vec::new();
        for _ in 0..MAX_CHALLENGE_CONNECTIONS {
            idle.push(TcpStream::connect(address).await.unwrap());
        }

        let said = get(address, "/.well-known/acme-challenge/t").await;
        assert!(said.starts_with("HTTP/1.1 200") && said.ends_with("\r\n\r\nt.thumbprint"));
        let mut rest = Vec::new();
        let closed = timeout(CHALLENGE_TIMEOUT / 2, idle[0].read_to_end(&mut rest));
        assert!(closed.await.is_ok(), "the oldest connection is ended");
        for path in ["/.well-known/acme-challenge/u", "/t"] {
            assert!(get(address, path).await.starts_with("HTTP/1.1 404"));
        }
        let query = "q".repeat(4 * MAX_REQUEST);
        let said = get(address, &format!("/.well-known/acme-challenge/t?{query}")).await;
        assert!(!said.contains("thumbprint"));
    }
}
