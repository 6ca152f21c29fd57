//! `evergate ctl access history`: who has held virtual addresses.

use super::{
    Client, CtlArgs,
    error::CtlError,
    error_message,
    listed::{collect, listed, moment, parse_moment},
    timed,
};
use evergate_proto::admin::{AddressHolding, ListAddressHistoryRequest};
use std::net::IpAddr;
use tonic::Status;

#[derive(Debug, clap::Args)]
pub(super) struct HistoryArgs {
    /// Only this virtual address
    #[arg(long)]
    address: Option<IpAddr>,
    /// Only this user
    #[arg(long)]
    user: Option<String>,
    /// Only who held an address at this time, such as 2027-03-01T14:30:00Z or
    /// 2027-03-01T15:30+01:00
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    at: Option<u64>,
    /// Show at most this many, the latest first
    #[arg(long)]
    limit: Option<u32>,
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &HistoryArgs,
) -> Result<String, CtlError> {
    let request = ListAddressHistoryRequest {
        address: wanted.address.map(|address| address.to_string()),
        user: wanted.user.clone(),
        at_ms: wanted.at,
        page_size: wanted.limit.unwrap_or(0),
    };
    let failed = |status: Status| error_message(arguments, &status);
    let response = client.list_address_history(timed(arguments, request)).await;
    let all = collect(response.map_err(failed)?).await.map_err(failed)?;
    let head = ["ADDRESS", "USER", "DEVICE", "FROM", "SINCE", "UNTIL"];
    Ok(listed(arguments, &all, head, row))
}

fn row(holding: &AddressHolding) -> [String; 6] {
    let device = Some(holding.device.as_str()).filter(|device| !device.is_empty());
    [
        holding.address.clone(),
        holding.user.clone(),
        device.unwrap_or("-").to_owned(),
        holding.from.clone(),
        moment(holding.since_ms),
        holding.until_ms.map_or_else(|| "-".to_owned(), moment),
    ]
}
