//! Runs the operator's program that announces and withdraws a gateway's routes.

use super::{Pace, current};
use crate::{
    files::{RunDirectory, write_private},
    member::Served,
};
use anyhow::{Context, ensure};
use evergate_catalog::log;
use evergate_proto::admin::ServedGateway;
use serde::{Deserialize, Serialize};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{process::Command, time::timeout};

/// The time after which the program is killed, to be run again.
const DEADLINE: Duration = Duration::from_secs(20);

/// A gateway as it is passed to the program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Announcement {
    gateway: String,
    epoch: u32,
    outer: Vec<String>,
    inner: Vec<String>,
}

impl From<&ServedGateway> for Announcement {
    fn from(served: &ServedGateway) -> Self {
        Self {
            gateway: served.name.clone(),
            epoch: served.epoch,
            outer: served.outer.clone(),
            inner: served.inner.clone(),
        }
    }
}

/// The program, and the announcements that it was run for.
pub(crate) struct Hook {
    program: PathBuf,
    /// The file with `attempted`, by which a restarted controller withdraws what has moved.
    file: PathBuf,
    /// Announcements that may have taken effect, even if the program failed.
    attempted: Vec<Announcement>,
    /// The announcements for which the program succeeded.
    confirmed: Vec<Announcement>,
}

impl Hook {
    pub(crate) fn new(program: &Path, directory: &RunDirectory) -> Self {
        Self::with_file(program, directory.announced())
    }

    fn with_file(program: &Path, file: PathBuf) -> Self {
        let attempted = fs::read(&file).ok();
        let attempted = attempted.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            program: program.to_owned(),
            file,
            attempted: attempted.unwrap_or_default(),
            confirmed: Vec::new(),
        }
    }

    /// Runs for ever.
    pub(crate) async fn run(mut self, mut served: Served) {
        let (mut pace, mut failing) = (Pace::new(), false);
        // Until the member has been asked, an empty list is no reason to withdraw.
        let _ = timeout(Duration::from_secs(1), served.changed()).await;
        loop {
            let outcome = self.reconcile(&current(&mut served)).await;
            if let (Err(error), false) = (&outcome, failing) {
                log!(RouteHookFailed, "{error:#}; the hook will be run again");
            }
            failing = outcome.is_err();
            pace.wait(!failing, &mut served).await;
        }
    }

    /// Withdraws what is no longer served, then announces what is new.
    ///
    /// # Errors
    /// The first failure of the program. The other gateways are handled all the same.
    pub(crate) async fn reconcile(&mut self, served: &[ServedGateway]) -> anyhow::Result<()> {
        let wanted: Vec<Announcement> = served.iter().map(Announcement::from).collect();
        self.confirmed.retain(|known| wanted.contains(known));
        let mut outcome = Ok(());
        for known in self.attempted.clone() {
            if !wanted.contains(&known) {
                outcome = outcome.and(self.withdraw(&known).await);
            }
        }
        for new in wanted {
            // A withdrawal that is still owed would undo the announcement later.
            let owed = |known: &Announcement| known.gateway == new.gateway && *known != new;
            if !self.confirmed.contains(&new) && !self.attempted.iter().any(owed) {
                outcome = outcome.and(self.announce(new).await);
            }
        }
        outcome
    }

    async fn announce(&mut self, announcement: Announcement) -> anyhow::Result<()> {
        if !self.attempted.contains(&announcement) {
            self.attempted.push(announcement.clone());
            self.save()?;
        }
        self.execute("announce", &announcement).await?;
        self.confirmed.push(announcement);
        Ok(())
    }

    async fn withdraw(&mut self, announcement: &Announcement) -> anyhow::Result<()> {
        self.execute("withdraw", announcement).await?;
        self.attempted.retain(|known| known != announcement);
        self.save()
    }

    fn save(&self) -> anyhow::Result<()> {
        write_private(&self.file, &serde_json::to_vec(&self.attempted)?)
    }

    async fn execute(&self, verb: &str, about: &Announcement) -> anyhow::Result<()> {
        let Announcement { gateway, epoch, .. } = about;
        let mut command = Command::new(&self.program);
        command
            .arg(verb)
            .env("EVERGATE_GATEWAY", gateway)
            .env("EVERGATE_EPOCH", epoch.to_string())
            .env("EVERGATE_OUTER", about.outer.join(" "))
            .env("EVERGATE_INNER", about.inner.join(" "))
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let call = format!("{} {verb} for gateway {gateway}", self.program.display());
        let ended = timeout(DEADLINE, command.status()).await;
        let status = ended
            .with_context(|| format!("{call} takes over {} s", DEADLINE.as_secs()))?
            .with_context(|| format!("cannot run {call}"))?;
        ensure!(status.success(), "{call} failed with {status}");
        log!(RouteHook, gateway, epoch, "ran {call}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[tokio::test]
    async fn whatever_may_be_announced_is_withdrawn_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let script = "#!/bin/sh\ncd \"${0%/*}\"\n\
                      echo \"$1 $EVERGATE_GATEWAY $EVERGATE_EPOCH $EVERGATE_OUTER\" >>log\n\
                      ! [ -e \"refuse-$EVERGATE_GATEWAY\" ]\n";
        fs::write(path("hook"), script).unwrap();
        fs::set_permissions(path("hook"), fs::Permissions::from_mode(0o700)).unwrap();
        let start = || Hook::with_file(&path("hook"), path("announced"));
        let calls = || {
            let log = fs::read_to_string(path("log")).unwrap_or_default();
            fs::write(path("log"), "").unwrap();
            log.lines().collect::<Vec<_>>().join(", ")
        };
        let gateway = |name: &str, epoch| ServedGateway {
            name: name.to_owned(),
            epoch,
            outer: vec!["192.0.2.2/32".to_owned()],
            inner: Vec::new(),
        };

        let mut hook = start();
        fs::write(path("refuse-a"), "").unwrap();
        let both = [gateway("a", 1), gateway("b", 1)];
        hook.reconcile(&both).await.unwrap_err();
        assert_eq!(
            calls(),
            "announce a 1 192.0.2.2/32, announce b 1 192.0.2.2/32"
        );
        hook.reconcile(&both).await.unwrap_err();
        assert_eq!(calls(), "announce a 1 192.0.2.2/32");

        let mut hook = start();
        let later = [gateway("a", 3)];
        hook.reconcile(&later).await.unwrap_err();
        assert_eq!(
            calls(),
            "withdraw a 1 192.0.2.2/32, withdraw b 1 192.0.2.2/32"
        );
        fs::remove_file(path("refuse-a")).unwrap();
        hook.reconcile(&later).await.unwrap();
        assert_eq!(
            calls(),
            "withdraw a 1 192.0.2.2/32, announce a 3 192.0.2.2/32"
        );
        hook.reconcile(&later).await.unwrap();
        assert_eq!(calls(), "");
    }
}
