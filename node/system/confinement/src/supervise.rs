//! Runs a hook to its end, with a deadline and bounded output.

use crate::HookLauncher;
use evergate_tasks::Task;
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use std::{io, process::Stdio, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::{Child, Command},
    task::JoinSet,
    time::timeout,
};

/// The search path for hooks that inherit no environment.
pub const HOOK_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

evergate_catalog::limits! {
    /// Bytes logged of each of the stdout and stderr of a hook. The output is read by people.
    const MAX_OUTPUT: usize = 4096;
}

/// Time to keep reading output after a program exits, since its children may hold the pipes open.
const OUTPUT_GRACE: Duration = Duration::from_millis(200);

/// The end of one run of a hook.
#[derive(Debug)]
pub struct HookRun {
    /// An error if the program could not be started, was killed, or exited with a status but 0.
    pub outcome: io::Result<()>,
    /// The first lines of stdout and stderr that are not blank, with control characters escaped.
    pub output: Vec<String>,
}

/// A program that leads a process group. Dropping it kills the group, unless the program has ended.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0.id().and_then(|id| i32::try_from(id).ok()) {
            // The program may have just exited.
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
    }
}

impl HookLauncher {
    /// Runs a hook. Its process group is killed after `longest`, or when the future is dropped.
    pub async fn run(&self, mut command: Command, longest: Duration) -> HookRun {
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true);
        let mut output = Vec::new();
        let mut group = match self.spawn(command).await {
            Ok(child) => ProcessGroup(child),
            Err(error) => {
                let outcome = Err(error);
                return HookRun { outcome, output };
            }
        };
        let mut readers = JoinSet::new();
        Task::contained("hook-output").spawn_in(&mut readers, beginning(group.0.stdout.take()));
        Task::contained("hook-output").spawn_in(&mut readers, beginning(group.0.stderr.take()));
        let outcome = match timeout(longest, group.0.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(io::Error::other(status.to_string())),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(io::Error::other(format!(
                "killed after {} s",
                longest.as_secs()
            ))),
        };
        drop(group);
        while let Ok(Some(Ok(text))) = timeout(OUTPUT_GRACE, readers.join_next()).await {
            let lines = text.lines().filter(|line| !line.trim().is_empty());
            output.extend(lines.map(|line| line.escape_debug().to_string()));
        }
        HookRun { outcome, output }
    }
}

/// Returns the start of an output stream. The rest is drained so that the writer never blocks.
async fn beginning(output: Option<impl AsyncRead + Unpin>) -> String {
    let mut begin = Vec::new();
    if let Some(output) = output {
        let mut output = output.take(MAX_OUTPUT as u64);
        let _ = output.read_to_end(&mut begin).await;
        let mut rest = output.into_inner();
        let _ = tokio::io::copy(&mut rest, &mut tokio::io::sink()).await;
    }
    String::from_utf8_lossy(&begin).into_owned()
}
