//! Nothing lives on one host (invariant 17): a cluster loses each of its hosts, ages by three
//! years, and is restored.

use super::{ALL, Branch, CLUSTER, ENABLE_PORTAL, MEMBERS, PHONE, RECOVERY, install, is_well};
use anyhow::ensure;
use evergate_cluster_tests::calendar::Calendar;
use evergate_cluster_tests::hosts::Hosts;
use evergate_cluster_tests::lab::PROTECTED;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::{AS_IMPATIENT_AS_ANDROID, Esp, StrongSwan};
use evergate_cluster_tests::{Result, portal::Laptop, secs, until};
use std::collections::BTreeSet;

/// A setting that the operator has added to the founder's file.
const SETTING: &str = "half_open = 4321";

/// A cluster with a site, the portal, and a laptop that is always connected.
struct Company {
    branch: Branch,
    laptop: Laptop,
    calendar: Calendar,
    hosts: Hosts,
}

impl Company {
    fn set_up() -> Result<Self> {
        let mut hosts = Hosts::boot()?;
        let calendar = Calendar::new(&hosts.lab)?;
        for name in ALL {
            install(&mut hosts, name)?;
            calendar.install(&mut hosts, name)?;
        }
        hosts.follow("", CLUSTER, "Start the first member")?;
        hosts.run(
            "m1",
            &format!("printf '[limits]\\n{SETTING}\\n' >>/etc/evergate/evergate.toml"),
        )?;
        for (page, heading) in [
            (CLUSTER, "Join the other two"),
            (CLUSTER, "Add a tunnel"),
            (PHONE, "Enable remote access"),
            (PHONE, "Add a user"),
            (PHONE, "A certificate instead of a password"),
        ] {
            hosts.follow("", page, heading)?;
        }
        hosts.run("m1", ENABLE_PORTAL)?;
        hosts.run("m1", "evergate ctl profile --user carol --format strongswan --connect always --password-file - --out - >laptop.tar")?;
        let charon = StrongSwan::shipped_in(
            &hosts.lab,
            "peer3",
            Esp::InUdp,
            "",
            AS_IMPATIENT_AS_ANDROID,
            &calendar.environment(),
        )?;
        Ok(Self {
            laptop: Laptop::with_charon(
                &hosts.lab,
                "peer3",
                charon,
                &hosts.home("m1")?.join("laptop.tar"),
            )?,
            branch: Branch::connect(&hosts)?,
            calendar,
            hosts,
        })
    }

    fn laptop_works(&self) -> Result<()> {
        until(secs(90), "the laptop reaches the office", || {
            self.hosts
                .lab
                .exec("peer3", &["ping", "-c1", "-W1", PROTECTED[0]])
                .map(|_| true)
        })
    }

    fn laptop_connects_anew(&mut self) -> Result<()> {
        let before = Spis::of(&self.laptop.charon.sas()?).ike;
        self.hosts
            .run("m1", "evergate ctl terminate --user carol")?;
        self.laptop_works()?;
        ensure!(Spis::of(&self.laptop.charon.sas()?).ike != before);
        Ok(())
    }

    /// Each host has the console, the timer, the founder's setting, and a portal with the same
    /// certificate for the portal's name.
    fn every_service_is_on(&mut self) -> Result<()> {
        let look = format!("for unit in evergate-{{console,backup.timer}}; do systemctl is-active $unit; done
            grep '{SETTING}' /etc/evergate/evergate.toml
            curl -fksSo /dev/null https://127.0.0.1/sign-in
            openssl s_client -connect 127.0.0.1:443 </dev/null 2>&1 | openssl x509 -noout -subject -serial");
        until(secs(60), "every service is on", || {
            let said: BTreeSet<String> = ALL
                .map(|name| self.hosts.run(name, &look))
                .into_iter()
                .collect::<Result<_>>()?;
            Ok(said.len() == 1 && said.iter().all(|text| text.contains("portal.example.org")))
        })?;
        until(secs(60), "all is well", || {
            is_well(&mut self.hosts, "m2").map(|()| true)
        })
    }

    fn new_host(&mut self, n: usize) -> Result<()> {
        self.hosts.replace(n)?;
        install(&mut self.hosts, ALL[n])?;
        self.calendar.install(&mut self.hosts, ALL[n])
    }

    fn join(&mut self, name: &str, through: &str) -> Result<()> {
        self.hosts.run(through, "evergate ctl member invite")?;
        self.hosts.run(name, "evergate join TOKEN").map(drop)
    }

    fn replace_each_host(&mut self) -> Result<()> {
        for (n, name) in ALL.into_iter().enumerate() {
            let other = ALL[(n + 1) % ALL.len()];
            self.hosts.run(
                other,
                &format!("evergate ctl wait --voters 3; evergate ctl move default {name}"),
            )?;
            self.new_host(n)?;
            self.hosts
                .run(other, &format!("evergate ctl member remove {name}"))?;
            self.join(name, other)?;
            self.branch.has_its_tunnel()?;
        }
        self.hosts.follow("", PHONE, "A lost device").map(drop)
    }

    fn change_an_address_and_lose_a_state(&mut self) -> Result<()> {
        let hosts = &mut self.hosts;
        hosts.refuses(
            "m1",
            "evergate ctl member set-address m3 10.10.2.23:4510",
            "stop it first",
        )?;
        hosts.run(
            "m3",
            "ip addr add 10.10.2.23/24 dev in0; ip addr add 192.0.2.23/24 dev up0",
        )?;
        hosts.follow("", MEMBERS, "Changing a member's address")?;
        until(secs(10), "the file follows", || {
            hosts
                .run("m1", "grep 10.10.2.23 /var/cache/evergate/members")
                .map(|_| true)
        })?;
        hosts.run("m1", "systemctl stop evergate; rm -r /var/lib/evergate/*; systemctl start evergate; evergate ctl wait --voters 3").map(drop)
    }

    fn one_clock_is_wrong(&mut self) -> Result<()> {
        let hosts = &mut self.hosts;
        Calendar::set_on(hosts, "m2", 700)?;
        hosts.refuses(
            "m2",
            "evergate ctl ca issue erin@example.org",
            "confirms the date",
        )?;
        Calendar::set_on(hosts, "m2", -9000)?;
        hosts.refuses(
            "m2",
            "systemctl restart evergate; evergate ctl doctor",
            "the clock is wrong",
        )?;
        Calendar::set_on(hosts, "m2", 0)?;
        hosts.run("m2", "evergate ctl wait --voters 3").map(drop)
    }

    fn age_by_three_years(&mut self) -> Result<()> {
        for days in [274, 548, 822, 1096] {
            self.calendar.set(days)?;
            ALL.into_iter()
                .try_for_each(|name| Calendar::set_on(&mut self.hosts, name, days))?;
            until(
                secs(30),
                "the certificate is renewed when that is due",
                || {
                    let history = self.hosts.run("m1", "evergate ctl config history")?;
                    // One version is for the revocation.
                    Ok(
                        history.matches("the users' CA").count()
                            == 1 + usize::try_from(days / 548)?,
                    )
                },
            )?;
            self.laptop_connects_anew()?;
        }
        Ok(())
    }

    /// m1 is lost, and its operator restores it instead of replacing it.
    fn no_restore_hurts_the_living(&mut self) -> Result<()> {
        let said = self.hosts.run(
            "m2",
            "systemctl start evergate-backup; ls /var/backups/evergate/*; evergate ctl doctor",
        )?;
        ensure!(said.contains("the last backup is"), "{said}");
        self.hosts.follow("", RECOVERY, "Backing up")?;
        let said = self.hosts.follow("", RECOVERY, "Rehearsing a restore")?;
        ensure!(
            said.contains("it claims 192.0.2.2/24, 10.10.2.1/24"),
            "{said}"
        );
        self.new_host(0)?;
        let restore = "tar -C /etc -xzf evergate-keys.tar.gz; evergate restore --the-others-are-gone evergate.backup";
        self.hosts
            .refuses("m1", restore, "answers at the address of m2, m3")?;
        self.hosts
            .run("m1", "iptables -A OUTPUT -p tcp --dport 4510 -j REJECT")?;
        self.hosts
            .refuses("m1", restore, "another host has 192.0.2.2")?;
        let left = self
            .hosts
            .run("m1", "iptables -F OUTPUT; ls /var/lib/evergate")?;
        ensure!(left.is_empty(), "a refused restore has left {left}");
        Ok(())
    }
}

#[drill(long)]
fn a_cluster_outlives_its_hosts_its_certificates_and_a_restore() -> Result<()> {
    let mut company = Company::set_up()?;
    company.laptop_works()?;
    company.replace_each_host()?;
    company.change_an_address_and_lose_a_state()?;
    company.one_clock_is_wrong()?;
    company.age_by_three_years()?;
    company.every_service_is_on()?;
    company.no_restore_hurts_the_living()?;
    company.branch.has_its_tunnel()?;

    [1, 2].into_iter().try_for_each(|n| company.new_host(n))?;
    company.hosts.follow("", RECOVERY, "Restoring a backup")?;
    ["m2", "m3"]
        .into_iter()
        .try_for_each(|name| company.join(name, "m1"))?;
    company.branch.flow.runs(10, secs(90))?;
    company.laptop_works()?;
    company.every_service_is_on()?;

    let Company {
        branch,
        laptop,
        mut hosts,
        ..
    } = company;
    ensure!(hosts.run("m3", "evergate ctl ca list")?.contains("revoked"));
    hosts.run(
        "m1",
        "echo '[portal]' >none.toml; evergate ctl config apply none.toml",
    )?;
    until(secs(30), "the portal ends with its policy", || {
        hosts
            .refuses("m3", "systemctl is-active evergate-portal", "inactive")
            .map(|()| true)
    })?;
    drop((branch, laptop));
    hosts.finish();
    Ok(())
}
