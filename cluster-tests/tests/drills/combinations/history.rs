//! The events of a script. Each hits the member that serves the site, and includes the return.

use super::script::Word::{self, *};
use super::world::World;
use anyhow::{Context, bail};
use evergate_cluster_tests::member::binary;
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::{Result, outage, secs, until};
use std::fs;

fn name(n: usize) -> String {
    format!("m{}", n + 1)
}

impl World {
    pub(super) fn undergo(&mut self, event: Word) -> Result<()> {
        let owner = self.owner()?;
        let other = (owner + 1) % self.script.serving().end;
        match event {
            Kill => {
                self.trio.members[owner].kill9()?;
                if other != owner {
                    self.goes_on_without(owner, other)?;
                }
                self.spawn(owner)?;
            }
            Move => {
                self.ctl(other, &format!("drain {}", name(owner)))?;
                self.goes_on_without(owner, other)?;
                self.ctl(other, &format!("drain {} --undo", name(owner)))?;
            }
            Split => {
                self.trio.cut(owner, true)?;
                self.goes_on_without(owner, other)?;
                self.trio.cut(owner, false)?;
            }
            Replace => self.replace(owner, other)?,
            // The steps of an upgrade, to the same release.
            Upgrade => {
                for n in self.script.voters() {
                    self.trio.members[n].stop()?;
                    self.spawn(n)?;
                    // An arbiter has no `ctl`, and the others may not have missed it yet.
                    until(secs(60), "the new process answers", || {
                        Ok(!self.ctl(0, "upgrade")?.contains("no answer"))
                    })?;
                    self.wait_for_all()?;
                }
                self.ctl(0, "upgrade --finalize")?;
            }
            ChangePolicy => {
                self.ctl(other, "site add later --remote-net 10.10.77.0/24")?;
                self.carries_traffic()?;
                self.ctl(other, "config rollback")?;
            }
            RotateKeys => self.rotate_keys()?,
            Restore => self.restore()?,
            Age => self.age(|_| Ok(()))?,
            // All that the site sends is lost. The loss of ESP alone shows only with some tunnels.
            Outage => {
                let rules =
                    "table bridge outage { chain forward { type filter hook forward priority 0;
                    iifname p1 meta l4proto { esp, udp } drop; }; }";
                self.trio.lab.exec("inet", &["nft", rules])?;
                outage::is_reported(&self.trio.members[other], || self.site_works())?;
                self.trio
                    .lab
                    .exec("inet", &["nft", "delete table bridge outage"])?;
            }
            _ => bail!("{event:?} is no event"),
        }
        self.wait_for_all()?;
        self.carries_traffic().context("after the return")
    }

    /// Moves the calendar past the end of the gateway's certificate, and waits for the next one.
    /// `disturb` runs as soon as the renewal is due.
    pub(super) fn age(&mut self, disturb: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let before = self.ctl(0, "certificates --json")?;
        self.calendar.set(830)?;
        disturb(self)?;
        until(secs(30), "the certificate is renewed", || {
            Ok(self.ctl(0, "certificates --json")? != before)
        })?;
        self.connect_laptop()
    }

    /// Destroys a member, and has a new host join under its name.
    pub(super) fn replace(&mut self, lost: usize, other: usize) -> Result<()> {
        self.destroy(lost)?;
        self.goes_on_without(lost, other)?;
        self.ctl(other, &format!("member remove {}", name(lost)))?;
        for verb in ["revoke", "issue"] {
            self.trio.pki(&[verb, "--name", &name(lost)])?;
        }
        self.join(lost, other)
    }

    fn goes_on_without(&mut self, gone: usize, other: usize) -> Result<()> {
        until(secs(30), "the others have all gateways", || {
            let gateways: Vec<serde_json::Value> =
                serde_json::from_str(&self.ctl(other, "gateways --json")?)?;
            Ok(gateways.iter().all(|gateway| {
                gateway["member"]
                    .as_str()
                    .is_some_and(|owner| owner != name(gone))
            }))
        })?;
        self.carries_traffic()
    }

    /// Kills a member, and removes all that it has left on its disk and in its kernel.
    fn destroy(&mut self, n: usize) -> Result<()> {
        let member = &mut self.trio.members[n];
        member.kill9()?;
        // A host that is gone forwards nothing, and this one is about to lose its filters.
        self.set_forwarding(n, false)?;
        let member = &self.trio.members[n];
        until(secs(10), "its kernel is clean", || {
            member.offline(&["cleanup"]).map(|_| true)
        })?;
        Ok(fs::remove_dir_all(member.dir().join("state"))?)
    }

    fn set_forwarding(&self, n: usize, is_on: bool) -> Result<()> {
        let settings = ["ipv4.ip_forward", "ipv6.conf.all.forwarding"]
            .map(|name| format!("net.{name}={}", u8::from(is_on)));
        self.trio.lab.sysctl(
            &evergate_cluster_tests::cluster::host(n),
            &[&settings[0], &settings[1]],
        )
    }

    fn join(&mut self, n: usize, through: usize) -> Result<()> {
        self.trio.is_to_join(n, through)?;
        let token = self.ctl(
            through,
            &format!("member add {} 10.77.0.{}:4510", name(n), 11 + n),
        )?;
        self.trio.give_token(n, &token)?;
        self.spawn(n)?;
        until(secs(60), "the new member votes", || {
            Ok(self.trio.member(through, &name(n))?["voter"] == true)
        })?;
        self.set_forwarding(n, true)
    }

    fn rotate_keys(&self) -> Result<()> {
        let file = |n: usize| self.trio.members[n].dir().join("cluster.key");
        run(&[
            &binary()?,
            "keygen",
            "--rotate",
            &file(0).display().to_string(),
        ])?;
        for n in self.script.serving().skip(1) {
            fs::copy(file(0), file(n))?;
        }
        self.ctl(0, "wait --for rotated")?;
        let keys = fs::read_to_string(file(0))?;
        for n in self.script.serving() {
            fs::write(file(n), keys.lines().next().unwrap_or_default())?;
        }
        Ok(())
    }

    fn restore(&mut self) -> Result<()> {
        let backup = self.trio.lab.dir().join("backup").display().to_string();
        self.ctl(0, &format!("backup {backup}"))?;
        self.script.voters().try_for_each(|n| self.destroy(n))?;
        self.trio.members[0].offline(&["restore", "--the-others-are-gone", &backup])?;
        fs::remove_file(backup)?;
        self.spawn(0)?;
        self.ctl(0, "wait")?;
        self.set_forwarding(0, true)?;
        self.script
            .voters()
            .skip(1)
            .try_for_each(|n| self.join(n, 0))?;
        self.wait_for_all()?;
        self.connect_site()?;
        self.connect_laptop()
    }
}
