//! Host name resolution that bypasses protected routes.
//!
//! The system resolver cannot mark its packets, so its queries may enter a tunnel that needs their
//! answer to come up. Name servers are therefore queried over marked sockets, unless `/etc/hosts`
//! has the name. If that gives no quick result, the system resolver is tried too: it has more
//! lookup methods, and can use name servers reachable only through a tunnel.

use evergate_tasks::Task;
use futures::{FutureExt, future, future::BoxFuture};
use hickory_resolver::{
    Hosts, Resolver,
    config::{ResolveHosts, ResolverConfig, ResolverOpts},
    net::{
        NetError,
        runtime::{
            RuntimeProvider, TokioHandle, TokioRuntimeProvider, iocompat::AsyncIoTokioAsStd,
        },
    },
    proto::{
        op::Query,
        rr::{Name, RecordType},
    },
    system_conf::{parse_resolv_conf, read_system_conf},
};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};
use tokio::{
    net::{TcpSocket, UdpSocket, lookup_host},
    time,
};

/// The file listing systemd-resolved's upstream name servers.
const BEHIND_STUB: &str = "/run/systemd/resolve/resolv.conf";
/// The address of systemd-resolved's stub resolver.
const STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

evergate_catalog::limits! {
    /// Timeout per name server. Then the next one is asked.
    const ANSWER: Duration = Duration::from_secs(1);
}
/// Delay before also trying the system resolver, unless the marked lookup fails sooner.
const HEAD_START: Duration = Duration::from_millis(100);

/// Resolves a host name. Queries carry this mark, unless it is zero.
///
/// # Errors
/// If no address is found.
pub fn resolve(name: &str, mark: u32) -> BoxFuture<'_, io::Result<Vec<IpAddr>>> {
    resolve_by_either(name, mark).boxed()
}

async fn resolve_by_either(name: &str, mark: u32) -> io::Result<Vec<IpAddr>> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    let system = async {
        let all = lookup_host((name, 0)).await?;
        Ok(all.map(|at| at.ip()).collect::<Vec<IpAddr>>())
    };
    if mark == 0 {
        return system.await;
    }
    let mut marked = resolve_marked(name, mark).boxed();
    match time::timeout(HEAD_START, &mut marked).await {
        Ok(Ok(addresses)) => Ok(addresses),
        Ok(Err(_)) => system.await,
        Err(_) => {
            let first = future::select_ok([marked, system.boxed()]).await;
            first.map(|(addresses, _)| addresses)
        }
    }
}

/// Resolves a host name without the system resolver.
async fn resolve_marked(name: &str, mark: u32) -> io::Result<Vec<IpAddr>> {
    let wanted = name.to_owned();
    // Read the files on a blocking thread.
    let read = move || {
        let hosts = Hosts::from_system().unwrap_or_default();
        (in_hosts(&hosts, &wanted), configuration())
    };
    let (known, configuration) = Task::contained("resolver-files")
        .spawn_blocking(read)
        .await?;
    if !known.is_empty() {
        return Ok(known);
    }
    let (config, options) = configuration.map_err(io::Error::other)?;
    ask(config, options, name, mark).await
}

/// Looks up a host in `/etc/hosts`. As with the system resolver, a match overrides DNS for both
/// families, so operators can pin a peer's address.
fn in_hosts(hosts: &Hosts, name: &str) -> Vec<IpAddr> {
    let Ok(name) = Name::from_utf8(name) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for kind in [RecordType::AAAA, RecordType::A] {
        if let Some(known) = hosts.lookup_static_host(&Query::query(name.clone(), kind)) {
            found.extend(known.answers().iter().filter_map(|r| r.data.ip_addr()));
        }
    }
    found
}

/// This host's name servers and resolver options.
pub(crate) fn configuration() -> Result<(ResolverConfig, ResolverOpts), NetError> {
    let found = read_system_conf()?;
    let is_stub = found.0.name_servers().iter().any(|s| s.ip == STUB);
    match std::fs::read(BEHIND_STUB) {
        Ok(behind) if is_stub => parse_resolv_conf(behind),
        _ => Ok(found),
    }
}

/// Asks these name servers for all addresses of a host.
async fn ask(
    config: ResolverConfig,
    mut options: ResolverOpts,
    name: &str,
    mark: u32,
) -> io::Result<Vec<IpAddr>> {
    options.timeout = ANSWER;
    options.use_hosts_file = ResolveHosts::Never;
    let builder = Resolver::builder_with_config(config, Marked::new(mark)).with_options(options);
    let resolver = builder.build().map_err(io::Error::other)?;
    let found = resolver.lookup_ip(name).await.map_err(io::Error::other)?;
    Ok(found.iter().collect())
}

/// Provides marked sockets.
#[derive(Clone)]
pub(crate) struct Marked {
    tokio: TokioRuntimeProvider,
    mark: u32,
}

impl Marked {
    pub(crate) fn new(mark: u32) -> Self {
        let tokio = TokioRuntimeProvider::new();
        Self { tokio, mark }
    }
}

impl RuntimeProvider for Marked {
    type Handle = TokioHandle;
    type Timer = <TokioRuntimeProvider as RuntimeProvider>::Timer;
    type Udp = UdpSocket;
    type Tcp = <TokioRuntimeProvider as RuntimeProvider>::Tcp;

    fn create_handle(&self) -> Self::Handle {
        self.tokio.create_handle()
    }

    fn connect_tcp(
        &self,
        to: SocketAddr,
        _: Option<SocketAddr>,
        within: Option<Duration>,
    ) -> BoxFuture<'static, io::Result<Self::Tcp>> {
        let mark = self.mark;
        let connected = async move {
            let socket = match to {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            set_mark(&SockRef::from(&socket), mark)?;
            let stream = time::timeout(within.unwrap_or(ANSWER), socket.connect(to)).await??;
            Ok(AsyncIoTokioAsStd(stream))
        };
        connected.boxed()
    }

    fn bind_udp(
        &self,
        from: SocketAddr,
        _: SocketAddr,
    ) -> BoxFuture<'static, io::Result<Self::Udp>> {
        let bound = udp_socket(from, self.mark);
        future::ready(bound).boxed()
    }
}

fn udp_socket(from: SocketAddr, mark: u32) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(from), Type::DGRAM, Some(Protocol::UDP))?;
    set_mark(&socket, mark)?;
    socket.set_nonblocking(true)?;
    socket.bind(&from.into())?;
    UdpSocket::from_std(socket.into())
}

/// Even setting the mark to zero would need a privilege.
fn set_mark(socket: &Socket, mark: u32) -> io::Result<()> {
    match mark {
        0 => Ok(()),
        mark => socket.set_mark(mark),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_resolver::{
        config::NameServerConfig,
        proto::{
            op::Message,
            rr::{RData, Record, RecordType},
        },
    };

    const MARK: u32 = 0xe6;

    /// Answers each query with an IPv4 address.
    async fn serve(socket: UdpSocket) {
        let mut asked = [0; 512];
        loop {
            let (len, from) = socket.recv_from(&mut asked).await.unwrap();
            let mut answer = Message::from_vec(&asked[..len]).unwrap().into_response();
            let query = answer.queries[0].clone();
            if query.query_type() == RecordType::A {
                let address = RData::A(Ipv4Addr::new(192, 0, 2, 7).into());
                answer.add_answer(Record::from_rdata(query.name().clone(), 60, address));
            }
            let answer = answer.to_vec().unwrap();
            socket.send_to(&answer, from).await.unwrap();
        }
    }

    #[test]
    fn what_hosts_has_of_a_name_is_all_of_it() {
        let mut hosts = Hosts::default();
        let file = "192.0.2.7 a.test b.test # a comment\n2001:db8::7 b.test\n";
        hosts.read_hosts_conf(file.as_bytes()).unwrap();
        let v4 = "192.0.2.7";
        let v6 = "2001:db8::7";
        for (name, expected) in [
            ("a.test", vec![v4]),
            ("b.test.", vec![v6, v4]),
            ("c.test", vec![]),
        ] {
            let found = in_hosts(&hosts, name);
            let found: Vec<String> = found.iter().map(IpAddr::to_string).collect();
            assert_eq!(found, expected, "{name}");
        }
    }

    #[tokio::test]
    async fn name_servers_are_asked_by_marked_sockets() {
        let local = "127.0.0.1:0".parse().unwrap();
        let mark = match udp_socket(local, MARK) {
            Ok(socket) => {
                assert_eq!(SockRef::from(&socket).mark().unwrap(), MARK);
                MARK
            }
            Err(_) => 0, // no right to set marks
        };
        // The first one does not answer.
        let silent = udp_socket(local, 0).unwrap();
        let server = udp_socket(local, 0).unwrap();
        let servers = [&silent, &server].map(|socket| {
            let at = socket.local_addr().unwrap();
            let mut server = NameServerConfig::udp(at.ip());
            server.connections[0].port = at.port();
            server
        });
        let config = ResolverConfig::from_name_servers(servers.into());
        let found = tokio::select! {
            found = ask(config, ResolverOpts::default(), "a.test.", mark) => found.unwrap(),
            () = serve(server) => unreachable!(),
        };
        assert_eq!(found, [IpAddr::from([192, 0, 2, 7])]);
    }
}
