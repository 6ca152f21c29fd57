//! Runs the operator's program that draws a gateway's traffic to this host, for a member and for
//! the Kubernetes controller.
//!
//! The program's last argument is `announce`, `check` or `withdraw`. Each gateway has a task that
//! runs one program at a time, so a program that hangs delays no other gateway. No tunnel and no
//! lease waits for these tasks.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod log_events;
mod record;
#[cfg(test)]
mod tests;

use evergate_catalog::log;
use evergate_confinement::{HOOK_PATH, HookLauncher};
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::{Stream, StreamExt};
use record::Record;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap, future::pending, iter, path::PathBuf, pin::pin, sync::Arc,
    time::Duration,
};
use tokio::{
    process::Command,
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

evergate_catalog::limits! {
    /// Timeout after which a route hook and its process group are killed. The hook is then run
    /// again.
    const DEADLINE: Duration = Duration::from_secs(20);
    /// Longest pause before a route hook that has failed is run again. Clouds limit the rate of
    /// calls.
    const LAST_RETRY: Duration = Duration::from_secs(5);
    /// Time for which a route hook's `withdraw` is retried. The successor has replaced the
    /// announcement by then, or the program is gone.
    const WITHDRAWING: Duration = Duration::from_secs(600);
    /// Time that a route hook's `withdraw` may still take once the gateway is served here again.
    /// Its `announce` waits meanwhile.
    const LAST_WITHDRAWAL: Duration = Duration::from_secs(2);
    /// Time that shutdown waits for route hooks. The next process runs the withdrawals that are
    /// left.
    const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
    /// Interval of a route hook's `check`. Clouds know no epoch, so a former owner's late call wins
    /// for this long.
    pub const CHECK_INTERVAL: Duration = Duration::from_secs(10);
}

/// The first pause after a failure, which is then doubled.
const FIRST_RETRY: Duration = Duration::from_millis(50);

/// A gateway that is served here, and its hook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The gateway's name.
    pub gateway: String,
    /// The epoch in which the gateway is served.
    pub epoch: u32,
    /// The outer addresses, with their prefix lengths.
    pub outer: Vec<String>,
    /// The inner addresses, with their prefix lengths.
    pub inner: Vec<String>,
    /// The program's path, and the arguments that precede the verb.
    pub command: Vec<String>,
}

/// The way in which a process runs its route hooks.
#[derive(Debug)]
pub struct Settings {
    /// Starts the programs.
    pub launcher: HookLauncher,
    /// The member's name, which the programs get in place of this process's environment. With
    /// `None` they inherit the environment.
    pub member: Option<String>,
    /// The interval of `check`, or `None` for programs that do not know the verb.
    pub check: Option<Duration>,
}

/// The route hooks of a process.
pub struct RouteHooks {
    settings: Settings,
    record: Arc<Record>,
    /// The last failure of each hook that is failing, by gateway.
    failures: Mutex<BTreeMap<String, String>>,
}

/// The announcement that a gateway should have.
type Wanted = watch::Receiver<Option<Announcement>>;

impl RouteHooks {
    /// Reads from `file` what an earlier process has announced. No other process may use the file.
    pub fn new(file: PathBuf, settings: Settings) -> Arc<Self> {
        Arc::new(Self {
            settings,
            record: Arc::new(Record::open(file)),
            failures: Mutex::new(BTreeMap::new()),
        })
    }

    /// Describes the last failure of each hook that is failing, by gateway.
    pub fn failures(&self) -> BTreeMap<String, String> {
        self.failures.lock().clone()
    }

    /// Keeps exactly the gateways of the stream's latest item announced. When the stream ends, all
    /// are withdrawn. Dropping the future kills the programs, and withdraws nothing.
    pub async fn run(self: Arc<Self>, served: impl Stream<Item = Vec<Announcement>>) {
        let mut served = pin!(served);
        let mut gateways: BTreeMap<String, watch::Sender<Option<Announcement>>> = BTreeMap::new();
        let mut tasks = JoinSet::new();
        let mut has_ended = false;
        while !has_ended {
            let next = served.next().await;
            has_ended = next.is_none();
            let now = next.unwrap_or_default();
            let of = |name: &str| now.iter().find(|a| a.gateway == name).cloned();
            for Announcement { gateway, .. } in now.iter().chain(&self.record.all()) {
                gateways.entry(gateway.clone()).or_insert_with(|| {
                    let (sender, wanted) = watch::channel(of(gateway));
                    Task::essential("route-hook")
                        .spawn_in(&mut tasks, Arc::clone(&self).keep(gateway.clone(), wanted));
                    sender
                });
            }
            for (gateway, sender) in &gateways {
                let wanted = of(gateway);
                sender.send_if_modified(|known| std::mem::replace(known, wanted) != *known);
            }
        }
        drop(gateways);
        let _ = timeout(SHUTDOWN_TIMEOUT, tasks.join_all()).await;
    }

    /// Follows one gateway, until its sender is gone and nothing is left to withdraw.
    async fn keep(self: Arc<Self>, gateway: String, mut wanted: Wanted) {
        loop {
            let now = wanted.borrow_and_update().clone();
            let attempted = self.record.get(&gateway);
            if let Some(owed) = attempted.filter(|known| Some(known) != now.as_ref()) {
                let mut returned = wanted.clone();
                let overdue = async {
                    if returned.wait_for(Option::is_some).await.is_err() {
                        pending::<()>().await;
                    }
                    sleep(LAST_WITHDRAWAL).await;
                };
                tokio::select! {
                    () = self.withdraw(&owed, &mut wanted) => {}
                    () = overdue => {}
                }
                self.failures.lock().remove(&gateway);
                self.record.set(&gateway, None).await;
                continue;
            }
            // A change kills the running program, whose call could undo the successor's.
            tokio::select! {
                biased;
                changed = wanted.changed() => if changed.is_err() { return },
                () = self.hold(now.as_ref()) => {}
            }
        }
    }

    /// Announces a gateway, and again whenever the check fails. Never returns.
    async fn hold(&self, announcement: Option<&Announcement>) {
        let Some(announcement) = announcement else {
            return pending().await;
        };
        let Announcement { gateway, epoch, .. } = announcement;
        self.record.set(gateway, Some(announcement.clone())).await;
        self.announce(announcement).await;
        self.failures.lock().remove(gateway);
        let Some(interval) = self.settings.check else {
            return pending().await;
        };
        let mut was_undone = false;
        loop {
            sleep(interval).await;
            let Err(why) = self.execute("check", announcement).await else {
                self.failures.lock().remove(gateway);
                was_undone = false;
                continue;
            };
            if was_undone {
                self.fail(announcement, why);
            } else {
                log!(RouteHookUndone, gateway, epoch, "{why}; announcing again");
            }
            was_undone = true;
            self.announce(announcement).await;
        }
    }

    async fn announce(&self, announcement: &Announcement) {
        for pause in pauses() {
            match self.execute("announce", announcement).await {
                Ok(()) => return,
                Err(why) => self.fail(announcement, why),
            }
            sleep(pause).await;
        }
    }

    /// Withdraws a gateway. Retries end when the gateway is back: they must neither delay nor undo
    /// its new announcement.
    async fn withdraw(&self, announcement: &Announcement, wanted: &mut Wanted) {
        let end = Instant::now() + WITHDRAWING;
        for pause in pauses() {
            match self.execute("withdraw", announcement).await {
                Ok(()) => return,
                Err(why) => self.fail(announcement, why),
            }
            if wanted.borrow().is_some() || Instant::now() >= end {
                return;
            }
            tokio::select! {
                Ok(()) = wanted.changed() => {}
                () = sleep(pause) => {}
            }
        }
    }

    fn fail(&self, announcement: &Announcement, why: String) {
        let Announcement { gateway, epoch, .. } = announcement;
        if !self.failures.lock().contains_key(gateway) {
            log!(RouteHookFailed, gateway, epoch, "{why}");
        }
        self.failures.lock().insert(gateway.clone(), why);
    }

    /// Runs the program once. The error describes the call, its end and its output.
    async fn execute(&self, verb: &str, about: &Announcement) -> Result<(), String> {
        let Announcement { gateway, epoch, .. } = about;
        let program = about.command.first().map_or("", String::as_str);
        let mut command = Command::new(program);
        if let Some(member) = &self.settings.member {
            command.env_clear();
            command.envs([("PATH", HOOK_PATH), ("EVERGATE_MEMBER", member.as_str())]);
        }
        command
            .args(about.command.iter().skip(1))
            .arg(verb)
            .env("EVERGATE_GATEWAY", gateway)
            .env("EVERGATE_EPOCH", epoch.to_string())
            .env("EVERGATE_OUTER", about.outer.join(" "))
            .env("EVERGATE_INNER", about.inner.join(" "));
        let ended = self.settings.launcher.run(command, DEADLINE).await;
        let call = format!("{program} {verb} for gateway {gateway}");
        let said = match ended.output.is_empty() {
            true => String::new(),
            false => format!(": {}", ended.output.join("; ")),
        };
        if let Err(e) = ended.outcome {
            return Err(format!("{call} failed ({e}){said}"));
        }
        if verb != "check" {
            log!(RouteHook, gateway, epoch, "ran {call}{said}");
        }
        Ok(())
    }
}

/// The pauses between attempts, without end.
fn pauses() -> impl Iterator<Item = Duration> {
    iter::successors(Some(FIRST_RETRY), |pause| Some(LAST_RETRY.min(*pause * 2)))
}
