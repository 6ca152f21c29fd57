//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// The kernel lacks an offload for UDP (GRO or GSO), so throughput is lower.
    INFO OffloadUnavailable = "offload-unavailable",
    /// The host has no IPv6, so only IPv4 peers are served.
    /// Remedy: Enable IPv6 and restart the member, if any peer needs it.
    WARN Ipv6Unavailable = "ipv6-unavailable",
    /// A thread of the data plane has ended unexpectedly, so some packets are no longer forwarded.
    /// Remedy: Restart the member. Unless another program removed the TUN device, report a bug.
    ERROR PlaneThreadFailed = "plane-thread-failed",
    /// A saturated worker of the data plane cannot start a helper thread, and goes on alone.
    /// Remedy: Raise the limit on the member's threads, such as `TasksMax`.
    WARN HelperFailed = "helper-failed",
    /// At shutdown, the data plane could not stop its threads or remove its kernel state.
    /// Remedy: Start the member again, which removes what was left.
    ERROR PlaneStopFailed = "plane-stop-failed",
    /// The fast path is attached to an interface, in this mode and with this many queues.
    INFO FastPathAttached = "fast-path-attached",
    /// An interface cannot use the fast path, or its inner side, so packets take the ordinary path.
    /// Remedy: Remove the cause that the message names. A missing capability needs a restart.
    WARN FastPathUnavailable = "fast-path-unavailable",
    /// The routes of Child SAs could not be updated.
    /// Remedy: Run `ctl doctor`, and look at `ip rule` and table 220.
    WARN ChildRoutesFailed = "child-routes-failed",
    /// The kernel refused a change of XFRM states or policies. A Child SA may carry no traffic, or
    /// may not be set up on demand.
    /// Remedy: Check that no other program manages XFRM, and rekey the Child SA.
    WARN XfrmUpdateFailed = "xfrm-update-failed",
    /// The kernel refused an XFRM request for a handover, a lease or the state of Child SAs.
    /// Remedy: Check that no other program manages XFRM, and restart the member.
    ERROR XfrmFailed = "xfrm-failed",
    /// The kernel could not advance the sequence number of an XFRM state, so the state is replaced.
    /// A few packets may be lost.
    /// Remedy: Nothing.
    WARN XfrmStateReplaced = "xfrm-state-replaced",
    /// The kernel does not report the final counters of deleted XFRM states, so traffic totals may
    /// be too low.
    /// Remedy: Check that the member has `CAP_NET_ADMIN`.
    WARN XfrmCountersIncomplete = "xfrm-counters-incomplete",
    /// The kernel has no XFRM drop counters, so its drops are not shown.
    INFO XfrmDropsUnavailable = "xfrm-drops-unavailable",
    /// XFRM states and policies of a previous process were removed.
    INFO XfrmLeftoversRemoved = "xfrm-leftovers-removed",
    /// XFRM policy hashing could not be enabled, so installing many peers is slow.
    /// Remedy: With many peers, use a newer kernel or the user-space data plane.
    WARN XfrmHashingFailed = "xfrm-hashing-failed",
    /// The thresholds of XFRM policy hashing were set already, and remain.
    INFO XfrmHashingKept = "xfrm-hashing-kept",
    /// Events from the kernel were lost, so the member queries the kernel instead.
    /// Remedy: If the warning persists, check the CPU load.
    WARN XfrmEventsLost = "xfrm-events-lost",
}
