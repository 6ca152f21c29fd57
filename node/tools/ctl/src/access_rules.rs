//! `ctl access`: what users may reach.

use super::{
    Client, CtlArgs,
    address_history::{self, HistoryArgs},
    error::CtlError,
    error_message, timed,
};
use evergate_proto::admin::ExplainAccessRequest;
use std::net::SocketAddr;
use tonic::Status;

#[derive(Debug, clap::Subcommand)]
pub(super) enum AccessRulesCommand {
    /// Says whether a user reaches a destination now, and which rule decides.
    Explain {
        /// The user's name.
        user: String,
        /// The destination, such as 10.1.0.5, 10.1.0.5:443, or an IPv6 address in brackets with a
        /// port.
        #[arg(value_name = "ADDRESS[:PORT]")]
        destination: String,
        /// The IP protocol's name or number; by default tcp with a port, and icmp without one.
        #[arg(long)]
        protocol: Option<String>,
        /// The source that vouches for the name: local, oidc:NAME, radius:NAME or connection:NAME.
        #[arg(long)]
        source: Option<String>,
        /// Asks whether the address may open a connection to this port of the user's device.
        #[arg(long)]
        inbound: bool,
    },
    /// Lists who has held virtual addresses, the latest first.
    History(HistoryArgs),
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &AccessRulesCommand,
) -> Result<String, CtlError> {
    match command {
        AccessRulesCommand::Explain {
            user,
            destination,
            protocol,
            source,
            inbound,
        } => {
            let (address, port) = match destination.parse::<SocketAddr>() {
                Ok(at) => (at.ip().to_string(), Some(u32::from(at.port()))),
                Err(_) => (destination.clone(), None),
            };
            let request = ExplainAccessRequest {
                user: user.clone(),
                address,
                protocol: protocol.clone().unwrap_or_default(),
                port,
                source: source.clone().unwrap_or_default(),
                inbound: *inbound,
            };
            let explained = explain(client, arguments, request).await;
            explained.map_err(|status| error_message(arguments, &status))
        }
        AccessRulesCommand::History(wanted) => {
            address_history::run(client, arguments, wanted).await
        }
    }
}

async fn explain(
    client: &mut Client,
    arguments: &CtlArgs,
    request: ExplainAccessRequest,
) -> Result<String, Status> {
    let answer = client.explain_access(timed(arguments, request)).await?;
    let answer = answer.into_inner();
    let verdict = if answer.allowed { "allowed" } else { "denied" };
    let mut lines = vec![format!("{verdict} because {}", answer.reason)];
    if !answer.rules.is_empty() {
        lines.push(format!("rules that cover it: {}", answer.rules.join(", ")));
    }
    lines.extend(answer.remarks.iter().map(|text| format!("note: {text}")));
    let text = lines.join("\n") + "\n";
    Ok(arguments.show(&answer, text))
}
