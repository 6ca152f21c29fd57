//! `evergate ctl history`, `topology` and `takeovers`.

use super::{
    Client, CtlArgs,
    listed::{listed, moment},
    tables::table,
    timed,
};
use evergate_proto::admin::{
    GetHistoryRequest, GetTopologyRequest, HistorySample, ListTakeoversRequest, MemberPath,
    Takeover, TakeoverPhase,
};
use tonic::Status;

#[derive(Debug, clap::Subcommand)]
pub(super) enum OverviewCommand {
    /// Show the cluster's traffic, IKE SAs and handshakes over the last hour
    History,
    /// Show the paths between members, and the single failures that would stop traffic
    Topology,
    /// List the latest takeovers and handovers, with their phases and gaps
    Takeovers {
        /// Show at most this many, the newest first
        #[arg(long)]
        limit: Option<u32>,
    },
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &OverviewCommand,
) -> Result<String, Status> {
    match command {
        OverviewCommand::History => history(client, arguments).await,
        OverviewCommand::Topology => topology(client, arguments).await,
        OverviewCommand::Takeovers { limit } => takeovers(client, arguments, *limit).await,
    }
}

async fn history(client: &mut Client, arguments: &CtlArgs) -> Result<String, Status> {
    let request = timed(arguments, GetHistoryRequest {});
    let told = client.get_history(request).await?.into_inner();
    let row = |s: &HistorySample| {
        [
            moment(s.time_ms),
            thousandths(s.bits_in_per_second / 1000),
            thousandths(s.bits_out_per_second / 1000),
            s.ike_sas.to_string(),
            s.handshakes.to_string(),
        ]
    };
    let head = ["UNTIL", "MBIT/S IN", "MBIT/S OUT", "IKE SAS", "HANDSHAKES"];
    Ok(listed(arguments, &told.samples, head, row))
}

async fn topology(client: &mut Client, arguments: &CtlArgs) -> Result<String, Status> {
    let request = timed(arguments, GetTopologyRequest {});
    let told = client.get_topology(request).await?.into_inner();
    let row = |p: &MemberPath| {
        [
            p.from.clone(),
            p.to.clone(),
            p.address.clone(),
            String::from(if p.down { "down" } else { "up" }),
            p.round_trip_us.map_or_else(|| "-".to_owned(), millis),
        ]
    };
    let head = ["FROM", "TO", "ADDRESS", "STATE", "ROUND TRIP"];
    let mut text = table(head, told.paths.iter().map(row).collect());
    if !told.silent.is_empty() {
        text += &format!("no answer from: {}\n", told.silent.join(", "));
    }
    let points = &told.single_points_of_failure;
    text.extend(points.iter().map(|p| format!("{}. {}\n", p.text, p.remedy)));
    Ok(arguments.show(&told, text))
}

async fn takeovers(
    client: &mut Client,
    arguments: &CtlArgs,
    limit: Option<u32>,
) -> Result<String, Status> {
    let page_size = limit.unwrap_or(0);
    let request = timed(arguments, ListTakeoversRequest { page_size });
    let all = client.list_takeovers(request).await?.into_inner().takeovers;
    let head = [
        "BEGAN", "GATEWAY", "EPOCH", "FROM", "TO", "REASON", "IKE SAS", "GAP", "PHASES",
    ];
    Ok(listed(arguments, &all, head, takeover_row))
}

fn takeover_row(t: &Takeover) -> [String; 9] {
    let phase = |p: &TakeoverPhase| format!("{} {}", p.name, millis(p.duration_us));
    [
        moment(t.began_ms),
        t.gateway.clone(),
        t.epoch.to_string(),
        t.from.clone(),
        t.to.clone(),
        t.reason.clone(),
        t.ike_sas.to_string(),
        match (t.finished, t.gap_us) {
            (false, _) => "unfinished".to_owned(),
            (true, None) => "unknown".to_owned(),
            (true, Some(gap)) => millis(gap),
        },
        Vec::from_iter(t.phases.iter().map(phase)).join(", "),
    ]
}

fn millis(micros: u64) -> String {
    format!("{} ms", thousandths(micros))
}

fn thousandths(n: u64) -> String {
    format!("{}.{:03}", n / 1000, n % 1000)
}
