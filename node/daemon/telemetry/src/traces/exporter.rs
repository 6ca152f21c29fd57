//! Sends batches of spans, counts the results, and logs when exports begin and cease to fail.

use super::{EXPORT_TIMEOUT, linking};
use evergate_catalog::log;
use opentelemetry_sdk::{
    Resource,
    error::{OTelSdkError, OTelSdkResult},
    trace::{SpanData, SpanExporter},
};
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
};
use tokio::{runtime::Handle, time::timeout};

/// Counts of spans by outcome.
#[derive(Debug, Default)]
pub(crate) struct ExportCounts {
    queued: AtomicUsize,
    exported: AtomicU64,
    failed: AtomicU64,
    dropped: AtomicU64,
}

impl ExportCounts {
    pub(crate) fn by_result(&self) -> [(&'static str, u64); 3] {
        let all = [
            ("exported", &self.exported),
            ("failed", &self.failed),
            ("dropped", &self.dropped),
        ];
        all.map(|(result, n)| (result, n.load(Ordering::Relaxed)))
    }

    /// Counts a span as queued, or as dropped if `limit` spans are. Returns whether it is queued.
    pub(super) fn enqueue(&self, limit: usize) -> bool {
        let has_room = self.queued.fetch_add(1, Ordering::Relaxed) < limit;
        if !has_room {
            self.queued.fetch_sub(1, Ordering::Relaxed);
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        has_room
    }

    fn dequeue(&self, spans: usize) {
        self.queued.fetch_sub(spans, Ordering::Relaxed);
    }
}

/// Wraps the OTLP exporter. The SDK calls it on a thread of its own, which has no runtime.
#[derive(Debug)]
pub(super) struct Exporter {
    otlp: opentelemetry_otlp::SpanExporter,
    runtime: Handle,
    counts: Arc<ExportCounts>,
    is_failing: AtomicBool,
}

impl Exporter {
    /// Creates an exporter whose timers are those of the current runtime.
    pub(super) fn new(otlp: opentelemetry_otlp::SpanExporter, counts: Arc<ExportCounts>) -> Self {
        Self {
            otlp,
            runtime: Handle::current(),
            counts,
            is_failing: AtomicBool::new(false),
        }
    }
}

impl SpanExporter for Exporter {
    async fn export(&self, mut batch: Vec<SpanData>) -> OTelSdkResult {
        self.counts.dequeue(batch.len());
        batch.iter_mut().for_each(linking::link);
        let spans = batch.len() as u64;
        // The channel's timeout ends with the head of the response; this one covers all of it.
        let export = {
            let _entered = self.runtime.enter();
            timeout(EXPORT_TIMEOUT, self.otlp.export(batch))
        };
        let result = export
            .await
            .unwrap_or(Err(OTelSdkError::Timeout(EXPORT_TIMEOUT)));
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        match &result {
            Ok(()) if was_failing => log!(TracesExported, "the collector accepts traces again"),
            Err(error) if !was_failing => log!(
                TracesLost,
                "traces are dropped until the collector accepts them again: {error}"
            ),
            _ => {}
        }
        let count = match result {
            Ok(()) => &self.counts.exported,
            Err(_) => &self.counts.failed,
        };
        count.fetch_add(spans, Ordering::Relaxed);
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_beyond_the_limit_are_counted_as_dropped() {
        let counts = ExportCounts::default();
        assert_eq!((0..5).filter(|_| counts.enqueue(3)).count(), 3);
        counts.dequeue(1);
        assert!(counts.enqueue(3) && !counts.enqueue(3));
        assert_eq!(counts.by_result()[2], ("dropped", 3));
    }
}
