//! `ctl redirect` and `ctl drain --redirect`.

use super::{Client, CtlArgs, spi64, tables, timed};
use clap::{ArgGroup, value_parser};
use evergate_proto::admin::{
    DrainGatewaysRequest, RedirectOutcome, RedirectRequest, RedirectedPeer,
};
use tonic::Status;

/// Arguments of `ctl redirect`.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("peers").required(true).multiple(true)))]
pub(super) struct RedirectArgs {
    /// The peer of this IKE SA, by our SPI; may be repeated
    #[arg(long, group = "peers", value_parser = spi64)]
    ike: Vec<u64>,
    /// Peers of this connection
    #[arg(long, group = "peers")]
    connection: Option<String>,
    /// Peers whose identity matches this pattern
    #[arg(long, group = "peers")]
    id: Option<String>,
    /// Peers of this virtual gateway; may be repeated
    #[arg(long, group = "peers")]
    gateway: Vec<String>,
    /// Only this percentage of the selected peers
    #[arg(long, value_name = "PERCENT", value_parser = value_parser!(u32).range(1..=100))]
    share: Option<u32>,
    #[command(flatten)]
    departure: DepartureArgs,
}

/// Arguments of `ctl drain`.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("redirecting").args(["gateway", "to", "rate", "wait"]).multiple(true).requires("redirect")))]
pub(super) struct DrainArgs {
    /// The member
    #[arg(required_unless_present = "redirect")]
    pub(super) member: Option<String>,
    /// Let the member have gateways again; with --redirect, let the gateways serve new peers again
    #[arg(long)]
    pub(super) undo: bool,
    /// Move the peers instead of the gateways: the peers of the member's gateways, of the named
    /// gateways, or else of all gateways
    #[arg(long)]
    pub(super) redirect: bool,
    /// A virtual gateway to empty; may be repeated
    #[arg(long)]
    gateway: Vec<String>,
    #[command(flatten)]
    departure: DepartureArgs,
}

#[derive(Debug, clap::Args)]
struct DepartureArgs {
    /// A virtual gateway, an address or a host name [default: the least loaded other gateway]
    #[arg(long)]
    to: Option<String>,
    /// Peers to ask per second [default: 50]
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Time to wait for each peer to leave, such as 12s or 2m [default: 30s]
    #[arg(long, value_parser = super::seconds)]
    wait: Option<u32>,
}

impl DepartureArgs {
    fn request(&self, gateways: Vec<String>) -> RedirectRequest {
        RedirectRequest {
            gateways,
            to: self.to.clone(),
            rate: self.rate.unwrap_or_default(),
            wait: self.wait.unwrap_or_default(),
            ..RedirectRequest::default()
        }
    }
}

/// Runs `ctl redirect`.
pub(super) async fn peers(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &RedirectArgs,
) -> Result<String, Status> {
    let request = RedirectRequest {
        ikes: wanted.ike.clone(),
        connection: wanted.connection.clone(),
        identity: wanted.id.clone(),
        percent: wanted.share,
        ..wanted.departure.request(wanted.gateway.clone())
    };
    let peers = outcomes(client, request).await?;
    Ok(arguments.show_all(&peers, report(&peers)))
}

/// Runs `ctl drain --redirect`. New peers are redirected first, so that the gateways stay empty.
pub(super) async fn drain(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &DrainArgs,
) -> Result<String, Status> {
    let request = DrainGatewaysRequest {
        gateways: wanted.gateway.clone(),
        member: wanted.member.clone(),
        to: wanted.departure.to.clone(),
        undo: wanted.undo,
    };
    let drained = client.drain_gateways(timed(arguments, request)).await?;
    let gateways = &drained.get_ref().gateways;
    let names = gateways.join(", ");
    if wanted.undo {
        return Ok(arguments.show(
            drained.get_ref(),
            format!("serving new peers again: {names}\n"),
        ));
    }
    let peers = outcomes(client, wanted.departure.request(gateways.clone())).await?;
    let text = format!("redirecting new peers: {names}\n{}", report(&peers));
    Ok(arguments.show_all(&peers, text))
}

/// Collects the outcomes. The call has no deadline: the pace and the wait determine its duration.
async fn outcomes(
    client: &mut Client,
    request: RedirectRequest,
) -> Result<Vec<RedirectedPeer>, Status> {
    let mut stream = client.redirect(request).await?.into_inner();
    let mut peers = Vec::new();
    while let Some(peer) = stream.message().await? {
        peers.push(peer);
    }
    // Peers that need attention end up next to the summary.
    peers.sort_by_key(|peer| (peer.outcome, peer.ike));
    Ok(peers)
}

/// The outcomes as a table, and their counts.
fn report(peers: &[RedirectedPeer]) -> String {
    let count = |wanted| peers.iter().filter(|p| outcome(p) == wanted).count();
    let [left, stayed, skipped, closed, lost] =
        ["left", "stayed", "skipped", "closed", "lost"].map(count);
    let rows = peers.iter().map(|p| {
        let told = p.to.as_ref().map(|to| format!("redirected to {to}"));
        let detail = Vec::from_iter(told.into_iter().chain(p.problem.clone())).join(": ");
        [
            tables::spi64(p.ike),
            p.remote_id.clone(),
            outcome(p).to_owned(),
            detail,
        ]
    });
    let table = tables::table(["IKE SA", "PEER", "OUTCOME", "DETAIL"], rows.collect());
    format!(
        "{table}{left} left, {stayed} stayed, {skipped} skipped, {closed} closed, {lost} lost\n"
    )
}

fn outcome(peer: &RedirectedPeer) -> &'static str {
    match peer.outcome() {
        RedirectOutcome::Left => "left",
        RedirectOutcome::Stayed | RedirectOutcome::Unspecified => "stayed",
        RedirectOutcome::Skipped => "skipped",
        RedirectOutcome::Closed => "closed",
        RedirectOutcome::Lost => "lost",
    }
}
