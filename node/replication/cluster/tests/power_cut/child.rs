//! Runs each step of a workload in a process of its own, which may panic or hang.

use crate::{
    progress::Progress,
    workloads::{self, Workload},
};
use std::{
    env,
    path::Path,
    process::{self, Command},
    thread,
    time::Duration,
};

const WORKLOAD: &str = "EVERGATE_TEST_WORKLOAD";
const JOB: &str = "EVERGATE_TEST_JOB";
const DISK: &str = "EVERGATE_TEST_DIR";

/// Far more than the longest job takes on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy)]
pub(crate) enum Job {
    Prepare,
    Run,
    Check(Progress),
}

/// Returns the standard error of the job, as an error if the job has failed.
pub(crate) fn run(workload: &Workload, job: Job, disk: &Path) -> Result<String, String> {
    run_with(
        Command::new(env::current_exe().unwrap()),
        workload,
        job,
        disk,
    )
}

/// Like [`run`], with a command whose last word is this program.
pub(crate) fn run_with(
    mut command: Command,
    workload: &Workload,
    job: Job,
    disk: &Path,
) -> Result<String, String> {
    let job = match job {
        Job::Prepare => "prepare".to_owned(),
        Job::Run => "run".to_owned(),
        Job::Check(progress) => progress.to_string(),
    };
    let output = command
        .args(["--exact", "child::job", "--ignored", "--nocapture"])
        .env(WORKLOAD, workload.name)
        .env(JOB, job)
        .env(DISK, disk)
        .output()
        .unwrap_or_else(|e| panic!("cannot run {:?}: {e}", command.get_program()));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}

#[test]
#[ignore = "is the child process of other tests"]
fn job() {
    let variable = |name| env::var(name).expect("a test has started it");
    thread::spawn(|| {
        thread::sleep(LIMIT);
        eprintln!("the job hangs");
        process::exit(1);
    });
    let workload = workloads::named(&variable(WORKLOAD));
    // Two levels, because the directories above a new store must become durable too.
    let dir = Path::new(&variable(DISK)).join("lib/evergate");
    match variable(JOB).as_str() {
        "prepare" => (workload.prepare)(&dir),
        "run" => (workload.run)(&dir),
        progress => (workload.check)(&dir, Progress::parse(progress).unwrap()),
    }
}
