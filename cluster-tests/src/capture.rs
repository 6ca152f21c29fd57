//! Everything that crosses the internet segment, captured on its bridge.

use crate::Verdict;
use crate::checker::{Checker, Findings};
use crate::lab::Lab;
use crate::packet::{Body, IkeHeader, Packet};
pub use crate::packet::{Frame, packets};
use crate::process::Process;
use crate::wire::{Exchange, Kind};
use crate::{Result, millis, secs, until};
use anyhow::{Context, bail, ensure};
use nix::sys::signal::Signal;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// The name of a lab's capture file.
const FILE: &str = "wire.pcap";

/// A running capture.
#[derive(Debug)]
pub struct Capture {
    tcpdump: Process,
    file: PathBuf,
    /// Whether ESP is meant to be readable.
    pub integrity_only: bool,
}

impl Capture {
    /// Starts capturing. No frame is missed once this returns.
    pub fn start(lab: &Lab) -> Result<Self> {
        let file = lab.dir().join(FILE);
        let log = lab.dir().join("tcpdump.log");
        let namespace = lab.namespace("inet");
        let path = file.to_str().context("path")?;
        // tcpdump outranks the drills, so that a small ring does for a busy machine.
        let mut command = vec!["nice", "-n", "-10", "ip", "netns", "exec", &namespace];
        // As root: tcpdump would otherwise drop to a user that cannot write here.
        command.extend(["tcpdump", "--immediate-mode", "-i", "br0", "-U", "-w", path]);
        // The ring has 8,000 slots, two in a page. A kernel without preemption runs nothing else on
        // the CPU that allocates it, so a large one costs the members of other drills their leases.
        command.extend(["-s", "1920", "-B", "16384", "-Z", "root"]);
        let tcpdump = Process::start(&command, &[], &log)?;
        until(secs(10), "tcpdump listens", || {
            Ok(std::fs::read_to_string(&log)?.contains("listening on"))
        })?;
        Ok(Self {
            tcpdump,
            file,
            integrity_only: false,
        })
    }

    /// The frames up to now, while the capture goes on.
    pub fn so_far(&self) -> Result<Vec<Frame>> {
        let asked = now();
        let end = Instant::now() + secs(5);
        let mut known = None;
        loop {
            std::thread::sleep(millis(200));
            let frames = read(&self.file)?;
            // tcpdump may lag. It has caught up once a later frame appears or the file stops
            // growing.
            let later = frames.last().is_some_and(|(at, _)| *at > asked);
            if later || known == Some(frames.len()) || Instant::now() >= end {
                return Ok(frames);
            }
            known = Some(frames.len());
        }
    }

    /// Waits until `from` sends such a message after the call.
    pub fn wait_for(&self, from: &str, exchange: Exchange, kind: Kind) -> Result<()> {
        self.wait_since(now(), from, exchange, kind)
    }

    /// Waits until `from` has sent such a message since `start` (microseconds of Unix time). Use
    /// this for replies that may arrive before the wait begins.
    pub fn wait_since(&self, start: u64, from: &str, exchange: Exchange, kind: Kind) -> Result<()> {
        let from: IpAddr = from.parse()?;
        let wanted = |packet: &Packet| match &packet.body {
            Body::Ike(message) if packet.src == from && packet.at >= start => {
                IkeHeader::parse(message).is_some_and(|header| {
                    header.exchange == exchange as u8 && header.response == (kind == Kind::Response)
                })
            }
            _ => false,
        };
        until(
            secs(20),
            &format!("{from} sends {exchange:?} {kind:?}"),
            || Ok(packets(&read(&self.file)?).iter().any(wanted)),
        )
    }

    /// Ends the capture and returns all frames.
    ///
    /// # Errors
    /// If the kernel dropped a frame, because an incomplete capture proves nothing.
    pub fn stop(mut self) -> Result<Vec<Frame>> {
        // tcpdump discards unread frames when it is stopped. It sleeps only if there are none. On a
        // busy wire this wait takes a while.
        let mut size = 0;
        let mut since = Instant::now();
        let quiet = until(secs(3), "the capture grows no more", || {
            let status = std::fs::read_to_string(format!("/proc/{}/status", self.tcpdump.pid()))?;
            let length = std::fs::metadata(&self.file)?.len();
            if length != size {
                (size, since) = (length, Instant::now());
            }
            Ok(since.elapsed() >= millis(200) && status.contains("State:\tS"))
        });
        quiet.ok();
        self.tcpdump.stop(Signal::SIGINT)?;
        let log = std::fs::read_to_string(self.tcpdump.log_path())?;
        ensure!(
            log.contains("\n0 packets dropped by kernel"),
            "the capture is incomplete: {log}"
        );
        read(&self.file)
    }

    /// A copy of the capture up to now, without an unfinished record at its end.
    pub fn copy(&self) -> Result<PathBuf> {
        let frames = self.so_far()?;
        let mut bytes = std::fs::read(&self.file)?;
        bytes.truncate(
            24 + frames
                .iter()
                .map(|(_, frame)| 16 + frame.len())
                .sum::<usize>(),
        );
        let path = self.file.with_file_name("copy.pcap");
        std::fs::write(&path, bytes)?;
        Ok(path)
    }

    /// Ends the capture and runs the checker over it.
    pub fn check(self, hostile: &[IpAddr]) -> Result<Findings> {
        let mut checker = Checker::new(hostile.iter().copied());
        if self.integrity_only {
            checker.expect_integrity_only();
        }
        for (at, frame) in self.stop()? {
            checker.frame(at, &frame);
        }
        Ok(checker.findings())
    }
}

/// Reports broken invariants in the capture of a drill that ended before its own verdict.
pub(crate) fn judge(dir: &Path) {
    let mut checker = Checker::default();
    // Without a capture there is nothing to judge.
    for (at, frame) in read(&dir.join(FILE)).unwrap_or_default() {
        checker.frame(at, &frame);
    }
    // The violation has been reported, and the drill has failed anyway.
    let _failed = checker.findings().verdict();
}

/// The current time on the capture's clock.
#[must_use]
pub fn now() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Reads a pcap file of Ethernet frames; an unfinished record at its end is
/// left out.
pub fn read(path: &Path) -> Result<Vec<Frame>> {
    let bytes = std::fs::read(path)?;
    let word = |at: usize| {
        let field = bytes.get(at..at + 4)?;
        Some(u32::from_le_bytes(field.try_into().ok()?))
    };
    ensure!(
        word(0) == Some(0xa1b2_c3d4) && word(20) == Some(1),
        "not a little-endian pcap file of Ethernet frames"
    );
    let mut at = 24;
    let mut frames = Vec::new();
    let header = |at: usize| Some((word(at)?, word(at + 4)?, word(at + 8)?, word(at + 12)?));
    while let Some((seconds, micros, length, original)) = header(at) {
        if original != length {
            bail!("a frame was cut off");
        }
        let length = usize::try_from(length)?;
        let Some(frame) = bytes.get(at + 16..at + 16 + length) else {
            break;
        };
        frames.push((
            u64::from(seconds) * 1_000_000 + u64::from(micros),
            frame.to_vec(),
        ));
        at += 16 + length;
    }
    Ok(frames)
}
