//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// The member is serving.
    INFO Started = "started",
    /// A clean shutdown has started.
    INFO Stopping = "stopping",
    /// The configuration file has a [warning](configuration.md#warnings), at the location given.
    /// Remedy: Correct the file, and run `evergate check` on it.
    WARN ConfigWarning = "config-warning",
}
