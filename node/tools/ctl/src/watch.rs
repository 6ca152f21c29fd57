//! `evergate ctl --watch`: repeats a listing.

use super::{
    CtlArgs, CtlCommand,
    access::{AccessCommand, TokenCommand},
    call,
    config::ConfigCommand,
    error::CtlError,
    inventory::InventoryCommand,
    people::PersonCommand,
};
use crossterm::{
    cursor::MoveTo,
    queue,
    style::Print,
    terminal::{self, Clear, ClearType},
};
use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

/// Options for commands that only show something.
#[derive(Debug, clap::Args)]
pub(super) struct WatchArgs {
    /// Repeat a listing until interrupted; into a pipe, print it whenever it has changed
    #[arg(long, global = true)]
    pub(super) watch: bool,
    /// Pause between the updates of --watch
    #[arg(long, global = true, default_value = "1s", value_parser = interval)]
    pub(super) interval: Duration,
}

/// The shortest pause, which keeps a typing error from loading a member.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

fn interval(text: &str) -> Result<Duration, evergate_config::InvalidDuration> {
    Ok(evergate_config::duration(text)?.max(MIN_INTERVAL))
}

/// Whether a command changes nothing and ends by itself. A new command counts only once it is
/// listed here.
fn is_listing(command: &CtlCommand) -> bool {
    use InventoryCommand::{Alerts, Algorithms, Blocked, Certificates, Connections, Leases, Pools};
    matches!(
        command,
        CtlCommand::Status
            | CtlCommand::Sas(_)
            | CtlCommand::Members
            | CtlCommand::Overview(_)
            | CtlCommand::Gateways
            | CtlCommand::Doctor
            | CtlCommand::Keys { change: None }
            | CtlCommand::Console(super::console::ConsoleCommand::Sessions)
            | CtlCommand::Upgrade { finalize: false }
            | CtlCommand::User(super::users::UserCommand::List { .. })
            | CtlCommand::User(super::users::UserCommand::Person(
                PersonCommand::Devices { .. }
            ))
            | CtlCommand::Config(ConfigCommand::History | ConfigCommand::Show { .. })
            | CtlCommand::Resource(super::resources::ResourceCommand::Get { .. })
            | CtlCommand::AccessRules(_)
            | CtlCommand::Access(AccessCommand::Audit { .. })
            | CtlCommand::Access(AccessCommand::Token(TokenCommand::List))
            | CtlCommand::Inventory(Connections(_) | Leases { .. } | Pools | Alerts | Blocked)
            | CtlCommand::Inventory(Certificates | Algorithms { .. } | InventoryCommand::Exposure)
    )
}

/// Repeats the command. Only a failure of its first run ends the watch, so that it outlasts a
/// restart of the member.
pub(super) async fn run(arguments: &CtlArgs) -> Result<String, CtlError> {
    if !is_listing(&arguments.command) {
        return Err(CtlError::NotAListing);
    }
    let mut latest: Result<String, String> = Ok(listing(arguments).await?);
    let mut shown = None;
    loop {
        let is_terminal = io::stdout().is_terminal();
        let written = match &latest {
            _ if !is_terminal && shown.as_ref() == Some(&latest) => Ok(()),
            Ok(text) | Err(text) if is_terminal => fill_screen(text),
            Ok(text) if arguments.json => write!(io::stdout(), "{text}"),
            Ok(text) => writeln!(io::stdout(), "{text}"),
            Err(text) => writeln!(io::stderr(), "{text}"),
        };
        written.map_err(|error| CtlError::file("write", "the listing", error))?;
        shown = Some(latest);
        tokio::time::sleep(arguments.watching.interval).await;
        latest = listing(arguments).await.map_err(|e| format!("error: {e}"));
    }
}

async fn listing(arguments: &CtlArgs) -> Result<String, CtlError> {
    match call(arguments).await {
        Err(CtlError::Unhealthy(report)) => Ok(report),
        other => other,
    }
}

/// Replaces what the terminal shows by as many lines as fit.
fn fill_screen(text: &str) -> io::Result<()> {
    let mut out = Vec::new();
    let (_, rows) = terminal::size()?;
    let room = usize::from(rows).saturating_sub(2).max(1);
    queue!(out, MoveTo(0, 0), Clear(ClearType::FromCursorDown))?;
    for line in text.lines().take(room) {
        queue!(out, Print(line), Print('\n'))?;
    }
    if let more @ 1.. = text.lines().count().saturating_sub(room) {
        writeln!(out, "({more} more lines)")?;
    }
    io::stdout().write_all(&out)
}
