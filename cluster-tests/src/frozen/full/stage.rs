//! The hosts of a full state, and one program that goes by a shifted calendar.

use super::{LOGINS, Shape};
use crate::calendar::Calendar;
use crate::cluster::{host, wire};
use crate::console::Client;
use crate::frozen::{CONFIG, text};
use crate::lab::Lab;
use crate::member::{Member, WITH_CONSOLE, WITH_PORTAL};
use crate::process::{Process, run};
use crate::strongswan::{Esp, StrongSwan};
use crate::{Result, patience, portal};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The host of strongSwan, which plays all sites and people.
pub(super) const PEER: &str = "peer1";

/// Fields are in drop order.
pub(super) struct Stage {
    pub(super) members: Vec<Member>,
    /// The member that gets the commands.
    pub(super) asked: usize,
    /// Whether the program has the portal and the console.
    pub(super) has_portal: bool,
    /// The working directory of all commands, so that no path of this machine gets into a state.
    pub(super) work: PathBuf,
    pub(super) calendar: Calendar,
    pub(super) shape: Shape,
    program: String,
    pub(super) lab: Lab,
}

impl Stage {
    /// Sets up the hosts, with no member yet. `day` counts from 1970.
    pub(super) fn new(shape: Shape, program: &str, day: u64) -> Result<Self> {
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let sites = [10, 11, 12, 20, 21, 22].map(|n| format!("addr add 10.10.1.{n} dev lo"));
        lab.ip_batch(PEER, &sites.each_ref().map(String::as_str))?;
        if shape != Shape::Standalone {
            wire(&mut lab, shape.members())?;
        }
        let calendar = Calendar::new(&lab)?;
        calendar.set_day(day)?;
        let work = lab.dir_of("work")?;
        let variables = calendar.environment();
        let variables = variables.map(|(name, value)| format!("{name}='{value}'"));
        let script = include_str!("evergate.sh")
            .replace("{work}", text(&work)?)
            .replace("{variables}", &variables.join(" "))
            .replace("{program}", program);
        let wrapper = lab.dir().join("evergate");
        fs::write(&wrapper, script)?;
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o700))?;
        Ok(Self {
            members: Vec::new(),
            asked: 0,
            has_portal: run(&[program, "portal", "--help"]).is_ok(),
            work,
            calendar,
            shape,
            program: text(&wrapper)?.to_owned(),
            lab,
        })
    }

    /// Adds the next member, with a copy of the files in `directory`.
    pub(super) fn add_member(&mut self, directory: &Path) -> Result<()> {
        let config = fs::read_to_string(directory.join(CONFIG))?;
        let files = self.lab.dir_of(&format!("{}-member", self.next_host()))?;
        copy(directory, &files)?;
        let mut member = Member::with_config(&self.lab, &self.next_host(), &config)?;
        member.install(&self.program);
        self.members.push(member);
        Ok(())
    }

    fn next_host(&self) -> String {
        self.host(self.members.len())
    }

    pub(super) fn host(&self, n: usize) -> String {
        match self.shape {
            Shape::Standalone => "gw".to_owned(),
            Shape::One | Shape::Three => host(n),
        }
    }

    /// The inner address of member `n`.
    pub(super) fn address(&self, n: usize) -> String {
        match self.shape {
            Shape::Standalone => "10.10.2.1".to_owned(),
            Shape::One | Shape::Three => format!("10.10.2.{}", 11 + n),
        }
    }

    pub(super) fn member(&self) -> &Member {
        &self.members[self.asked]
    }

    pub(super) fn spawn(&mut self, n: usize) -> Result<()> {
        let services = [WITH_PORTAL, WITH_CONSOLE];
        self.members[n].spawn(if self.has_portal { &services } else { &[] })
    }

    /// Waits until the cluster is healthy, with so many voters.
    pub(super) fn wait(&self, voters: usize) -> Result<()> {
        let seconds = 60 * patience();
        let line = format!("wait --timeout {seconds} --voters {voters}");
        self.ctl(&line).map(drop)
    }

    /// Runs `evergate ctl` with these words.
    pub(super) fn ctl(&self, line: &str) -> Result<String> {
        self.member().ctl(&Vec::from_iter(line.split_whitespace()))
    }

    /// Runs `evergate` with these words, on the host behind the gateway.
    pub(super) fn evergate(&self, line: &str) -> Result<String> {
        let words = [self.program.as_str()].into_iter();
        let command = Vec::from_iter(words.chain(line.split_whitespace()));
        self.lab.exec("host", &command)
    }

    /// The directory with the credentials, which commands know as [`LOGINS`].
    pub(super) fn logins(&self) -> PathBuf {
        self.work.join(LOGINS)
    }

    /// Starts strongSwan without connections.
    pub(super) fn start_peer(&self) -> Result<StrongSwan> {
        let environment = self.calendar.environment();
        StrongSwan::shipped_in(&self.lab, PEER, Esp::InUdp, "", "", &environment)
    }

    /// Gives strongSwan all credentials that there are now.
    pub(super) fn load(&self, peer: &StrongSwan) -> Result<()> {
        copy(&self.logins(), &self.lab.dir_of(PEER)?)?;
        peer.load_text("include conf.d/*.conf\n")
    }

    /// Starts the portal of the member that is asked, which must serve the gateway. Returns it with
    /// a client that has no cookies.
    pub(super) fn start_portal(&self) -> Result<(Process, Client)> {
        let process = portal::start(&self.lab, &self.host(self.asked), self.member())?;
        Ok((process, portal::client(&self.lab, "One-time code")?))
    }
}

/// Copies the contents of a directory. Git keeps no modes, and members refuse keys that others can
/// read.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    run(&["cp", "-rT", text(from)?, text(to)?])?;
    run(&["chmod", "-R", "go=", text(to)?]).map(drop)
}
