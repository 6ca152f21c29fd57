//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// A [RADIUS](../people/radius.md) server has stopped answering this member.
    /// Remedy: Check the server, the path to it, and that it knows this member's address and the
    /// shared secret.
    WARN RadiusSilent = "radius-silent",
    /// A RADIUS server answers this member again.
    INFO RadiusRecovered = "radius-recovered",
}
