//! Reasons why a data plane drops packets.

use evergate_host::guard::GuardDrops;

macro_rules! drop_reasons {
    ($($(#[doc = $doc:literal])+ $name:ident = $label:literal,)*) => {
        /// The reason why a packet was dropped.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum DropReason { $($(#[doc = $doc])+ $name,)* }

        impl DropReason {
            /// All drop reasons.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The name for metrics.
            pub fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }
        }

        #[test]
        fn the_reference_of_packet_drops_is_current() {
            let mut table = evergate_catalog::Table::new(["reason", "meaning"]);
            $(table.push([format!("`{}`", $label), evergate_catalog::prose(concat!($($doc),+))]);)*
            table.assert_is_in("reference/events.md", "packet drops");
        }
    };
}

drop_reasons! {
    /// Outbound: no sending Child SA matches.
    NoChild = "no_child",
    /// Outbound: multicast or link-local, and no Child SA matches. The host's own programs send
    /// such packets on every device.
    Multicast = "multicast",
    /// In either direction: the virtual gateway's lease has expired.
    NoLease = "no_lease",
    /// Outbound: no sequence number is reserved.
    Exhausted = "exhausted",
    /// Outbound: exceeds the path MTU and must not be fragmented; the sender is notified.
    TooBig = "too_big",
    /// Outbound: not a whole IP packet.
    MalformedInner = "malformed_inner",
    /// Outbound: [transport mode](data-planes.md#transport-mode) cannot carry the packet,
    /// because it has options or extension headers for routers (RFC 4303 §3.1.1).
    NotTransportable = "not_transportable",
    /// The [fragments](data-planes.md#routes-and-failing-closed) of an inner packet were
    /// needed together, but some did not arrive in time, or they overlap. Counted when the next
    /// fragment arrives. Also counts a fragment of [IP-TFS](iptfs-and-wesp.md#loss-and-reordering)
    /// that was given up.
    Reassembly = "reassembly",
    /// Outbound: the route to a peer leads into its own
    /// [interface](route-based.md#what-stays-and-what-leaks).
    Loop = "loop",
    /// Outbound: the kernel rejected the packet, or the link is slower than the traffic.
    SendFailed = "send_failed",
    /// Outbound: there is no TCP connection to the peer now.
    NotConnected = "not_connected",
    /// Outbound: the TCP send queue is full, because the path or the peer is too slow.
    TcpFull = "tcp_full",
    /// Outbound: more traffic is offered than the
    /// [constant rate](iptfs-and-wesp.md#a-constant-size-and-rate) of the Child SA carries.
    IptfsQueueFull = "iptfs_queue_full",
    /// Inbound: the kernel's receive buffer overflowed because a worker is overloaded. The kernel
    /// also counts datagrams with a bad checksum here, and counts joined datagrams (GRO) as one.
    Overrun = "overrun",
    /// Inbound: no SA has the SPI.
    UnknownSpi = "unknown_spi",
    /// Inbound: too short for ESP.
    MalformedOuter = "malformed_outer",
    /// Inbound: a [WESP](iptfs-and-wesp.md#wesp-and-aes-gmac) header is missing, unexpected, or
    /// does not match the packet (RFC 5840 §2).
    WespMismatch = "wesp_mismatch",
    /// Inbound: received before, or left of the window.
    Replay = "replay",
    /// Inbound: the integrity check failed.
    NotAuthentic = "not_authentic",
    /// Inbound: authentic, but not a whole IP packet.
    MalformedPayload = "malformed_payload",
    /// Inbound: not within the selectors of its SA.
    SelectorMismatch = "selector_mismatch",
    /// Inbound: it has arrived [in the clear](packet-policy.md#cleartext-from-a-peers-network),
    /// although it belongs in a tunnel. The peer may have lost its IPsec, or the source is forged.
    Unprotected = "unprotected",
    /// In either direction: no [access rule](../people/access-rules.md) allows the packet. The
    /// kernel's data plane counts this and the next reason only in its nftables table.
    AccessDenied = "access_denied",
    /// In either direction: beyond the rate of the user's quota.
    OverRate = "over_rate",
    /// Inbound: bound for a member's cluster, API, metrics or health port, which [peers cannot
    /// reach](data-planes.md#what-peers-cannot-reach).
    MemberPort = "member_port",
    /// Inbound: bound for a link-local address or a cloud's metadata service.
    LinkLocal = "link_local",
    /// Inbound: congestion was marked on a packet that is not ECN-capable (RFC 6040 §4.2).
    Ecn = "ecn",
    /// Inbound: a dummy packet (RFC 4303 §2.6). This is normal.
    Dummy = "dummy",
    /// Inbound: the write to the TUN device failed.
    TunFailed = "tun_failed",
    /// The handover queue was full.
    HoldFull = "hold_full",
    /// The packet was queued for a handover that failed or had already finished.
    HandoverFailed = "handover_failed",
    /// Packets for another member arrived faster than they could be
    /// [relayed](../operate/scaling-out.md).
    RelayFull = "relay_full",
    /// The packet's gateway had no owner for three seconds, or the owner could not be reached.
    RelayFailed = "relay_failed",
    /// A TCP connection exceeded the total or per-address limit.
    TcpRefused = "tcp_refused",
    /// A TCP connection was closed because it is not an IKE and ESP stream, or carries no valid
    /// messages.
    TcpCorrupt = "tcp_corrupt",
    /// IKE messages arrived faster than they were processed.
    IkeQueueFull = "ike_queue_full",
    /// A datagram was too short for IKE, or had an invalid length.
    IkeMalformed = "ike_malformed",
}

/// Dropped packet counts, by reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drops([u64; DropReason::ALL.len()]);

impl Default for Drops {
    fn default() -> Self {
        Self([0; DropReason::ALL.len()])
    }
}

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

    /// Adds the packets that the guard and the leak filter have dropped.
    pub(crate) fn and_filtered(&self, guarded: GuardDrops, unprotected: u64) -> Self {
        self.and(&Self::of(&[
            (DropReason::Unprotected, unprotected),
            (DropReason::MemberPort, guarded.member_port),
            (DropReason::LinkLocal, guarded.link_local),
        ]))
    }

    /// Returns the sum of both.
    pub(crate) fn and(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i] + other.0[i]))
    }

    pub(crate) fn from_counts(counts: [u64; DropReason::ALL.len()]) -> Self {
        Self(counts)
    }
}
