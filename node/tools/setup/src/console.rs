//! The web console of a new member: its address, its service, and the first sign-in link.
//!
//! No tunnel depends on the console, so its failure is a warning, and never fails a command.

use super::{
    HostArgs,
    files::CONSOLE_SETTINGS,
    network::{self, Networks},
    say, service,
};
use anyhow::{Context, ensure};
use evergate_ctl as ctl;
use evergate_process::DEFAULT_CONFIG;
use evergate_provision::files::write_private;
use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener},
    path::Path,
};

/// The console's port, unless another is given.
const PORT: u16 = 8443;

/// Begins the line of [`CONSOLE_SETTINGS`] that has the console's address.
const LISTEN: &str = "EVERGATE_CONSOLE_LISTEN=";

/// The options for the console.
#[derive(Debug, clap::Args)]
pub(super) struct ConsoleChoice {
    /// Where the web console listens; by default port 8443 of a private address of this host, or
    /// else of 127.0.0.1
    #[arg(long, value_name = "ADDRESS:PORT")]
    console: Option<SocketAddr>,
    /// Run no web console on this host
    #[arg(long, conflicts_with = "console")]
    no_console: bool,
}

impl ConsoleChoice {
    /// Whether the command line asks for a console.
    pub(super) fn is_given(&self) -> bool {
        self.console.is_some()
    }

    /// Checks the given address, before anything is written.
    pub(super) fn check(&self, moving: &[IpAddr]) -> anyhow::Result<()> {
        let Some(listen) = self.console else {
            return Ok(());
        };
        ensure!(
            !moving.contains(&listen.ip()),
            "{} moves between members: give --console with an address that stays",
            listen.ip()
        );
        ensure!(listen.port() != 0, "--console needs a port other than 0");
        Ok(())
    }
}

/// Writes the settings of the console of a member whose configuration is written. Starts the
/// console if the member was started, and then returns its URL.
pub(super) fn set_up(host: &HostArgs, name: &str, moving: &[IpAddr]) -> Option<String> {
    try_set_up(host, name, moving).unwrap_or_else(|error| {
        say(&format!(
            "warning: the web console does not run: {error:#}\nTunnels do not need it. Correct the cause, or the address in {CONSOLE_SETTINGS}, and run `systemctl enable --now evergate-console`."
        ));
        None
    })
}

fn try_set_up(host: &HostArgs, name: &str, moving: &[IpAddr]) -> anyhow::Result<Option<String>> {
    if host.starts() {
        service::stop_console()?;
    }
    if host.web.no_console {
        return Ok(None);
    }
    let settings = fs::read_to_string(CONSOLE_SETTINGS).unwrap_or_default();
    let listen = match host.web.console {
        Some(given) => given,
        None => choose(listen_of(&settings), own_address()?, moving),
    };
    let settings = with_listen(&settings, listen);
    write_private(Path::new(CONSOLE_SETTINGS), settings.as_bytes())?;
    if !host.starts() {
        say(&format!(
            "`systemctl enable --now evergate-console` starts the web console on {listen}."
        ));
        return Ok(None);
    }
    drop(TcpListener::bind(listen).with_context(|| format!("cannot listen on {listen}"))?);
    service::start_console()?;
    let port = listen.port();
    let url = match listen.ip().is_unspecified() {
        true => format!("https://{name}:{port}"),
        false => format!("https://{listen}"),
    };
    say(&format!("The web console is at {url}"));
    if listen.ip().is_loopback() {
        say(&format!(
            "Only this host reaches it. From another, first run `ssh -L {port}:{listen} {name}`."
        ));
    }
    Ok(Some(url))
}

/// Prints a sign-in link. Standard output is for the join command alone.
pub(super) fn invite_operator(url: &str) {
    say(&invitation(url).unwrap_or_else(|error| {
        format!("warning: `evergate ctl console link` has made no sign-in link: {error:#}")
    }));
}

fn invitation(url: &str) -> anyhow::Result<String> {
    let made = ctl::output_of(&["console", "link", "--json", "--url", url])?;
    let made: serde_json::Value = serde_json::from_str(&made)?;
    let link = made["link"].as_str().context("no link")?;
    let mut text =
        format!("This link signs you in once; `evergate ctl console link` makes another:\n{link}");
    if let Some(fingerprint) = made["fingerprint"].as_str() {
        text += &format!("\nThe console's certificate has the SHA-256 fingerprint {fingerprint}");
    }
    if let Some(restriction) = made["restriction"].as_str().filter(|text| !text.is_empty()) {
        text += &format!("\nwarning: the link is {restriction}");
    }
    Ok(text)
}

/// The member's address in its cluster, or a private address of a standalone member's host.
fn own_address() -> anyhow::Result<Option<IpAddr>> {
    let config = evergate_config::load(Path::new(DEFAULT_CONFIG))?;
    Ok(match &config.cluster {
        Some(cluster) => cluster.listen.first().map(SocketAddr::ip),
        None => Networks::of_host()?.private_address(),
    })
}

/// The earlier address if it stays on this host, else the member's own if that is private, else
/// the loopback address.
fn choose(earlier: Option<SocketAddr>, own: Option<IpAddr>, moving: &[IpAddr]) -> SocketAddr {
    let own = own.filter(|address| network::is_private(*address));
    let mut candidates = earlier.map(|listen| listen.ip()).into_iter().chain(own);
    let address = candidates.find(|address| !moving.contains(address));
    SocketAddr::new(
        address.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
        earlier.map_or(PORT, |listen| listen.port()),
    )
}

fn listen_of(settings: &str) -> Option<SocketAddr> {
    let mut lines = settings.lines().rev();
    let value = lines.find_map(|line| line.strip_prefix(LISTEN))?;
    value.trim_matches([' ', '"', '\'']).parse().ok()
}

/// Replaces the address, and keeps the other settings.
fn with_listen(settings: &str, listen: SocketAddr) -> String {
    let own = format!("{LISTEN}{listen}\n");
    let others = settings.lines().filter(|line| !line.starts_with(LISTEN));
    let lines: Vec<&str> = others.chain([own.as_str()]).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_address_is_private_and_does_not_move() {
        let moving: [IpAddr; 1] = ["10.0.0.1".parse().unwrap()];
        for (earlier, own, expected) in [
            ("", "10.0.0.11", "10.0.0.11:8443"),
            ("", "fd00::11", "[fd00::11]:8443"),
            ("", "192.0.2.11", "127.0.0.1:8443"),
            ("", "2001:db8::11", "127.0.0.1:8443"),
            ("", "", "127.0.0.1:8443"),
            ("127.0.0.1:9443", "10.0.0.11", "127.0.0.1:9443"),
            ("10.0.0.1:9443", "10.0.0.11", "10.0.0.11:9443"),
        ] {
            let chosen = choose(earlier.parse().ok(), own.parse().ok(), &moving);
            assert_eq!(chosen.to_string(), expected);
        }
    }

    #[test]
    fn a_new_address_keeps_the_other_settings() {
        let before = "EVERGATE_CONSOLE_LISTEN=\"10.0.0.1:8443\"\nEVERGATE_CONSOLE_CERT=/a.pem";
        assert_eq!(listen_of(before), "10.0.0.1:8443".parse().ok());
        assert_eq!(
            with_listen(before, "[fd00::1]:9443".parse().unwrap()),
            "EVERGATE_CONSOLE_CERT=/a.pem\nEVERGATE_CONSOLE_LISTEN=[fd00::1]:9443\n"
        );
    }
}
