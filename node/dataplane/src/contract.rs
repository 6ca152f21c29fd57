//! The contract that every data plane implements.
//!
//! All methods return quickly: none waits for the network, a peer or the log. They may be called
//! from any thread. A Child SA is named by its inbound SPI, which is unique in the cluster.

use crate::{Capture, CaptureFilter, Cipher, Encryption, Gate, HeldPacket, Hold, InboundActivity};
use evergate_host::{
    HostError,
    interfaces::InterfaceSpec,
    protection::{ProtectedPrefix, Restored},
};
use evergate_model::{
    Endpoints, HeaderPolicy, HwOffload, InterfaceId, Marks, Mode, PerCpu, TcpEnd, Transport,
    selector::TrafficSelector,
};
use ipnet::IpNet;
use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    ops::{Range, RangeInclusive},
    sync::Arc,
    time::{Duration, SystemTime},
};
use zeroize::Zeroizing;

/// A data plane, which carries packets between the protected networks and the peers.
///
/// Fail closed (invariant 8): a packet to a protected prefix for which there is no sending
/// Child SA, or no sequence number left, is dropped and counted. What [`DataPlane::protect`] set up
/// outlives the process, so that a killed one lets nothing out either.
pub trait DataPlane: Send + Sync {
    /// Returns the supported features. Proposals use only those that every member's plane supports.
    fn capabilities(&self) -> Capabilities;

    /// Returns the number of CPUs or workers that can each send on a Child SA of their own, see
    /// [`ChildSa::per_cpu`]. Every plane receives on any number of them.
    fn cpus(&self) -> u16 {
        0
    }

    /// Starts to receive on a Child SA, and to send if `outbound_active`.
    ///
    /// If several sending Child SAs match a packet, the narrowest is used, then the one with the
    /// lowest [`ChildSa::priority`], then the newest by [`ChildSa::created_at`].
    ///
    /// # Errors
    /// [`PlaneError::SpiInUse`] if the SPI is installed (also if in grace),
    /// [`PlaneError::SpiReserved`] below 256, [`PlaneError::Key`] if a key does not fit the cipher,
    /// [`PlaneError::Reservation`] for an impossible range, [`PlaneError::Limit`] if there are too
    /// many.
    fn install(&self, child: ChildSa) -> Result<(), PlaneError>;

    /// Announces that a Child SA with this SPI has been requested. Packets that arrive before it is
    /// installed are buffered, within time and size limits.
    fn announce_spi(&self, spi_in: u32) {
        let _ = spi_in;
    }

    /// Lets a Child SA send, or stops it from sending. It receives either way.
    ///
    /// # Errors
    /// [`PlaneError::NoSuchChild`].
    fn set_outbound(&self, spi_in: u32, active: bool) -> Result<(), PlaneError>;

    /// Changes outer addresses and encapsulation (MOBIKE, a changed NAT mapping). Discards cached
    /// path state.
    ///
    /// # Errors
    /// [`PlaneError::NoSuchChild`].
    fn move_child(&self, spi_in: u32, outer: OuterEndpoints) -> Result<(), PlaneError>;

    /// Stops sending at once, and receiving after `grace`.
    ///
    /// # Errors
    /// [`PlaneError::NoSuchChild`].
    fn remove(&self, spi_in: u32, grace: Duration) -> Result<(), PlaneError>;

    /// Adds outbound sequence numbers to a Child SA's reservation.
    ///
    /// # Errors
    /// [`PlaneError::NoSuchChild`]; [`PlaneError::Reservation`] if the range is empty, does not lie
    /// above all that it had before, or ends above 2^32 without ESN. Nothing changes then.
    fn extend(&self, spi_in: u32, range: Range<u64>) -> Result<(), PlaneError>;

    /// Advances a Child SA's next outbound sequence number by at least `count`, or to the end of
    /// its reservation. Sending is not interrupted while numbers are left.
    ///
    /// # Errors
    /// [`PlaneError::NoSuchChild`], [`PlaneError::Host`].
    fn skip(&self, spi_in: u32, count: u64) -> Result<(), PlaneError>;

    /// Moves a Child SA's replay window up to `edge`, and refuses that number and all below. A
    /// window that is beyond it already may be left as it is.
    ///
    /// # Errors
    /// [`PlaneError::NoSuchChild`], [`PlaneError::Host`].
    fn raise_replay_edge(&self, spi_in: u32, edge: u64) -> Result<(), PlaneError>;

    /// Returns a Child SA's statistics, or `None` if it does not exist.
    fn stats(&self, spi_in: u32) -> Option<ChildStats>;

    /// Returns the cached times at which a Child SA last received and sent a packet, which lag by
    /// at most [`LastPackets::MAX_LAG`]. `None` if the SA does not exist.
    fn last_packets(&self, spi_in: u32) -> Option<LastPackets> {
        let stats = self.stats(spi_in)?;
        Some(LastPackets {
            inbound: stats.last_inbound,
            outbound: stats.last_outbound,
        })
    }

    /// Returns the right edges of the replay windows of these Child SAs, by inbound SPI. Those that
    /// are unknown or whose edge is still zero are left out.
    fn replay_edges(&self, spis: &[u32]) -> Vec<(u32, u64)>;

    /// Returns the plane's counters since it started.
    fn totals(&self) -> Totals;

    /// Sets the destinations protected by policy. Replaces the previous set, including one left by
    /// an earlier process.
    ///
    /// The plane routes them into itself, and blackholes them with a worse metric, so that they
    /// stay closed without it.
    ///
    /// # Errors
    /// [`PlaneError::Host`] when the kernel refuses a route. Protection that could be set up stays.
    fn protect(&self, prefixes: Vec<ProtectedPrefix>) -> Result<(), PlaneError>;

    /// Removes all protection from the kernel, for a process that is exiting. Formerly protected
    /// traffic then follows the host's other routes.
    ///
    /// # Errors
    /// [`PlaneError::Host`] when the kernel refuses.
    fn unprotect_all(&self) -> Result<(), PlaneError> {
        self.protect(Vec::new())
    }

    /// Adds or updates a few prefixes. The cost is independent of the number of existing prefixes,
    /// unless an earlier change failed, in which case all are applied again.
    ///
    /// # Errors
    /// As [`DataPlane::protect`].
    fn protect_more(&self, prefixes: &[ProtectedPrefix]) -> Result<(), PlaneError>;

    /// Removes a few prefixes; their addresses fall back to the enclosing prefix, if any. Unknown
    /// prefixes are ignored. Costs the same as [`DataPlane::protect_more`].
    ///
    /// # Errors
    /// As [`DataPlane::protect`]; they stay protected then.
    fn unprotect(&self, prefixes: &[IpNet]) -> Result<(), PlaneError>;

    /// Sets the local networks. Where the plane supports it, packets from them to protected
    /// prefixes leave through its device or not at all, regardless of the routes.
    fn protect_from(&self, sources: &[IpNet]) {
        let _ = sources;
    }

    /// Sets the interfaces of route-based tunnels. Replaces the previous ones, including those left
    /// by an earlier process.
    ///
    /// # Errors
    /// [`PlaneError::Host`]. What could be set up stays, and [`DataPlane::restore`] tries again.
    fn set_interfaces(&self, interfaces: &[InterfaceSpec]) -> Result<(), PlaneError> {
        let _ = interfaces;
        Ok(())
    }

    /// Compares the kernel's rules, routes and inner addresses with those the plane installed, and
    /// restores any that others removed. The cost grows with their number.
    fn restore(&self) -> Restored {
        Restored::default()
    }

    /// Cheaply checks for removals that the kernel does not report. If it returns true, call
    /// [`DataPlane::restore`].
    fn needs_restore(&self) -> bool {
        false
    }

    /// Returns the reason if protection relies only on routes, which others may remove.
    fn unshielded(&self) -> Option<String> {
        None
    }

    /// The netlink port used to change rules and routes, which distinguishes the plane's changes
    /// from those of other programs. Zero if there is none.
    fn port(&self) -> u32 {
        0
    }

    /// Assigns an inner (virtual) address to this host. Idempotent.
    ///
    /// # Errors
    /// [`PlaneError::Host`].
    fn assign_address(&self, address: IpAddr) -> Result<(), PlaneError>;

    /// Releases an inner address. Idempotent.
    ///
    /// # Errors
    /// [`PlaneError::Host`].
    fn release_address(&self, address: IpAddr) -> Result<(), PlaneError>;

    /// Sends an IKE message. Our end is the source; with UDP its port must be the IKE port or the
    /// NAT port, and on the latter the non-ESP marker (RFC 3948 §2.2) is put in front. An
    /// unspecified address of ours lets the kernel choose. May be fragmented on the way.
    ///
    /// With TCP the message uses the connection between these endpoints. If there is none and we
    /// are the originator, one is opened and reported by [`PlaneEvent::Connected`]; this message is
    /// lost.
    ///
    /// # Errors
    /// [`PlaneError::Io`] with the kernel's error. The caller is responsible for retransmission.
    fn send_ike(&self, ends: Endpoints, message: &[u8]) -> Result<(), PlaneError>;

    /// Claims the TCP connection between these endpoints for the IKE SA identified by `owner`,
    /// replacing its previous claim. If we are the originator, the connection is opened, and
    /// reopened when it breaks. Unclaimed connections are closed after a while.
    fn claim(&self, owner: u64, local: SocketAddr, remote: SocketAddr, end: TcpEnd);

    /// Releases an IKE SA's claim on its TCP connection.
    fn release_claim(&self, owner: u64);

    /// Sends a NAT keepalive (RFC 3948 §2.3). `local` has the NAT port.
    ///
    /// # Errors
    /// [`PlaneError::Io`].
    fn keepalive(&self, local: SocketAddr, remote: SocketAddr) -> Result<(), PlaneError>;

    /// A queue for packets that are held back, see [`DataPlane::hold`].
    fn queue(&self) -> Arc<Hold>;

    /// Holds back all traffic for these local outer addresses, replacing any earlier hold: ESP and
    /// IKE sent to them, and packets from the device for Child SAs that use them. Also closes their
    /// TCP connections, so that the originators reconnect. Waits for packets being processed. After
    /// it returns the plane processes no more such packets: everything sealed has been passed to
    /// the kernel, and [`DataPlane::replay_edges`] covers everything delivered.
    fn hold(&self, addresses: &[IpAddr], hold: &Arc<Hold>);

    /// Ends this hold for those addresses to which it still applies. Queued packets stay in the
    /// queue.
    fn unhold(&self, addresses: &[IpAddr], hold: &Arc<Hold>);

    /// Ends the hold and processes the queued packets ahead of any later ones.
    fn resume(&self, addresses: &[IpAddr], hold: &Arc<Hold>);

    /// Injects packets as if they had just arrived on the device or the sockets. They share the
    /// bound on held packets.
    fn feed(&self, packets: Vec<HeldPacket>);

    /// Counts packets that were held elsewhere for this member and then lost.
    fn lost_in_handover(&self, packets: usize);

    /// Returns the source address the kernel currently uses for outer packets to a peer. With
    /// `from`, checks that this source is usable. `None` if there is no route.
    fn source_to(&self, from: Option<IpAddr>, to: IpAddr) -> Option<IpAddr>;

    /// Starts capturing the packets of some SAs, up to `snaplen` bytes each. Packets not read in
    /// time are left out and counted; a capture never delays traffic.
    ///
    /// # Errors
    /// [`PlaneError::Unsupported`] if the plane never sees packets; [`PlaneError::Limit`] if there
    /// are [`crate::MAX_CAPTURES`] already.
    fn capture(&self, subjects: CaptureFilter, snaplen: usize) -> Result<Capture, PlaneError> {
        let _ = (subjects, snaplen);
        Err(PlaneError::Unsupported(
            "the kernel's data plane cannot capture packets: capture on the XFRM interface and on the outer interface",
        ))
    }

    /// Stops and joins all threads. Prefixes set by [`DataPlane::protect`] stay blocked; to avoid
    /// that, protect an empty set first. Later calls to any method fail or do nothing.
    fn shutdown(&self);
}

/// The features that a plane supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// Name of the implementation, as in the configuration.
    pub name: &'static str,
    /// Encryption algorithms, each with every key length and integrity algorithm.
    pub encryption: &'static [Encryption],
    /// Extended sequence numbers (RFC 4303 §2.2.1).
    pub esn: bool,
    /// Largest anti-replay window, in packets.
    pub max_replay_window: u32,
    /// ESP in UDP (RFC 3948).
    pub udp_encapsulation: bool,
    /// ESP directly over IP.
    pub plain_esp: bool,
    /// [`ChildSa::wesp`].
    pub wesp: bool,
    /// [`Mode::Transport`].
    pub transport_mode: bool,
    /// [`Mode::Iptfs`].
    pub iptfs: bool,
    /// IKE and ESP in TCP (RFC 9329).
    pub tcp: bool,
    /// [`ChildSa::marks`].
    pub marks: bool,
    /// [`HwOffload::Crypto`]. Every plane accepts optional offload.
    pub offload: bool,
    /// [`DataPlane::hold`] queues ESP and inner packets too, even of Child SAs that are installed
    /// afterwards.
    pub holds_esp: bool,
}

/// A Child SA: a pair of ESP SAs.
#[derive(Clone)]
pub struct ChildSa {
    /// Our (inbound) SPI, which identifies the pair.
    pub spi_in: u32,
    /// The peer's (outbound) SPI.
    pub spi_out: u32,
    /// The cipher of both directions.
    pub cipher: Cipher,
    /// Key and salt of packets to us, as IKE derives them (RFC 4106 §8.1, RFC 7634 §4).
    pub key_in: Zeroizing<Vec<u8>>,
    /// Key and salt of packets to the peer.
    pub key_out: Zeroizing<Vec<u8>>,
    /// Extended sequence numbers.
    pub esn: bool,
    /// Whether the packets of both directions are wrapped (RFC 5840).
    pub wesp: bool,
    /// Size of the anti-replay window, in packets; 0 accepts every packet, however often. At most
    /// [`Capabilities::max_replay_window`]: clamped.
    pub replay_window: u32,
    /// After a takeover or restart: the highest sequence number known to be received. It and all
    /// below are refused.
    pub replay_edge: Option<u64>,
    /// Tunnel or transport mode. In transport mode the selectors hold the endpoint addresses.
    pub mode: Mode,
    /// Outer addresses.
    pub outer: OuterEndpoints,
    /// Local traffic selectors.
    pub local_ts: Vec<TrafficSelector>,
    /// Remote traffic selectors.
    pub remote_ts: Vec<TrafficSelector>,
    /// Whether the SA starts sending immediately.
    pub outbound_active: bool,
    /// Creation time, in milliseconds since an origin common to all Child SAs. Among SAs with the
    /// same selectors the newest sends, regardless of installation order.
    pub created_at: u64,
    /// Time for which this SA defers to another sending Child SA with the same selectors, if any.
    /// It ends early when the peer sends on this SA, which proves the peer has it. Unless this is
    /// zero, such a packet also activates an SA that is not sending yet.
    pub defer_for: Duration,
    /// The sequence numbers that may be sent. May be empty. Number 0 is never used (RFC 4303
    /// §3.3.3).
    pub reservation: Range<u64>,
    /// The fields copied between inner and outer headers. Ignored in transport mode, which has a
    /// single header.
    pub headers: HeaderPolicy,
    /// Firewall marks of its packets. Marks decide which packets may pass, so an unsupported one is
    /// rejected ([`PlaneError::Unsupported`]).
    pub marks: Marks,
    /// The tunnel interface whose packets it carries, instead of those of the plane's own device.
    /// It carries none while there is no such interface.
    pub interface: Option<InterfaceId>,
    /// Among Child SAs with the same selectors, the one with the lowest value sends.
    pub priority: u32,
    /// Its place among Child SAs that share their traffic (RFC 9611). A packet for any of them goes
    /// on the one of the CPU that handles it, or else on the fallback SA, or else on any.
    pub per_cpu: Option<PerCpu>,
    /// Whether the network card encrypts and decrypts.
    pub offload: HwOffload,
    /// The source address for this host's own packets into the tunnel, see
    /// [`evergate_host::local_address_within`]: becomes the preferred source of routes to protected
    /// prefixes that `remote_ts` overlaps and that name none.
    pub source_hint: Option<IpAddr>,
    /// Nothing is sent while it is closed.
    pub gate: Arc<Gate>,
    /// The list in which the plane notes that this Child SA has received packets.
    pub activity: Arc<InboundActivity>,
}

impl fmt::Debug for ChildSa {
    /// Without keys (invariant 7).
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChildSa")
            .field("spi_in", &format_args!("{:08x}", self.spi_in))
            .field("spi_out", &format_args!("{:08x}", self.spi_out))
            .field("cipher", &self.cipher)
            .field("esn", &self.esn)
            .field("wesp", &self.wesp)
            .field("replay_window", &self.replay_window)
            .field("replay_edge", &self.replay_edge)
            .field("mode", &self.mode)
            .field("outer", &self.outer)
            .field("outbound_active", &self.outbound_active)
            .field("reservation", &self.reservation)
            .finish_non_exhaustive()
    }
}

/// Outer addresses of a Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OuterEndpoints {
    /// The local address. The port is IKE's and matters only with encapsulation; in UDP, packets
    /// leave from the NAT port.
    pub local: SocketAddr,
    /// The peer's address. The port matters only with encapsulation.
    pub remote: SocketAddr,
    /// The encapsulation between the outer IP header and ESP.
    pub encapsulation: Encapsulation,
}

/// The encapsulation between the outer IP header and ESP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encapsulation {
    /// Plain ESP.
    None,
    /// UDP (RFC 3948).
    Udp,
    /// TCP (RFC 9329), with our role in the connection.
    Tcp(TcpEnd),
}

/// Statistics of a Child SA. Byte counts refer to inner packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChildStats {
    /// Inner packets received and delivered.
    pub packets_in: u64,
    /// Bytes received and delivered.
    pub bytes_in: u64,
    /// Inner packets sent.
    pub packets_out: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// Arrival time of the last authentic packet, which proves that the peer is alive.
    pub last_inbound: Option<SystemTime>,
    /// When the last packet was sent.
    pub last_outbound: Option<SystemTime>,
    /// The sequence number that the next outbound packet takes; `None` if none is left.
    pub next_sequence: Option<u64>,
    /// Number of outbound sequence numbers left.
    pub remaining: u64,
    /// The right edge of the anti-replay window: the highest sequence number received.
    pub replay_edge: u64,
    /// Path MTU for outer packets, if learnt.
    pub path_mtu: Option<u32>,
    /// Whether it sends.
    pub outbound_active: bool,
    /// Source of the last authentic packet, if it arrived over UDP or TCP.
    pub seen_remote: Option<SocketAddr>,
    /// Dropped packets that could be attributed to it.
    pub drops: Drops,
}

/// The times at which a Child SA last received an authentic packet and last sent one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastPackets {
    /// Time of the last packet received.
    pub inbound: Option<SystemTime>,
    /// Time of the last packet sent.
    pub outbound: Option<SystemTime>,
}

impl LastPackets {
    /// Maximum lag of these times while traffic flows.
    pub const MAX_LAG: Duration = Duration::from_secs(15);

    /// Whether the SA is currently idle in both directions.
    pub fn is_idle(self, now: SystemTime) -> bool {
        // A clock that was set back is no evidence of idleness.
        let ago = |at: SystemTime| now.duration_since(at).unwrap_or_default();
        let last = self.inbound.max(self.outbound);
        last.is_none_or(|at| ago(at) > Self::MAX_LAG)
    }
}

/// A plane's counters since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Inner packets received and delivered.
    pub packets_in: u64,
    /// Bytes received and delivered.
    pub bytes_in: u64,
    /// Inner packets sent.
    pub packets_out: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// IKE messages received and handed on.
    pub ike_in: u64,
    /// IKE messages sent.
    pub ike_out: u64,
    /// NAT keepalives received.
    pub keepalives_in: u64,
    /// NAT keepalives sent.
    pub keepalives_out: u64,
    /// Current number of TCP connections.
    pub tcp_connections: usize,
    /// Packets that were dropped.
    pub drops: Drops,
}

macro_rules! drop_reasons {
    ($($(#[$doc:meta])* $name:ident = $label:literal,)*) => {
        /// Why a packet was dropped.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum DropReason { $($(#[$doc])* $name,)* }

        impl DropReason {
            /// All drop reasons.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The name for metrics.
            pub fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }
        }
    };
}

drop_reasons! {
    /// Outbound: no sending Child SA matches.
    NoChild = "no_child",
    /// Outbound: the virtual gateway's lease has expired.
    NoLease = "no_lease",
    /// Outbound: the reservation is used up.
    Exhausted = "exhausted",
    /// Outbound: larger than the path allows, and must not be fragmented.
    TooBig = "too_big",
    /// Outbound: not a whole IPv4 or IPv6 packet.
    MalformedInner = "malformed_inner",
    /// Outbound: transport mode cannot carry the packet, because it has options or extension
    /// headers for routers (RFC 4303 §3.1.1).
    NotTransportable = "not_transportable",
    /// The fragments of a packet were needed together, but did not all come, or overlap.
    Reassembly = "reassembly",
    /// Outbound: a tunnel's own outer packet was routed into it.
    Loop = "loop",
    /// Outbound: the kernel did not take the packet.
    SendFailed = "send_failed",
    /// Outbound: there is no TCP connection to the peer now.
    NotConnected = "not_connected",
    /// Outbound: the TCP connection is full, because the path or the peer cannot keep up.
    TcpFull = "tcp_full",
    /// Outbound: packets come faster than the constant rate of IP-TFS takes them.
    IptfsQueueFull = "iptfs_queue_full",
    /// Inbound: the kernel's buffer overflowed, because packets arrive faster than they are read.
    Overrun = "overrun",
    /// Inbound: no SA has the SPI.
    UnknownSpi = "unknown_spi",
    /// Inbound: too short for ESP.
    MalformedOuter = "malformed_outer",
    /// Inbound: a WESP header is missing, unexpected, or says what is not so (RFC 5840 §2).
    WespMismatch = "wesp_mismatch",
    /// Inbound: received before, or left of the window.
    Replay = "replay",
    /// Inbound: integrity check failed.
    NotAuthentic = "not_authentic",
    /// Inbound: authentic, but what it contains is not a whole IP packet.
    MalformedPayload = "malformed_payload",
    /// Inbound: not within the selectors of its SA.
    SelectorMismatch = "selector_mismatch",
    /// Inbound: the outer header signals congestion, but the inner packet is not ECN-capable (RFC
    /// 6040 §4.2).
    Ecn = "ecn",
    /// Inbound: a dummy packet (RFC 4303 §2.6), dropped as it should be.
    Dummy = "dummy",
    /// Inbound: the TUN device did not take the packet.
    TunFailed = "tun_failed",
    /// The hold queue was full during a handover.
    HoldFull = "hold_full",
    /// Held back during a handover that failed, or that was over already.
    HandoverFailed = "handover_failed",
    /// A TCP connection was closed immediately, because the total or per-address limit was reached.
    TcpRefused = "tcp_refused",
    /// A TCP connection was closed because its stream is not IKE and ESP, or carries no valid
    /// messages.
    TcpCorrupt = "tcp_corrupt",
    /// An IKE message for which the queue had no room.
    IkeQueueFull = "ike_queue_full",
    /// An IKE message or datagram with an invalid length.
    IkeMalformed = "ike_malformed",
}

/// Dropped packet counts, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Drops([u64; DropReason::ALL.len()]);

impl Drops {
    /// Returns the count for this reason.
    pub fn get(&self, reason: DropReason) -> u64 {
        self.0[reason as usize]
    }

    /// Every reason with its count.
    pub fn iter(&self) -> impl Iterator<Item = (DropReason, u64)> + '_ {
        DropReason::ALL.iter().map(|r| (*r, self.get(*r)))
    }

    /// The sum over all reasons.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Builds the counts from pairs of reason and count.
    pub(crate) fn of(counts: &[(DropReason, u64)]) -> Self {
        let mut drops = Self::default();
        for (reason, count) in counts {
            drops.0[*reason as usize] += count;
        }
        drops
    }

    /// Adds an array of counts.
    pub(crate) fn plus(mut self, others: [u64; DropReason::ALL.len()]) -> Self {
        for (count, other) in self.0.iter_mut().zip(others) {
            *count += other;
        }
        self
    }

    /// Returns the sum of both.
    pub(crate) fn and(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i] + other.0[i]))
    }

    pub(crate) fn from_counts(counts: [u64; DropReason::ALL.len()]) -> Self {
        Self(counts)
    }
}

/// An event reported by the plane through a bounded queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlaneEvent {
    /// An IKE message, without the non-ESP marker. Dropped and counted if the queue is full.
    Ike {
        /// The message's destination, source and transport.
        ends: Endpoints,
        /// The message.
        bytes: Vec<u8>,
    },
    /// A Child SA will soon be out of sequence numbers. Comes once until [`DataPlane::extend`].
    LowReservation {
        /// Inbound SPI of the Child SA.
        spi_in: u32,
        /// Number of sequence numbers left.
        remaining: u64,
        /// Peak rate so far, in packets per second.
        rate: u64,
    },
    /// An authentic ESP packet came by UDP or TCP from another address than the Child SA's. Once
    /// per new address. Advisory: nothing was changed.
    PeerMoved {
        /// Inbound SPI of the Child SA.
        spi_in: u32,
        /// The packet's source address.
        remote: SocketAddr,
        /// The transport it arrived on.
        transport: Transport,
    },
    /// An outgoing TCP connection was established or re-established.
    Connected {
        /// The nominal local endpoint.
        local: SocketAddr,
        /// The peer's endpoint.
        remote: SocketAddr,
    },
    /// ESP arrived with an unknown SPI. Rate-limited.
    UnknownSpi {
        /// The SPI.
        spi: u32,
        /// Destination address; port 0 for plain ESP.
        local: SocketAddr,
        /// Source address; port 0 for plain ESP.
        remote: SocketAddr,
    },
    /// A protected packet had no sending Child SA. Rate-limited.
    NoChild {
        /// Inner source.
        src: IpAddr,
        /// Inner destination.
        dst: IpAddr,
        /// IP protocol.
        protocol: u8,
        /// Source and destination port, where they are known.
        ports: Option<(u16, u16)>,
        /// The tunnel interface that it was routed into.
        interface: Option<InterfaceId>,
    },
}

/// An error returned by the data plane.
#[derive(Debug, thiserror::Error)]
pub enum PlaneError {
    /// No Child SA has this inbound SPI.
    #[error("no Child SA has the SPI {0:08x}")]
    NoSuchChild(u32),
    /// The inbound SPI is taken.
    #[error("SPI {0:08x} is in use")]
    SpiInUse(u32),
    /// The SPI is reserved (RFC 4303 §2.1).
    #[error("SPI {0:08x} is reserved")]
    SpiReserved(u32),
    /// A key does not fit the cipher.
    #[error("key does not fit the cipher")]
    Key,
    /// The range of sequence numbers is impossible.
    #[error("range {}..{} of sequence numbers cannot be used", .0.start, .0.end)]
    Reservation(Range<u64>),
    /// This plane does not support the operation.
    #[error("{0}")]
    Unsupported(&'static str),
    /// A bound is reached.
    #[error("limit reached: {0}")]
    Limit(&'static str),
    /// The kernel refused a change: of addresses, routes or rules, or of its IPsec.
    #[error(transparent)]
    Host(#[from] HostError),
    /// A socket or device failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The kernel's error.
        source: io::Error,
    },
}

/// Builds the error for a request that the kernel rejected.
pub(crate) fn refused(what: &str, source: io::Error) -> PlaneError {
    evergate_host::refused(what, source).into()
}

/// The addresses of these selectors.
pub(crate) fn ranges(selectors: &[TrafficSelector]) -> Vec<RangeInclusive<IpAddr>> {
    selectors.iter().map(TrafficSelector::range).collect()
}
