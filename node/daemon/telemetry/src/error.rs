//! The error of starting telemetry.

use std::{io, net::SocketAddr};

/// Error that prevents telemetry from starting.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The telemetry thread cannot be spawned.
    #[error("cannot start the telemetry thread")]
    Thread(#[source] io::Error),
    /// The metrics port is unavailable.
    #[error("cannot listen for Prometheus on {0}")]
    Listen(SocketAddr, #[source] io::Error),
    /// The exporter refuses its settings, which include the `OTEL_` environment variables.
    #[error("cannot set up the export of traces")]
    Exporter(#[source] Box<dyn std::error::Error + Send + Sync>),
}
