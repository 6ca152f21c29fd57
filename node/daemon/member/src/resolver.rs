//! Configures this host's resolver with the DNS servers and domains that peers have sent us
//! (RFC 8598 §5).
//!
//! The settings follow the records of the gateways that this process serves, so they move with a
//! takeover. The settings are withdrawn by a child process that waits for its input to close, which
//! happens even if the member is killed. If that child was killed as well, a file tells the next
//! process to withdraw them.

use crate::{
    gateways::Gateways,
    privileges::{has_resolver_programs, is_installed},
};
use anyhow::{Context, ensure};
use evergate_catalog::log;
use evergate_config::{MemberTable, ResolverKind};
use evergate_confinement::Launcher;
use evergate_ike::{
    record::{AnyPhase, DnsSettings, Record},
    wire::EncryptedResolver,
};
use evergate_model::selector::TrafficSelector;
use evergate_state::{State, Topic};
use evergate_sync::Mutex;
use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt,
    process::{Child, Command},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Least time between two readings of the records.
const LOOK_AGAIN: Duration = Duration::from_millis(250);

/// Delay before a failed change is tried again.
const RETRY: Duration = Duration::from_secs(30);

/// Timeout for a program that configures the resolver.
const RUN_TIMEOUT: Duration = Duration::from_secs(10);

evergate_catalog::limits! {
    /// DNS servers, and domains, of all peers together that the host's resolver gets. Resolvers use
    /// far fewer.
    const MAX_ENTRIES: usize = 64;
}

/// The file in the state directory that exists while the resolver may have settings of ours.
const IN_USE: &str = "resolver-in-use";

/// The domain that matches all names.
const ROOT: &str = ".";

/// The ALPN identifier and the usual port of DNS over TLS (RFC 7858).
const DOT: (&str, u16) = ("dot", 853);

/// A program that configures the resolver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    Resolvectl,
    Resolvconf,
}

/// The servers of all tunnels, and their domains, among which may be [`ROOT`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Wanted {
    servers: Vec<IpAddr>,
    /// Servers for DNS over TLS, each with the name in its certificate. Empty unless every tunnel
    /// has such a server, because a device has TLS for all its servers or for none.
    over_tls: Vec<(SocketAddr, String)>,
    domains: Vec<String>,
}

impl Wanted {
    /// The servers that this program is given, in its notation, and whether they have TLS. Servers
    /// that encrypt are preferred (RFC 9464 §4).
    fn servers_for(&self, tool: Tool) -> (Vec<String>, bool) {
        if tool == Tool::Resolvectl && !self.over_tls.is_empty() {
            let all = self
                .over_tls
                .iter()
                .map(|(at, name)| format!("{at}#{name}"));
            return (all.collect(), true);
        }
        (
            self.servers.iter().map(ToString::to_string).collect(),
            false,
        )
    }
}

/// The outcome of the last change of the resolver's settings.
#[derive(Clone, Debug, Default)]
pub struct ResolverStatus(Arc<Mutex<Option<String>>>);

impl ResolverStatus {
    /// The reason why the resolver has not taken the DNS servers of our peers, if any.
    pub fn failure(&self) -> Option<String> {
        self.0.lock().clone()
    }

    /// Tells the log and the doctor of the outcome of a change.
    fn report(&self, failure: Option<String>) {
        if let Some(failure) = &failure {
            log!(ResolverFailed, "{failure}");
        }
        *self.0.lock() = failure;
    }
}

/// The reason why a member that is not root could not configure this host's resolver, if any.
pub fn needs_root(kind: ResolverKind) -> Option<&'static str> {
    match Tool::choose(kind).filter(|_| has_resolver_programs(kind))? {
        Tool::Resolvconf => Some("resolvconf needs root"),
        Tool::Resolvectl if is_installed("pkcheck") => None,
        Tool::Resolvectl => Some("systemd-resolved needs root or polkit"),
    }
}

/// This host's resolver.
pub(crate) struct Resolver {
    kind: ResolverKind,
    /// Starts the programs. `None` if this host had no usable resolver program at startup.
    launcher: Option<Launcher>,
    tun: String,
    in_use: PathBuf,
    /// The process that withdraws our settings.
    guard: Option<Child>,
    /// Whether the device may have been set to DNS over TLS.
    has_tls: bool,
    /// Whether the resolver has taken settings that are not withdrawn yet.
    has_settings: bool,
    status: ResolverStatus,
}

impl Resolver {
    /// Describes the resolver of a member with this tunnel device. Changes nothing yet.
    pub(crate) fn new(
        member: &MemberTable,
        tun: &str,
        launcher: Option<Launcher>,
        status: ResolverStatus,
    ) -> Self {
        Self {
            kind: member.resolver,
            launcher,
            tun: tun.to_owned(),
            in_use: member.state_dir.join(IN_USE),
            guard: None,
            has_tls: false,
            has_settings: member.state_dir.join(IN_USE).exists(),
            status,
        }
    }

    /// Keeps the resolver in line with the tunnels until cancelled.
    pub(crate) async fn keep(mut self, gateways: Arc<Gateways>, stop: CancellationToken) {
        let mut given = (!self.has_settings).then(Wanted::default);
        let mut applied = gateways.parts.process.follow(Topic::Sas);
        let mut changes = gateways.changes();
        while !stop.is_cancelled() {
            let wanted = wanted(&gateways);
            let mut pause = LOOK_AGAIN;
            if given.as_ref() != Some(&wanted) {
                given = self.change(wanted).await;
                pause = if given.is_some() { pause } else { RETRY };
            }
            stop.run_until_cancelled(sleep(pause)).await;
            if given.is_some() {
                tokio::select! {
                    () = stop.cancelled() => {}
                    Ok(()) = applied.changed() => {}
                    Ok(()) = changes.changed() => {}
                }
            }
        }
        if self.guard.is_some() {
            self.change(Wanted::default()).await;
        }
    }

    /// Changes the settings, and returns them unless that failed.
    async fn change(&mut self, wanted: Wanted) -> Option<Wanted> {
        let Wanted {
            servers, domains, ..
        } = &wanted;
        let Some((tool, launcher)) = Tool::choose(self.kind).zip(self.launcher.clone()) else {
            let is_unused = self.kind == ResolverKind::Auto && !servers.is_empty();
            self.status.report(is_unused.then(|| {
                let servers: Vec<_> = servers.iter().map(ToString::to_string).collect();
                format!(
                    "the DNS servers {} are not used: neither systemd-resolved nor resolvconf \
                     serves this network namespace",
                    servers.join(", ")
                )
            }));
            return Some(wanted);
        };
        let (servers, _) = wanted.servers_for(tool);
        let done = match servers.is_empty() {
            true => timeout(RUN_TIMEOUT, self.withdraw(&launcher, tool)).await,
            false => timeout(RUN_TIMEOUT, self.give(&launcher, tool, &wanted)).await,
        };
        if let Err(error) = done.context("the resolver's program timed out").flatten() {
            let failure = format!("cannot configure the resolver: {error:#}");
            self.status.report(Some(failure));
            return None;
        }
        let is_unusable = servers.is_empty() && !domains.is_empty();
        self.status.report(is_unusable.then(|| {
            "peers have named only encrypted DNS servers that this host's resolver cannot use"
                .into()
        }));
        log!(
            ResolverChanged,
            "DNS servers from peers: [{}], for the domains [{}]",
            servers.join(", "),
            domains.join(", ")
        );
        Some(wanted)
    }

    async fn give(
        &mut self,
        launcher: &Launcher,
        tool: Tool,
        wanted: &Wanted,
    ) -> anyhow::Result<()> {
        let (_, has_tls) = wanted.servers_for(tool);
        if self.has_tls && !has_tls {
            self.withdraw(launcher, tool).await?;
        }
        self.has_tls = has_tls;
        if self.guard.is_none() {
            fs::write(&self.in_use, "").context("cannot write to the state directory")?;
            self.guard = Some(guard(launcher, &tool.withdrawal(&self.tun)).await?);
        }
        for (command, input) in tool.commands(&self.tun, wanted) {
            run(launcher, &command, &input).await?;
            self.has_settings = true;
        }
        Ok(())
    }

    async fn withdraw(&mut self, launcher: &Launcher, tool: Tool) -> anyhow::Result<()> {
        let mut guard = match self.guard.take() {
            Some(earlier) => earlier,
            None => guard(launcher, &tool.withdrawal(&self.tun)).await?,
        };
        // Waiting for the child process closes its input.
        let status = guard.wait().await?;
        ensure!(
            status.success() || !self.has_settings,
            "{}: {status}",
            tool.withdrawal(&self.tun).join(" ")
        );
        self.has_settings = false;
        // If the file stays, the next process withdraws once more.
        let _ = fs::remove_file(&self.in_use);
        Ok(())
    }
}

impl Tool {
    fn choose(kind: ResolverKind) -> Option<Self> {
        let is_resolved = || Path::new("/run/systemd/resolve/io.systemd.Resolve").exists();
        match kind {
            ResolverKind::SystemdResolved => Some(Self::Resolvectl),
            ResolverKind::Resolvconf => Some(Self::Resolvconf),
            ResolverKind::None => None,
            ResolverKind::Auto if is_resolved() && is_installed("resolvectl") => {
                Some(Self::Resolvectl)
            }
            ResolverKind::Auto => is_installed("resolvconf").then_some(Self::Resolvconf),
        }
    }

    /// The commands that install these settings, each with its input.
    fn commands(self, tun: &str, wanted: &Wanted) -> Vec<(Vec<String>, String)> {
        let (servers, has_tls) = wanted.servers_for(self);
        match self {
            Self::Resolvectl => {
                // With a tilde a domain only routes queries, and completes no names.
                let domains = wanted.domains.iter().map(|domain| format!("~{domain}"));
                let command = |what, values: Vec<String>| {
                    (
                        [words(&["resolvectl", what, tun]), values].concat(),
                        String::new(),
                    )
                };
                let mut all = vec![command("domain", domains.collect())];
                all.extend(has_tls.then(|| command("dnsovertls", words(&["yes"]))));
                all.push(command("dns", servers));
                all
            }
            Self::Resolvconf => {
                let lines = servers.iter().map(|a| format!("nameserver {a}\n"));
                let mut input: Vec<String> = lines.collect();
                let named = wanted.domains.iter().filter(|domain| *domain != ROOT);
                let named: Vec<&str> = named.map(String::as_str).collect();
                if !named.is_empty() {
                    input.push(format!("search {}\n", named.join(" ")));
                }
                vec![(
                    words(&["resolvconf", "-a", &record_name(tun)]),
                    input.concat(),
                )]
            }
        }
    }

    /// The command that removes our settings, if there are any.
    fn withdrawal(self, tun: &str) -> Vec<String> {
        match self {
            Self::Resolvectl => words(&["resolvectl", "revert", tun]),
            Self::Resolvconf => words(&["resolvconf", "-d", &record_name(tun), "-f"]),
        }
    }
}

/// The name of our record in resolvconf. Both implementations put the servers of `lo.*` before
/// others.
fn record_name(tun: &str) -> String {
    format!("lo.{tun}")
}

fn words(all: &[&str]) -> Vec<String> {
    all.iter().map(|word| (*word).to_owned()).collect()
}

/// Starts a process that runs a command once its input closes.
async fn guard(launcher: &Launcher, command: &[String]) -> anyhow::Result<Child> {
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", "read -r _; exec \"$@\"", "-"])
        .args(command);
    shell
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // A signal for our process group must not end the guard process.
    shell.process_group(0);
    launcher.spawn(shell).await.context("cannot start /bin/sh")
}

async fn run(launcher: &Launcher, command: &[String], input: &str) -> anyhow::Result<()> {
    let (program, arguments) = command.split_first().context("no command")?;
    let mut child = Command::new(program);
    child.args(arguments).kill_on_drop(true);
    child
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = launcher
        .spawn(child)
        .await
        .with_context(|| format!("cannot start {program}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the program has ended already, its exit status gives the reason.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    let done = child.wait_with_output().await?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(
        done.status.success(),
        "{program}: {}: {}",
        done.status,
        said.trim().escape_debug()
    );
    Ok(())
}

/// The settings of the tunnels that this process serves.
fn wanted(gateways: &Gateways) -> Wanted {
    let served: Vec<_> = gateways
        .all()
        .iter()
        .map(|service| service.gateway)
        .collect();
    gateways.parts.log.read(|state: &State| {
        let own = state
            .sas_with_own_addresses()
            .filter(|r| served.contains(&r.gateway));
        let all: Vec<DnsSettings> = own.filter_map(|record| settings_of(record)).collect();
        merged(all.iter())
    })
}

/// The settings of one tunnel. A full tunnel gets all queries, whatever domains its peer names
/// (RFC 8598 §2). The selectors of a route-based child do not show what is routed into it.
fn settings_of(record: &Record) -> Option<DnsSettings> {
    let mut settings = record.phase.established()?.our_dns.as_deref()?.clone();
    let by_policy = record.children().iter().filter(|c| c.interface.is_none());
    let mut networks = by_policy
        .flat_map(|c| &c.remote_ts)
        .flat_map(TrafficSelector::networks);
    if networks.any(|net| net.prefix_len() == 0) {
        settings.domains.clear();
    }
    Some(settings)
}

/// The servers that systemd-resolved can use. It supports neither HTTPS nor QUIC, and cannot check
/// the digest of a key. A server that comes with a digest must not be used without that check
/// (RFC 9464 §4).
fn over_tls(resolvers: &[EncryptedResolver]) -> Vec<(SocketAddr, String)> {
    let mut all = Vec::new();
    for resolver in resolvers {
        if resolver.spki_sha256.is_none() && resolver.alpn.iter().any(|p| p == DOT.0) {
            let port = resolver.port.unwrap_or(DOT.1);
            let addresses = resolver.addresses.iter();
            all.extend(addresses.map(|a| (SocketAddr::new(*a, port), resolver.name.clone())));
        }
    }
    all
}

fn merged<'a>(all: impl Iterator<Item = &'a DnsSettings>) -> Wanted {
    fn add<T: Clone + PartialEq>(to: &mut Vec<T>, more: &[T]) {
        for one in more {
            if to.len() < MAX_ENTRIES && !to.contains(one) {
                to.push(one.clone());
            }
        }
    }
    let mut wanted = Wanted::default();
    let root = [ROOT.to_owned()];
    let mut all_have_tls = true;
    for DnsSettings {
        servers,
        encrypted,
        domains,
    } in all
    {
        let over_tls = over_tls(encrypted);
        all_have_tls &= !over_tls.is_empty();
        add(&mut wanted.over_tls, &over_tls);
        add(&mut wanted.servers, servers);
        add(
            &mut wanted.domains,
            if domains.is_empty() {
                &root[..]
            } else {
                &domains[..]
            },
        );
    }
    if !all_have_tls {
        wanted.over_tls.clear();
    }
    wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tunnel_without_domains_gets_all_queries() {
        let settings = |server: &str, domains: &[&str]| DnsSettings {
            servers: vec![server.parse().unwrap()],
            encrypted: Vec::new(),
            domains: words(domains),
        };
        let split = settings("10.1.0.53", &["corp.test"]);
        let full = settings("fd02::53", &[]);
        let wanted = merged([&split, &full, &split].into_iter());
        let lines = |tool: Tool| {
            let all = tool.commands("t0", &wanted).into_iter();
            all.map(|(command, input)| format!("{}\n{input}", command.join(" ")))
                .collect::<Vec<_>>()
                .concat()
        };
        assert_eq!(
            lines(Tool::Resolvectl),
            "resolvectl domain t0 ~corp.test ~.\nresolvectl dns t0 10.1.0.53 fd02::53\n"
        );
        assert_eq!(
            lines(Tool::Resolvconf),
            "resolvconf -a lo.t0\nnameserver 10.1.0.53\nnameserver fd02::53\nsearch corp.test\n"
        );
    }

    #[test]
    fn tls_is_used_if_every_tunnel_has_a_server_that_needs_no_more() {
        let settings = |alpn: &str, spki_sha256| DnsSettings {
            servers: vec![[10, 1, 0, 53].into()],
            encrypted: vec![EncryptedResolver {
                name: "dns.test".into(),
                addresses: vec!["fd01::53".parse().unwrap()],
                alpn: words(&[alpn]),
                spki_sha256,
                ..EncryptedResolver::default()
            }],
            domains: Vec::new(),
        };
        let tls = settings("dot", None);
        let plain = (words(&["10.1.0.53"]), false);
        let wanted = merged([&tls].into_iter());
        let encrypted = (words(&["[fd01::53]:853#dns.test"]), true);
        assert_eq!(wanted.servers_for(Tool::Resolvectl), encrypted);
        assert_eq!(wanted.servers_for(Tool::Resolvconf), plain);
        for other in [settings("h2", None), settings("dot", Some([7; 32]))] {
            let wanted = merged([&tls, &other].into_iter());
            assert_eq!(wanted.servers_for(Tool::Resolvectl), plain);
        }
    }
}
