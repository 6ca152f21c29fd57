//! An OpenTelemetry collector that keeps what it gets, built from the published protocol.

use crate::{Result, lab::Lab, secs, until};
use anyhow::Context;
use evergate_sync::{Mutex, MutexGuard};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::{KeyValue, any_value::Value},
    trace::v1::ResourceSpans,
};
use std::{collections::BTreeMap, ops::Range, sync::Arc};
use tokio::runtime::{self, Runtime};
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

/// The collector's treatment of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BatchHandling {
    /// It keeps the spans.
    #[default]
    Accepts,
    /// It answers with an error.
    Refuses,
    /// It never answers.
    Hangs,
}

/// A span that was received.
#[derive(Clone, Debug)]
pub struct Span {
    /// The member that made it.
    pub member: String,
    /// Its name.
    pub name: String,
    /// Its attributes, as text.
    pub attributes: BTreeMap<String, String>,
    /// The description of its error, if it failed.
    pub error: String,
    /// Its start and end, in nanoseconds of Unix time.
    pub time: Range<u64>,
    trace: Vec<u8>,
    id: Vec<u8>,
    parent: Vec<u8>,
}

/// A root, and its children in the order of their starts.
#[derive(Clone, Debug)]
pub struct Trace {
    /// The span without a parent.
    pub root: Span,
    /// The spans of its trace that name it as their parent.
    pub children: Vec<Span>,
}

#[derive(Debug, Default)]
struct Received {
    handling: BatchHandling,
    spans: Vec<Span>,
    batches: usize,
}

#[derive(Clone, Debug, Default)]
struct Service(Arc<Mutex<Received>>);

/// A running collector. Dropping it ends it.
#[derive(Debug)]
pub struct Collector {
    service: Service,
    _runtime: Runtime,
}

impl Collector {
    /// Listens on port 4317 of a host.
    pub fn start(lab: &Lab, host: &str) -> Result<Self> {
        let listener = lab.on(host, || Ok(std::net::TcpListener::bind("0.0.0.0:4317")?))?;
        listener.set_nonblocking(true)?;
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
        let service = Service::default();
        let server = TraceServiceServer::new(service.clone());
        runtime.spawn(Server::builder().serve_with_incoming(server, TcpIncoming::from(listener)));
        Ok(Self {
            service,
            _runtime: runtime,
        })
    }

    /// Changes what it does with later batches.
    pub fn behave(&self, handling: BatchHandling) {
        self.service.received().handling = handling;
    }

    /// The number of batches that arrived, whatever became of them.
    #[must_use]
    pub fn batches(&self) -> usize {
        self.service.received().batches
    }

    /// The traces so far whose root has this name.
    #[must_use]
    pub fn traces(&self, name: &str) -> Vec<Trace> {
        let spans = &self.service.received().spans;
        let roots = spans
            .iter()
            .filter(|s| s.parent.is_empty() && s.name == name);
        let trace = |root: &Span| {
            let is_child = |s: &&Span| s.trace == root.trace && s.parent == root.id;
            let mut children: Vec<Span> = spans.iter().filter(is_child).cloned().collect();
            children.sort_by_key(|child| (child.time.start, child.time.end));
            let root = root.clone();
            Trace { root, children }
        };
        roots.map(trace).collect()
    }

    /// Waits for a trace whose root has this name and that satisfies `wanted`.
    pub fn awaits(&self, name: &str, wanted: impl Fn(&Trace) -> bool) -> Result<Trace> {
        let mut found = None;
        until(secs(30), "the trace arrives", || {
            let all = self.traces(name);
            let one = all.iter().find(|trace| wanted(trace));
            found = Some(one.with_context(|| format!("only {all:#?}"))?.clone());
            Ok(true)
        })?;
        found.context("no trace")
    }
}

impl Service {
    fn received(&self) -> MutexGuard<'_, Received> {
        self.0.lock()
    }
}

#[tonic::async_trait]
impl TraceService for Service {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> std::result::Result<Response<ExportTraceServiceResponse>, Status> {
        self.received().batches += 1;
        let handling = self.received().handling;
        match handling {
            BatchHandling::Refuses => Err(Status::resource_exhausted("no room")),
            BatchHandling::Hangs => std::future::pending().await,
            BatchHandling::Accepts => {
                let all = request.into_inner().resource_spans.into_iter();
                self.received().spans.extend(all.flat_map(spans));
                Ok(Response::new(ExportTraceServiceResponse::default()))
            }
        }
    }
}

fn spans(of: ResourceSpans) -> impl Iterator<Item = Span> {
    let mut resource = texts(of.resource.unwrap_or_default().attributes);
    let member = resource.remove("service.instance.id").unwrap_or_default();
    let all = of.scope_spans.into_iter().flat_map(|scope| scope.spans);
    all.map(move |span| Span {
        member: member.clone(),
        name: span.name,
        attributes: texts(span.attributes),
        error: span.status.unwrap_or_default().message,
        time: span.start_time_unix_nano..span.end_time_unix_nano,
        trace: span.trace_id,
        id: span.span_id,
        parent: span.parent_span_id,
    })
}

fn texts(attributes: Vec<KeyValue>) -> BTreeMap<String, String> {
    let text = |attribute: KeyValue| {
        let value = match attribute.value?.value? {
            Value::StringValue(text) => text,
            Value::IntValue(number) => number.to_string(),
            other => format!("{other:?}"),
        };
        Some((attribute.key, value))
    };
    attributes.into_iter().filter_map(text).collect()
}
