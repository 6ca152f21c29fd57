//! State shared by all threads of the user-space plane. This module depends on neither `rx` nor
//! `tx`.

use crate::{
    Directory, PlaneConfig,
    counters::{IkeCounters, PlaneEventSender, ShardedCounters},
    hold::{HoldBudget, Inbox},
    sockets::Sockets,
    stop::Stop,
    tap::Taps,
    userspace::{
        batch_gate::{BatchGate, BatchGuard, Progress},
        child::UserspaceChild,
        devices::Devices,
        direction::ThreadRole,
        early::EarlyEsp,
        fast_path::FastPath,
        load::Loads,
        mailbox::Mailbox,
        path::PathMtuCache,
        sender_lock::Waiters,
        steering::DeviceRole,
        tables::SaTables,
        tcp::TcpConnections,
        too_big::TooBigSockets,
        tun::Tun,
    },
};
use evergate_esp::reassembly::Reassembler;
use evergate_sync::{Mutex, MutexGuard};
use std::{
    io,
    os::fd::AsFd,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

/// State shared by the threads.
pub(crate) struct PlaneContext {
    pub(super) config: PlaneConfig,
    pub(super) tun: Tun,
    pub(super) devices: Devices,
    /// Incomplete inner packets, outbound and inbound. The two are separate, so that peers cannot
    /// crowd out outbound packets.
    pub(super) fragments_out: Mutex<Reassembler>,
    pub(super) fragments_in: Mutex<Reassembler>,
    pub(super) sockets: Sockets,
    pub(super) too_big: TooBigSockets,
    pub(super) tcp: TcpConnections,
    pub(super) traffic: ShardedCounters,
    /// The number of workers.
    pub(super) workers: usize,
    pub(super) loads: Arc<Loads>,
    pub(super) control: IkeCounters,
    pub(super) events: PlaneEventSender,
    pub(super) tables: SaTables,
    /// Packets of per-CPU Child SAs on their way to the workers that open them.
    pub(super) mailboxes: Vec<Mailbox>,
    pub(super) paths: PathMtuCache,
    pub(super) fast_path: Option<FastPath>,
    /// ESP that arrived before its Child SA was installed.
    pub(super) early: Mutex<EarlyEsp>,
    /// Where the packets of other members' Child SAs go.
    pub(super) directory: Directory,
    pub(super) batch_gate: BatchGate,
    pub(super) taps: Arc<Taps>,
    /// Workers that wait to send.
    pub(super) waiters: Waiters,
    pub(super) hold_budget: Arc<HoldBudget>,
    /// Injected packets, processed as if read from the device.
    pub(super) clear: Inbox,
    /// Injected packets, processed as if read from the sockets.
    pub(super) outer: Inbox,
    /// Whether the first receive thread must wake up for its next sweep.
    pub(super) needs_sweep: AtomicBool,
    pub(super) started: Instant,
    /// Readable from the moment that the plane stops.
    pub(super) stop: Stop,
}

/// The time, read once for a batch.
#[derive(Clone, Copy)]
pub(crate) struct BatchTime {
    pub(crate) instant: Instant,
    /// Since the plane started.
    pub(crate) ms: u64,
    /// Since the Unix epoch.
    pub(crate) unix_ms: u64,
    /// Since the machine started.
    pub(crate) boot: Duration,
}

impl PlaneContext {
    pub(crate) fn early(&self) -> MutexGuard<'_, EarlyEsp> {
        self.early.lock()
    }

    /// Writes to the device that delivers the packets of a Child SA.
    pub(crate) fn deliver(
        &self,
        child: &UserspaceChild,
        write: impl FnOnce(&Tun) -> io::Result<()>,
    ) -> io::Result<()> {
        self.write_to(child.steering().outlet(), write)
    }

    /// Writes to the device with this role, or to the plane's own.
    pub(crate) fn write_to(
        &self,
        role: Option<DeviceRole>,
        write: impl FnOnce(&Tun) -> io::Result<()>,
    ) -> io::Result<()> {
        match role {
            None => write(&self.tun),
            Some(role) => write(&self.devices.get(role).ok_or(io::ErrorKind::NotFound)?.tun),
        }
    }

    /// The MTU of the device that the packets of a Child SA are routed into.
    pub(crate) fn device_mtu(&self, child: &UserspaceChild) -> usize {
        self.devices.mtu(child.steering().interface) as usize
    }

    /// Returns the guard to hold during a batch of packets.
    pub(crate) fn enter(&self, direction: ThreadRole, worker: usize) -> BatchGuard<'_> {
        self.batch_gate.enter(self.slot(direction, worker))
    }

    /// The count of a thread's batches that are not written yet.
    pub(super) fn progress(&self, direction: ThreadRole, worker: usize) -> &Progress {
        self.batch_gate.progress(self.slot(direction, worker))
    }

    pub(super) fn slot(&self, direction: ThreadRole, worker: usize) -> usize {
        match direction {
            ThreadRole::Out => worker,
            ThreadRole::In => self.workers + worker,
            ThreadRole::Tcp => 2 * self.workers,
            ThreadRole::Pacer => 2 * self.workers + 1,
        }
    }

    /// Readable from the moment that the plane stops.
    pub(crate) fn stopped(&self) -> &Stop {
        &self.stop
    }

    pub(crate) fn clock(&self) -> BatchTime {
        let instant = Instant::now();
        let unix = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
        BatchTime {
            instant,
            ms: ms(instant.saturating_duration_since(self.started)),
            unix_ms: unix.map_or(0, ms),
            boot: evergate_host::boot_time(),
        }
    }

    /// Forgets path MTUs after an ICMP error or a change of routes: the fast path gets no error for
    /// a packet that exceeds one.
    pub(crate) fn invalidate_path_mtus(&self, clock: &BatchTime) {
        let fast_path = self.fast_path.as_ref();
        if fast_path.is_some_and(|fast_path| fast_path.may_refresh(clock.ms)) {
            self.paths.forget_all();
        }
    }

    /// Has the first receive thread sweep until no deadline and no stray packet is left. Call this
    /// method after adding either.
    pub(crate) fn request_sweep(&self) {
        if !self.needs_sweep.swap(true, Ordering::SeqCst) {
            self.outer.wake();
        }
    }

    /// Waits until one of at most 63 descriptors is readable, and returns the readable ones as
    /// bits. Returns `None` once the plane stops.
    pub(crate) fn wait(&self, fds: &[&dyn AsFd], timeout: Option<Duration>) -> Option<u64> {
        self.stop.wait(fds, timeout)
    }
}
