//! `evergate init` and `evergate grow`: the first member of a cluster, or a standalone one.

use super::{
    HostArgs, console,
    files::{self, CLUSTER, CONSOLE_SETTINGS, Pending, WRITTEN},
    invite_next_host, member_name,
    network::{self, CLUSTER_PORT, Networks},
    paths::Paths,
    say, service, templates,
};
use anyhow::{Context, ensure};
use evergate_host::{Addresses, AddressesConfig, uplink::UplinkProbe};
use evergate_process::DEFAULT_CONFIG;
use evergate_provision::pki;
use evergate_store::ClusterKey;
use ipnet::IpNet;
use std::{
    collections::BTreeSet,
    fs,
    io::{self, IsTerminal, Write},
    net::{IpAddr, SocketAddr},
    path::Path,
};

/// Arguments of `evergate init`.
#[derive(Debug, clap::Args)]
pub struct InitArgs {
    /// The member's name; the host name by default
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    gateway: GatewayArgs,
    /// Serve this host's own addresses, without a cluster; `evergate grow` makes one later
    #[arg(long, conflicts_with_all = ["address", "inner", "listen", "routed", "shared"])]
    standalone: bool,
    #[command(flatten)]
    host: HostArgs,
}

/// Arguments of `evergate grow`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("address", |address| address.required(true)))]
pub struct GrowArgs {
    #[command(flatten)]
    gateway: GatewayArgs,
    #[command(flatten)]
    host: HostArgs,
}

/// The addresses of the cluster's virtual gateway.
#[derive(Debug, clap::Args)]
struct GatewayArgs {
    /// The address that peers connect to, which moves between members; may be repeated
    #[arg(long, value_delimiter = ',', value_parser = network::address)]
    address: Vec<IpAddr>,
    /// The address that the protected network routes to, which moves too; may be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', value_parser = network::address)]
    inner: Vec<IpAddr>,
    /// The addresses are in none of this host's networks: BGP or a hook routes them to their member
    #[arg(long, requires_all = ["address", "listen"])]
    routed: bool,
    /// All members hold --address at once, behind ECMP routers or a load balancer
    #[arg(long, requires_all = ["address", "listen"])]
    shared: bool,
}

impl GatewayArgs {
    /// All addresses that move between members.
    fn moving(&self) -> Vec<IpAddr> {
        [&self.address[..], &self.inner].concat()
    }
}

/// The addresses of a cluster that is about to be founded.
struct Founding {
    outer: Vec<IpNet>,
    inner: Vec<IpNet>,
    paths: Paths,
    shared: bool,
}

impl Founding {
    /// Places the addresses. Members talk in the inner network by default, which is more private.
    fn plan(networks: &Networks, gateway: &GatewayArgs, host: &HostArgs) -> anyhow::Result<Self> {
        let place = |all: &[IpAddr], is_routed: bool| -> anyhow::Result<Vec<IpNet>> {
            let place = |address: &IpAddr| match is_routed {
                true => Ok(IpNet::from(*address)),
                false => networks.place(*address),
            };
            all.iter().map(place).collect()
        };
        let all = gateway.moving();
        ensure!(
            BTreeSet::from_iter(&all).len() == all.len(),
            "an address is given twice"
        );
        let first = gateway.inner.iter().chain(&gateway.address).next();
        let listen = match host.listen {
            Some(listen) => listen,
            None => SocketAddr::new(
                networks.beside(*first.context("no address")?)?.1.addr(),
                CLUSTER_PORT,
            ),
        };
        ensure!(
            !all.contains(&listen.ip()),
            "{} would move between members: give --listen with an address that stays",
            listen.ip()
        );
        // The addresses of a routed gateway say nothing about the networks that members share.
        let is_routed = gateway.routed || gateway.shared;
        let moving = gateway.inner.iter().chain(&gateway.address);
        let others = moving.filter_map(|address| networks.own_beside(*address));
        let others = others.chain(networks.in_shared_networks().filter(|_| is_routed));
        let founding = Self {
            outer: place(&gateway.address, is_routed)?,
            inner: place(&gateway.inner, gateway.routed)?,
            paths: Paths::plan(networks, listen, others.filter(|own| !all.contains(own)))?,
            shared: gateway.shared,
        };
        if !gateway.routed {
            let outer = founding.outer.iter().filter(|_| !gateway.shared);
            outer
                .chain(&founding.inner)
                .try_for_each(|address| networks.check_free(*address))?;
        }
        Ok(founding)
    }

    fn addresses(&self) -> impl Iterator<Item = IpNet> {
        self.outer.iter().chain(&self.inner).copied()
    }

    /// Returns the line of `[member]` that makes a router of each inner network its probe.
    fn inner_probes(&self) -> anyhow::Result<String> {
        let routers = UplinkProbe::open(0).and_then(|mut probe| probe.routers());
        let mut routers = routers.context("cannot read this host's routes")?;
        routers.retain(|router| self.addresses().all(|net| net.addr() != *router));
        let router_in = |net: &IpNet| routers.iter().find(|router| net.contains(*router));
        let probes: Vec<&IpAddr> = self.inner.iter().filter_map(router_in).collect();
        let has_link = |net: &IpNet| net.prefix_len() < net.max_prefix_len();
        match probes.first() {
            Some(router) => say(&format!(
                "Members check their inner link by the router {router}."
            )),
            None if self.inner.iter().any(has_link) => say(
                "The inner network has no router by which members could check their link: name a host that is always on in inner_probes of [member].",
            ),
            None => {}
        }
        Ok(templates::inner_probes(&probes))
    }

    /// Makes the CA, the member's key and the permit, and returns the tables for the configuration.
    fn write(&self) -> anyhow::Result<String> {
        pki::init(Path::new(CLUSTER))?;
        files::write_credential(templates::OWN_KEY, pki::generate_key()?.as_bytes())?;
        files::permit_founding()?;
        files::enable_forwarding(self.addresses().any(|net| net.addr().is_ipv6()))?;
        self.paths.describe();
        files::write_members(&[])?;
        Ok(templates::founder(
            self.paths,
            &self.outer,
            &self.inner,
            self.shared,
        ))
    }
}

/// Sets up a new gateway, and starts it.
pub fn init(mut arguments: InitArgs) -> anyhow::Result<()> {
    let name = member_name(arguments.name.as_deref())?;
    let networks = Networks::of_host()?;
    if !arguments.standalone && arguments.gateway.address.is_empty() {
        arguments.gateway = ask(&networks, arguments.gateway.inner)?;
    }
    let InitArgs { gateway, host, .. } = &arguments;
    host.web.check(&gateway.moving())?;
    let pending = Pending::lock(format!("init {name} {gateway:?} {:?}", host.listen))?;
    if host.starts() {
        service::check_installed()?;
    }
    if !pending.is_written() {
        pending.check_unused()?;
        network::check_ike_ports()?;
        let mut moving = gateway.address.iter().chain(&gateway.inner);
        if let Some(own) = moving.find(|address| networks.has(**address)) {
            anyhow::bail!(
                "{own} is this host's own address, and cannot move between members: choose a free address in its network, or --standalone"
            );
        }
        let founding =
            (!gateway.address.is_empty()).then(|| Founding::plan(&networks, gateway, host));
        let founding = founding.transpose()?;
        service::stop()?;
        pending.begin(&WRITTEN)?;
        files::write_cluster_key(ClusterKey::generate()?.reveal().as_bytes())?;
        let tables = match &founding {
            Some(founding) => founding.inner_probes()? + &founding.write()?,
            None => files::enable_forwarding(false).map(|()| String::new())?,
        };
        files::write_config(&(templates::member(&name) + &tables))?;
    }
    super::firewall::set_up(host, !arguments.standalone, false)?;
    start(pending, &name, gateway, host, true)
}

/// Makes the standalone member of this host the first member of a cluster.
pub fn grow(GrowArgs { gateway, host }: &GrowArgs) -> anyhow::Result<()> {
    host.web.check(&gateway.moving())?;
    // A host that has had no console gets none unasked.
    let has_console = host.web.is_given() || Path::new(CONSOLE_SETTINGS).exists();
    let pending = Pending::lock(format!("grow {gateway:?} {:?}", host.listen))?;
    let config = evergate_config::load(Path::new(DEFAULT_CONFIG));
    let config =
        config.context("`evergate grow` needs the configuration of a standalone member")?;
    let member = config
        .member
        .context("the configuration has no [member] table")?;
    if config.cluster.is_some() {
        ensure!(
            pending.is_repeated(),
            "this member is part of a cluster already: `evergate ctl member invite` adds another"
        );
        return start(pending, &member.name, gateway, host, has_console);
    }
    let name = member_name(Some(&member.name)).context("rename the member in its configuration")?;
    ensure!(
        pending.is_repeated() || !Path::new(CLUSTER).exists(),
        "there is {CLUSTER} already: move it away"
    );
    if host.starts() {
        service::check_installed()?;
    }
    let networks = Networks::of_host()?;
    let founding = Founding::plan(&networks, gateway, host)?;
    super::firewall::set_up(host, true, false)?;
    pending.begin(&[CLUSTER])?;
    let mut text = fs::read_to_string(DEFAULT_CONFIG).context(DEFAULT_CONFIG)?;
    let header = "\n[member]\n";
    if let Some(at) = text.find(header).filter(|_| !text.contains("inner_probes")) {
        text.insert_str(at + header.len(), &founding.inner_probes()?);
    }
    let text = zeroize::Zeroizing::new(text + &founding.write()?);
    files::write_config(&text)?;
    start(pending, &name, gateway, host, has_console)
}

/// Takes the gateway's addresses from a host that has had them as its own.
fn release_addresses(gateway: &GatewayArgs) -> anyhow::Result<()> {
    let networks = Networks::of_host()?;
    let moving = gateway.address.iter().chain(&gateway.inner);
    for &address in moving.filter(|address| networks.has(**address)) {
        Addresses::open(AddressesConfig::default())?.remove_from_host(address)?;
        say(&format!(
            "{address} now moves between members. Remove it from this host's network configuration, or two hosts will have it after a reboot."
        ));
    }
    Ok(())
}

/// Starts the member whose files are written, and says what comes next.
fn start(
    pending: Pending,
    name: &str,
    gateway: &GatewayArgs,
    host: &HostArgs,
    has_console: bool,
) -> anyhow::Result<()> {
    let set_up_console = || match has_console {
        true => console::set_up(host, name, &gateway.moving()),
        false => None,
    };
    if !host.starts() {
        let networks = Networks::of_host()?;
        let moving = gateway.address.iter().chain(&gateway.inner);
        for address in moving.filter(|address| networks.has(**address)) {
            say(&format!(
                "Stop the member, and remove {address} from this host and its network configuration."
            ));
        }
        service::say_not_started();
        set_up_console();
        return pending.finish();
    }
    service::stop()?;
    release_addresses(gateway)?;
    let started = service::start(service::member_serves);
    started.context("the member has not started; correct the cause, and run this command again")?;
    files::forget_first_start()?;
    let address = gateway.address.first();
    let served = address.map_or_else(|| "this host's addresses".to_owned(), IpAddr::to_string);
    say(&format!(
        "{name} serves {served}. `evergate ctl site add` adds a tunnel."
    ));
    if let Some(url) = set_up_console() {
        console::invite_operator(&url);
    }
    pending.finish()?;
    match address {
        Some(_) => invite_next_host(),
        None => Ok(()),
    }
}

/// Asks for the gateway's addresses at the terminal.
fn ask(networks: &Networks, inner: Vec<IpAddr>) -> anyhow::Result<GatewayArgs> {
    ensure!(
        io::stdin().is_terminal(),
        "expected --address with a free address that peers will connect to, or --standalone. This host has {networks}"
    );
    say(&format!("This host has {networks}."));
    say(
        "A cluster needs a free address in one of these networks, which moves between its members.",
    );
    let address = answer("Address that peers connect to (empty: no cluster, use this host's own)")?;
    let inner = match address.is_empty() || !inner.is_empty() {
        true => inner,
        false => answer("Free address in the protected network, for its routes (empty: none)")?,
    };
    Ok(GatewayArgs {
        address,
        inner,
        routed: false,
        shared: false,
    })
}

fn answer(question: &str) -> anyhow::Result<Vec<IpAddr>> {
    write!(io::stderr(), "{question}: ")?;
    let line = io::stdin()
        .lines()
        .next()
        .context("no answer; nothing was changed")??;
    let words = line.split([' ', ',']).filter(|word| !word.is_empty());
    let parse = |word| network::address(word).with_context(|| format!("{word:?}"));
    words.map(parse).collect()
}
