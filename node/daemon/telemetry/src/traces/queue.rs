//! Bounds the spans that wait for the collector. The SDK's queue is bounded too, but does not say
//! what it drops.

use super::{ExportCounts, MAX_QUEUED_SPANS};
use opentelemetry::Context;
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    trace::{BatchSpanProcessor, Span, SpanData, SpanProcessor},
};
use std::{sync::Arc, time::Duration};

/// Passes on spans while the queue behind it has room, and counts the others.
#[derive(Debug)]
pub(super) struct CountedQueue {
    pub(super) batches: BatchSpanProcessor,
    pub(super) counts: Arc<ExportCounts>,
}

impl SpanProcessor for CountedQueue {
    fn on_start(&self, span: &mut Span, context: &Context) {
        self.batches.on_start(span, context);
    }

    fn on_end(&self, span: SpanData) {
        if self.counts.enqueue(MAX_QUEUED_SPANS) {
            self.batches.on_end(span);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.batches.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.batches.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.batches.set_resource(resource);
    }
}
