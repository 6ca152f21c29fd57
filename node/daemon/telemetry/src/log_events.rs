//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// Metrics are served at this address.
    INFO MetricsListening = "metrics-listening",
    /// The collector does not accept traces, for the reason given. Traces are dropped, and tunnels
    /// are not affected.
    /// Remedy: Check the collector, and its address in `[telemetry]`.
    WARN TracesLost = "traces-lost",
    /// The collector accepts traces again.
    INFO TracesExported = "traces-exported",
}
