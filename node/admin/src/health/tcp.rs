//! Health checks over TCP, for anyone who can reach the port.

use super::{HealthChecks, http};
use evergate_tasks::Task;
use futures::{Stream, stream};
use std::{collections::VecDeque, convert::Infallible, io, net::SocketAddr, time::Duration};
use tokio::{
    io::{DuplexStream, copy_bidirectional, duplex},
    net::TcpListener,
    task::JoinHandle,
};
use tonic::transport::Server;

evergate_catalog::limits! {
    /// Connections to `health_listen`. One more ends the oldest: if it were refused, idle
    /// connections could fail the liveness probe and have the member killed.
    const MAX_CONNECTIONS: usize = 64;

    /// Concurrent calls on one connection to `health_listen`. A probe makes one call.
    const MAX_CALLS: u32 = 8;
}

/// Bytes buffered for each connection and direction.
const BUFFER: usize = 4096;

/// Delay after a failure to accept, which usually means that there are no file descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

impl HealthChecks {
    /// Answers health checks, and nothing else, in plain text until the runtime ends. Returns the
    /// bound address.
    ///
    /// # Errors
    /// If the address cannot be listened on.
    pub async fn listen(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind(address).await?;
        let bound = listener.local_addr()?;
        let server = Server::builder()
            .max_concurrent_streams(MAX_CALLS)
            .add_service(self.clone().service());
        Task::essential("health-listener")
            .spawn(server.serve_with_incoming(connections(listener, self.clone())));
        Ok(bound)
    }
}

/// Accepts connections. Each is piped through a task, since the server has no way to end one.
/// The task answers HTTP/1 itself.
fn connections(
    listener: TcpListener,
    checks: HealthChecks,
) -> impl Stream<Item = Result<DuplexStream, Infallible>> {
    let open = VecDeque::<JoinHandle<()>>::new();
    let state = (listener, checks, open);
    stream::unfold(state, |(listener, checks, mut open)| async move {
        let mut tcp = loop {
            match listener.accept().await {
                Ok((tcp, _)) => break tcp,
                Err(_) => tokio::time::sleep(ACCEPT_AGAIN).await,
            }
        };
        open.retain(|pipe| !pipe.is_finished());
        if open.len() >= MAX_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        let (mut near, far) = duplex(BUFFER);
        let own = checks.clone();
        open.push_back(Task::contained("health-connection").spawn(async move {
            let _ = tcp.set_nodelay(true);
            if http::is_http1(&tcp).await {
                return http::answer(own, tcp).await;
            }
            let _ = copy_bidirectional(&mut tcp, &mut near).await;
        }));
        Some((Ok(far), (listener, checks, open)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{io::AsyncReadExt, net::TcpStream, time::timeout};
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
