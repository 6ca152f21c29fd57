//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// The member is looking for its cluster. It waits for a majority, or for all members on the
    /// very first start.
    INFO Joining = "joining",
    /// The member has found its cluster.
    INFO Joined = "joined",
    /// There is no token file, which is normal once the member has joined.
    DEBUG JoinTokenAbsent = "join-token-absent",
    /// The [flow log](telemetry.md#flow-logs) cannot be started. Tunnels are served.
    /// Remedy: Correct the cause that the line names, and restart the member.
    ERROR FlowLogUnavailable = "flow-log-unavailable",
    /// The arbiter is running.
    INFO ArbiterStarted = "arbiter-started",
    /// A clean shutdown has finished.
    INFO Stopped = "stopped",
    /// At shutdown, some tasks did not end in time. No state that a peer relies on is lost.
    /// Remedy: If this happens at every shutdown, report a bug.
    WARN StopIncomplete = "stop-incomplete",
    /// At shutdown, the routes and rules of protected prefixes could not be removed.
    /// Remedy: Start the member again, or remove its rules (`ip rule`) and flush table 220.
    ERROR RoutesKept = "routes-kept",
    /// The member has stopped serving, for the reason given. The member exits for a restart as soon
    /// as its disk can be written, unless it was removed from the cluster. Remedy: Correct the
    /// cause, which is most often a full or failing disk.
    ERROR MemberFailed = "member-failed",
    /// The member cannot commit any more, for the reason given. Its tunnels are in
    /// [holdover](holdover.md), and the member exits for a restart once its disk can be
    /// written.
    /// Remedy: Free space on the disk, or repair it.
    ERROR LogFailed = "log-failed",
    /// A member that has failed, or is starting, waits until its disk can be written. Remedy: Free
    /// space on the disk, or repair it.
    WARN DiskAwaited = "disk-awaited",
    /// The member cannot start until a majority of its cluster is running. The line names the
    /// members that do not respond.
    /// Remedy: Start those members, or repair the network between the members.
    WARN MajorityAwaited = "majority-awaited",
    /// A majority has been unreachable for longer than an election takes: see [without a
    /// majority](cluster.md#without-a-quorum).
    /// Remedy: Start the other members, or repair the network between them.
    ERROR MajorityLost = "majority-lost",
    /// A majority is reachable again, after `lost_ms`.
    INFO MajorityRestored = "majority-restored",
    /// The member cannot note the addresses of the others in `members_file`. It would need them
    /// after the loss of its state.
    /// Remedy: Make the file's directory writable for the member's user, and restart the member.
    WARN MembersFileStale = "members-file-stale",
    /// The leader's system clock differs by more than an hour from the date in the state, and no
    /// majority of the members confirms it. Users, rules and records expire by the former date.
    /// Remedy: Synchronise the clocks of all members by NTP, and start the members that are down.
    WARN DateUnconfirmed = "date-unconfirmed",
    /// Logged by `evergate recover` and `evergate restore`: a new generation of the cluster starts
    /// with this member.
    INFO GenerationFounded = "generation-founded",
    /// This member has become the leader.
    INFO LeaderElected = "leader-elected",
    /// This member is no longer the leader.
    INFO LeaderLost = "leader-lost",
    /// An arbiter has learnt of a new leader.
    INFO LeaderChanged = "leader-changed",
    /// The leader assigns an unserved gateway to the member in `to`. `before` is the previous
    /// owner.
    INFO Assigning = "assigning",
    /// An assignment was rejected, because the gateway's epoch or the leader changed meanwhile.
    DEBUG AssignRefused = "assign-refused",
    /// An assignment of gateways could not be committed.
    /// Remedy: If the warning persists, check that the cluster has a majority.
    WARN AssignFailed = "assign-failed",
    /// A gateway was assigned to this process. Its SAs are in the data plane, and the process waits
    /// for the lease.
    INFO GatewayPrepared = "gateway-prepared",
    /// This process serves the gateway, in the epoch given.
    INFO GatewayTaken = "gateway-taken",
    /// Another process now owns the gateway. This is normal after a process stall or a network
    /// outage.
    INFO GatewayLost = "gateway-lost",
    /// The leader asks the owner of a gateway to hand it over.
    INFO HandoverRequested = "handover-requested",
    /// This member hands a gateway over to the member in `to`.
    INFO HandingOver = "handing-over",
    /// Another member now owns the gateway. Sending paused for `took_us`, plus the time until that
    /// member served.
    INFO HandedOver = "handed-over",
    /// The release of a gateway was rejected, or not committed in time. Another member takes over
    /// when the lease expires.
    /// Remedy: Check that the cluster has a majority.
    WARN HandoverFailed = "handover-failed",
    /// The workers of a gateway did not finish in time for its handover. No state that a peer
    /// relies on is lost.
    /// Remedy: Check that the cluster has a majority, and check the CPU load.
    WARN DrainIncomplete = "drain-incomplete",
    /// The number of packets that were relayed to the successor in the first second after a
    /// handover.
    INFO PacketsRelayed = "packets-relayed",
    /// Packets that arrived here could not be relayed to the member that serves them for three
    /// seconds, and are counted as `relay_failed`. Logged once until relaying works again.
    /// Remedy: Check the network between the members.
    WARN RelayFailed = "relay-failed",
    /// [Connections](failover.md#connections-through-a-firewall-or-nat) or learnt routes are not
    /// replicated in full, for the reason given. Tunnels are not affected. Remedy: Do what the line
    /// says.
    WARN StreamIncomplete = "stream-incomplete",
    /// The problems that `stream-incomplete` reported are over.
    INFO StreamComplete = "stream-complete",
    /// A handover has waited in vain for its successor to have all
    /// [connections](failover.md#connections-through-a-firewall-or-nat) or learnt routes, so some
    /// may stall or break. Remedy: Run `ctl wait` before a gateway is moved to a member that has
    /// just started.
    WARN StreamBehind = "stream-behind",
    /// The file `replay-edges` is damaged, or cannot be read or written. If this member starts and
    /// takes a gateway before another has served it, packets of the last minute can be replayed
    /// until the peers send more.
    /// Remedy: Check the disk.
    WARN ReplayEdgesLost = "replay-edges-lost",
    /// The duration of this member's leases was adapted to [round trips and sync
    /// times](cluster.md#distance-and-slow-disks).
    INFO LeaseAdapted = "lease-adapted",
    /// The leader did not answer a lease request, or grants no leases at the moment.
    DEBUG LeaseDenied = "lease-denied",
    /// The lease and the holdover of a gateway have expired, so nothing is sent for the gateway.
    /// Remedy: If the cluster had a majority, check the cluster network and the CPU load.
    WARN LeaseExpired = "lease-expired",
    /// A gateway whose lease had expired has a lease again, and sends.
    INFO LeaseRestored = "lease-restored",
    /// A gateway forwards without a lease: see [holdover](holdover.md). New tunnels and
    /// rekeys wait.
    /// Remedy: Restore the majority, or this member's connection to it. Do not restart this member
    /// meanwhile.
    WARN Holdover = "holdover",
    /// The holdover of a gateway has ended, for the reason given.
    INFO HoldoverEnded = "holdover-ended",
    /// This member does not take a gateway over, or has stopped serving it, because it does not
    /// reach the peers or the protected network, and another member may still serve them: see
    /// [splits](holdover.md#splits). Remedy: Repair the link that the line names.
    WARN GatewayDeclined = "gateway-declined",
    /// The dead-man switch could not be refreshed, so nothing can be sent from the gateway
    /// addresses. If this persists, the member gives up its gateways. Remedy: Check that nf_tables
    /// works, and that no other program removes the tables named `evergate`.
    WARN SwitchFailed = "switch-failed",
    /// The system refused real-time priority or locked memory, which [short
    /// leases](failover.md#choosing-the-lease) need. The member runs without them. Remedy:
    /// Grant the capability or limit that the line names, or choose a longer lease.
    WARN RealtimeRefused = "realtime-refused",
    /// This member has a [fencer](failover.md#the-fencer).
    INFO FencerReady = "fencer-ready",
    /// This member has no fencer, for the reason given, so a takeover from it would wait for its
    /// leases. The member retries every second.
    /// Remedy: Start the [fencer](failover.md#the-fencer).
    WARN FencerLost = "fencer-lost",
    /// The fencer of `member` has proved that `member` has died and is fenced. If that member was
    /// the leader (`led`), an election begins. Remedy: Find out why that member died, and start it
    /// again.
    WARN MemberDead = "member-dead",
    /// This member has a quarter more peers for its weight than another member, and has redirected
    /// `moved` of them. With `moved=0`, no peer [may move](cluster.md#spreading-the-load)
    /// at present.
    INFO Rebalancing = "rebalancing",
    /// The packets of `sas` peers arrive at the member that has the sibling gateway `to`, so their
    /// SAs were [moved](../internals/takeover.md#moving-an-sa) there.
    INFO SasMoved = "sas-moved",
    /// `zone` and `weight` are not published yet, because not all members support them.
    DEBUG PlacementWaiting = "placement-waiting",
    /// The cluster refused this member's `zone` and `weight`, for the reason given.
    /// Remedy: Correct these keys, and restart the member.
    WARN PlacementRefused = "placement-refused",
    /// A worker has [taken no input](failover.md#when-a-member-makes-no-progress) for ten
    /// seconds.
    /// Remedy: Restart the member, and report a bug.
    ERROR WorkersStalled = "workers-stalled",
    /// No worker is stalled any more.
    INFO WorkersRecovered = "workers-recovered",
    /// A link, route or next hop that gateways need has failed on this member: see [when a link
    /// fails](failover.md#when-a-link-fails). Remedy: Repair the link, route or next hop
    /// that the line names.
    WARN UplinkFailed = "uplink-failed",
    /// A link, route or next hop that had failed works again.
    INFO UplinkRecovered = "uplink-recovered",
    /// Addresses or routes of this host have changed.
    DEBUG NetworkChanged = "network-changed",
    /// The kernel refused to report network changes. Changes go undetected, and kernel state that
    /// other programs remove is not restored. Remedy: Restart the member.
    WARN NetworkWatchFailed = "network-watch-failed",
    /// This host's [BGP session](../sites/bgp.md) through a tunnel was aborted, because another
    /// member has the tunnel's gateway.
    INFO BgpSessionEnded = "bgp-session-ended",
    /// This host's BGP session through a tunnel that another member has cannot be aborted. If the
    /// gateway returns before the hold timer expires, the routing daemon may be slow to connect.
    /// Remedy: Use a kernel with `CONFIG_INET_DIAG_DESTROY`, or shorten the daemon's hold time.
    WARN BgpSessionKept = "bgp-session-kept",
    /// The member cannot mark its own connections, so its connections to a protected prefix enter
    /// the tunnel. Remedy: Give the member `CAP_NET_ADMIN`.
    WARN SocketMarkFailed = "socket-mark-failed",
    /// An address of a virtual gateway could not be added to its interface, removed from it, or
    /// routed so that this member receives for it.
    /// Remedy: Check that the interface exists, and run `ctl doctor`.
    ERROR AddressFailed = "address-failed",
    /// A gateway address could not be announced to neighbours, or ARP probes for it cannot be
    /// received.
    /// Remedy: Check that the link is up, and that the member has `CAP_NET_RAW`.
    WARN AnnounceFailed = "announce-failed",
    /// An announcement could not be repeated, or proxy ARP or neighbour discovery for a peer's
    /// address failed.
    DEBUG NeighbourDiscoveryFailed = "neighbour-discovery-failed",
    /// The socket for `proxy_arp` or `dhcp_inform` failed, and is opened again in 10 s.
    /// Remedy: Correct the cause that the message gives.
    WARN PoolServiceFailed = "pool-service-failed",
    /// An answer to DHCPINFORM could not be sent.
    DEBUG DhcpInformFailed = "dhcp-inform-failed",
    /// The host's resolver now has these DNS servers from peers, or none.
    INFO ResolverChanged = "resolver-changed",
    /// The host's resolver could not be configured, or can use none of the servers. A failed
    /// program is run again in 30 s.
    /// Remedy: Check the [resolver's setup](addresses.md#as-a-client).
    WARN ResolverFailed = "resolver-failed",
    /// A policy took effect, from the file or from `ctl config apply`. The line lists the changes.
    INFO PolicyApplied = "policy-applied",
    /// The configuration file differs from the policy in force, which remains: the member is in a
    /// cluster, or the policy is newer than the file.
    /// Remedy: Apply the file with `ctl config apply`, or update the file.
    WARN PolicyKept = "policy-kept",
    /// The configuration file has not changed since a later policy was applied, so that policy
    /// remains.
    INFO PolicyFileUnchanged = "policy-file-unchanged",
    /// A child is disabled because the data plane of some member supports none of its proposals,
    /// the WESP that it requires, or its `hw_offload`.
    /// Remedy: Change the child, or that member's [data
    /// plane](data-planes.md#the-kernels-data-plane).
    WARN ChildUnsupported = "child-unsupported",
    /// The member has `ca_key`, and has issued its own certificate, because that was missing or had
    /// less than a third of its lifetime left.
    INFO CertificateIssued = "member-certificate-issued",
    /// The member has `ca_key`, but cannot issue its own certificate. It tries again in an hour.
    /// Remedy: Make `ca_key` readable for the member, and put `cert` into `state_dir`.
    WARN CertificateNotIssued = "member-certificate-not-issued",
    /// The member's certificate, key and CA were reloaded, for new connections to other members.
    INFO CredentialsReloaded = "credentials-reloaded",
    /// The member's new certificate, key or CA is unusable. The previous ones remain in use.
    /// Remedy: Correct the files, and send SIGHUP.
    WARN CredentialsRefused = "credentials-refused",
    /// The cluster key file was reloaded. The line lists key IDs, not the keys.
    INFO ClusterKeysReloaded = "cluster-keys-reloaded",
    /// The cluster key file is unusable, or lacks a key that is still needed. The keys in use are
    /// unchanged.
    /// Remedy: Restore the file from another member, and send SIGHUP.
    WARN ClusterKeysRefused = "cluster-keys-refused",
    /// The member has given up its [privileges](service.md#privileges). The fields say
    /// which capabilities it keeps, whether Landlock and seccomp are in force, and how hooks are
    /// run.
    INFO Confined = "confined",
    /// The kernel or the container lacks Landlock or seccomp. The member runs without that
    /// protection. Remedy: Enable the feature that the line names: see
    /// [privileges](service.md#privileges).
    WARN Unconfined = "unconfined",
    /// A packet to a protected prefix had no Child SA, and was dropped. With `trap`, a Child SA is
    /// set up.
    DEBUG NoChild = "no-child",
    /// ESP arrived for an SA that only the peer has. The packet is answered with INVALID_SPI. Such
    /// packets stop once the peer's liveness check (DPD) has failed or has been answered with a QCD
    /// token.
    DEBUG EspUnknownSpi = "esp-unknown-spi",
    /// Authentic ESP arrived from another address. If the peer is behind a NAT, we switch to that
    /// address.
    TRACE EspSourceChanged = "esp-source-changed",
    /// More sequence numbers are being reserved for a Child SA.
    DEBUG ReservationLow = "reservation-low",
}
