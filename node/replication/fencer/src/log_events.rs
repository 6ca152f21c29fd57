//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// From a [fencer](failover.md#the-fencer): its member has died, the member's addresses were
    /// blocked `took_us` later, and the fence proof was sent to `told` addresses of other members.
    /// Remedy: Find out why the member died, and start it again.
    WARN Fenced = "fenced",
    /// From a fencer: its member has died, but the dead-man switch could not be closed. The fencer
    /// still removes the addresses, but notifies no other member, so the takeover waits for the
    /// leases. Remedy: Check that the fencer has `CAP_NET_ADMIN` and shares the member's network
    /// namespace.
    ERROR FenceFailed = "fence-failed",
    /// From a fencer: a gateway address of its dead member, or a route for one, could not be
    /// removed.
    /// Remedy: Start the member again, or remove the address by hand.
    WARN FenceAddressFailed = "fence-address-failed",
    /// From a fencer: the fencer cannot watch its member, so a takeover would wait for the leases.
    /// Remedy: Correct the cause that the message gives: see [fencer](failover.md#the-fencer).
    ERROR FencerFailed = "fencer-failed",
    /// With `--restart`: the member has ended, and is started again.
    /// Remedy: Look for the cause in the preceding lines.
    WARN Restarting = "restarting",
}
