//! The packet tracer.

use super::{Page, one, show, visit::Visit};
use askama::Template;
use evergate_proto::admin::{Role, TracePacketRequest, TracePacketResponse};

#[derive(Template)]
#[template(path = "trace.html")]
struct Trace<'a> {
    visit: &'a Visit,
    traced: Option<TracePacketResponse>,
}

pub(super) async fn page(visit: Visit) -> Page {
    visit.needs(Role::Operator)?;
    let mut traced = None;
    if let Some(source) = visit.query.optional("source") {
        let request = TracePacketRequest {
            source,
            destination: visit.query.get("destination").to_owned(),
            udp: visit.query.get("protocol") == "udp",
        };
        traced = Some(one(visit.api().trace_packet(request)).await?);
    }
    visit.render(&Trace {
        visit: &visit,
        traced,
    })
}
