//! Accepts the connections of other members and of their fencers, and authenticates them.

use super::{
    arrivals::{ConnectionSender, ServerInboxes},
    server::RpcHandler,
    services::Services,
};
use crate::raft::member_list::{KnownMembers, MemberList, Peer};
use evergate_catalog::log;
use evergate_http::grpc::Connection;
use evergate_interconnect::{
    BoxStream as Link, Interconnect, Preamble, UntilRevoked, enrolment,
    handshakes::{HandshakeLimiter, HandshakePermit, MIN_HOLD_TIME},
    tls::{Tls, is_callers},
};
use evergate_ownership::paths::split;
use evergate_tasks::Task;
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::JoinSet,
    time,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

evergate_catalog::limits! {
    /// Timeout for a handshake with a member. Anyone can start a handshake.
    const HANDSHAKE: Duration = Duration::from_secs(3);
}

/// Accepts connections until the future is dropped.
pub(crate) async fn serve(
    interconnect: Arc<dyn Interconnect>,
    tls: Tls,
    handler: RpcHandler,
) -> io::Result<()> {
    let mut servers = JoinSet::new();
    let arrivals = ServerInboxes::start(&handler, &mut servers);
    let known = handler.known.clone();
    let handshakes = HandshakeLimiter::new(move || {
        let nodes = known.latest().nodes;
        let addresses = nodes.iter().flat_map(|node| split(&node.address));
        addresses.map(str::to_owned).collect()
    });
    let services = handler.services.clone();
    let known = handler.known.clone();
    let accept = async move {
        loop {
            let (link, from) = match interconnect.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Usually too many open files, which may be transient.
                    log!(ClusterAcceptFailed, %error, "cannot accept a connection on the cluster port");
                    time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            if interconnect.is_for_members_only(&link)
                && !from.is_some_and(|from| handshakes.has_member(from.to_canonical()))
            {
                tracing::debug!(?from, "this path admits only the addresses of members");
                continue;
            }
            let Some(permit) = handshakes.try_acquire(from) else {
                tracing::debug!(?from, "too many member connections are pending");
                continue;
            };
            let trust = (tls.clone(), known.clone());
            let services = services.clone();
            Task::contained("member-connection").spawn(accept_tls(
                trust,
                services,
                link,
                permit,
                arrivals.clone(),
            ));
        }
    };
    tokio::select! {
        () = accept => Ok(()),
        Some(ended) = servers.join_next() => ended?,
    }
}

/// Passes a connection to the server once the client has presented a certificate. A fencer presents
/// no certificate: it delivers a fence proof instead of a handshake. Nor does a host that asks for
/// enrolment.
async fn accept_tls(
    (tls, known): (Tls, KnownMembers),
    services: Services,
    mut link: Link,
    permit: HandshakePermit,
    arrivals: ServerInboxes,
) {
    let least = time::sleep(MIN_HOLD_TIME);
    let opened = async {
        match Preamble::read(&mut link).await? {
            Preamble::Tls(first) => handshake((&tls, &known), link, first, &arrivals)
                .await
                .map(Some),
            Preamble::Death(proof) => {
                if let Some(handler) = services.deaths.get() {
                    handler(proof.incarnation());
                }
                Ok(None)
            }
            Preamble::Enrolment => {
                let handler = services.enrolments.get();
                let handler =
                    handler.ok_or_else(|| io::Error::other("this member enrols nobody"))?;
                let answered =
                    enrolment::answer(&tls, link, |application| handler(application)).await;
                answered.map(|()| None)
            }
        }
    };
    match time::timeout(HANDSHAKE, opened).await {
        Ok(Ok(None)) => {}
        Ok(Ok(Some((connection, entrance)))) => {
            permit.proven();
            drop(permit);
            let _ = entrance.send(Ok(connection)).await;
            return;
        }
        Ok(Err(error)) => tracing::debug!(%error, "member connection is refused"),
        Err(_) => tracing::debug!("member connection timed out in the handshake"),
    }
    if permit.unknown_source.is_some() {
        least.await;
    }
}

/// Accepts TLS on a connection whose `first` byte has been read.
async fn handshake<'a>(
    (tls, known): (&Tls, &KnownMembers),
    link: Link,
    first: u8,
    arrivals: &'a ServerInboxes,
) -> io::Result<(MemberConnection, &'a ConnectionSender)> {
    let acceptor = TlsAcceptor::from(Arc::clone(&tls.configs().server));
    let stream = acceptor.accept_with(link, |session| drop(session.read_tls(&mut &[first][..])));
    let mut stream = stream.await?;
    let chain = stream.get_ref().1.peer_certificates();
    let chain = chain.unwrap_or_default().to_vec();
    let peer = Peer::of(&chain)?;
    // The same CA certifies operators, who must not occupy the connection slots of members.
    if chain.first().is_some_and(is_callers) {
        return Err(io::Error::other("the certificate is not a member's"));
    }
    let entrance = arrivals.direct(&mut stream)?;
    // A host that is no member may ask to join, and every call checks its caller. But a stream that
    // a member has opened must end with the member's removal.
    let other = peer.clone();
    let mut was_member = false;
    let check_key = known.key_check(move |list: &MemberList| {
        let is_member = list.find(&other).is_some();
        was_member |= is_member;
        (is_member || !was_member).ok_or("the key is no longer a member's")
    });
    let stream = UntilRevoked::new(stream, chain, tls, check_key)?;
    let connection = MemberConnection { stream, peer };
    Ok((connection, entrance))
}

pub(super) struct MemberConnection {
    stream: UntilRevoked<TlsStream<Link>>,
    peer: Peer,
}

impl From<MemberConnection> for Connection {
    fn from(connection: MemberConnection) -> Self {
        Self::with_peer(Arc::new(connection.peer.clone()), connection)
    }
}

impl AsyncRead for MemberConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for MemberConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
