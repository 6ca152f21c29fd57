//! A member's metrics for Prometheus, and its traces for an OpenTelemetry collector.
//!
//! The member knows neither protocol. Metrics come from its counters, its event stream and the
//! replicated state; traces from its `tracing` spans. Scrapes and exports run on a thread of their
//! own, so that neither takes a turn from the workers.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod error;
mod log_events;
mod metrics;
mod traces;

pub use error::TelemetryError;

use evergate_config::TelemetryTable;
use evergate_member::running::RunningMember;
use evergate_monitor::Monitor;
use std::{
    net::{SocketAddr, TcpListener},
    sync::Arc,
};
use tokio::runtime::{self, Runtime};
use traces::Traces;
use tracing::Subscriber;
use tracing_subscriber::{Layer, registry::LookupSpan};

/// The telemetry of this process. It has a runtime, so it must not end in an asynchronous task.
pub struct Telemetry {
    config: TelemetryTable,
    /// Bound early, so that a taken port is found before the member owns a gateway.
    listener: Option<(SocketAddr, TcpListener)>,
    traces: Option<Traces>,
    runtime: Runtime,
}

impl Telemetry {
    /// Prepares what the configuration asks for, for the member of this name. Returns `None` if it
    /// asks for nothing. The collector need not be there.
    ///
    /// # Errors
    /// If the metrics port is unavailable, the thread cannot be spawned, or the exporter's settings
    /// are invalid.
    pub fn new(config: &TelemetryTable, member: &str) -> Result<Option<Self>, TelemetryError> {
        if config.metrics.is_none() && config.otlp.is_none() {
            return Ok(None);
        }
        let listener = config
            .metrics
            .map(|address| match TcpListener::bind(address) {
                Ok(listener) => Ok((address, listener)),
                Err(error) => Err(TelemetryError::Listen(address, error)),
            });
        let listener = listener.transpose()?;
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("telemetry")
            .enable_all()
            .build()
            .map_err(TelemetryError::Thread)?;
        let traces = config.otlp.as_ref().map(|collector| {
            let _entered = runtime.enter();
            Traces::new(collector, member)
        });
        Ok(Some(Self {
            config: config.clone(),
            listener,
            traces: traces.transpose()?,
            runtime,
        }))
    }

    /// The layer that exports the member's spans, if traces are on.
    pub fn layer<S>(&self) -> Option<impl Layer<S> + use<S>>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        self.traces.as_ref().map(Traces::layer)
    }

    /// Begins to trace the member's handshakes and to serve its metrics. `dropped_lines` counts
    /// what its log has lost.
    ///
    /// # Errors
    /// If the process has no descriptor left.
    pub fn observe(
        &self,
        member: &Arc<RunningMember>,
        monitor: &Arc<Monitor>,
        dropped_lines: fn() -> u64,
    ) -> Result<(), TelemetryError> {
        if self.traces.is_some() {
            let sampler = &member.gateways.parts.events.sampler;
            sampler.enable(self.config.handshake_traces_per_second);
        }
        let Some((address, listener)) = &self.listener else {
            return Ok(());
        };
        let _entered = self.runtime.enter();
        let exports = self.traces.as_ref().map(Traces::counts);
        metrics::serve(
            listener,
            member,
            monitor,
            &self.config,
            exports,
            dropped_lines,
        )
        .map_err(|error| TelemetryError::Listen(*address, error))
    }

    /// Sends the last spans, for a second at most, and ends the thread.
    pub fn stop(self) {
        if let Some(traces) = self.traces {
            traces.flush();
        }
        // A lookup of the collector's name may still wait for a name server.
        self.runtime.shutdown_background();
    }
}
