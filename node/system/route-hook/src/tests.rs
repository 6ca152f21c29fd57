use super::*;
use evergate_confinement::Launcher;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use std::fs;
use tempfile::TempDir;
use tokio::task::JoinHandle;

/// Logs its calls. A file `fail-VERB`, `slow-VERB` or `hang-GATEWAY` makes it misbehave.
const SCRIPT: &str = r#"cd "$0"
[ $1 = check ] || echo "$1 $EVERGATE_GATEWAY $EVERGATE_EPOCH" >>log
[ ! -e hang-$EVERGATE_GATEWAY ] || [ $1 = withdraw ] || { sleep 60 & echo $! >pid; wait; }
[ ! -e slow-$1 ] || sleep 60
[ ! -e fail-$1 ] || { echo "$EVERGATE_MEMBER may not have $EVERGATE_OUTER"; exit 3; }"#;

struct Host(TempDir);

type Running = (
    Arc<RouteHooks>,
    UnboundedSender<Vec<Announcement>>,
    JoinHandle<()>,
);

impl Host {
    fn with(files: &[&str]) -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        for name in files {
            fs::write(host.path(name), "").unwrap();
        }
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn gateway(&self, name: &str, epoch: u32) -> Announcement {
        let command = ["/bin/sh", "-c", SCRIPT, self.0.path().to_str().unwrap()];
        Announcement {
            gateway: name.to_owned(),
            epoch,
            outer: vec!["192.0.2.2/32".to_owned()],
            inner: Vec::new(),
            command: command.map(str::to_owned).into(),
        }
    }

    fn start(&self, served: Vec<Announcement>) -> Running {
        let settings = Settings {
            launcher: HookLauncher::Trusted(Launcher::start(|| ()).unwrap()),
            member: Some("m1".to_owned()),
            check: Some(Duration::from_millis(20)),
        };
        let hooks = RouteHooks::new(self.path("announced"), settings);
        let (sender, stream) = unbounded();
        sender.unbounded_send(served).unwrap();
        let task = tokio::spawn(Arc::clone(&hooks).run(stream));
        (hooks, sender, task)
    }

    async fn has_run(&self, call: &str, times: usize) {
        until(call, || self.read("log").matches(call).count() >= times).await;
    }
}

/// Waits for less than the deadline of a hook.
async fn until(what: &str, is_so: impl Fn() -> bool) {
    let end = Instant::now() + DEADLINE * 3 / 4;
    while !is_so() {
        assert!(Instant::now() < end, "{what}");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn the_next_process_withdraws_what_may_be_announced() {
    let host = Host::with(&["fail-announce"]);
    let (hooks, _served, task) = host.start(vec![host.gateway("a", 1)]);
    host.has_run("announce a 1", 2).await;
    let failure = hooks.failures().remove("a").unwrap();
    assert!(failure.ends_with("3): m1 may not have 192.0.2.2/32"));
    until("a record", || host.path("announced").exists()).await;
    task.abort();
    task.await.unwrap_err();

    fs::remove_file(host.path("fail-announce")).unwrap();
    let (hooks, served, task) = host.start(vec![host.gateway("a", 3)]);
    host.has_run("withdraw a 1\nannounce a 3\n", 1).await;
    drop(served);
    task.await.unwrap();
    assert!(host.read("log").ends_with("announce a 3\nwithdraw a 3\n"));
    assert!(hooks.failures().is_empty());
    until("no record", || host.read("announced") == "[]").await;
}

#[tokio::test]
async fn a_hook_that_hangs_delays_no_other_and_ends_with_its_epoch() {
    let host = Host::with(&["hang-a"]);
    let (_, served, _) = host.start(vec![host.gateway("a", 1), host.gateway("b", 1)]);
    host.has_run("announce b 1", 1).await;
    until("a child", || host.read("pid").ends_with('\n')).await;
    served.unbounded_send(vec![host.gateway("b", 1)]).unwrap();
    host.has_run("withdraw a 1", 1).await;
    let command = format!("/proc/{}/cmdline", host.read("pid").trim());
    let is_dead = || fs::read(&command).unwrap_or_default().is_empty();
    until("the child is killed", is_dead).await;
    assert_eq!(host.read("log").matches(" b ").count(), 1);
}

#[tokio::test]
async fn a_failed_check_is_followed_by_an_announcement() {
    let host = Host::with(&["fail-check"]);
    let (hooks, _served, _) = host.start(vec![host.gateway("a", 1)]);
    host.has_run("announce a 1", 3).await;
    assert!(hooks.failures()["a"].contains("check for gateway a failed"));
    fs::remove_file(host.path("fail-check")).unwrap();
    until("no failure", || hooks.failures().is_empty()).await;
}

#[tokio::test]
async fn a_withdrawal_is_retried_until_the_gateway_is_back() {
    let host = Host::with(&["fail-withdraw"]);
    let (hooks, served, _) = host.start(vec![host.gateway("a", 1)]);
    host.has_run("announce a 1", 1).await;
    served.unbounded_send(Vec::new()).unwrap();
    host.has_run("withdraw a 1", 2).await;
    served.unbounded_send(vec![host.gateway("a", 3)]).unwrap();
    host.has_run("announce a 3", 1).await;
    assert!(hooks.failures().is_empty());
}

#[tokio::test]
async fn a_withdrawal_that_hangs_is_killed_when_the_gateway_is_back() {
    let host = Host::with(&["slow-withdraw"]);
    let (_, served, _) = host.start(vec![host.gateway("a", 1)]);
    host.has_run("announce a 1", 1).await;
    served.unbounded_send(Vec::new()).unwrap();
    host.has_run("withdraw a 1", 1).await;
    served.unbounded_send(vec![host.gateway("a", 3)]).unwrap();
    let announced = timeout(DEADLINE / 2, host.has_run("announce a 3", 1));
    announced.await.unwrap();
}
