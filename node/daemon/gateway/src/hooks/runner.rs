//! Runs hook programs with bounded concurrency and a timeout. Jobs with the same subject run in
//! sequence.

use evergate_catalog::log;
use evergate_confinement::{HOOK_PATH, HookLauncher};
use evergate_limiter::RateLimit;
use evergate_tasks::Task;
use std::{
    hash::{BuildHasher, RandomState},
    sync::OnceLock,
    time::{Duration, Instant},
};
use tokio::{
    process::Command,
    sync::{mpsc, oneshot},
    time::timeout,
};

evergate_catalog::limits! {
    /// Concurrent `updown` programs. They share the machine with the member.
    const LANES: usize = 4;
    /// `updown` programs queued behind each running one. This bounds their memory; a takeover
    /// queues many.
    const QUEUE: usize = 4096;
    /// Timeout after which an `updown` program and its process group are killed. Other programs are
    /// waiting.
    const RUN_TIMEOUT: Duration = Duration::from_secs(30);
}
/// Maximum log lines per second about dropped jobs.
const LINES: u32 = 20;
evergate_catalog::limits! {
    /// Time that shutdown waits for `updown` programs. Shutdown must finish.
    const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
}

/// One invocation of a program.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) program: String,
    /// Jobs with the same subject run in order.
    pub(super) subject: String,
    pub(super) environment: Vec<(String, String)>,
}

enum LaneMessage {
    Run(Job),
    /// Signals that all earlier jobs have finished.
    Flush(oneshot::Sender<()>),
}

/// Runs programs. Its tasks start with the first job.
pub(super) struct HookRunner {
    launcher: HookLauncher,
    lanes: OnceLock<Vec<mpsc::Sender<LaneMessage>>>,
    hasher: RandomState,
    lines: RateLimit,
}

impl HookRunner {
    pub(super) fn new(launcher: HookLauncher) -> Self {
        Self {
            launcher,
            lanes: OnceLock::new(),
            hasher: RandomState::new(),
            lines: RateLimit::per_second(LINES),
        }
    }

    /// Queues a job without blocking. If the queue is full, the job is dropped and logged.
    pub(super) fn run(&self, job: Job) {
        let lanes = self.lanes.get_or_init(|| begin(&self.launcher));
        let hash = self.hasher.hash_one(&job.subject).to_le_bytes()[0];
        let lane = &lanes[usize::from(hash) % lanes.len()];
        if let Err(refused) = lane.try_send(LaneMessage::Run(job))
            && let LaneMessage::Run(job) = refused.into_inner()
            && let Some(suppressed) = self.lines.pass(Instant::now())
        {
            log!(
                UpdownDropped,
                suppressed,
                program = job.program,
                subject = job.subject,
                verb = verb(&job),
                "{} is not run for {}: {QUEUE} runs are already queued",
                job.program,
                job.subject
            );
        }
    }

    /// Waits, with a timeout, until all queued jobs have run.
    pub(super) async fn finish(&self) {
        let all = async {
            for lane in self.lanes.get().into_iter().flatten() {
                let (tell, told) = oneshot::channel();
                if lane.send(LaneMessage::Flush(tell)).await.is_ok() {
                    let _ = told.await;
                }
            }
        };
        if timeout(SHUTDOWN_TIMEOUT, all).await.is_err() {
            log!(UpdownUnfinished, "updown programs did not finish in time");
        }
    }
}

fn begin(launcher: &HookLauncher) -> Vec<mpsc::Sender<LaneMessage>> {
    let lane = |_| {
        let (sender, mut jobs) = mpsc::channel(QUEUE);
        let launcher = launcher.clone();
        Task::contained("updown-hook").spawn(async move {
            while let Some(job) = jobs.recv().await {
                match job {
                    LaneMessage::Run(job) => run(&launcher, job, RUN_TIMEOUT).await,
                    LaneMessage::Flush(tell) => drop(tell.send(())),
                }
            }
        });
        sender
    };
    (0..LANES).map(lane).collect()
}

fn verb(job: &Job) -> &str {
    let all = job.environment.iter();
    let mut verbs = all.filter(|(name, _)| name == "PLUTO_VERB");
    verbs.next().map_or("", |(_, value)| value)
}

/// Runs a program until it exits or is killed, and logs its output and any failure.
async fn run(launcher: &HookLauncher, job: Job, longest: Duration) {
    let program = job.program.as_str();
    let subject = job.subject.as_str();
    let verb = verb(&job);
    let failed = |why: &dyn std::fmt::Display| {
        log!(
            UpdownFailed,
            program,
            subject,
            verb,
            "{program} for {subject}, {verb}: {why}"
        );
    };
    let words = shlex::split(program).unwrap_or_default();
    let Some((path, arguments)) = words.split_first() else {
        return failed(&"the updown command names no program");
    };
    let mut command = Command::new(path);
    command
        .args(arguments)
        .env_clear()
        .env("PATH", HOOK_PATH)
        .envs(job.environment.iter().map(|(n, v)| (n, v)));
    let ended = launcher.run(command, longest).await;
    for line in ended.output {
        log!(UpdownOutput, program, subject, verb, "{program}: {line}");
    }
    if let Err(error) = ended.outcome {
        failed(&error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_confinement::Launcher;
    use std::{fs, path::Path};

    fn trusted() -> HookLauncher {
        HookLauncher::Trusted(Launcher::start(|| ()).unwrap())
    }

    /// Writes the script from a subprocess. Children of other tests inherit our open files until
    /// they exec, and a file that is open for writing cannot be executed.
    fn script(directory: &Path, text: &str) -> String {
        let path = directory.join("hook");
        let write = "printf '#!/bin/sh\\n%s\\n' \"$2\" > \"$1\" && chmod 755 \"$1\"";
        let written = std::process::Command::new("/bin/sh")
            .args(["-c", write, "sh"])
            .arg(&path)
            .arg(text)
            .status();
        assert!(written.unwrap().success());
        path.to_str().unwrap().to_owned()
    }

    fn job(program: &str, subject: &str, value: &str) -> Job {
        Job {
            program: program.to_owned(),
            subject: subject.to_owned(),
            environment: vec![("VALUE".into(), value.into())],
        }
    }

    #[tokio::test]
    async fn runs_about_one_subject_keep_their_order() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("out");
        let program = script(
            directory.path(),
            &format!("[ -z \"$HOME\" ] && echo \"$VALUE\" >> {}", file.display()),
        );
        let runner = HookRunner::new(trusted());
        for value in ["a", "b", "c; exit", "$(d)"] {
            runner.run(job(&program, "net", value));
        }
        // Each call has a timeout, which may be too short on a slow machine.
        for _ in 0..4 {
            runner.finish().await;
        }
        assert_eq!(fs::read_to_string(file).unwrap(), "a\nb\nc; exit\n$(d)\n");
    }

    #[tokio::test]
    async fn what_takes_too_long_is_killed_with_what_it_has_started() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("alive");
        let text = format!(
            "(while :; do echo >> {}; sleep 0.05; done) & sleep 60",
            file.display()
        );
        let program = script(directory.path(), &text);
        let begun = Instant::now();
        run(&trusted(), job(&program, "net", ""), Duration::from_secs(1)).await;
        assert!(begun.elapsed() < Duration::from_secs(30));
        // Signals need a moment to arrive.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let written = || fs::metadata(&file).map_or(0, |m| m.len());
        let before = written();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(written(), before);
    }

    #[tokio::test]
    async fn nobody_waits_for_output_and_a_missing_program_is_no_disaster() {
        let directory = tempfile::tempdir().unwrap();
        let program = script(
            directory.path(),
            "head -c 10000000 /dev/zero | tr '\\0' x; sleep 30 & exit 3",
        );
        let begun = Instant::now();
        run(
            &trusted(),
            job(&program, "net", ""),
            Duration::from_secs(60),
        )
        .await;
        assert!(begun.elapsed() < Duration::from_secs(30));
        run(
            &trusted(),
            job("/nonexistent", "net", ""),
            Duration::from_secs(1),
        )
        .await;
    }

    #[tokio::test]
    async fn so_many_wait_and_no_more() {
        let runner = HookRunner::new(trusted());
        // No job runs, because this test never awaits.
        for _ in 0..QUEUE + 100 {
            runner.run(job("/nonexistent", "net", ""));
        }
        let lanes = runner.lanes.get().unwrap();
        let full = lanes.iter().filter(|lane| lane.capacity() == 0).count();
        let idle = lanes.iter().filter(|lane| lane.capacity() == QUEUE);
        assert_eq!((full, idle.count()), (1, LANES - 1));
    }
}
