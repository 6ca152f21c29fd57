//! The contract that every data plane implements.
//!
//! All methods return quickly: none waits for the network, a peer or the log. They may be called
//! from any thread. A Child SA is named by its inbound SPI, which is unique in the cluster.

mod child;
mod drops;
mod error;
mod event;
mod fast_path;
mod standby;
mod stats;

pub(crate) use child::ranges;
pub use child::{ChildSa, Encapsulation, OuterEndpoints};
pub use drops::{DropReason, Drops};
pub use error::PlaneError;
pub(crate) use error::refused;
pub use event::PlaneEvent;
pub use fast_path::{FastPathObstacles, FastPathStatus};
pub use standby::{Activation, StandbyPlane};
pub use stats::{ChildStats, LastPackets, ThreadLoad, Totals, WorkerLoad};

use crate::{
    Capture, CaptureFilter, Directory, Encryption, HeldPacket, Hold, HoldScope, OuterDatagram,
};
use evergate_host::{
    Exemptions,
    guard::GuardRules,
    interfaces::InterfaceSpec,
    protection::{ProtectedPrefix, Restored},
    rule_set::RuleChange,
};
use evergate_model::{Endpoints, TcpEnd, rights::Rights};
use ipnet::IpNet;
use std::{
    net::{IpAddr, SocketAddr},
    ops::Range,
    sync::Arc,
    time::Duration,
};

/// A data plane, which carries packets between the protected networks and the peers.
///
/// Fail closed (invariant 8): a packet to a protected prefix for which there is no sending Child
/// SA, or no sequence number left, is dropped and counted. What [`DataPlane::protect`] set up
/// outlives the process, so that no cleartext leaks after the process is killed either.
pub trait DataPlane: Send + Sync {
    /// Returns the supported features. Proposals use only those that every member's plane supports.
    fn capabilities(&self) -> Capabilities;

    /// Returns the number of CPUs or workers that can each send on a Child SA of their own, see
    /// [`ChildSa::per_cpu`]. Every plane receives on any number of per-CPU Child SAs.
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

    /// Returns the plane's warm standby, if it has one.
    fn standby(&self) -> Option<&dyn StandbyPlane> {
        None
    }

    /// Announces that a Child SA with this SPI has been requested. Packets that arrive before it is
    /// installed are buffered, within time and size limits.
    fn announce_spi(&self, spi_in: u32) {
        let _ = spi_in;
    }

    /// Lets a Child SA send, or stops it from sending. The SA receives in either case.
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

    /// Replaces the [rights](ChildSa::rights) of the Child SAs with these inbound SPIs, also of
    /// those that are preinstalled or in grace. Unknown SPIs are ignored. A plane that cannot
    /// enforce rights removes all Child SAs that have any; see [`DataPlane::check_rights`].
    fn set_rights(&self, changes: &[(u32, Option<Arc<Rights>>)]) {
        let _ = changes;
    }

    /// Keeps what enforces rights outside the process in place while it `is_needed`. Returns
    /// whether it had to be restored, because another program had removed it.
    ///
    /// # Errors
    /// [`PlaneError::Host`] while the kernel refuses, and once after a refusal that has cost Child
    /// SAs. No Child SA with rights can be installed while the kernel refuses.
    fn check_rights(&self, is_needed: bool) -> Result<bool, PlaneError> {
        let _ = is_needed;
        Ok(false)
    }

    /// Stops sending at once, and receiving after `grace`.
    ///
    /// # Errors
    /// [`PlaneError::NoSuchChild`].
    fn remove(&self, spi_in: u32, grace: Duration) -> Result<(), PlaneError>;

    /// Adds outbound sequence numbers to a Child SA's reservation.
    ///
    /// # Errors
    /// [`PlaneError::NoSuchChild`]; [`PlaneError::Reservation`] if the range is empty, does not lie
    /// above all earlier ranges of the SA, or ends above 2^32 without ESN. Nothing changes then.
    fn extend(&self, spi_in: u32, range: Range<u64>) -> Result<(), PlaneError>;

    /// Advances a Child SA's next outbound sequence number by at least `count`, or to the end of
    /// its reservation. Sending is not interrupted while numbers are left.
    ///
    /// # Errors
    /// [`PlaneError::NoSuchChild`], [`PlaneError::Host`].
    fn skip(&self, spi_in: u32, count: u64) -> Result<(), PlaneError>;

    /// Moves a Child SA's replay window up to `edge`, and rejects that number and all lower
    /// numbers. A window that is already beyond `edge` may be left as it is.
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

    /// Returns the right edges of the replay windows of these Child SAs, by inbound SPI. SAs that
    /// are unknown or whose edge is still zero are left out.
    fn replay_edges(&self, spis: &[u32]) -> Vec<(u32, u64)>;

    /// Returns the plane's counters since it started.
    fn totals(&self) -> Totals;

    /// Whether packets wait for a thread that has done nothing since the last call. A packet may
    /// just have arrived, so only several such answers in a row show that a thread hangs.
    fn has_stuck_thread(&self) -> bool {
        false
    }

    /// Sets the destinations protected by policy. Replaces the previous set, including one left by
    /// an earlier process.
    ///
    /// The plane routes these prefixes into its device, and adds blackhole routes with a worse
    /// metric, so that the prefixes stay blocked when the plane is gone.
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
    /// As [`DataPlane::protect`]; the prefixes then stay protected.
    fn unprotect(&self, prefixes: &[IpNet]) -> Result<(), PlaneError>;

    /// Changes the rules on five fields, which are about some packets of a prefix. They take effect
    /// with the first [`DataPlane::protect`].
    ///
    /// # Errors
    /// As [`DataPlane::protect`].
    fn change_rules(&self, change: &RuleChange) -> Result<(), PlaneError> {
        let _ = change;
        Ok(())
    }

    /// Sets the packets from protected prefixes that need no tunnel. In a cluster, call it every
    /// few seconds, so that it follows the members' link addresses.
    fn exempt(&self, exemptions: &Exemptions) {
        let _ = exemptions;
    }

    /// Sets the destinations that decrypted packets must not reach. Does nothing if the rules are
    /// unchanged. A failure shows in [`DataPlane::leak_filter_failure`].
    fn guard(&self, rules: &GuardRules) {
        let _ = rules;
    }

    /// Leaves the packets of a side to the kernel for as long as that side has an obstacle.
    fn restrict_fast_path(&self, obstacles: FastPathObstacles) {
        let _ = obstacles;
    }

    /// Returns the state of each interface that is configured for the fast path.
    fn fast_path(&self) -> Vec<FastPathStatus> {
        Vec::new()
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
    /// restores any that other programs removed. The cost grows with their number.
    fn restore(&self) -> Restored {
        Restored::default()
    }

    /// Whether a change of the kernel's settings has failed, so that [`DataPlane::restore`] is due.
    /// Makes no system call.
    fn needs_restore(&self) -> bool {
        false
    }

    /// Asks the kernel for the plane's nftables tables, and puts that for access rules back at
    /// once. Returns whether [`DataPlane::restore`] is due for another.
    fn check_tables(&self) -> bool {
        false
    }

    /// Returns the reason if protection relies only on routes, which other programs may remove, or
    /// if [`DataPlane::guard`] has no effect.
    fn leak_filter_failure(&self) -> Option<String> {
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

    /// Holds back all traffic in a scope, replacing any earlier hold. Also closes the TCP
    /// connections of the scope's addresses, so that the originators reconnect. Waits for packets
    /// being processed. After it returns the plane processes no more such packets: everything
    /// sealed has been passed to the kernel, and [`DataPlane::replay_edges`] covers everything
    /// delivered.
    fn hold(&self, scope: &HoldScope, hold: &Arc<Hold>);

    /// Ends this hold where it still applies. Queued packets stay in the
    /// queue.
    fn unhold(&self, scope: &HoldScope, hold: &Arc<Hold>);

    /// Ends the hold and processes the queued packets ahead of any later ones.
    fn resume(&self, scope: &HoldScope, hold: &Arc<Hold>);

    /// Injects packets as if they had just arrived on the device or the sockets. They share the
    /// bound on held packets.
    fn feed(&self, packets: Vec<HeldPacket>);

    /// Returns the directory by which the plane relays the packets of other members' Child SAs. A
    /// plane that never sees packets has none.
    fn directory(&self) -> Option<&Directory> {
        None
    }

    /// Sends an outer packet that another member has made; see [`crate::ReturnPaths`]. A failure is
    /// counted.
    fn send_reply(&self, datagram: &OuterDatagram) {
        let _ = datagram;
    }

    /// Lets the kernel learn a path MTU from the [`PlaneEvent::TooBig`] of another member.
    fn report_too_big(&self, local: IpAddr, message: &[u8]) {
        let _ = (local, message);
    }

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

    /// Stops and joins all threads. Prefixes set by [`DataPlane::protect`] stay blocked, by routes
    /// and by the leak filter, unless [`DataPlane::unprotect_all`] was called. Later calls to any
    /// method fail or do nothing. Only this call removes the plane's other nftables filters;
    /// dropping the plane does not.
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
    /// [`Mode::Transport`](evergate_model::Mode::Transport).
    pub transport_mode: bool,
    /// [`Mode::Iptfs`](evergate_model::Mode::Iptfs).
    pub iptfs: bool,
    /// IKE and ESP in TCP (RFC 9329).
    pub tcp: bool,
    /// [`ChildSa::marks`].
    pub marks: bool,
    /// [`ChildSa::aliases`].
    pub aliases: bool,
    /// [`HwOffload::Crypto`](evergate_model::HwOffload::Crypto). Every plane accepts optional
    /// offload.
    pub offload: bool,
    /// [`DataPlane::hold`] queues ESP and inner packets too, even those of Child SAs that are
    /// installed afterwards.
    pub holds_esp: bool,
}
