//! A cluster that the package of an earlier release has filled gets the package of this build.

use super::{ALL, Branch};
use anyhow::{Context, ensure};
use evergate_cluster_tests::account::{Account, Device};
use evergate_cluster_tests::earlier::{OLDER, PREVIOUS};
use evergate_cluster_tests::frozen::most_advanced;
use evergate_cluster_tests::hosts::{Hosts, PASSWORD};
use evergate_cluster_tests::lab::PROTECTED;
use evergate_cluster_tests::portal::{self, URL};
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{Esp, StrongSwan};
use evergate_cluster_tests::{Result, secs, until};
use std::collections::BTreeSet;
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

const INSTALL_EARLIER: &str = "apt-get install -qy --allow-downgrades ./earlier/evergate_*.deb";
const INSTALL_THIS: &str = "apt-get install -qy ./evergate_*.deb";
const WAIT: &str = "evergate ctl wait --timeout 120 --voters 3";

/// The title of the profiles, and so the name of their connection.
const OFFICE: &str = "office";

/// strongSwan with a profile of the earlier release.
struct Client {
    charon: StrongSwan,
    host: String,
    sas: Spis,
}

impl Client {
    /// Unpacks a profile on `host`, and connects.
    fn install(hosts: &Hosts, host: &str, profile: &[u8]) -> Result<Self> {
        let directory = hosts.lab.dir_of(host)?.display().to_string();
        let archive = format!("{directory}/profile.tar");
        fs::write(&archive, profile)?;
        // The profiles of the older release replace the main file.
        let rename = "--transform=s,^swanctl.conf,conf.d/office.conf,";
        run(&["tar", "-xf", &archive, "-C", &directory, rename])?;
        let mut client = Self {
            charon: StrongSwan::shipped(&hosts.lab, host, Esp::InUdp, "")?,
            host: host.to_owned(),
            sas: Spis::default(),
        };
        client.charon.load_files()?;
        client.connect(hosts)?;
        Ok(client)
    }

    /// Drops the tunnel, if there is one, and logs in.
    fn connect(&mut self, hosts: &Hosts) -> Result<()> {
        drop(self.charon.forget(OFFICE));
        until(secs(20), "the client has no tunnel", || {
            Ok(self.charon.sas()?.is_empty())
        })?;
        self.charon.initiate(OFFICE, OFFICE)?;
        self.sas = Spis::of(&self.charon.sas()?);
        self.has_its_tunnel(hosts)
    }

    fn has_its_tunnel(&self, hosts: &Hosts) -> Result<()> {
        let ping = ["ping", "-c1", "-W1", PROTECTED[0]];
        until(secs(30), "the host answers", || {
            hosts.lab.exec(&self.host, &ping).map(|_| true)
        })?;
        Spis::of(&self.charon.sas()?).are_still(&self.sas)
    }
}

/// A cluster with a site, a user and a device of the portal, which are all connected.
struct Company {
    branch: Branch,
    user: Client,
    device: Client,
    hosts: Hosts,
}

impl Company {
    /// Sets it up by the manual of the release at this commit.
    fn set_up(commit: &str) -> Result<Self> {
        let mut hosts = Hosts::boot()?;
        let second = hosts.lab.add_peer(4)?;
        hosts.provide_earlier(commit)?;
        for name in ALL {
            hosts.run(name, INSTALL_EARLIER)?;
        }
        hosts.run("m1", "evergate init --address 192.0.2.2 --inner 10.10.2.1")?;
        hosts.run("m2", "evergate join TOKEN")?;
        hosts.run("m3", "evergate join TOKEN")?;
        let fill = format!(
            "{WAIT}
            evergate ctl site add branch --peer 192.0.2.1 --remote-net 10.10.1.0/24 \
                --out branch.conf
            evergate ctl remote-access enable
            evergate pki init partners
            evergate ctl set authority partners --create cacert=$PWD/partners/ca.pem
            evergate ctl set connection partners --create remote.id=partner.test \
                remote.auth=pubkey local.auth=psk children.net.remote_ts=10.77.0.0/24
            evergate ctl portal enable --url {URL}
            evergate ctl set portal title={OFFICE}
            evergate ctl delete access everybody
            evergate ctl set access office --create groups=staff to=10.10.2.0/24
            evergate ctl user add carol --group staff --password-file -
            evergate ctl set quota others --create everybody=true rate=20Mbit monthly_volume=50G
            evergate ctl set quota staff --create groups=staff rate=20Mbit monthly_volume=50G
            echo '{PASSWORD}' | evergate ctl profile --user carol --format strongswan \
                --title {OFFICE} --password-file - --out - >carol.tar"
        );
        hosts.run("m1", &fill)?;
        take_snapshot(&mut hosts)?;
        for name in ALL {
            hosts.run(name, "systemctl start evergate-portal")?;
        }
        let of_user = fs::read(hosts.home("m1")?.join("carol.tar"))?;
        let of_device = add_device(&mut hosts)?;
        Ok(Self {
            branch: Branch::connect(&hosts)?,
            user: Client::install(&hosts, "peer3", &of_user)?,
            device: Client::install(&hosts, &second, &of_device)?,
            hosts,
        })
    }

    fn has_its_tunnels(&self) -> Result<()> {
        self.branch.has_its_tunnel()?;
        self.user.has_its_tunnel(&self.hosts)?;
        self.device.has_its_tunnel(&self.hosts)
    }

    /// Installs a package on one host after the other. Each serves the gateway before and after, so
    /// the SAs pass between the releases in both directions.
    fn roll(&mut self, install: &str) -> Result<()> {
        let started = "systemctl show --property InvocationID evergate";
        for name in ALL {
            let take_over = format!("{WAIT}; evergate ctl move default {name}");
            self.hosts.run(name, &take_over)?;
            let before = self.hosts.run(name, started)?;
            self.hosts.run(name, &format!("{install}; {WAIT}"))?;
            let after = self.hosts.run(name, started)?;
            ensure!(after != before, "{name} was not restarted");
            self.has_its_tunnels()?;
            // Members of both releases must apply these changes.
            let change = "evergate ctl set access new --create users=dave to=10.10.2.7
                evergate ctl user add dave --no-password; evergate ctl user remove dave
                evergate ctl user forget dave; evergate ctl delete access new";
            self.hosts.run(name, &format!("{take_over}; {change}"))?;
            self.has_its_tunnels()?;
        }
        Ok(())
    }

    fn uses_format(&mut self, format: u16) -> Result<()> {
        let said = self.hosts.run("m1", "evergate ctl upgrade")?;
        ensure!(said.contains(&format!("uses format {format}")), "{said}");
        Ok(())
    }

    /// An upgrade must not begin to refuse certificates whose status is unknown.
    fn stays_relaxed(&mut self) -> Result<()> {
        let shown = (self.hosts).run("m1", "evergate ctl get connection partners")?;
        ensure!(shown.contains("revocation = \"relaxed\""), "{shown}");
        let said = self.hosts.run("m1", "evergate ctl doctor || true")?;
        let names_it = |line: &str| line.contains("relaxed") && line.contains("\"partners\"");
        ensure!(said.lines().any(names_it), "{said}");
        Ok(())
    }

    fn people_log_in(&mut self) -> Result<()> {
        self.user.connect(&self.hosts)?;
        self.device.connect(&self.hosts)
    }

    fn finish(self) -> Result<()> {
        let report = self.branch.flow.stop();
        report.has_no_duplicate()?;
        drop((self.branch.peer, self.user, self.device));
        self.hosts.finish();
        Ok(())
    }
}

/// Rotates the cluster key, as the earlier releases do it.
fn take_snapshot(hosts: &mut Hosts) -> Result<()> {
    let rotate = "key=/etc/evergate/cluster.key
        ssh root@m1 evergate keygen --rotate $key
        for m in m2 m3; do ssh root@m1 cat $key | ssh root@$m \"cat >$key\"; done
        ssh root@m1 evergate ctl wait --for rotated";
    hosts.run("", rotate).map(drop)
}

/// Has a person accept an invitation and add a device. Returns the device's profile.
fn add_device(hosts: &mut Hosts) -> Result<Vec<u8>> {
    let said = hosts.run("m1", "evergate ctl user invite erin --group staff")?;
    let link = said
        .split_whitespace()
        .find(|word| word.contains("?token="));
    let browser = portal::client(&hosts.lab, "One-time code")?.with_own_cookies(&hosts.lab)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Account::accept(&browser, "erin", link.context("no link")?, now)?;
    let Device { login, password } = Device::add(&browser)?;
    let form = format!("login={login}&password={password}");
    let answer = browser.post("/devices/profile", &form)?;
    Ok(answer.has_status(200)?.body)
}

#[drill(everything, long)]
fn the_previous_release_is_upgraded_and_rolled_back_with_the_same_sas() -> Result<()> {
    let mut company = Company::set_up(PREVIOUS)?;
    company.roll(INSTALL_THIS).context("the upgrade")?;
    company.uses_format(2)?;
    company.stays_relaxed()?;
    company.roll(INSTALL_EARLIER).context("the way back")?;
    company.roll(INSTALL_THIS).context("the second upgrade")?;
    company.hosts.run("m1", "evergate ctl upgrade --finalize")?;
    company.uses_format(3)?;
    for name in ALL {
        let restart = format!("systemctl restart evergate; {WAIT}");
        company.hosts.run(name, &restart)?;
        company.has_its_tunnels()?;
    }
    company.stays_relaxed()?;
    company.people_log_in()?;
    company.finish()
}

#[drill(everything, long)]
fn an_older_release_is_upgraded_by_the_step_and_everybody_connects() -> Result<()> {
    let mut company = Company::set_up(OLDER)?;
    // An operator who installs without the step is told it, and loses nothing.
    let said = company.hosts.run("m3", INSTALL_THIS)?;
    ensure!(said.contains("was not restarted"), "{said}");
    company
        .hosts
        .refuses("m3", "evergate check", "evergate recover")?;
    company.has_its_tunnels()?;

    let hosts = &mut company.hosts;
    for name in ALL {
        hosts.run(name, "systemctl stop evergate")?;
    }
    let mut reports = Vec::new();
    for name in ALL {
        hosts.run(name, INSTALL_THIS)?;
        reports.push(hosts.run(name, "evergate recover")?);
    }
    let first = ALL[most_advanced(&reports)?];
    hosts.run(first, "evergate recover --the-others-are-gone")?;
    hosts.run(first, "systemctl start evergate")?;
    for name in ALL {
        hosts.run(name, "systemctl start evergate")?;
    }
    for name in ALL {
        hosts.run(name, WAIT)?;
        hosts.run(name, "[ -d /var/lib/evergate/before-migration ]")?;
    }
    company.uses_format(3)?;

    // A member that has rejoined serves them.
    company.hosts.run(first, "systemctl stop evergate")?;
    company.branch.flow.runs(10, secs(90))?;
    company.stays_relaxed()?;
    company.people_log_in()?;
    company.finish()
}

/// Two members of an earlier release, and m3 as their arbiter.
fn with_arbiter(commit: &str) -> Result<Hosts> {
    let mut hosts = Hosts::boot()?;
    hosts.provide_earlier(commit)?;
    for name in ALL {
        hosts.run(name, INSTALL_EARLIER)?;
    }
    hosts.run("m1", "evergate init --address 192.0.2.2 --inner 10.10.2.1")?;
    hosts.run("m2", "evergate join TOKEN")?;
    hosts.run("m1", "evergate ctl member invite --arbiter")?;
    hosts.run("m3", "evergate join TOKEN")?;
    hosts.run("m1", WAIT)?;
    Ok(hosts)
}

#[drill(everything, long)]
fn hosts_that_are_upgraded_at_once_restart_in_turn_and_so_does_an_arbiter() -> Result<()> {
    const TURN_SECONDS: u64 = 4;
    let mut hosts = with_arbiter(PREVIOUS)?;
    let at_once = format!("for m in m1 m2 m3; do ssh root@$m '{INSTALL_THIS}' & done; wait");
    let said = hosts.run("", &at_once)?;
    let waits = said.matches("until a restart of this member").count();
    ensure!(waits == 3 && !said.contains("all the same"), "{said}");
    let began = "date +%s -d \"$(systemctl show --value -p ActiveExitTimestamp evergate)\"";
    let mut turns = BTreeSet::new();
    for name in ALL {
        turns.insert(hosts.run(name, began)?.trim().parse::<u64>()? / TURN_SECONDS);
    }
    ensure!(turns.len() == 3, "two have stopped in one turn: {turns:?}");
    hosts.run("m1", &format!("{WAIT}; evergate ctl upgrade --finalize"))?;
    hosts.finish();
    Ok(())
}

#[drill(everything, long)]
fn an_older_arbiter_that_starts_first_waits_for_the_migration() -> Result<()> {
    let mut hosts = with_arbiter(OLDER)?;
    let said = hosts.run("m3", INSTALL_THIS)?;
    ensure!(said.contains("was not restarted"), "{said}");
    for name in ALL {
        hosts.run(name, &format!("systemctl stop evergate; {INSTALL_THIS}"))?;
    }
    hosts.run("m1", "evergate recover --the-others-are-gone")?;
    for name in ["m3", "m1", "m2"] {
        hosts.run(name, "systemctl start evergate")?;
    }
    hosts.run("m1", WAIT)?;
    let said = hosts.run("m3", "evergate check")?;
    ensure!(said.contains("can be read"), "{said}");
    hosts.finish();
    Ok(())
}
