//! A Child SA in the form that is passed to a data plane.

use crate::{Cipher, Gate, InboundActivity};
use evergate_model::{
    HeaderPolicy, HwOffload, InterfaceId, Marks, Mode, PerCpu, TcpEnd, alias::Aliases,
    rights::Rights, selector::TrafficSelector,
};
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    ops::{Range, RangeInclusive},
    sync::Arc,
    time::Duration,
};
use zeroize::Zeroizing;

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
    /// Size of the anti-replay window, in packets; 0 accepts every packet, including replays. At
    /// most
    /// [`crate::Capabilities::max_replay_window`]: clamped.
    pub replay_window: u32,
    /// After a takeover or restart: the highest sequence number known to be received. That number
    /// and all lower numbers are rejected.
    pub replay_edge: Option<u64>,
    /// Tunnel or transport mode. In transport mode the selectors hold the endpoint addresses.
    pub mode: Mode,
    /// Outer addresses.
    pub outer: OuterEndpoints,
    /// Local traffic selectors.
    pub local_ts: Vec<TrafficSelector>,
    /// Remote traffic selectors.
    pub remote_ts: Vec<TrafficSelector>,
    /// The translation of the peer's addresses inside ESP. All else, `remote_ts` included, has the
    /// aliases. Not in transport mode.
    pub aliases: Aliases,
    /// Whether the peer is a client with an address from us. No router is behind such a peer, so
    /// even its ICMP errors must come from an address within `remote_ts`.
    pub peer_is_client: bool,
    /// The packets within the selectors that the SA may carry, from its installation to its last
    /// packet; `None` for all. The peer must have single addresses in `remote_ts`.
    pub rights: Option<Arc<Rights>>,
    /// Whether the SA starts sending immediately.
    pub outbound_active: bool,
    /// Creation time, in milliseconds since an origin common to all Child SAs. Among SAs with the
    /// same selectors the newest sends, regardless of installation order.
    pub created_at: u64,
    /// Time for which this SA defers to another sending Child SA with the same selectors, if any.
    /// The time ends early when the peer sends on this SA, which proves that the peer has installed
    /// the SA. Unless this is zero, such a packet also activates an SA that is not sending yet.
    pub defer_for: Duration,
    /// The sequence numbers that may be sent. May be empty. Number 0 is never used (RFC 4303
    /// §3.3.3).
    pub reservation: Range<u64>,
    /// The fields copied between inner and outer headers. Ignored in transport mode, which has a
    /// single header.
    pub headers: HeaderPolicy,
    /// Firewall marks of the SA's packets. Marks decide which packets may pass, so an unsupported
    /// one is rejected ([`crate::PlaneError::Unsupported`]).
    pub marks: Marks,
    /// The tunnel interface whose packets the SA carries, instead of the packets of the plane's own
    /// device. The SA carries no packets while the interface does not exist.
    pub interface: Option<InterfaceId>,
    /// Among Child SAs with the same selectors, the one with the lowest value sends.
    pub priority: u32,
    /// The SA's place in a group of per-CPU Child SAs (RFC 9611). A packet for the group is sent on
    /// the SA of the CPU that handles the packet, or else on the fallback SA, or else on any SA of
    /// the group.
    pub per_cpu: Option<PerCpu>,
    /// Whether the network card encrypts and decrypts.
    pub offload: HwOffload,
    /// The source address for this host's own packets into the tunnel, see
    /// [`evergate_host::local_address_within`]: becomes the preferred source of routes to protected
    /// prefixes that `remote_ts` overlaps and that name none.
    pub source_hint: Option<IpAddr>,
    /// Nothing is sent or received while the gate is closed.
    pub gate: Arc<Gate>,
    /// The list in which the plane notes that this Child SA has received packets.
    pub activity: Arc<InboundActivity>,
}

impl fmt::Debug for ChildSa {
    /// Omits the keys (invariant 7).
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

/// The addresses of these selectors.
pub(crate) fn ranges(selectors: &[TrafficSelector]) -> Vec<RangeInclusive<IpAddr>> {
    selectors.iter().map(TrafficSelector::range).collect()
}
