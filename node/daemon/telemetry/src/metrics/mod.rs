//! Metrics in Prometheus' text format.
//!
//! Nearly all are read when they are asked for, so that they cost nothing in between, and a series
//! ends with what it describes.

mod certificates;
mod cluster;
mod events;
mod faults;
mod observed;
mod radius;
mod relaying;
mod server;
mod state_counts;
mod streamed;
mod traffic;
mod tunnels;
mod writer;

use crate::traces::ExportCounts;
use certificates::Certificates;
use events::EventCounts;
use evergate_catalog::log;
use evergate_config::TelemetryTable;
use evergate_member::{marked, running::RunningMember};
use evergate_monitor::Monitor;
use evergate_sync::Mutex;
use evergate_tasks::Task;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, prometheus_text},
    registry::Registry,
};
use state_counts::StateCounts;
use std::{fmt, io, sync::Arc};
use tokio::net::TcpListener;
use traffic::Traffic;
use writer::MetricWriter;

/// Serves a member's metrics on the current runtime, for as long as that runs.
///
/// # Errors
/// If the listener cannot be registered.
pub(crate) fn serve(
    listener: &std::net::TcpListener,
    member: &Arc<RunningMember>,
    monitor: &Arc<Monitor>,
    config: &TelemetryTable,
    exports: Option<Arc<ExportCounts>>,
    dropped_lines: fn() -> u64,
) -> io::Result<()> {
    let address = listener.local_addr()?;
    let listener = listener.try_clone()?;
    listener.set_nonblocking(true)?;
    // Accepted connections inherit the mark.
    marked::mark_management(&listener);
    let listener = TcpListener::from_std(listener)?;
    let events = Arc::<EventCounts>::default();
    let stream = member.gateways.parts.events.subscribe();
    Task::contained("event-counts").spawn(Arc::clone(&events).follow(stream));
    let mut registry = Registry::with_prefix("evergate");
    registry.register_collector(Box::new(MemberCollector {
        member: Arc::clone(member),
        monitor: Arc::clone(monitor),
        events,
        exports,
        dropped_lines,
        remembered: Mutex::new((Certificates::default(), Traffic::new(config))),
    }));
    Task::contained("metrics").spawn(server::run(listener, move || {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).map(|()| text)
    }));
    log!(MetricsListening, %address, "serving metrics");
    Ok(())
}

/// Reads all metrics of a member.
struct MemberCollector {
    member: Arc<RunningMember>,
    monitor: Arc<Monitor>,
    events: Arc<EventCounts>,
    exports: Option<Arc<ExportCounts>>,
    dropped_lines: fn() -> u64,
    /// State kept from one scrape to the next.
    remembered: Mutex<(Certificates, Traffic)>,
}

impl fmt::Debug for MemberCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberCollector").finish_non_exhaustive()
    }
}

impl Collector for MemberCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let member = &*self.member;
        let writer = &mut MetricWriter(encoder);
        let mut remembered = self.remembered.lock();
        let (certificates, traffic) = &mut *remembered;
        let policy = member.gateways.parts.policy.load_full();
        let served: Vec<_> = member.gateways.all().iter().map(|s| s.gateway).collect();
        let mut state_counts = StateCounts::new(&policy);
        state_counts::each_record(&member.replica, |record| {
            state_counts.count(record);
            if served.contains(&record.gateway) {
                traffic.note(record);
            }
        });
        state_counts::each_lease(&member.replica, |address| state_counts.count_lease(address));
        // An address that waits for its owner is not free either.
        let withheld: Vec<_> = member.replica.read(|s| s.withheld_addresses().collect());
        for address in withheld {
            state_counts.count_lease(address);
        }
        let plane = &member.gateways.parts.plane;
        traffic.update(|spi| plane.stats(spi).map(Into::into));

        cluster::write(writer, member, &policy)?;
        state_counts.write(writer)?;
        tunnels::write(writer, member)?;
        observed::write(writer, member, &self.monitor)?;
        relaying::write(writer, member)?;
        streamed::write(writer, member)?;
        radius::write(writer, member, &policy)?;
        self.events.write(writer)?;
        certificates.write(writer, member, &policy)?;
        traffic.write(writer)?;
        let help = "Lines of the log that were dropped because its reader did not take them.";
        writer.counter("log_lines_dropped", help, (self.dropped_lines)())?;
        if let Some(exports) = &self.exports {
            let help = "Spans that were meant for the collector, by result.";
            let results = exports
                .by_result()
                .map(|(result, n)| ([("result", result)], n));
            writer.counters("trace_spans", help, results)?;
        }
        Ok(())
    }
}
