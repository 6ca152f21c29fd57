//! `evergate ctl events`: one line for each event, as it arrives.

use super::{
    Client, CtlArgs, connect::connect_from, error::CtlError, error_message, listed::moment, tables,
    timed,
};
use evergate_proto::admin::{Event, GetStatusRequest, WatchEventsRequest};
use std::{
    io::{self, Write},
    time::{Duration, Instant},
};
use tonic::Code;

/// Pause before each attempt to resume after a lost connection.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Arguments of `evergate ctl events`.
#[derive(Debug, clap::Args)]
pub(super) struct EventsArgs {
    /// Show new events as they happen; after a lost connection, resume at any of the servers
    #[arg(long, short)]
    follow: bool,
    /// Begin after the event with this number
    #[arg(long)]
    after: Option<u64>,
    /// Only these kinds, such as ike-down, or families of kinds, such as gateway
    #[arg(long, value_delimiter = ',')]
    kind: Vec<String>,
    /// Only events of this connection
    #[arg(long)]
    connection: Option<String>,
    /// Only events of the IKE SA with this local SPI, and of those that it has replaced by rekeying
    #[arg(long, value_parser = super::spi64)]
    ike: Option<u64>,
    /// Of the events that have happened already, show only this many of the latest
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    last: Option<u32>,
}

/// Prints the events. A lost connection is retried for as long as `--timeout` says.
pub(super) async fn run(
    mut client: Client,
    arguments: &CtlArgs,
    wanted: &EventsArgs,
) -> Result<String, CtlError> {
    let mut request = WatchEventsRequest {
        after: wanted.after,
        generation: None,
        follow: wanted.follow,
        kinds: wanted.kind.clone(),
        connection: wanted.connection.clone(),
        ike: wanted.ike,
        last: wanted.last.unwrap_or(0),
    };
    if wanted.follow {
        let status = client
            .get_status(timed(arguments, GetStatusRequest {}))
            .await;
        let status = status
            .map_err(|s| error_message(arguments, &s))?
            .into_inner();
        if wanted.last.is_none() {
            request.after.get_or_insert(status.last_event);
        }
        request.generation = Some(status.generation);
    }
    let mut broken_since = None;
    let mut breaks = 0;
    loop {
        let began = Instant::now();
        let status = match print(&mut client, arguments, &mut request).await {
            Ok(printed) => return printed.map(|()| String::new()),
            Err(status) => status,
        };
        // A connection that breaks ends its calls with one of these.
        let is_break = matches!(
            status.code(),
            Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled
        );
        if began.elapsed() > 4 * RETRY_PAUSE {
            broken_since = None;
        }
        let since = *broken_since.get_or_insert_with(Instant::now);
        if !wanted.follow || !is_break || since.elapsed().as_secs() >= arguments.timeout {
            return Err(error_message(arguments, &status));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        breaks += 1;
        client = loop {
            match connect_from(arguments, breaks).await {
                Ok(client) => break client,
                Err(error) if since.elapsed().as_secs() >= arguments.timeout => return Err(error),
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        };
    }
}

/// Prints the events of one call, and moves the request's position along. The outer error is that
/// of the call, the inner one that of the output.
async fn print(
    client: &mut Client,
    arguments: &CtlArgs,
    request: &mut WatchEventsRequest,
) -> Result<Result<(), CtlError>, tonic::Status> {
    let mut events = client.watch_events(request.clone()).await?.into_inner();
    while let Some(event) = events.message().await? {
        // A call that resumes must skip nothing.
        (request.after, request.last) = (Some(event.number), 0);
        let line = if arguments.json {
            evergate_json::of(&event).to_string()
        } else {
            line(&event)
        };
        if let Err(error) = writeln!(io::stdout(), "{line}") {
            return Ok(Err(CtlError::file("write", "the events", error)));
        }
    }
    Ok(Ok(()))
}

fn line(event: &Event) -> String {
    let facts = [
        ("member", &event.member),
        ("gateway", &event.gateway),
        ("connection", &event.connection),
        ("child", &event.child_name),
        ("ike", &event.ike.map(tables::spi64).unwrap_or_default()),
        ("peer", &event.remote),
        ("id", &event.remote_id),
        ("vips", &event.peer_vips.join(",")),
        ("reason", &event.reason),
    ];
    let known = facts.iter().filter(|(_, value)| !value.is_empty());
    let facts: String = known
        .map(|(name, value)| format!(" {name}={value}"))
        .collect();
    format!(
        "{} {} {}{facts}: {}",
        event.number,
        moment(event.time_ms),
        event.kind,
        event.text
    )
}
