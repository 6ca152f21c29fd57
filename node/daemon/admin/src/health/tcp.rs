//! Health checks over TCP, for anyone who can reach the port.

use super::{HealthChecks, http};
use evergate_http::{
    grpc::{self, Connection},
    server::Server,
};
use evergate_tasks::Task;
use futures::{FutureExt, StreamExt};
use std::{io, net::SocketAddr, time::Duration};
use tokio::{
    io::{copy_bidirectional, duplex},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;

evergate_catalog::limits! {
    /// Connections to `health_listen`. One more ends the oldest: if it were refused, idle
    /// connections could fail the liveness probe and have the member killed.
    const MAX_CONNECTIONS: usize = 64;

    /// Concurrent calls on one connection to `health_listen`. A probe makes one call.
    const MAX_CALLS: u32 = 8;
}

/// Bytes buffered for each connection and direction.
const BUFFER: usize = 4096;

const SERVER: Server = Server {
    name: "health-connection",
    max_connections: MAX_CONNECTIONS,
    timeout: Duration::from_secs(30),
    accept_pause: None,
};

impl HealthChecks {
    /// Answers health checks, and nothing else, in plain text until the runtime ends. Returns the
    /// bound address.
    ///
    /// # Errors
    /// If the address cannot be listened on.
    pub async fn listen(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind(address).await?;
        let bound = listener.local_addr()?;
        let server = tonic::transport::Server::builder().max_concurrent_streams(MAX_CALLS);
        let service = grpc::Service::new(Routes::new(self.clone().service()).prepare());
        let (grpc, incoming) = mpsc::channel(1);
        let incoming = ReceiverStream::new(incoming).boxed();
        Task::essential("health-grpc").spawn(grpc::serve(server, service, incoming, None));
        let checks = self.clone();
        let connection = move |tcp| serve(tcp, checks.clone(), grpc.clone()).boxed();
        Task::essential("health-listener").spawn(SERVER.accept(listener, Box::new(connection)));
        Ok(bound)
    }
}

/// Answers HTTP/1, and pipes anything else to the gRPC server, which has no way to end a
/// connection.
async fn serve(
    mut tcp: TcpStream,
    checks: HealthChecks,
    grpc: mpsc::Sender<io::Result<Connection>>,
) {
    let _ = tcp.set_nodelay(true);
    if http::is_http1(&tcp).await {
        return SERVER.answer(tcp, http::handler(checks)).await;
    }
    let (mut near, far) = duplex(BUFFER);
    if grpc.send(Ok(Connection::new(far))).await.is_ok() {
        let _ = copy_bidirectional(&mut tcp, &mut near).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{io::AsyncReadExt, time::timeout};
    use tonic::{Code, transport::Endpoint};
    use tonic_health::pb::{
        HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
    };

    #[tokio::test]
    async fn idle_connections_do_not_keep_a_probe_out() {
        let any = "127.0.0.1:0".parse().unwrap();
        let address = HealthChecks::default().listen(any).await.unwrap();
        let mut idle = Vec::new();
        for _ in 0..MAX_CONNECTIONS {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let mut client = HealthClient::new(endpoint.connect().await.unwrap());
        for (service, expected) in [
            ("live", Ok(ServingStatus::Serving)),
            ("ready", Ok(ServingStatus::NotServing)),
            ("gateway/east", Ok(ServingStatus::NotServing)),
            ("alive", Err(Code::NotFound)),
        ] {
            let service = service.to_owned();
            let said = client.check(HealthCheckRequest { service }).await;
            assert_eq!(
                said.map(|r| r.get_ref().status()).map_err(|s| s.code()),
                expected
            );
        }
        let mut said = Vec::new();
        let closed = timeout(Duration::from_secs(60), idle[0].read_to_end(&mut said));
        assert!(closed.await.is_ok(), "the oldest connection is ended");
    }
}
