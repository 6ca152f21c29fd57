//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// The [route hook](route-hooks.md#a-route-hook) announced or withdrew a gateway.
    INFO RouteHook = "route-hook",
    /// The route hook failed or was killed, or its announcement does not hold. The hook is run
    /// again, and the event is logged once until the hook succeeds.
    /// Remedy: Correct the cause that the hook's output in the message gives.
    WARN RouteHookFailed = "route-hook-failed",
    /// The route hook's `check` failed, so the gateway is announced again.
    /// Remedy: After a takeover, the former owner's call came late. Otherwise, find out who else
    /// changes the address or the routes.
    WARN RouteHookUndone = "route-hook-undone",
    /// The list of announced gateways could not be read or written. A restarted process may leave
    /// an announcement in place.
    /// Remedy: Check the disk.
    WARN RouteHookUnrecorded = "route-hook-unrecorded",
}
