//! Passes each connection to its server. Connections for leases are served by the thread of lease
//! heartbeats, those for relayed packets by threads of their own, and all others by Raft's runtime.

use super::{MAX_MESSAGE, forward, listener::MemberConnection, server::RpcHandler};
use evergate_http::grpc::{self, Connection};
use evergate_interconnect::{
    BoxStream as Link, adopt,
    tls::{LEASE_PROTOCOL, RELAY_PROTOCOL},
};
use evergate_proto::cluster::member_server::MemberServer;
use evergate_tasks::Task;
use futures::{StreamExt, TryStreamExt};
use std::{io, time::Duration};
use tokio::{runtime::Handle, sync::mpsc, task::JoinSet};
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{service::Routes, transport::Server};

/// Calls per connection that may be reset before being accepted: a few seconds' worth of leases and
/// heartbeats.
const RESET_CALLS: usize = 1024;

/// The largest HTTP/2 frame that a member accepts. Each frame is written by a system call of its
/// own, and the default of 16 KiB would split most entries under load.
const FRAME: u32 = 256 << 10;

evergate_catalog::limits! {
    /// Concurrent calls per member connection. Members need only a few.
    const CALLS: usize = 64;
}

/// Passes connections to one server.
pub(super) type ConnectionSender = mpsc::Sender<io::Result<MemberConnection>>;

/// The destinations of authenticated connections.
#[derive(Clone)]
pub(super) struct ServerInboxes {
    usual: ConnectionSender,
    leases: (ConnectionSender, Handle),
    relays: (ConnectionSender, Handle),
}

impl ServerInboxes {
    /// Starts the servers in this set.
    pub(super) fn start(handler: &RpcHandler, servers: &mut JoinSet<io::Result<()>>) -> Self {
        let mut start = |runtime: &Handle| {
            let (entrance, incoming) = mpsc::channel(16);
            Task::essential("member-server")
                .on(runtime)
                .spawn_in(servers, serve(handler.clone(), incoming));
            (entrance, runtime.clone())
        };
        Self {
            usual: start(&Handle::current()).0,
            leases: start(handler.lease_heartbeats.runtime()),
            relays: start(&handler.relay_runtime),
        }
    }

    /// Picks the server for a connection, and binds the connection to its runtime.
    pub(super) fn direct(&self, stream: &mut TlsStream<Link>) -> io::Result<&ConnectionSender> {
        let (link, session) = stream.get_mut();
        let (server, runtime) = match session.alpn_protocol() {
            Some(LEASE_PROTOCOL) => &self.leases,
            Some(RELAY_PROTOCOL) => &self.relays,
            _ => return Ok(&self.usual),
        };
        let _entered = runtime.enter();
        adopt(link).map(|()| server)
    }
}

async fn serve(
    handler: RpcHandler,
    incoming: mpsc::Receiver<io::Result<MemberConnection>>,
) -> io::Result<()> {
    let forward = forward::service(handler.clone());
    let service = MemberServer::new(handler)
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_MESSAGE);
    let server = Server::builder()
        .concurrency_limit_per_connection(CALLS)
        // When a partition heals, calls that timed out during it arrive all at once, already reset.
        // This is not an attack, as only members get here, and closing the connection would cost
        // the lease.
        .http2_max_pending_accept_reset_streams(Some(RESET_CALLS))
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(8 << 20)
        .max_frame_size(FRAME)
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(Duration::from_secs(5)));
    let routes = Routes::new(service).add_service(forward).prepare();
    let incoming = ReceiverStream::new(incoming)
        .map_ok(Connection::from)
        .boxed();
    grpc::serve(server, grpc::Service::new(routes), incoming, None)
        .await
        .map_err(io::Error::other)
}
