//! `evergate ctl trace`, and observations in lists.

use super::{Client, CtlArgs, CtlError, error_message, tables::duration, timed};
use evergate_proto::admin::{
    ListAlertsRequest, Observation, TracePacketRequest, TraceStep, TrafficSummary,
};

/// Arguments of `evergate ctl trace`.
#[derive(Debug, clap::Args)]
pub(super) struct TraceArgs {
    /// The address of the host that sends the packet
    source: String,
    /// ADDRESS for a ping; ADDRESS:PORT or, for IPv6, the address in brackets and the port
    #[arg(value_name = "DESTINATION[:PORT]")]
    destination: String,
    /// The port is one of UDP, and not of TCP
    #[arg(long)]
    udp: bool,
}

pub(super) async fn trace(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &TraceArgs,
) -> Result<String, CtlError> {
    let request = TracePacketRequest {
        source: wanted.source.clone(),
        destination: wanted.destination.clone(),
        udp: wanted.udp,
    };
    let traced = client.trace_packet(timed(arguments, request)).await;
    let traced = traced
        .map_err(|s| error_message(arguments, &s))?
        .into_inner();
    let line = |step: &TraceStep| {
        let result = step
            .passes
            .map_or("?", |passes| if passes { "ok" } else { "ENDS" });
        format!("{result:5}{:11}{}\n", step.name, step.text)
    };
    let text = String::from_iter(traced.steps.iter().map(line)) + &traced.text + "\n";
    let report = arguments.show(&traced, text);
    match traced.passes {
        Some(true) => Ok(report),
        _ => Err(CtlError::Unhealthy(report)),
    }
}

/// Asks whether traffic is passing.
pub(super) async fn summary(mut client: Client, arguments: &CtlArgs) -> Option<TrafficSummary> {
    let listed = client
        .list_alerts(timed(arguments, ListAlertsRequest {}))
        .await;
    listed.ok()?.into_inner().traffic
}

/// The state, with the age of its evidence.
pub(super) fn cell(observed: Option<&Observation>, now_ms: u64) -> String {
    let state = observed.map(Observation::state).unwrap_or_default().label();
    match observed.and_then(|seen| seen.evidence_ms) {
        Some(at) => format!("{state} ({})", duration(now_ms.saturating_sub(at))),
        None => state.to_owned(),
    }
}
