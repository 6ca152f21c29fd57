//! `--console`: the cluster keeps running, and the web console's button kills the active member.
//!
//! Whoever is signed in can remove members and tunnels. Once the console is served, a failure of
//! the cluster is therefore reported, and does not end the demo.

use super::{Active, Stage};
use crate::{Args, isolate, load, peer::Peer, topology::Topology, traffic::Traffic};
use anyhow::{Context, Result, anyhow, ensure};
use evergate_console::{DemoAction, Options};
use futures::FutureExt;
use std::{
    fs::{self, File},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::{Instant, MissedTickBehavior, interval, sleep_until, timeout_at},
};

/// How long a killed member stays dead, so that the console shows it as dead.
const DEAD: Duration = Duration::from_secs(10);
/// Interval at which records of traffic are dropped, and logs and processes are checked.
const TIDYING: Duration = Duration::from_secs(2);
/// Size in bytes above which a log is emptied.
const LONGEST_LOG: u64 = 4 << 20;
/// Traffic that has been silent for this long before a kill cannot measure a gap.
const SILENT: Duration = Duration::from_secs(1);
/// The answer to a click that comes too early.
const NOT_WHOLE: &str = "Nothing was killed: the last member that was killed has not rejoined yet.";

/// A click on the button, which waits for its answer.
type Click = oneshot::Sender<String>;

/// Runs the cluster, with all files in `root`, and serves the console until the process is ended.
/// Prints a sign-in link at first and whenever `enter` is notified.
pub(crate) async fn run(args: &Args, root: &Path, enter: &Notify) -> Result<()> {
    let listener = isolate::listener()?;
    let address = listener.local_addr()?;
    let mut topology = Topology::new(args.members, args.peers);
    topology.console = true;
    let mut stage = Stage::set(args, &topology, root)?;
    let started = stage.start_for_console(&topology, address).await;
    let sockets = started.inspect_err(|_| stage.show_logs())?;
    let (button, clicks) = mpsc::channel(1);
    let options = Options {
        sockets,
        tls: None,
        demo: Some(action(button)),
    };
    tokio::select! {
        served = evergate_console::serve(listener, options) => served.context("the console failed"),
        () = stage.attend(clicks, enter, address, root) => Ok(()),
    }
}

fn action(button: mpsc::Sender<Click>) -> DemoAction {
    Arc::new(move || {
        let (click, answer) = oneshot::channel();
        // A click that finds another waiting is dropped.
        let _ = button.try_send(click);
        async move { answer.await.unwrap_or_else(|_| NOT_WHOLE.to_owned()) }.boxed()
    })
}

impl Stage {
    /// Starts processes and traffic, and prints the first link. Returns the members' sockets for
    /// the console, with the active member's last: the first kill then leaves the console
    /// connected.
    async fn start_for_console(
        &mut self,
        topology: &Topology,
        address: SocketAddr,
    ) -> Result<Vec<PathBuf>> {
        let mut sockets = Vec::new();
        for member in &mut self.members {
            sockets.push(member.offer_console());
        }
        self.establish(topology).await?;
        load::start(&self.pairs(topology))?;
        let active = self.wait_for_active().await?;
        sockets.rotate_left(active.index + 1);
        self.print_link(address).await?;
        self.progress
            .event("a link signs in once; Enter prints another, and Ctrl-C ends the demo");
        Ok(sockets)
    }

    /// Answers clicks and presses of Enter, for ever.
    async fn attend(
        &mut self,
        mut clicks: mpsc::Receiver<Click>,
        enter: &Notify,
        address: SocketAddr,
        root: &Path,
    ) {
        let mut tidying = interval(TIDYING);
        tidying.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let result = tokio::select! {
                Some(click) = clicks.recv() => tokio::select! {
                    result = self.answer(click) => result,
                    () = refuse(&mut clicks) => return,
                },
                () = enter.notified() => self.print_link(address).await,
                _ = tidying.tick() => self.tidy(root),
            };
            if let Err(error) = result {
                self.progress.event(&format!("{error:#}"));
            }
        }
    }

    async fn print_link(&mut self, address: SocketAddr) -> Result<()> {
        let mut code = Err(anyhow!("no member runs"));
        for member in &self.members {
            code = member.sign_in_code().await;
            if code.is_ok() {
                break;
            }
        }
        let code = code.context("cannot create a sign-in code")?;
        isolate::print(&format!("Console: http://{address}/sign-in?code={code}"))
    }

    /// Kills the active member if the cluster is whole, and starts that member again later.
    async fn answer(&mut self, click: Click) -> Result<()> {
        let active = match self.active_of_whole_cluster().await {
            Ok(active) => active,
            Err(error) => {
                let _ = click.send(format!("Nothing was killed: {error}."));
                return Ok(());
            }
        };
        let name = self.members[active.index].name().to_owned();
        let flowing = self.traffic.as_ref().filter(|t| t.silence() < SILENT);
        let at = flowing.map(Traffic::now);
        self.members[active.index].kill()?;
        self.kills.0 += 1;
        let seconds = DEAD.as_secs();
        let _ = click.send(format!(
            "{name} was killed with SIGKILL, and is started again in {seconds} seconds."
        ));
        let end = Instant::now() + DEAD;
        let outcome = match timeout_at(end, self.watch_takeover(at)).await {
            Ok(outcome) => outcome.unwrap_or_else(|error| format!("{error:#}")),
            Err(_) => format!("no traffic for {seconds} seconds"),
        };
        let text = format!(
            "kill {}: {name} killed with SIGKILL; {outcome}",
            self.kills.0
        );
        self.progress.event(&text);
        sleep_until(end).await;
        self.members[active.index].start()?;
        self.wait_for_member(active.index).await?;
        self.progress.event(&format!("{name} is a member again"));
        Ok(())
    }

    async fn active_of_whole_cluster(&mut self) -> Result<Active> {
        for member in &self.members {
            ensure!(member.serves().await, "{} does not answer", member.name());
        }
        self.ask().await.context("no member is active")
    }

    /// Waits for a successor and describes the takeover. `at` is the time of the kill, if there was
    /// traffic in every tunnel.
    async fn watch_takeover(&mut self, at: Option<u64>) -> Result<String> {
        let gap = match at {
            Some(at) => {
                self.wait_for_traffic_again(at).await?;
                format!("a gap of {} ms", self.gap(at)?.as_millis())
            }
            None => "no gap was measured, because a tunnel was down".to_owned(),
        };
        let Active { index, epoch } = self.wait_for_active().await?;
        let successor = self.members[index].name();
        Ok(format!("{successor} took over, epoch {epoch}: {gap}"))
    }

    /// Keeps memory and files from growing.
    ///
    /// # Errors
    /// Once for each process that has exited.
    fn tidy(&mut self, root: &Path) -> Result<()> {
        if let Some(traffic) = &self.traffic {
            traffic.forget();
        }
        empty_long_logs(root);
        for member in &mut self.members {
            member.check()?;
        }
        self.peers.iter_mut().try_for_each(Peer::check)
    }
}

/// Refuses every click, until the button is gone.
async fn refuse(clicks: &mut mpsc::Receiver<Click>) {
    while let Some(click) = clicks.recv().await {
        let _ = click.send(NOT_WHOLE.to_owned());
    }
}

/// Empties the long logs in the directories of the processes, which append to them.
fn empty_long_logs(root: &Path) {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    for file in entries(root.to_owned()).flat_map(|dir| entries(dir.path())) {
        let is_log = file.path().extension().is_some_and(|end| end == "log");
        if is_log && file.metadata().is_ok_and(|m| m.len() > LONGEST_LOG) {
            let _ = File::create(file.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_logs_are_emptied() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("m1");
        fs::create_dir(&dir).unwrap();
        let long = LONGEST_LOG + 1;
        let files = [("a.log", long, 0), ("b.log", 9, 9), ("charon", long, long)];
        for (name, before, _) in files {
            File::create(dir.join(name))
                .unwrap()
                .set_len(before)
                .unwrap();
        }
        empty_long_logs(root.path());
        for (name, _, after) in files {
            assert_eq!(fs::metadata(dir.join(name)).unwrap().len(), after, "{name}");
        }
    }
}
