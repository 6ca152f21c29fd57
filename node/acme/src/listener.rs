//! The HTTP server for HTTP-01 challenges (RFC 8555 §8.3). Anybody can connect to it.
//!
//! Its sockets have no mark, so an answer to a protected address stays in its tunnel.

use bytes::Bytes;
use evergate_tasks::Task;
use http_body_util::Full;
use hyper::{
    Request, Response, StatusCode, body::Incoming, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use socket2::{Domain, Socket, Type};
use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    future::ready,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

evergate_catalog::limits! {
    /// Connections to one address at which ACME challenges are answered. One more ends the oldest,
    /// so that idle connections cannot keep the CA out.
    const MAX_CHALLENGE_CONNECTIONS: usize = 128;

    /// Bytes of a request for an ACME challenge. A connection has one request.
    const MAX_CHALLENGE_REQUEST: usize = 8192;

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
    let mut open = VecDeque::<AbortOnDropHandle<()>>::new();
    loop {
        // An error is a connection that is gone again, or a temporary lack of file descriptors.
        if let Ok((tcp, _)) = listener.accept().await {
            open.retain(|task| !task.is_finished());
            if open.len() >= MAX_CHALLENGE_CONNECTIONS {
                open.pop_front();
            }
            let task = Task::contained("acme-connection").spawn(attend(tcp, answers.clone()));
            open.push_back(AbortOnDropHandle::new(task));
        }
        sleep(ACCEPT_PAUSE).await;
    }
}

async fn attend(tcp: TcpStream, answers: watch::Receiver<Answers>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let response = respond(request.uri().path(), &answers.borrow());
        ready(Ok::<_, Infallible>(response))
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .header_read_timeout(None)
        .max_buf_size(MAX_CHALLENGE_REQUEST)
        .serve_connection(TokioIo::new(tcp), service);
    let _ = timeout(CHALLENGE_TIMEOUT, connection).await;
}

fn respond(path: &str, answers: &Answers) -> Response<Full<Bytes>> {
    let token = path.strip_prefix("/.well-known/acme-challenge/");
    let answer = token.and_then(|token| answers.get(token));
    let body = Bytes::from(answer.cloned().unwrap_or_default());
    let mut response = Response::new(Full::new(body));
    if answer.is_none() {
        *response.status_mut() = StatusCode::NOT_FOUND;
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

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
        let query = "q".repeat(4 * MAX_CHALLENGE_REQUEST);
        let said = get(address, &format!("/.well-known/acme-challenge/t?{query}")).await;
        assert!(!said.contains("thumbprint"));
    }
}
