//! The outer sockets: IKE, ESP in UDP, and plain ESP and WESP.
//!
//! Each is bound to the wildcard address of its family, and uses packet information to learn a
//! datagram's destination and to set the source of replies. All carry the mark that keeps outer
//! packets out of the tunnel.
//!
//! **Fragments.** ESP is sent with DF (path MTU discovery), while IKE must be fragmentable (RFC
//! 7296 §2). Both share the NAT port, and Linux sets DF per socket, not per datagram. DF is
//! therefore on for sockets that carry ESP, and is turned off under a lock for the one call that
//! sends a fragmentable datagram. ESP that another thread sends at that moment lacks DF: at worst
//! it is fragmented, and nothing is lost. The IKE port never sets DF. Datagrams small enough for
//! any path skip all this.
//!
//! **Several workers** each have their own sockets, except for the IKE port. The choice of worker
//! depends only on a packet's source (and destination), so a peer's packets stay in order. The
//! kernel distributes packets for the NAT port; for plain ESP each raw socket has a filter.

mod steering;

use crate::{
    PlaneConfig, PlaneError,
    sockets::steering::RxShard,
    sys::{self, RecvBatch},
};
use evergate_catalog::log;
use evergate_esp::protocol::WESP;
use evergate_sync::Mutex;
use netlink_packet_core::Emitable;
use netlink_packet_xfrm as xfrm;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::{AsFd, BorrowedFd},
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    time::Duration,
};

/// A payload size that always fits, since Linux never accepts a path MTU below 552.
const ALWAYS_FITS: usize = 500;
evergate_catalog::limits! {
    /// Buffers of outer sockets, in bytes. Some milliseconds at full speed.
    const BUFFER: usize = 4 << 20;
    /// Sockets for path MTU queries. One per local outer address; beyond that they are recreated.
    const MAX_MTU_SOCKETS: usize = 256;
}
/// Constants from `linux/udp.h`, `linux/in.h` and `linux/in6.h` that libc lacks.
const UDP_ENCAP: i32 = 100;
const UDP_ENCAP_ESPINUDP: i32 = 2;
const IP_XFRM_POLICY: i32 = 17;
const IPV6_XFRM_POLICY: i32 = 35;
/// The non-ESP marker (RFC 3948 §2.2).
const NON_ESP_MARKER: &[u8] = &[0; 4];

/// A NAT keepalive (RFC 3948 §2.3).
pub(crate) const KEEPALIVE: &[u8] = &[0xff];

/// The purpose of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SocketRole {
    /// IKE port.
    Ike,
    /// NAT port: IKE behind a marker, ESP, keepalives.
    Nat,
    /// ESP directly over IP.
    Esp,
    /// WESP directly over IP (RFC 5840).
    Wesp,
}

impl SocketRole {
    /// Whether this is a raw IP socket, which has no port.
    pub(crate) fn is_raw(self) -> bool {
        matches!(self, Self::Esp | Self::Wesp)
    }
}

/// The component that processes ESP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EspHandler {
    /// The owner of the sockets.
    Ours,
    /// The kernel, which decapsulates ESP in UDP and leaves only IKE on the sockets.
    Kernel,
}

impl EspHandler {
    fn roles(self) -> &'static [SocketRole] {
        match self {
            Self::Ours => &[SocketRole::Ike, SocketRole::Nat, SocketRole::Esp],
            Self::Kernel => &[SocketRole::Ike, SocketRole::Nat],
        }
    }
}

/// One socket.
pub(crate) struct OuterSocket {
    socket: Socket,
    pub(crate) role: SocketRole,
    pub(crate) ipv4: bool,
    /// The local port; 0 for plain ESP.
    pub(crate) port: u16,
    /// Whether datagrams leave with DF, unless they may be fragmented.
    sets_df: bool,
    /// Held while DF is off.
    unset_df: Mutex<()>,
    /// Whether the kernel can segment one message into several datagrams (GSO).
    gso: AtomicBool,
    /// Whether errors are reported through the error queue.
    queues_errors: bool,
    /// The overflow count that the kernel last reported.
    lost: AtomicU32,
}

impl OuterSocket {
    fn open(
        role: SocketRole,
        esp: EspHandler,
        ipv4: bool,
        shard: RxShard,
        config: &PlaneConfig,
    ) -> io::Result<Self> {
        let domain = if ipv4 { Domain::IPV4 } else { Domain::IPV6 };
        let (kind, protocol, port) = match role {
            SocketRole::Ike => (Type::DGRAM, Protocol::UDP, config.ike_port),
            SocketRole::Nat => (Type::DGRAM, Protocol::UDP, config.nat_port),
            SocketRole::Esp => (Type::RAW, Protocol::from(libc::IPPROTO_ESP), 0),
            SocketRole::Wesp => (Type::RAW, Protocol::from(i32::from(WESP)), 0),
        };
        let socket = Socket::new(domain, kind, Some(protocol))?;
        socket.set_mark(config.protection.mark)?;
        enlarge(&socket);
        let (level, options) = if ipv4 {
            (libc::IPPROTO_IP, [libc::IP_PKTINFO, libc::IP_RECVTOS])
        } else {
            if !role.is_raw() {
                // Raw sockets are of one family anyway.
                socket.set_only_v6(true)?;
            }
            (
                libc::IPPROTO_IPV6,
                [libc::IPV6_RECVPKTINFO, libc::IPV6_RECVTCLASS],
            )
        };
        for option in options {
            sys::set_option(socket.as_fd(), level, option, 1)?;
        }
        sys::set_option(socket.as_fd(), libc::SOL_SOCKET, libc::SO_RXQ_OVFL, 1)?;
        let opened = Self {
            socket,
            role,
            ipv4,
            port,
            sets_df: role != SocketRole::Ike && esp == EspHandler::Ours,
            unset_df: Mutex::new(()),
            gso: AtomicBool::new(false),
            queues_errors: role.is_raw() && !ipv4,
            lost: AtomicU32::new(0),
        };
        match (role, esp) {
            (SocketRole::Nat, EspHandler::Ours) => opened.enable_gso_gro(),
            (SocketRole::Nat, EspHandler::Kernel) => opened.leave_esp_to_kernel()?,
            _ => {}
        }
        opened.set_df(opened.sets_df)?;
        if esp == EspHandler::Kernel {
            opened.pass_policies()?;
        }
        if opened.queues_errors {
            sys::set_option(opened.as_fd(), level, libc::IPV6_RECVERR, 1)?;
        }
        if role.is_raw() && shard.of > 1 {
            opened.socket.attach_filter(&shard.filter(ipv4))?;
        }
        if !role.is_raw() {
            opened.bind(shard)?;
        }
        Ok(opened)
    }

    /// Binds the port. Workers share the NAT port.
    fn bind(&self, shard: RxShard) -> io::Result<()> {
        let shares_port = self.role == SocketRole::Nat && shard.of > 1;
        if shares_port && shard.part > 0 {
            self.socket.set_reuse_port(true)?;
        }
        let any: IpAddr = if self.ipv4 {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let address = SocketAddr::new(any, self.port);
        self.socket.bind(&SockAddr::from(address))?;
        if shares_port && shard.part == 0 {
            // Set after binding, so that we do not join another program's shared port.
            self.socket.set_reuse_port(true)?;
        }
        Ok(())
    }

    /// Makes the kernel's XFRM states process ESP in UDP (RFC 3948) instead of delivering it to
    /// this socket.
    fn leave_esp_to_kernel(&self) -> io::Result<()> {
        sys::set_option(self.as_fd(), libc::SOL_UDP, UDP_ENCAP, UDP_ENCAP_ESPINUDP)
    }

    /// Exempts IKE from the kernel's IPsec policies.
    fn pass_policies(&self) -> io::Result<()> {
        let (level, name) = if self.ipv4 {
            (libc::IPPROTO_IP, IP_XFRM_POLICY)
        } else {
            (libc::IPPROTO_IPV6, IPV6_XFRM_POLICY)
        };
        for direction in [xfrm::XFRM_POLICY_IN, xfrm::XFRM_POLICY_OUT] {
            let mut policy = xfrm::UserPolicyInfo {
                direction,
                action: xfrm::XFRM_POLICY_ALLOW,
                ..xfrm::UserPolicyInfo::default()
            };
            policy.selector.family = if self.ipv4 {
                xfrm::AF_INET
            } else {
                xfrm::AF_INET6
            };
            let mut bytes = [0; xfrm::XFRM_USER_POLICY_INFO_LEN];
            policy.emit(&mut bytes);
            sys::set_option_bytes(self.as_fd(), level, name, &bytes)?;
        }
        Ok(())
    }

    /// Enables UDP GSO and GRO where the kernel supports them (Linux 4.18 and 5.0).
    fn enable_gso_gro(&self) {
        let option = |name, value| sys::set_option(self.as_fd(), libc::SOL_UDP, name, value);
        self.gso
            .store(option(libc::UDP_SEGMENT, 0).is_ok(), Ordering::Relaxed);
        if let Err(error) = option(libc::UDP_GRO, 1) {
            log!(OffloadUnavailable, %error, "UDP receive offload (GRO) is unavailable");
        }
    }

    /// Returns the number of datagrams lost to overflow since the last call, as reported with this
    /// batch.
    pub(crate) fn newly_lost(&self, batch: &RecvBatch) -> usize {
        let Some(all) = batch.lost() else {
            return 0;
        };
        let before = self.lost.swap(all, Ordering::Relaxed);
        usize::try_from(all.wrapping_sub(before)).unwrap_or(0)
    }

    /// Whether several datagrams may be given to the kernel as one message.
    pub(crate) fn supports_gso(&self) -> bool {
        self.gso.load(Ordering::Relaxed)
    }

    /// Handles a rejected GSO message, and disables GSO if the failure is permanent.
    pub(crate) fn gso_failed(&self, error: &io::Error) {
        // The device that the route leads to has no checksum offload.
        if error.raw_os_error() == Some(libc::EIO) {
            self.gso.store(false, Ordering::Relaxed);
            log!(OffloadUnavailable, %error, "UDP segmentation offload (GSO) is unavailable");
        }
    }

    fn set_df(&self, on: bool) -> io::Result<()> {
        let (level, name, value) = match (self.ipv4, on) {
            (true, true) => (
                libc::IPPROTO_IP,
                libc::IP_MTU_DISCOVER,
                libc::IP_PMTUDISC_DO,
            ),
            (true, false) => (
                libc::IPPROTO_IP,
                libc::IP_MTU_DISCOVER,
                libc::IP_PMTUDISC_DONT,
            ),
            (false, true) => (
                libc::IPPROTO_IPV6,
                libc::IPV6_MTU_DISCOVER,
                libc::IPV6_PMTUDISC_DO,
            ),
            (false, false) => (
                libc::IPPROTO_IPV6,
                libc::IPV6_MTU_DISCOVER,
                libc::IPV6_PMTUDISC_DONT,
            ),
        };
        sys::set_option(self.as_fd(), level, name, value)
    }

    /// Whether the socket has an error queue, which must be drained. On raw IPv6 sockets the kernel
    /// honours "packet too big" only with one.
    pub(crate) fn queues_errors(&self) -> bool {
        self.queues_errors
    }

    /// Sends datagrams that must not be fragmented, and returns how many the kernel accepted. An
    /// error refers to the first. A full buffer is an error too.
    pub(crate) fn send(&self, messages: &[sys::Outgoing<'_>]) -> io::Result<usize> {
        let sent = sys::send(self.as_fd(), messages);
        if sent.is_err() && self.queues_errors() {
            // The error may belong to a much earlier datagram. Reporting clears it, so retry.
            return sys::send(self.as_fd(), messages);
        }
        sent
    }

    /// Waits until half of the buffer is free, or the time has passed.
    pub(crate) fn wait_for_room(&self, time: Duration) {
        let mut own = [PollFd::new(self.as_fd(), PollFlags::POLLOUT)];
        // The next attempt to send reports whatever has ended the wait.
        let _ = poll(
            &mut own,
            PollTimeout::try_from(time).unwrap_or(PollTimeout::MAX),
        );
    }

    /// Sends a datagram that may be fragmented.
    pub(crate) fn send_fragmentable(&self, message: sys::Outgoing<'_>) -> io::Result<()> {
        let len = message.prefix.len() + message.data.len();
        if !self.sets_df || len <= ALWAYS_FITS {
            return sys::send(self.as_fd(), &[message]).map(|_| ());
        }
        let _turn = self.unset_df.lock();
        self.set_df(false)?;
        let sent = sys::send(self.as_fd(), &[message]);
        self.set_df(true)?;
        sent.map(|_| ())
    }
}

impl AsFd for OuterSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Enlarges the socket buffers. Without the privilege, the kernel's limits cap them.
fn enlarge(socket: &Socket) {
    let _ = socket.set_recv_buffer_size(BUFFER);
    let _ = sys::set_option(
        socket.as_fd(),
        libc::SOL_SOCKET,
        libc::SO_RCVBUFFORCE,
        i32::try_from(BUFFER).expect("a small constant"),
    );
    let _ = socket.set_send_buffer_size(BUFFER);
}

/// The outer sockets of a worker.
pub(crate) struct SocketSet(Vec<OuterSocket>);

impl SocketSet {
    fn open(esp: EspHandler, shard: RxShard, config: &PlaneConfig) -> Result<Self, PlaneError> {
        let usual = esp.roles().to_vec();
        // Each packet that is sent searches the set for its socket, so the rare ones come last.
        let rare = Vec::from_iter((esp == EspHandler::Ours).then_some(SocketRole::Wesp));
        let mut all = Vec::new();
        for (roles, ipv4) in [
            (&usual, true),
            (&usual, false),
            (&rare, true),
            (&rare, false),
        ] {
            for &role in roles {
                if role == SocketRole::Ike && shard.part > 0 {
                    continue;
                }
                match OuterSocket::open(role, esp, ipv4, shard, config) {
                    Ok(socket) => all.push(socket),
                    Err(e) if !ipv4 && e.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                        log!(Ipv6Unavailable, "no IPv6 on this host");
                    }
                    Err(source) => {
                        let family = if ipv4 { "IPv4" } else { "IPv6" };
                        let what = format!("open {family} socket for {role:?}");
                        return Err(PlaneError::Io { what, source });
                    }
                }
            }
        }
        Ok(Self(all))
    }

    /// Every socket.
    pub(crate) fn all(&self) -> &[OuterSocket] {
        &self.0
    }

    /// Returns the index in [`Self::all`] of the socket for this role.
    pub(crate) fn index(&self, role: SocketRole, ipv4: bool) -> Option<usize> {
        self.0.iter().position(|s| s.role == role && s.ipv4 == ipv4)
    }
}

/// All outer sockets.
pub(crate) struct Sockets {
    sets: Vec<SocketSet>,
    ike_port: u16,
    nat_port: u16,
    mark: u32,
    /// Sockets for path MTU queries: one per local address, regardless of the number of peers.
    mtu_sockets: Mutex<HashMap<IpAddr, Socket>>,
}

impl Sockets {
    /// Opens the sockets for `workers` workers in the calling thread's network namespace. A host
    /// without IPv6 gets only IPv4 sockets.
    pub(crate) fn open(
        config: &PlaneConfig,
        esp: EspHandler,
        workers: usize,
    ) -> Result<Self, PlaneError> {
        let of = u32::try_from(workers).unwrap_or(1);
        let sets = (0..of).map(|part| SocketSet::open(esp, RxShard { part, of }, config));
        let sets: Vec<_> = sets.collect::<Result<_, _>>()?;
        Ok(Self {
            sets,
            ike_port: config.ike_port,
            nat_port: config.nat_port,
            mark: config.protection.mark,
            mtu_sockets: Mutex::default(),
        })
    }

    /// Returns a worker's sockets.
    pub(crate) fn of(&self, worker: usize) -> &SocketSet {
        &self.sets[worker]
    }

    pub(crate) fn send_ike(
        &self,
        local: SocketAddr,
        remote: SocketAddr,
        message: &[u8],
    ) -> io::Result<()> {
        let (role, prefix) = match local.port() {
            p if p == self.nat_port => (SocketRole::Nat, NON_ESP_MARKER),
            p if p == self.ike_port => (SocketRole::Ike, &[][..]),
            _ => return Err(io::Error::from(io::ErrorKind::AddrNotAvailable)),
        };
        self.send_control(role, local, remote, prefix, message)
    }

    pub(crate) fn keepalive(&self, local: SocketAddr, remote: SocketAddr) -> io::Result<()> {
        self.send_at_nat_port(local, remote, KEEPALIVE)
    }

    /// Sends a datagram without a marker. It may be fragmented.
    pub(crate) fn send_at_nat_port(
        &self,
        local: SocketAddr,
        remote: SocketAddr,
        data: &[u8],
    ) -> io::Result<()> {
        self.send_control(SocketRole::Nat, local, remote, &[], data)
    }

    fn send_control(
        &self,
        role: SocketRole,
        local: SocketAddr,
        remote: SocketAddr,
        prefix: &'static [u8],
        data: &[u8],
    ) -> io::Result<()> {
        if local.is_ipv4() != remote.is_ipv4() {
            return Err(io::Error::from(io::ErrorKind::InvalidInput));
        }
        // The first worker has a socket for every role.
        let set = self.of(0);
        let socket = set
            .index(role, remote.is_ipv4())
            .ok_or(io::ErrorKind::AddrNotAvailable)?;
        set.all()[socket].send_fragmentable(sys::Outgoing {
            data,
            prefix,
            to: remote,
            from: local.ip(),
            traffic_class: None,
            mark: None,
            segment: None,
        })
    }

    /// Returns the kernel's source address for a peer. With `from`, fails unless that address is
    /// usable.
    pub(crate) fn source_to(&self, from: Option<IpAddr>, to: IpAddr) -> io::Result<IpAddr> {
        let domain = Domain::for_address(SocketAddr::new(to, 0));
        let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_mark(self.mark)?;
        if let Some(from) = from {
            socket.bind(&SockAddr::from(SocketAddr::new(from, 0)))?;
        }
        socket.connect(&SockAddr::from(SocketAddr::new(to, self.nat_port)))?;
        let local = socket.local_addr()?.as_socket();
        local
            .map(|a| a.ip())
            .ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
    }

    /// Returns the kernel's MTU for this path: the route's, or less if a router reported so (RFC
    /// 1191, RFC 8201).
    pub(crate) fn path_mtu(&self, from: IpAddr, to: IpAddr) -> io::Result<u32> {
        let mut mtu_sockets = self.mtu_sockets.lock();
        if let Some(socket) = mtu_sockets.get(&from) {
            if let Ok(mtu) = self.query_mtu(socket, to) {
                return Ok(mtu);
            }
            // The address may have been removed in the meantime.
            mtu_sockets.remove(&from);
        }
        let domain = Domain::for_address(SocketAddr::new(to, 0));
        let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_mark(self.mark)?;
        if from.is_unspecified() {
            // Not cached, because the socket would keep the source chosen for this peer.
            return self.query_mtu(&socket, to);
        }
        socket.bind(&SockAddr::from(SocketAddr::new(from, 0)))?;
        let mtu = self.query_mtu(&socket, to)?;
        if mtu_sockets.len() >= MAX_MTU_SOCKETS {
            mtu_sockets.clear();
        }
        mtu_sockets.insert(from, socket);
        Ok(mtu)
    }

    fn query_mtu(&self, socket: &Socket, to: IpAddr) -> io::Result<u32> {
        socket.connect(&SockAddr::from(SocketAddr::new(to, self.nat_port)))?;
        let (level, name) = if to.is_ipv4() {
            (libc::IPPROTO_IP, libc::IP_MTU)
        } else {
            (libc::IPPROTO_IPV6, libc::IPV6_MTU)
        };
        let mtu = sys::option(socket.as_fd(), level, name)?;
        Ok(u32::try_from(mtu).unwrap_or(0))
    }
}
