//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// nf_tables refused the rules that [keep peers
    /// from](data-planes.md#what-peers-cannot-reach) the members' ports and from
    /// link-local addresses.
    /// Remedy: Load the kernel's nf_tables modules and restart the member, or block this traffic in
    /// another firewall.
    WARN ManagementFilterFailed = "management-filter-failed",
    /// nf_tables refused the rules against [cleartext
    /// leaks](data-planes.md#routes-and-failing-closed), so only routes prevent leaks.
    /// Remedy: Load the kernel's nf_tables modules, and restart the member.
    WARN LeakFilterFailed = "leak-filter-failed",
    /// The kernel has no nf_tables, so only routes prevent cleartext leaks.
    INFO LeakFilterUnavailable = "leak-filter-unavailable",
    /// The kernel refused the rules that clamp the TCP MSS in its data plane.
    /// Remedy: Clamp the MSS in your own firewall, or make sure that path MTU discovery works.
    WARN MssClampFailed = "mss-clamp-failed",
    /// `rp_filter` of an interface was set to 2: see [settings](service.md#the-system).
    INFO RpFilterLoosened = "rp-filter-loosened",
    /// `rp_filter` of an interface could not be set to 2, so the kernel may drop a peer's packets.
    /// Remedy: Set it by hand: see [settings](service.md#the-system).
    WARN RpFilterFailed = "rp-filter-failed",
    /// At a clean shutdown, all gateway addresses and the dead-man switch were removed.
    INFO SwitchRemoved = "switch-removed",
    /// At shutdown, a gateway address was still on an interface, or this could not be checked, so
    /// the dead-man switch keeps blocking the address.
    /// Remedy: Find out what added the address. Then run `nft delete table` for `inet`, `arp` and
    /// `netdev evergate`, or restart the member.
    WARN SwitchKept = "switch-kept",
    /// Kernel state that another program removed has been restored. Logged at most every ten
    /// seconds.
    /// Remedy: Configure the [other program](data-planes.md#routes-and-failing-closed) to
    /// leave this state alone.
    WARN KernelRestored = "kernel-restored",
    /// Kernel state that another program changed cannot be restored, for the reason given.
    /// Remedy: Run `ctl doctor`, and undo the other program's change.
    ERROR KernelRepairFailed = "kernel-repair-failed",
    /// Kernel state that could not be restored earlier is correct again.
    INFO KernelRepaired = "kernel-repaired",
}
