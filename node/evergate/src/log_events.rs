//! The events that this crate logs. They are listed in docs/reference/events-and-limits.md.

evergate_catalog::events! {
    /// The member is serving.
    INFO Started = "started",
    /// A clean shutdown has started.
    INFO Stopping = "stopping",
    /// With `--log-format json`: the error that ends the process, or a panic.
    /// Remedy: Correct the cause that the message gives. Report a panic as a bug.
    ERROR Fatal = "fatal",
    /// An operator has changed what is logged.
    INFO LogFilterChanged = "log-filter-changed",
    /// The configuration file has a [warning](configuration.md#warnings), at the location given.
    /// Remedy: Correct the file, and run `evergate check` on it.
    WARN ConfigWarning = "config-warning",
    /// The kernel cannot confine the console or the portal.
    /// Remedy: Use a kernel with Landlock and seccomp, and let the container use them.
    WARN ServerUnconfined = "server-unconfined",
}
