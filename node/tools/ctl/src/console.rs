//! `evergate ctl console`: sign-in links and sessions of the web console.

use super::{
    Client, CtlArgs,
    access::{role_name, role_parser},
    cluster,
    listed::{listed, moment},
    tables::either,
    timed, with_remarks,
};
use aws_lc_rs::digest::{SHA256, digest};
use evergate_proto::admin::{
    CreateSignInCodeRequest, ListSessionsRequest, RevokeSessionsRequest, Role, Session,
};
use std::{env, fs, net::SocketAddr, time::Duration};
use tonic::Status;

/// The settings of this host's console, and its self-signed certificate.
const SETTINGS: &str = "/etc/evergate/console.env";
const CERTIFICATE: &str = "/var/lib/evergate-console/certificate.pem";

#[derive(Debug, clap::Subcommand)]
pub(super) enum ConsoleCommand {
    /// Print a link with which one person can sign in, once
    Link(LinkArgs),
    /// List the sessions and the unused links
    Sessions,
    /// End a person's sessions, links and tokens, and those of the people whom they have invited
    Revoke {
        /// The person, or the token that has signed in
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct LinkArgs {
    /// The person's name in the audit log; your user name by default
    #[arg(long)]
    name: Option<String>,
    /// What the person may do
    #[arg(long, value_parser = role_parser(), default_value = "administrator")]
    role: Role,
    /// The link's lifetime, such as 10m or 2d; an hour by default
    #[arg(long, value_parser = cluster::duration)]
    valid_for: Option<Duration>,
    /// The console's address, as `https://HOST:PORT`; that of this host's console by default
    #[arg(long)]
    url: Option<String>,
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    command: &ConsoleCommand,
) -> Result<String, Status> {
    match command {
        ConsoleCommand::Link(wanted) => link(client, arguments, wanted).await,
        ConsoleCommand::Sessions => {
            let request = timed(arguments, ListSessionsRequest {});
            let all = client.list_sessions(request).await?.into_inner();
            Ok(sessions(arguments, &all.sessions))
        }
        ConsoleCommand::Revoke { name } => {
            let request = RevokeSessionsRequest { name: name.clone() };
            let done = client.revoke_sessions(timed(arguments, request)).await?;
            let count = done.get_ref().count;
            Ok(arguments.show(done.get_ref(), format!("{count} revoked\n")))
        }
    }
}

async fn link(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &LinkArgs,
) -> Result<String, Status> {
    let user = |variable: &str| env::var(variable).ok().filter(|name| !name.is_empty());
    let name = wanted
        .name
        .clone()
        .or_else(|| user("SUDO_USER"))
        .or_else(|| user("USER"))
        .unwrap_or_else(|| "admin".into());
    let request = CreateSignInCodeRequest {
        name: name.clone(),
        role: i32::from(wanted.role),
        valid_for: wanted.valid_for.map_or(0, |d| d.as_secs()),
    };
    let made = client
        .create_sign_in_code(timed(arguments, request))
        .await?;
    let made = made.into_inner();
    let url = wanted.url.clone().or_else(|| {
        let host = fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
        own_url(&fs::read_to_string(SETTINGS).ok()?, host.trim())
    });
    let base = url.as_deref().unwrap_or_default().trim_end_matches('/');
    let link = format!("{base}/sign-in?code={}", made.code);
    let certificate = fs::read(CERTIFICATE).ok();
    let certificate = certificate.and_then(|file| evergate_files::certificate(&file).ok());
    let fingerprint = certificate.map(|der| fingerprint(&der));
    let until = moment(made.expires_at_ms);
    let mut remarks = format!("{name} can sign in with this link once, until {until}\n");
    if url.is_none() {
        remarks += "put the console's address before this path, or give it with --url\n";
    }
    if let Some(fingerprint) = &fingerprint {
        remarks +=
            &format!("the console's certificate has the SHA-256 fingerprint {fingerprint}\n");
    }
    if !made.restriction.is_empty() {
        remarks += &format!("warning: the link is {}\n", made.restriction);
    }
    let mut value = evergate_json::of(&made);
    value["link"] = link.as_str().into();
    value["fingerprint"] = fingerprint.into();
    let result = either(arguments.json, &value, format!("{link}\n"));
    Ok(with_remarks(arguments, result, &remarks))
}

/// The address of a console with these settings. `host` stands for a wildcard address.
fn own_url(settings: &str, host: &str) -> Option<String> {
    let mut lines = settings.lines().rev();
    let value = lines.find_map(|line| line.trim().strip_prefix("EVERGATE_CONSOLE_LISTEN="))?;
    let address: SocketAddr = value.trim_matches(['"', '\'']).parse().ok()?;
    Some(match address.ip().is_unspecified() {
        true => format!("https://{host}:{}", address.port()),
        false => format!("https://{address}"),
    })
}

/// The SHA-256 fingerprint of a certificate, as browsers show it.
fn fingerprint(der: &[u8]) -> String {
    let hash = digest(&SHA256, der);
    let bytes: Vec<_> = hash.as_ref().iter().map(|b| format!("{b:02X}")).collect();
    bytes.join(":")
}

fn sessions(arguments: &CtlArgs, all: &[Session]) -> String {
    let head = ["NAME", "ROLE", "STATE", "CREATED", "EXPIRES", "CREATED BY"];
    let row = |s: &Session| {
        let state = match s.unused_code {
            true => "unused link",
            false => "signed in",
        };
        [
            s.name.clone(),
            role_name(s.role()),
            state.to_owned(),
            moment(s.created_ms),
            moment(s.expires_at_ms),
            s.creator.clone(),
        ]
    };
    listed(arguments, all, head, row)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_comes_from_the_settings() {
        let url = |value: &str| own_url(&format!("A=b\nEVERGATE_CONSOLE_LISTEN={value}\n"), "gw");
        assert_eq!(url("192.0.2.1:8443").unwrap(), "https://192.0.2.1:8443");
        assert_eq!(url("\"[::]:443\"").unwrap(), "https://gw:443");
        assert_eq!(own_url("#EVERGATE_CONSOLE_LISTEN=[::]:1", "gw"), None);
    }

    #[test]
    fn a_fingerprint_is_in_pairs_of_capitals() {
        assert!(fingerprint(b"abc").starts_with("BA:78:16:BF:8F:01:"));
    }
}
