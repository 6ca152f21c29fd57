//! A fencer that is its member's parent, and restarts the member. The fencer does what a container
//! expects of its first process: it passes signals on, and reaps orphans.

use crate::{FencerChannel, FencerError, error::cannot, run_as_child};
use evergate_catalog::log;
use evergate_tasks::Task;
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        signal::{SigSet, Signal, kill},
        signalfd::{SfdFlags, SignalFd},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};
use std::{
    os::fd::AsFd,
    process::Command,
    time::{Duration, Instant},
};

/// The exit code of a member that asks to be started again (`EX_TEMPFAIL`).
pub const TRY_AGAIN: u8 = 75;

/// A process that has lived this long is restarted at once.
const STEADY: Duration = Duration::from_secs(10);

/// The first and the longest pause before a member that keeps dying is started again.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The way in which a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exit {
    Code(i32),
    Killed(Signal),
}

/// Decides whether and when a member is started again.
#[derive(Default)]
struct Backoff {
    /// The pause after the next early death; `None` until the first process has ended.
    next: Option<Duration>,
}

impl Backoff {
    /// Returns the pause before the next start. There is no restart after a clean exit, nor if the
    /// very first process fails early, which is an error for the operator to see.
    fn after(&mut self, exit: Exit, lived: Duration) -> Option<Duration> {
        let pause = match (exit, self.next) {
            (Exit::Code(0), _) => return None,
            _ if lived >= STEADY => Duration::ZERO,
            (Exit::Code(code), None) if code != i32::from(TRY_AGAIN) => return None,
            (_, next) => next.unwrap_or_default(),
        };
        self.next = Some((pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE));
        Some(pause)
    }
}

/// Runs a member again and again until SIGTERM or SIGINT, and returns its last exit code. Each
/// process gets its channel as standard input, and must unblock its signals. No other thread may
/// run yet.
///
/// # Errors
/// If signals cannot be received, or a process cannot be started.
pub fn supervise(member: impl Fn() -> Command) -> Result<u8, FencerError> {
    let mut signals = Signals::block().map_err(cannot("receive signals"))?;
    let mut backoff = Backoff::default();
    loop {
        let started = Instant::now();
        let pid = start(member())?;
        let exit = signals.until_exit(pid);
        let exit = exit.map_err(cannot("wait for the member"))?;
        let pause = backoff.after(exit, started.elapsed());
        let Some(pause) = pause.filter(|_| !signals.is_stopping) else {
            return Ok(match exit {
                Exit::Code(code) => u8::try_from(code).unwrap_or(1),
                // As shells report it.
                Exit::Killed(signal) => 128 + signal as u8,
            });
        };
        let how = match exit {
            Exit::Code(code) => format!("exit code {code}"),
            Exit::Killed(signal) => signal.to_string(),
        };
        log!(
            Restarting,
            "the member has ended with {how}; restarting the member in {} ms",
            pause.as_millis()
        );
        signals.pause(pause).map_err(cannot("receive signals"))?;
        if signals.is_stopping {
            return Ok(0);
        }
    }
}

/// Starts a process, and a thread that is its fencer.
fn start(mut member: Command) -> Result<Pid, FencerError> {
    let (channel, other) = FencerChannel::pair().map_err(cannot("open a socket"))?;
    let watch = move || {
        if let Err(e) = run_as_child(channel) {
            log!(FencerFailed, "the fencer cannot watch its member: {e}");
        }
    };
    let watching = Task::essential("fencer").spawn_thread(watch);
    watching.map_err(cannot("start a thread"))?;
    let child = member.stdin(other).spawn();
    let child = child.map_err(cannot("start the member"))?;
    Ok(Pid::from_raw(child.id().cast_signed()))
}

struct Signals {
    file: SignalFd,
    /// Whether SIGTERM or SIGINT has come.
    is_stopping: bool,
}

impl Signals {
    fn block() -> nix::Result<Self> {
        use Signal::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
        let set = SigSet::from_iter([SIGCHLD, SIGHUP, SIGINT, SIGTERM]);
        set.thread_block()?;
        let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
        Ok(Self {
            file: SignalFd::with_flags(&set, flags)?,
            is_stopping: false,
        })
    }

    fn next(&mut self, limit: PollTimeout) -> nix::Result<Option<Signal>> {
        let mut file = [PollFd::new(self.file.as_fd(), PollFlags::POLLIN)];
        match poll(&mut file, limit) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(e) => return Err(e),
        }
        let info = self.file.read_signal()?;
        let signal = info.and_then(|info| Signal::try_from(info.ssi_signo.cast_signed()).ok());
        self.is_stopping |= matches!(signal, Some(Signal::SIGTERM | Signal::SIGINT));
        Ok(signal)
    }

    /// Passes signals on to the member until it ends. The member's process ID cannot be reused
    /// before it is reaped.
    fn until_exit(&mut self, member: Pid) -> nix::Result<Exit> {
        loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG))? {
                WaitStatus::Exited(pid, code) if pid == member => return Ok(Exit::Code(code)),
                WaitStatus::Signaled(pid, signal, _) if pid == member => {
                    return Ok(Exit::Killed(signal));
                }
                WaitStatus::StillAlive => match self.next(PollTimeout::NONE)? {
                    None | Some(Signal::SIGCHLD) => {}
                    Some(signal) => kill(member, signal)?,
                },
                _ => {}
            }
        }
    }

    /// Waits for the pause, unless a signal to stop arrives.
    fn pause(&mut self, pause: Duration) -> nix::Result<()> {
        let end = Instant::now() + pause;
        while !self.is_stopping && Instant::now() < end {
            let left = end.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
            self.next(PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KILLED: Exit = Exit::Killed(Signal::SIGKILL);
    const SOON: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_grow_while_a_member_keeps_dying_and_end_once_it_has_lasted() {
        let mut backoff = Backoff::default();
        let mut after = |exit, lived| backoff.after(exit, lived).unwrap().as_millis();
        let pauses = [(); 9].map(|()| after(KILLED, SOON));
        assert_eq!(pauses, [0, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(after(KILLED, STEADY), 0);
        assert_eq!(after(Exit::Code(1), SOON), 100);
    }

    #[test]
    fn neither_a_clean_exit_nor_a_failed_first_start_is_repeated() {
        let first = |exit, lived| Backoff::default().after(exit, lived);
        assert_eq!(first(Exit::Code(0), STEADY), None);
        assert_eq!(first(Exit::Code(1), SOON), None);
        assert_eq!(first(Exit::Code(101), STEADY), Some(Duration::ZERO));
    }
}
