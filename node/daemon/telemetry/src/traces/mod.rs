//! Exports the member's spans by OTLP over gRPC.
//!
//! A finished span is put into a bounded queue, or dropped if that is full. Nothing waits for the
//! collector, and a batch that it does not take is not sent again.

mod exporter;
mod linking;
mod queue;

pub(crate) use exporter::ExportCounts;

use crate::TelemetryError;
use evergate_config::OtlpEndpoint;
use evergate_gateway::events::trace::TARGET;
use evergate_handle::connect_by_policy;
use evergate_http::grpc::{self, Connection, Dial};
use exporter::Exporter;
use opentelemetry::{KeyValue, trace::TracerProvider};
use opentelemetry_otlp::{RetryPolicy, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::{
    Resource,
    trace::{BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider},
};
use queue::CountedQueue;
use std::{sync::Arc, time::Duration};
use tonic::transport::{Channel, Endpoint};
use tracing::{Level, Subscriber};
use tracing_subscriber::{Layer, filter::Targets, registry::LookupSpan};

evergate_catalog::limits! {
    /// Spans that wait for the collector. About 2 MiB.
    const MAX_QUEUED_SPANS: usize = 4096;
}

/// Longest time that a span waits for its batch.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// Time that the collector has for a connection, and for a batch.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Time that a stopping process waits for its last spans, such as those of its handovers.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The pipeline from spans to the collector.
pub(crate) struct Traces {
    provider: SdkTracerProvider,
    counts: Arc<ExportCounts>,
}

impl Traces {
    /// Builds the pipeline. Its connection is made when it is needed, on the current runtime.
    pub(crate) fn new(collector: &OtlpEndpoint, member: &str) -> Result<Self, TelemetryError> {
        let otlp = opentelemetry_otlp::SpanExporter::builder()
            .with_tonic()
            .with_channel(channel(collector)?)
            .with_timeout(EXPORT_TIMEOUT)
            .with_retry_policy(RetryPolicy::disabled())
            .build()
            .map_err(|error| TelemetryError::Exporter(error.into()))?;
        let counts = Arc::<ExportCounts>::default();
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(MAX_QUEUED_SPANS)
            .with_scheduled_delay(BATCH_DELAY);
        let processor = BatchSpanProcessor::builder(Exporter::new(otlp, Arc::clone(&counts)))
            .with_batch_config(batches.build());
        let resource = Resource::builder()
            .with_service_name("evergate")
            .with_attribute(KeyValue::new("service.instance.id", member.to_owned()))
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")));
        let provider = SdkTracerProvider::builder()
            .with_span_processor(CountedQueue {
                batches: processor.build(),
                counts: Arc::clone(&counts),
            })
            // The member samples whole traces. The SDK sees only single spans, and would tear them.
            .with_sampler(Sampler::AlwaysOn)
            .with_resource(resource.build())
            .build();
        Ok(Self { provider, counts })
    }

    /// The layer that feeds the pipeline. It takes the member's traces only: those of the gRPC
    /// libraries would make each export cause the next.
    pub(crate) fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        tracing_opentelemetry::layer()
            .with_tracer(self.provider.tracer("evergate"))
            .with_location(false)
            .with_threads(false)
            .with_target(false)
            .with_tracked_inactivity(false)
            .with_context_activation(false)
            .with_filter(Targets::new().with_target(TARGET, Level::INFO))
    }

    pub(crate) fn counts(&self) -> Arc<ExportCounts> {
        Arc::clone(&self.counts)
    }

    /// Exports what is queued, and ends the pipeline.
    pub(crate) fn flush(self) {
        // The exporter has logged whatever went wrong.
        let _ = self.provider.shutdown_with_timeout(FLUSH_TIMEOUT);
    }
}

/// A channel whose connections follow the policy: traces name users, and no tunnel waits for them.
fn channel(collector: &OtlpEndpoint) -> Result<Channel, TelemetryError> {
    let endpoint = Endpoint::from_shared(collector.to_string())
        .map_err(|error| TelemetryError::Exporter(error.into()))?
        .connect_timeout(EXPORT_TIMEOUT)
        .timeout(EXPORT_TIMEOUT)
        // A collector that vanished without closing the connection would hold the connection for
        // many minutes.
        .http2_keep_alive_interval(10 * EXPORT_TIMEOUT)
        .keep_alive_timeout(EXPORT_TIMEOUT);
    let collector = collector.clone();
    let dial: Dial = Box::new(move || {
        let OtlpEndpoint { host, port } = collector.clone();
        Box::pin(async move { connect_by_policy((&host, port)).await.map(Connection::new) })
    });
    Ok(grpc::connect_lazily(&endpoint, dial))
}
