//! The set-up of a script: a cluster, a site on `peer1`, and a laptop on `peer3`.

use super::script::{Script, Word::*};
use anyhow::{Context, ensure};
use evergate_cluster_tests::bgp::{self, Daemon, Routers};
use evergate_cluster_tests::calendar::Calendar;
use evergate_cluster_tests::cluster::{Gateway, Trio, host};
use evergate_cluster_tests::connection::{Connection, Plane};
use evergate_cluster_tests::duo::C1;
use evergate_cluster_tests::host_firewall::HostFirewall;
use evergate_cluster_tests::lab::{Family, PROTECTED, inside};
use evergate_cluster_tests::member::{WITH_FENCER, WITH_PORTAL, binary};
use evergate_cluster_tests::outage::{self, Service, Session};
use evergate_cluster_tests::process::{Process, run};
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, patience, portal, secs, until};
use serde_json::Value;
use std::ops::Range as Numbers;

/// The name of the laptop's connection and child.
const OFFICE: &str = "office";

/// The protected networks, and what `netmap` makes of them, for IPv4 and IPv6.
const NETWORKS: [&str; 2] = ["10.10.2.0/24", "fd00:10:2::/64"];
const MAPPED: [&str; 2] = ["10.10.9.0/24", "fd00:10:9::/64"];

impl Script {
    fn family(&self) -> Family {
        if self.has(Ipv6) {
            Family::V6
        } else {
            Family::V4
        }
    }

    /// The family within the site's tunnel, as an index. The examples for BGP have only IPv4.
    fn of_site(&self) -> usize {
        usize::from(self.has(Ipv6) && !self.has(ByBgp))
    }

    /// The same for the laptop. DHCP leases only IPv4.
    fn of_laptop(&self) -> usize {
        usize::from(self.has(Ipv6) && !self.has(Dhcp))
    }

    fn is_floating(&self) -> bool {
        !self.has(Routed) && !self.has(Shared)
    }

    /// The gateway's outer address.
    fn address(&self) -> String {
        match self.family() {
            family if self.is_floating() => family.outer(2),
            Family::V4 => "203.0.113.10".into(),
            Family::V6 => "2001:db8:1::10".into(),
        }
    }

    pub(super) fn voters(&self) -> Numbers<usize> {
        0..if self.has(One) { 1 } else { 3 }
    }

    /// The members that are no arbiters.
    pub(super) fn serving(&self) -> Numbers<usize> {
        0..self.voters().end - usize::from(self.has(TwoAndArbiter))
    }

    /// The site's connection, from the peer's view.
    fn site(&self) -> Connection {
        let mut site = Connection::peer(1, self.family());
        site.remote = self.address();
        site.plane = if self.has(Kernel) {
            Plane::Kernel
        } else {
            Plane::Userspace
        };
        if self.has(ByRoute) {
            site.actions += "\ninterface = 'aws1'";
            site.tables = format!("[interfaces.aws1]\nroutes = {:?}\n", site.local_ts);
        } else if self.has(ByBgp) {
            bgp::use_interface(&mut site);
            site.tables += "blackholes = ['10.7.0.0/16']\n";
        }
        if self.has(Netmap) {
            let [real, mapped] = [NETWORKS, MAPPED].map(|networks| networks[self.of_site()]);
            site.remote_ts.retain(|network| network != real);
            site.remote_ts.push(mapped.into());
            site.actions += &format!("\nnetmap = {{ '{real}' = '{mapped}' }}");
        }
        site
    }
}

/// Makes the hosts and the members' files, and has `evergate check` judge those.
pub(super) fn configure(script: &Script) -> Result<Trio> {
    let mut gateway = Gateway::usual();
    if !script.is_floating() {
        gateway.outer = vec![format!(
            "{}/{}",
            script.address(),
            if script.has(Ipv6) { 128 } else { 32 }
        )];
    }
    let mut site = script.site();
    for n in script.serving().skip(1).filter(|_| script.has(Shared)) {
        site.tables += &format!(
            "[gateways.g{0}]\nouter = {1:?}\ninner = ['10.10.2.{0}/24', 'fd00:10:2::{0}/64']\nshared = true\n",
            n + 1,
            gateway.outer
        );
    }
    let mut trio = Trio::unstarted(Esp::Plain, gateway, |usual| *usual = site.clone())?;
    if script.has(Shared) {
        trio.configure_all("gateways.g1", "shared = true")?;
    }
    if script.has(FastPath) {
        trio.configure_all("dataplane", "fast_path = ['up0']")?;
    }
    if script.has(TwoAndArbiter) {
        trio.make_arbiter(true)?;
    }
    for n in (2..=3).filter(|_| script.has(One)) {
        trio.members[0].reconfigure(
            &format!(r#"{{ name = "m{n}", address = "10.77.0.1{n}:4510" }},"#),
            "",
        )?;
    }
    trio.lab.add_peer(3)?;
    run(&[
        &binary()?,
        "check",
        &trio.members[0]
            .dir()
            .join("evergate.toml")
            .display()
            .to_string(),
    ])?;
    Ok(trio)
}

/// A set-up that runs.
pub(super) struct World {
    pub(super) script: Script,
    pub(super) calendar: Calendar,
    laptop: StrongSwan,
    /// The SAs of the site and of the laptop.
    sas: [Spis; 2],
    /// A lasting connection of each, once its traffic has passed.
    sessions: [Option<Session>; 2],
    /// A server at the site.
    at_site: Service,
    /// Two servers for the laptop. The rules of the portal allow only the first.
    at_office: [Service; 2],
    /// BIRD, dnsmasq and the portals.
    daemons: Vec<Process>,
    pub(super) trio: Trio,
}

impl World {
    pub(super) fn start(script: &Script) -> Result<Self> {
        let trio = configure(script)?;
        let lab = &trio.lab;
        let far = match script.has(ByBgp) {
            true => bgp::prepare_far_router(lab).map(|()| bgp::FAR.to_owned())?,
            false => inside(1)[script.of_site()].clone(),
        };
        let calendar = Calendar::new(lab)?;
        let at_office = || Service::open(lab, "peer3", ("host", PROTECTED[script.of_laptop()]));
        let mut world = Self {
            script: script.clone(),
            laptop: StrongSwan::shipped_in(
                lab,
                "peer3",
                Esp::InUdp,
                "",
                "",
                &calendar.environment(),
            )?,
            calendar,
            sas: Default::default(),
            sessions: Default::default(),
            at_site: Service::open(lab, "host", ("peer1", &far))?,
            at_office: [at_office()?, at_office()?],
            daemons: Vec::new(),
            trio,
        };
        world.prepare_hosts()?;
        script.voters().try_for_each(|n| world.spawn(n))?;
        world.wait_for_all()?;
        world.admit_the_laptop()?;
        world.connect_site()?;
        world.connect_laptop()?;
        if script.has(ByBgp) {
            let routers = Routers {
                ours: Daemon::Bird,
                far: Daemon::Bird,
                helps: true,
                bfd: false,
            };
            world
                .daemons
                .extend(routers.start_for(&world.trio, world.owner()?)?);
        }
        world.carries_traffic()?;
        Ok(world)
    }

    /// The firewalls admit what the manual lists.
    fn prepare_hosts(&self) -> Result<()> {
        let lab = &self.trio.lab;
        for host in self.script.serving().map(host) {
            // What would leave in the clear then shows on the wire.
            lab.ip(&host, "route add default via 192.0.2.1")?;
            lab.ip(&host, "route add default via 2001:db8::1")?;
            if self.script.has(Ufw) {
                let mut rules = "ufw allow proto esp from any to any; for d in evergate0 aws1; do ufw route allow in on $d; ufw route allow out on $d; done".to_owned();
                let ports = [(Portal, "443/tcp"), (Dhcp, "67/udp"), (ByBgp, "179/tcp")].into_iter();
                rules.extend(
                    ports
                        .filter(|(word, _)| self.script.has(*word))
                        .map(|(_, port)| format!("; ufw allow {port}")),
                );
                HostFirewall::ufw(lab, &host)?.run(&rules)?;
            } else if self.script.has(Docker) {
                HostFirewall::as_docker(lab, &host)?.run("for p in iptables ip6tables; do for d in evergate0 aws1; do $p -A FORWARD -i $d -j ACCEPT; $p -A FORWARD -o $d -j ACCEPT; done; done")?;
            }
        }
        if self.script.has(PeerNat) {
            let nat = "table inet nat { chain out { type nat hook postrouting priority 100; udp sport { 500, 4500 } masquerade to :20000-30000; }; }";
            lab.exec("peer1", &["nft", nat])?;
        }
        Ok(())
    }

    fn admit_the_laptop(&mut self) -> Result<()> {
        let family = self.script.of_laptop();
        let lab = &self.trio.lab;
        let password = lab.dir().join("password");
        std::fs::write(&password, "a password of a drill")?;
        let password = format!("--password-file {}", password.display());
        let pool = ["10.99.0.0/24", "fd00:99::/112"][family];
        self.ctl(
            0,
            &format!(
                "remote-access enable --name {} --pool {pool} --local-net {}",
                self.script.address(),
                NETWORKS[family]
            ),
        )?;
        let fixed = if self.script.has(Fixed) {
            ["--address 10.98.0.7", "--address fd00:98::7"][family]
        } else {
            ""
        };
        self.ctl(0, &format!("user add carol {password} {fixed}"))?;
        if self.script.has(Masquerade) {
            self.ctl(0, "set pool people masquerade=true")?;
        } else if self.script.has(Dhcp) {
            let line = format!(
                "ip netns exec {} dnsmasq --no-daemon --conf-file=/dev/null --port=0 --leasefile-ro --no-ping --dhcp-range=10.10.2.200,10.10.2.209",
                lab.namespace("host")
            );
            self.daemons.push(Process::start(
                &Vec::from_iter(line.split(' ')),
                &[],
                &lab.dir().join("dhcp.log"),
            )?);
            self.ctl(
                0,
                "set pool lan --create dhcp.servers=10.10.2.10 proxy_arp=true",
            )?;
            self.ctl(0, "set connection people pools=lan")?;
        }
        if self.script.has(Portal) {
            let allowed = self.at_office[0].address;
            self.ctl(
                0,
                &format!(
                    "portal enable --url https://10.10.2.1 --allow {}[tcp/{}]",
                    allowed.ip(),
                    allowed.port()
                ),
            )?;
            self.ctl(0, "set quota all --create everybody=true rate=5Mbit")?;
            for n in self.script.serving() {
                self.daemons
                    .push(portal::start(lab, &host(n), &self.trio.members[n])?);
            }
        }
        self.ctl(
            0,
            &format!(
                "profile --user carol --format strongswan --title {OFFICE} {password} --out {}",
                lab.dir_of("peer3")?.display()
            ),
        )?;
        self.laptop.load_files()
    }

    /// Runs `evergate ctl` with these words at member `n`.
    pub(super) fn ctl(&self, n: usize, line: &str) -> Result<String> {
        let timeout = format!("--timeout={}", 60 * patience());
        self.trio.members[n].ctl(&Vec::from_iter(
            line.split_whitespace().chain([timeout.as_str()]),
        ))
    }

    pub(super) fn spawn(&mut self, n: usize) -> Result<()> {
        self.trio.members[n]
            .spawn(&[[WITH_FENCER, WITH_PORTAL], self.calendar.environment()].concat())
    }

    pub(super) fn wait_for_all(&self) -> Result<()> {
        let wait = format!("wait --voters {}", self.script.voters().len());
        self.script
            .serving()
            .try_for_each(|n| self.ctl(n, &wait).map(drop))
    }

    /// The member that serves the site.
    pub(super) fn owner(&self) -> Result<usize> {
        let sas: Value = serde_json::from_str(
            &self.ctl(0, &format!("sas --established --connection {C1} --json"))?,
        )?;
        self.script
            .serving()
            .find(|n| sas[0]["member"] == format!("m{}", n + 1))
            .with_context(|| format!("no owner: {sas}"))
    }

    /// Does the work of the peers' routers: they send to members that have the address. The site
    /// and the laptop choose different ones if they can.
    fn route(&self) -> Result<()> {
        if self.script.is_floating() {
            return Ok(());
        }
        let lab = &self.trio.lab;
        let address = self.script.address();
        let holds = |n: &usize| {
            lab.exec(&host(*n), &["ip", "addr", "show", "to", &address])
                .is_ok_and(|found| !found.is_empty())
        };
        let holders = Vec::from_iter(self.script.serving().filter(holds));
        for (peer, holder) in [("peer1", holders.last()), ("peer3", holders.first())] {
            let via = self.script.family().outer(u8::try_from(
                11 + holder.context("no member has the address")?,
            )?);
            lab.ip(peer, &format!("route replace {address} via {via}"))?;
        }
        Ok(())
    }

    fn connect(&self, peer: &StrongSwan, name: &str) -> Result<Spis> {
        until(secs(30), "the address is routed", || {
            self.route().map(|()| true)
        })?;
        drop(peer.forget(name));
        peer.initiate(name, name)?;
        Ok(Spis::of(&peer.sas()?))
    }

    pub(super) fn connect_site(&mut self) -> Result<()> {
        self.sessions[0] = None;
        self.sas[0] = self.connect(&self.trio.peer, C1)?;
        Ok(())
    }

    pub(super) fn connect_laptop(&mut self) -> Result<()> {
        self.sessions[1] = None;
        self.sas[1] = self.connect(&self.laptop, OFFICE)?;
        Ok(())
    }

    pub(super) fn site_works(&self) -> Result<bool> {
        self.route()?;
        self.at_site.works(&self.trio.lab)
    }

    /// Waits until all wanted traffic passes, and checks that the tunnels are the same as before.
    pub(super) fn carries_traffic(&mut self) -> Result<()> {
        let lab = &self.trio.lab;
        let far = self.at_site.address.ip().to_string();
        let office = if self.script.has(Netmap) {
            ["10.10.9.10", "fd00:10:9::10"]
        } else {
            PROTECTED
        };
        until(secs(30), "all traffic passes", || {
            ensure!(self.site_works()?, "the site is not reached");
            lab.exec(
                "peer1",
                &[
                    "ping",
                    "-c1",
                    "-W1",
                    "-s2000",
                    "-I",
                    &far,
                    office[self.script.of_site()],
                ],
            )?;
            ensure!(self.at_office[0].works(lab)?, "the laptop reaches nothing");
            Ok(true)
        })?;
        if self.script.has(Portal) {
            ensure!(
                !self.at_office[1].works(lab)?,
                "the laptop passes the rules"
            );
        }
        for (session, service) in self
            .sessions
            .iter_mut()
            .zip([&self.at_site, &self.at_office[0]])
        {
            let lasting = session.take().map_or_else(|| service.connect(lab), Ok)?;
            lasting
                .goes_on()
                .with_context(|| format!("the connection to {}", service.address))?;
            *session = Some(lasting);
        }
        // `evergate check` warns that a takeover ends these connections.
        if self.script.covers(&[Shared, Masquerade]) {
            self.sessions[1] = None;
        }
        Spis::of(&self.trio.peer.sas()?).are_still(&self.sas[0])?;
        Spis::of(&self.laptop.sas()?).are_still(&self.sas[1])
    }

    pub(super) fn finish(self) -> Result<()> {
        outage::is_cleared(&self.trio.members[0], || self.site_works())?;
        if self.script.has(Portal) {
            self.trio.lab.exec(
                "host",
                &[
                    "curl",
                    "-fksS",
                    "--noproxy",
                    "*",
                    "--max-time",
                    "30",
                    "https://10.10.2.1/sign-in",
                ],
            )?;
        }
        drop((self.laptop, self.daemons));
        self.trio.finish().map(drop)
    }
}
