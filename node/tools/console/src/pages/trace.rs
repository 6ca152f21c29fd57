//! The packet tracer.

use super::{Page, command::Command, failure::Problems, one, show, visit::Visit};
use askama::Template;
use evergate_proto::admin::{Role, TracePacketRequest, TracePacketResponse};

#[derive(Template)]
#[template(path = "trace.html")]
struct Trace<'a> {
    visit: &'a Visit,
    problems: Problems,
    traced: Option<(TracePacketResponse, Command)>,
}

/// The title of a step, by its name in the API.
fn title(step: &str) -> &str {
    match step {
        "selectors" => "Networks",
        "sa" => "Tunnel",
        "member" => "Member",
        "rights" => "Rules",
        "route" => "Route",
        "firewall" => "Firewall",
        "nat" => "NAT",
        "peer" => "Peer",
        "way back" => "Way back",
        other => other,
    }
}

pub(super) async fn page(visit: Visit) -> Page {
    visit.needs(Role::Operator)?;
    let mut page = Trace {
        visit: &visit,
        problems: Problems::default(),
        traced: None,
    };
    if let Some(source) = visit.query.optional("source") {
        let request = TracePacketRequest {
            source,
            destination: visit.query.get("destination").to_owned(),
            udp: visit.query.get("protocol") == "udp",
        };
        let command = Command::new("trace")
            .word(&request.source)
            .word(&request.destination);
        let command = command.flag("--udp", request.udp);
        match one(visit.api().trace_packet(request)).await {
            Ok(traced) => page.traced = Some((traced, command)),
            Err(status) => page.problems = Problems::among(status, &["source", "destination"])?,
        }
    }
    visit.render_as(page.problems.status(), &page)
}
