//! `ctl log-level`.

use super::{Client, CtlArgs, timed};
use evergate_proto::admin::SetLogFilterRequest;
use tonic::Status;

/// Sets the member's log filter if one is given, and shows the one in force.
pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    filter: Option<&str>,
) -> Result<String, Status> {
    let filter = filter.unwrap_or_default().to_owned();
    let request = timed(arguments, SetLogFilterRequest { filter });
    let now = client.set_log_filter(request).await?.into_inner();
    let line = match now.filter == now.previous {
        true => format!("{}\n", now.filter),
        false => format!("{} (was {})\n", now.filter, now.previous),
    };
    Ok(arguments.show(&now, line))
}
