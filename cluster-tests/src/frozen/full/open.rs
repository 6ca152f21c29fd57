//! Members of this build with a copy of a full state.

use super::logins::{Logins, Origin};
use super::stage::{Stage, copy};
use super::{LISTINGS, LOGINS, OPENED, Shape, listings};
use crate::frozen::{BACKUP, STATE, text};
use crate::member::{Member, binary};
use crate::process::run;
use crate::sa::Spis;
use crate::{Result, cluster};
use std::fs;
use std::path::{Path, PathBuf};

/// The members of a full state, which are stopped at first.
pub struct Frozen {
    stage: Stage,
    logins: Logins,
    directory: PathBuf,
    origin: Origin,
}

impl Frozen {
    /// Gives each member a copy of its files and of its state, from what [`make`](super::make) has
    /// written to `directory`.
    pub fn unpack(shape: Shape, directory: &Path) -> Result<Self> {
        let mut stage = Stage::new(shape, &binary()?, OPENED)?;
        for n in 0..shape.members() {
            stage.add_member(&directory.join(format!("m{}", n + 1)))?;
            let own = stage.members[n].dir();
            run(&["tar", "-C", text(own)?, "-xzf", text(&own.join(STATE))?])?;
        }
        copy(&directory.join(LOGINS), &stage.logins())?;
        Ok(Self {
            logins: Logins::read(&stage)?,
            stage,
            directory: directory.to_owned(),
            origin: Origin::State,
        })
    }

    /// Member number `n`, from 0.
    pub fn member(&mut self, n: usize) -> &mut Member {
        &mut self.stage.members[n]
    }

    /// The SAs that were up when the state was frozen.
    #[must_use]
    pub fn sas(&self) -> Spis {
        self.logins.sas()
    }

    /// Starts member `n`, without waiting for it.
    pub fn spawn(&mut self, n: usize) -> Result<()> {
        self.stage.spawn(n)
    }

    /// Starts member `n`, and waits until it is in a healthy cluster with so many voters.
    pub fn start(&mut self, n: usize, voters: usize) -> Result<()> {
        self.stage.asked = n;
        self.stage.spawn(n)?;
        self.stage.wait(voters)
    }

    /// Replaces the state of the first member, which is stopped, by that of the backup.
    pub fn restore(&mut self) -> Result<()> {
        let backup = self.directory.join(BACKUP);
        let member = &self.stage.members[0];
        fs::remove_dir_all(member.dir().join("state"))?;
        self.origin = Origin::Backup;
        let line = ["restore", "--the-others-are-gone", text(&backup)?];
        member.offline(&line).map(drop)
    }

    /// Checks that member `n` lists all that the release has listed. Logins change the lists.
    pub fn lists_the_same(&mut self, n: usize) -> Result<()> {
        self.stage.asked = n;
        listings::compare(&self.stage, &self.directory.join(LISTINGS), self.origin)
    }

    /// Checks that the gateway admits all valid credentials, and refuses the others. This uses up
    /// invitations and one-time codes.
    pub fn admits_the_same(&mut self) -> Result<()> {
        if self.stage.shape == Shape::Three {
            self.stage.asked = cluster::active(&mut self.stage.members, "g1")?;
        }
        self.logins.try_all(&self.stage, self.origin)
    }

    /// Notes that the drill has passed.
    pub fn finish(mut self) {
        self.stage.members.clear();
        self.stage.lab.passed();
    }
}
