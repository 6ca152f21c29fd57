//! `evergate ctl`: the administration API on the command line.

mod access;
mod access_rules;
mod address_history;
mod algorithms;
mod backup;
mod ca;
mod capture;
mod cluster;
mod commits;
mod compromise;
mod config;
mod connect;
mod connections;
mod console;
mod error;
mod events;
mod help;
mod inventory;
mod keys;
mod listed;
mod log_level;
mod losses;
mod observed;
mod oidc;
pub mod output;
mod overview;
pub mod password;
mod people;
mod portal;
mod profile;
mod redirect;
mod relaying;
mod remote_access;
mod resources;
mod site;
mod tables;
mod upgrade;
mod users;
mod wait;
mod watch;

pub use help::group_by_task;
pub use tables::table;

use connect::{Client, connect};
use error::{CtlArgumentError, CtlError};
use evergate_files::Readers;
use evergate_proto::admin::{
    GetStatusRequest, InitiateRequest, ListSasRequest, RekeyRequest, TerminateRequest,
    rekey_request, terminate_request,
};
use evergate_text::show::now;
use serde_json::Value;
use std::{
    io::Write,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};
use tonic::{Code, Request, Status};

/// The socket of a member that names no other.
const DEFAULT_SOCKET: &str = "/run/evergate/admin.sock";

/// The exit status of a doctor that has found an error. 1 is for a call that failed, and 2 for a
/// wrong command line.
const UNHEALTHY: u8 = 3;

/// Arguments of `evergate ctl`.
#[derive(Debug, clap::Args)]
pub struct CtlArgs {
    /// Socket of the member
    #[arg(
        long,
        global = true,
        default_value = DEFAULT_SOCKET,
        env = "EVERGATE_SOCKET"
    )]
    socket: PathBuf,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// Time to wait for an answer, such as 90 (seconds) or 2m
    #[arg(long, global = true, default_value_t = 60, value_parser = |t: &str| seconds(t).map(u64::from))]
    timeout: u64,
    #[command(subcommand)]
    command: CtlCommand,
    #[command(flatten)]
    remote: connect::RemoteArgs,
    #[command(flatten)]
    watching: watch::WatchArgs,
}

#[derive(Debug, clap::Subcommand)]
enum CtlCommand {
    /// Show the member's status
    Status,
    /// List IKE SAs with their Child SAs
    Sas(Sas),
    /// Show what has happened in the cluster
    Events(events::EventsArgs),
    #[command(flatten)]
    Inventory(inventory::InventoryCommand),
    #[command(flatten)]
    Overview(overview::OverviewCommand),
    /// Set up a Child SA, and its IKE SA if there is none; wait until it is up
    Initiate {
        /// The connection
        connection: String,
        /// The child; the connection's first by default
        child: Option<String>,
    },
    /// Delete SAs
    Terminate(Terminate),
    /// Replace an SA by a new one
    Rekey(Rekey),
    /// Capture the packets of an SA, in the clear and encrypted, as a file for Wireshark
    Capture(capture::Options),
    /// Set up a site-to-site tunnel
    #[command(subcommand)]
    Site(site::SiteCommand),
    /// Set up access for phones and laptops
    #[command(subcommand)]
    RemoteAccess(remote_access::RemoteAccessCommand),
    /// Set up the portal, at which people sign in and add their devices
    #[command(subcommand)]
    Portal(portal::PortalCommand),
    /// Test the settings of an OpenID provider
    #[command(subcommand)]
    Oidc(oidc::OidcCommand),
    /// Manage the users' CA that the cluster keeps
    #[command(subcommand)]
    Ca(ca::CaCommand),
    /// Manage the users who log in by EAP
    #[command(subcommand)]
    User(users::UserCommand),
    /// What users may reach.
    #[command(subcommand, name = "access")]
    AccessRules(access_rules::AccessRulesCommand),
    /// Write the profile with which a user's device connects
    Profile(profile::ProfileArgs),
    /// Sign in to the web console, and manage its sessions
    #[command(subcommand)]
    Console(console::ConsoleCommand),
    /// List the members of the cluster, with their roles and their load
    Members,
    /// Add, promote, replace or remove members
    #[command(subcommand)]
    Member(cluster::MemberCommand),
    /// List the virtual gateways and their owners
    Gateways,
    /// Move a virtual gateway to another member and wait for completion
    Move {
        /// The gateway
        gateway: String,
        /// The target member
        member: String,
    },
    /// Move all virtual gateways off a member, or all peers off gateways, and wait for completion
    Drain(redirect::DrainArgs),
    /// Ask established peers to go to another gateway, and report which of them did
    Redirect(redirect::RedirectArgs),
    /// Wait until the member has started and the cluster is healthy, or say what is missing
    Wait(wait::WaitArgs),
    /// Show each member's release, the cluster's format, and the next step of an upgrade
    Upgrade {
        /// Raise the format, once all members run the new release; no member can go back afterwards
        #[arg(long)]
        finalize: bool,
    },
    /// Diagnose problems in the cluster; exits with 3 if it finds an error
    Doctor,
    /// Follow one packet and its answer through the gateway; exits with 3 unless both pass
    Trace(observed::TraceArgs),
    /// Show what the member logs, or change it until its process ends
    LogLevel {
        /// A level, and levels of modules: "debug", "info,evergate_gateway=debug"
        filter: Option<String>,
    },
    /// List the members' cluster keys, rotate the key, or remove retired ones
    Keys {
        #[command(subcommand)]
        change: Option<keys::KeysCommand>,
    },
    /// Back up the cluster's configuration, with secrets but without SAs, to a file sealed with the
    /// cluster key
    Backup(backup::BackupArgs),
    /// Manage the policy document
    #[command(subcommand)]
    Config(config::ConfigCommand),
    #[command(flatten)]
    Resource(resources::ResourceCommand),
    #[command(flatten)]
    Access(access::AccessCommand),
}

#[derive(Debug, clap::Args)]
struct Sas {
    /// Only SAs of this connection
    #[arg(long)]
    connection: Option<String>,
    /// Only the IKE SA with this local SPI
    #[arg(long, value_parser = spi64)]
    ike: Option<u64>,
    /// Only SAs whose peer's identity matches this pattern
    #[arg(long)]
    identity: Option<String>,
    /// Only SAs whose peer has this outer or virtual address, or one in this network
    #[arg(long)]
    address: Option<String>,
    /// Only SAs of this virtual gateway
    #[arg(long)]
    gateway: Option<String>,
    /// Only SAs that this member serves
    #[arg(long)]
    member: Option<String>,
    /// Only SAs whose connection, peer identity, user, address or SPI contains this text
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Only SAs of this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only established SAs
    #[arg(long)]
    established: bool,
    /// Include closed SAs that still answer retransmissions
    #[arg(long, conflicts_with = "established")]
    all: bool,
    /// Show at most this many IKE SAs
    #[arg(long)]
    limit: Option<u32>,
    /// Only SAs with a higher SPI, for the next page
    #[arg(long, value_parser = spi64)]
    after: Option<u64>,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct Terminate {
    /// An IKE SA, by our SPI (0x and hexadecimal, or decimal)
    #[arg(long, value_parser = spi64)]
    ike: Option<u64>,
    /// A Child SA, by our SPI (0x and hexadecimal, or decimal)
    #[arg(long, value_parser = spi32)]
    child: Option<u32>,
    /// All IKE SAs of a connection
    #[arg(long)]
    connection: Option<String>,
    /// All IKE SAs of a peer's identity, which may have wildcards
    #[arg(long)]
    identity: Option<String>,
    /// All IKE SAs of a user, on all devices
    #[arg(long)]
    user: Option<String>,
}

#[derive(Debug, clap::Args)]
struct Rekey {
    /// An IKE SA, by our SPI (0x and hexadecimal, or decimal)
    #[arg(long, value_parser = spi64, required_unless_present = "child", conflicts_with = "child")]
    ike: Option<u64>,
    /// A Child SA, by our SPI (0x and hexadecimal, or decimal)
    #[arg(long, value_parser = spi32)]
    child: Option<u32>,
    /// Reauthenticate, replacing this IKE SA with a new one
    #[arg(long, requires = "ike")]
    reauth: bool,
}

/// Parses a time of at least a second into seconds. A number without a unit is seconds.
fn seconds(text: &str) -> Result<u32, CtlArgumentError> {
    let read = match text.parse::<u64>() {
        Ok(0) => return Err(CtlArgumentError::TooShort),
        Ok(seconds) => seconds,
        Err(_) => cluster::duration(text)?.as_secs(),
    };
    read.try_into().map_err(|_| CtlArgumentError::TooLarge)
}

fn spi64(text: &str) -> Result<u64, CtlArgumentError> {
    let parsed = match text.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16),
        None => text.parse(),
    };
    parsed.map_err(|_| CtlArgumentError::NotANumber)
}

fn spi32(text: &str) -> Result<u32, CtlArgumentError> {
    u32::try_from(spi64(text)?).map_err(|_| CtlArgumentError::TooLarge)
}

/// Runs a command, printing errors to standard error.
pub fn run(arguments: &CtlArgs) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let done = match runtime {
        Ok(runtime) if arguments.watching.watch => runtime.block_on(watch::run(arguments)),
        Ok(runtime) => runtime.block_on(call(arguments)),
        Err(e) => Err(CtlError::Runtime(e)),
    };
    match done {
        Ok(text) => match write!(std::io::stdout(), "{text}") {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => ExitCode::FAILURE,
            Err(error) => evergate_process::exit::finish(Err(
                anyhow::Error::from(error).context("cannot print the result")
            )),
        },
        Err(CtlError::Unhealthy(report)) => {
            let _ = write!(std::io::stdout(), "{report}");
            ExitCode::from(UNHEALTHY)
        }
        Err(message) => {
            let _ = writeln!(std::io::stderr(), "error: {message}");
            ExitCode::FAILURE
        }
    }
}

/// Runs `evergate ctl WORDS` at the member of this host, and returns what that would print.
///
/// # Errors
/// If the words are no command, or the call fails.
pub fn output_of(words: &[&str]) -> anyhow::Result<String> {
    let line = <CtlArgs as clap::Args>::augment_args(clap::Command::new("ctl"));
    let matches = line.no_binary_name(true).try_get_matches_from(words)?;
    let arguments = CtlArgs {
        socket: DEFAULT_SOCKET.into(),
        remote: connect::RemoteArgs::default(),
        ..clap::FromArgMatches::from_arg_matches(&matches)?
    };
    Ok(evergate_process::block_on(call(&arguments))??)
}

async fn call(arguments: &CtlArgs) -> Result<String, CtlError> {
    let mut client = match &arguments.command {
        // There may be nothing to connect to yet.
        CtlCommand::Wait(wanted) => return wait::run(arguments, wanted).await,
        _ => connect(arguments).await?,
    };
    let called = match &arguments.command {
        CtlCommand::Status => status(&mut client, arguments).await,
        CtlCommand::Sas(wanted) => sas(&mut client, arguments, wanted).await,
        CtlCommand::Events(wanted) => return events::run(client, arguments, wanted).await,
        CtlCommand::Inventory(command) => inventory::run(&mut client, arguments, command).await,
        CtlCommand::Overview(command) => overview::run(&mut client, arguments, command).await,
        CtlCommand::Access(command) => access::run(&mut client, arguments, command).await,
        CtlCommand::AccessRules(command) => {
            return access_rules::run(&mut client, arguments, command).await;
        }
        CtlCommand::Console(command) => console::run(&mut client, arguments, command).await,
        CtlCommand::Initiate { connection, child } => {
            initiate(&mut client, arguments, connection, child.as_deref()).await
        }
        CtlCommand::Site(command) => return site::run(&mut client, arguments, command).await,
        CtlCommand::Oidc(command) => return oidc::run(&mut client, arguments, command).await,
        CtlCommand::Portal(command) => return portal::run(&mut client, arguments, command).await,
        CtlCommand::RemoteAccess(command) => {
            return remote_access::run(&mut client, arguments, command).await;
        }
        CtlCommand::Ca(command) => return ca::run(&mut client, arguments, command).await,
        CtlCommand::User(command) => return users::run(&mut client, arguments, command).await,
        CtlCommand::Profile(wanted) => return profile::run(&mut client, arguments, wanted).await,
        CtlCommand::Terminate(target) => terminate(&mut client, arguments, target).await,
        CtlCommand::Capture(options) => return capture::run(&mut client, arguments, options).await,
        CtlCommand::Backup(wanted) => return backup::run(&mut client, arguments, wanted).await,
        CtlCommand::LogLevel { filter } => {
            log_level::run(&mut client, arguments, filter.as_deref()).await
        }
        CtlCommand::Rekey(target) => rekey(&mut client, arguments, target).await,
        CtlCommand::Redirect(wanted) => redirect::peers(&mut client, arguments, wanted).await,
        CtlCommand::Wait(_) => unreachable!("it has returned above"),
        CtlCommand::Upgrade { finalize } => upgrade::run(&mut client, arguments, *finalize).await,
        CtlCommand::Trace(wanted) => return observed::trace(&mut client, arguments, wanted).await,
        CtlCommand::Keys { change } => {
            return keys::run(&mut client, arguments, change.as_ref()).await;
        }
        CtlCommand::Doctor => return cluster::doctor(&mut client, arguments).await,
        CtlCommand::Members
        | CtlCommand::Member(_)
        | CtlCommand::Gateways
        | CtlCommand::Move { .. }
        | CtlCommand::Drain(_) => cluster::call(&mut client, arguments).await,
        CtlCommand::Resource(command) => {
            return resources::run(&mut client, arguments, command).await;
        }
        CtlCommand::Config(command) => return config::run(&mut client, arguments, command).await,
    };
    called.map_err(|status| error_message(arguments, &status))
}

async fn status(client: &mut Client, arguments: &CtlArgs) -> Result<String, Status> {
    let status = client
        .get_status(timed(arguments, GetStatusRequest {}))
        .await?;
    let text = arguments.show(status.get_ref(), tables::status(status.get_ref()));
    if arguments.json {
        return Ok(text);
    }
    let traffic = observed::summary(client.clone(), arguments)
        .await
        .map(|traffic| traffic.text);
    let traffic = traffic
        .as_deref()
        .unwrap_or("whether traffic is passing is unknown");
    Ok(format!("{traffic}\n{text}"))
}

async fn sas(client: &mut Client, arguments: &CtlArgs, wanted: &Sas) -> Result<String, Status> {
    let request = ListSasRequest {
        connection: wanted.connection.clone(),
        ike: wanted.ike,
        established_only: wanted.established,
        closed: wanted.all,
        count_everywhere: true,
        identity: wanted.identity.clone(),
        address: wanted.address.clone(),
        gateway: wanted.gateway.clone(),
        member: wanted.member.clone(),
        page_size: wanted.limit.unwrap_or(0),
        after: wanted.after,
        read_mask: None,
        search: wanted.search.clone().unwrap_or_default(),
        user: wanted.user.clone(),
    };
    let sas = listed::collect(client.list_sas(timed(arguments, request)).await?).await?;
    Ok(arguments.show_all(&sas, tables::sas(&sas, now())))
}

async fn initiate(
    client: &mut Client,
    arguments: &CtlArgs,
    connection: &str,
    child: Option<&str>,
) -> Result<String, Status> {
    let request = InitiateRequest {
        connection: connection.to_owned(),
        child: child.map(str::to_owned),
    };
    let up = client
        .initiate(timed(arguments, request))
        .await?
        .into_inner();
    let ike = tables::spi64(up.ike);
    let child = tables::spi32(up.child);
    let line = format!("Child SA {child} is up, in IKE SA {ike}\n");
    Ok(arguments.show(&up, line))
}

async fn terminate(
    client: &mut Client,
    arguments: &CtlArgs,
    target: &Terminate,
) -> Result<String, Status> {
    use terminate_request::Target;
    let target = target
        .ike
        .map(Target::Ike)
        .or(target.child.map(Target::Child))
        .or(target.connection.clone().map(Target::Connection))
        .or(target.identity.clone().map(Target::Identity))
        .or(target.user.clone().map(Target::User));
    let request = TerminateRequest { target };
    let done = client
        .terminate(timed(arguments, request))
        .await?
        .into_inner();
    let mut line = format!("{} terminated\n", done.count);
    line.extend(done.advice.lines().map(|advice| format!("{advice}\n")));
    Ok(arguments.show(&done, line))
}

async fn rekey(client: &mut Client, arguments: &CtlArgs, target: &Rekey) -> Result<String, Status> {
    let target_of = match (target.ike, target.child) {
        (Some(id), _) => rekey_request::Target::Ike(id),
        (None, spi) => rekey_request::Target::Child(spi.unwrap_or_default()),
    };
    let of_ike = matches!(target_of, rekey_request::Target::Ike(_));
    let request = RekeyRequest {
        target: Some(target_of),
        reauth: target.reauth,
    };
    let done = client.rekey(timed(arguments, request)).await?.into_inner();
    let new = done.spi;
    if new == 0 {
        let line = "the peer initiated the IKE SA and was asked to reauthenticate\n".to_owned();
        return Ok(arguments.show(&done, line));
    }
    let spi = if of_ike {
        tables::spi64(new)
    } else {
        format!("0x{new:08x}")
    };
    let line = format!("replaced by {spi}\n");
    Ok(arguments.show(&done, line))
}

/// Prints warnings and hints to standard error, and returns the result for standard output. JSON
/// has fields for them instead, and `--watch` shows them as a part of its listing.
fn with_remarks(arguments: &CtlArgs, result: String, remarks: &str) -> String {
    if arguments.watching.watch {
        return result + remarks;
    }
    if !arguments.json {
        let _ = write!(std::io::stderr(), "{remarks}");
    }
    result
}

/// A line for each warning.
fn warned(warnings: &[String]) -> String {
    warnings.iter().map(|w| format!("warning: {w}\n")).collect()
}

/// The messages of a change's warnings, without their places in a document that nobody sees.
fn warnings_of(done: Option<&evergate_proto::admin::ApplyConfigResponse>) -> Vec<String> {
    let lines = done.into_iter().flat_map(|done| &done.warnings);
    let message = |line: &String| {
        line.split_once("warning: ")
            .map_or(&line[..], |(_, rest)| rest)
            .to_owned()
    };
    lines.map(message).collect()
}

/// The error of a call that changes the policy, with arguments in place of the request's fields.
fn refusal(arguments: &CtlArgs, status: &Status, names: &[(&str, &str)]) -> CtlError {
    if status.code() != Code::InvalidArgument {
        return error_message(arguments, status);
    }
    let lines = status.message().lines().map(|line| {
        let renamed = names.iter().find_map(|(field, argument)| {
            let problem = line.strip_prefix(*field)?.strip_prefix(": ")?;
            Some(format!("{argument}: {problem}"))
        });
        renamed.unwrap_or_else(|| line.to_owned())
    });
    let lines = Vec::from_iter(lines).join("\n");
    CtlError::Refused(format!("nothing was changed\n{lines}"))
}

/// Values as a request has them.
fn texts(all: &[impl ToString]) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

/// The output of a command that has made a token: the token, unless it is written to `out`.
fn token_output(
    arguments: &CtlArgs,
    token: &str,
    response: &impl prost::Name,
    out: Option<&Path>,
    readers: Readers,
) -> Result<String, Status> {
    let mut value = evergate_json::of(response);
    let line = format!("{token}\n");
    let Some(file) = out.filter(|file| !output::is_stdout(file)) else {
        return Ok(tables::either(arguments.json, &value, line));
    };
    let name = file.display().to_string();
    evergate_files::write(file, line.as_bytes(), readers).map_err(|e| {
        Status::aborted(format!(
            "the token was created, but is lost: cannot write {name}: {e}"
        ))
    })?;
    value["token"] = Value::Null;
    value["file"] = name.into();
    Ok(tables::either(arguments.json, &value, String::new()))
}

fn timed<T>(arguments: &CtlArgs, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(arguments.timeout));
    request
}

fn error_message(arguments: &CtlArgs, status: &Status) -> CtlError {
    match status.code() {
        // With DEADLINE_EXCEEDED, the member itself has stopped waiting, and says for what.
        Code::Cancelled if matches!(arguments.command, CtlCommand::Doctor) => {
            CtlError::Undiagnosed {
                seconds: arguments.timeout,
            }
        }
        Code::Cancelled => CtlError::TimedOut {
            seconds: arguments.timeout,
        },
        // A status that the member has sent has no source.
        _ if std::error::Error::source(status).is_some() => {
            CtlError::Disconnected(status.message().to_owned())
        }
        _ => CtlError::Refused(status.message().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        arguments: CtlArgs,
    }

    #[test]
    fn spis_are_hexadecimal_with_prefix_and_decimal_without() {
        let rekey = |spi: &str| match Line::try_parse_from(["ctl", "rekey", "--child", spi])
            .map(|l| l.arguments.command)
        {
            Ok(CtlCommand::Rekey(target)) => target.child,
            _ => None,
        };
        assert_eq!(rekey("0x10000000"), Some(0x1000_0000));
        assert_eq!(rekey("10000000"), Some(10_000_000));
        assert_eq!(rekey("0x100000000"), None);
        assert_eq!(rekey("c0ffee"), None);
    }

    #[test]
    fn a_broken_connection_is_not_reported_as_a_refusal() {
        let arguments = Line::parse_from(["ctl", "status"]).arguments;
        let broken = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        let error = error_message(&arguments, &Status::from_error(broken.into()));
        assert!(matches!(error, CtlError::Disconnected(_)), "{error}");
        let error = error_message(&arguments, &Status::unavailable("no leader"));
        assert!(matches!(error, CtlError::Refused(_)), "{error}");
    }

    #[test]
    fn exactly_one_target_is_named() {
        let parse = |args: &[&str]| Line::try_parse_from([&["ctl"], args].concat()).is_ok();
        assert!(parse(&["terminate", "--connection", "a"]));
        assert!(!parse(&["terminate"]));
        assert!(!parse(&["terminate", "--connection", "a", "--ike", "1"]));
        assert!(!parse(&["rekey"]));
        assert!(!parse(&["redirect", "--to", "west"]));
        assert!(parse(&["redirect", "--gateway", "east", "--share", "10"]));
        assert!(!parse(&["drain"]) && !parse(&["drain", "m1", "--to", "west"]));
        assert!(parse(&["drain", "m1"]) && parse(&["drain", "--redirect", "--to", "a.test"]));
        assert!(parse(&["sas", "--json", "--socket", "/x"]));
    }
}
