//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// With `--log-format json`: the error that ends the process, or a panic.
    /// Remedy: Correct the cause that the message gives. Report a panic as a bug.
    ERROR Fatal = "fatal",
    /// An operator has changed what is logged.
    INFO LogFilterChanged = "log-filter-changed",
}
