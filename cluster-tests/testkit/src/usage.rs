//! CPU time and memory usage of processes.

use anyhow::{Context, ensure};
use nix::{
    sys::resource::{UsageWho, getrusage},
    time::{clock_getcpuclockid, clock_gettime},
    unistd::Pid,
};
use std::{fs, time::Duration};

/// Resource usage of a set of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// User and system CPU time of all threads.
    pub cpu: Duration,
    /// Resident memory in KiB.
    pub rss_kib: u64,
}

impl Usage {
    /// The sum over processes.
    ///
    /// # Errors
    /// If a process has exited or is not accessible.
    pub fn of(pids: &[u32]) -> anyhow::Result<Self> {
        let mut sum = Self::default();
        for pid in pids {
            let unknown = || format!("cannot tell what process {pid} uses");
            let status = fs::read_to_string(format!("/proc/{pid}/status")).with_context(unknown)?;
            sum.cpu += cpu(*pid).with_context(unknown)?;
            let rss = rss_kib(&status);
            ensure!(rss.is_some(), "process {pid} has ended");
            sum.rss_kib += rss.unwrap_or_default();
        }
        Ok(sum)
    }
}

/// Returns the CPU time of all threads of this process.
pub fn own_cpu() -> Duration {
    let time = |t: nix::sys::time::TimeVal| {
        let micros = t.tv_sec() * 1_000_000 + t.tv_usec();
        Duration::from_micros(u64::try_from(micros).unwrap_or(0))
    };
    getrusage(UsageWho::RUSAGE_SELF)
        .map(|u| time(u.user_time()) + time(u.system_time()))
        .unwrap_or_default()
}

/// The process's CPU clock, which unlike `/proc/PID/stat` does not count in steps of 10 ms.
fn cpu(pid: u32) -> nix::Result<Duration> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid.cast_signed()))?;
    clock_gettime(clock).map(Duration::from)
}

fn rss_kib(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_memory_and_uses_time() {
        let before = own_cpu();
        let mut x = 1_u64;
        while own_cpu() == before {
            x = std::hint::black_box(x.wrapping_mul(3));
        }
        let usage = Usage::of(&[std::process::id()]).unwrap();
        assert!(usage.rss_kib > 100 && usage.cpu > before, "{usage:?}");
    }

    #[test]
    fn a_process_that_is_not_there_is_an_error() {
        assert!(Usage::of(&[u32::MAX]).is_err());
    }
}
