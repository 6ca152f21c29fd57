//! A thread that gives every frame of the internet segment to the checker.

use crate::network::NetNs;
use anyhow::{Context, Result, anyhow};
use evergate_observer::checker::{Checker, Findings};
use evergate_sync::Mutex;
use nix::{
    errno::Errno,
    sys::socket::{
        ControlMessageOwned, MsgFlags, recvmsg, setsockopt,
        sockopt::{RcvBufForce, RxqOvfl},
    },
};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use std::{
    io::IoSliceMut,
    os::fd::AsRawFd,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

/// `ETH_P_ALL`.
const EVERY_PROTOCOL: u16 = 0x0003;
/// `PACKET_OUTGOING`.
const OUTGOING: u32 = 4;
/// Maximum frame length that can be checked.
const FRAME_LEN: usize = 9216;
/// Receive buffer size in bytes.
const BUFFER: usize = 16 << 20;
/// Interval at which the thread checks its stop flag.
const PATIENCE: Duration = Duration::from_millis(50);

/// A running capture.
pub(crate) struct Capture {
    shared: Arc<CaptureContext>,
    thread: Option<JoinHandle<Result<()>>>,
}

struct CaptureContext {
    checker: Mutex<Checker>,
    missed: AtomicU32,
    stop: AtomicBool,
}

impl Capture {
    /// Captures incoming frames on all devices of a namespace.
    pub(crate) fn start(ns: &NetNs) -> Result<Self> {
        let socket = ns.run(open)?;
        let shared = Arc::new(CaptureContext {
            checker: Mutex::default(),
            missed: AtomicU32::new(0),
            stop: AtomicBool::new(false),
        });
        let theirs = shared.clone();
        let thread = thread::Builder::new()
            .name("capture".to_owned())
            .spawn(move || capture(&socket, &theirs))?;
        Ok(Self {
            shared,
            thread: Some(thread),
        })
    }

    /// Returns the findings so far.
    pub(crate) fn findings(&self) -> Findings {
        self.shared.checker.lock().findings()
    }

    /// Stops the capture. Returns the findings and the number of frames missed because the machine
    /// was too busy.
    ///
    /// # Errors
    /// If the capture itself failed.
    pub(crate) fn finish(mut self) -> Result<(Findings, u32)> {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let result = thread.join();
            result.unwrap_or_else(|_| Err(anyhow!("the capture panicked")))?;
        }
        Ok((self.findings(), self.shared.missed.load(Ordering::Relaxed)))
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

fn open() -> Result<Socket> {
    let every = Protocol::from(i32::from(EVERY_PROTOCOL.to_be()));
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(every))
        .context("cannot open a packet socket (module af_packet)")?;
    // Capture each frame once, by ignoring it when it leaves the bridge.
    socket.attach_filter(&[
        // Load the packet type, SKF_AD_OFF + SKF_AD_PKTTYPE.
        SockFilter::new(0x28, 0, 0, 0xffff_f004),
        SockFilter::new(0x15, 0, 1, OUTGOING),
        SockFilter::new(0x06, 0, 0, 0),
        SockFilter::new(0x06, 0, 0, u32::MAX),
    ])?;
    // Only the host's root may exceed the system limit.
    if setsockopt(&socket, RcvBufForce, &BUFFER).is_err() {
        socket.set_recv_buffer_size(BUFFER)?;
    }
    socket.set_read_timeout(Some(PATIENCE))?;
    setsockopt(&socket, RxqOvfl, &1)?;
    Ok(socket)
}

fn capture(socket: &Socket, shared: &CaptureContext) -> Result<()> {
    let mut frame = vec![0; FRAME_LEN];
    let mut control = nix::cmsg_space!(u32);
    loop {
        let mut parts = [IoSliceMut::new(&mut frame)];
        let received = recvmsg::<()>(
            socket.as_raw_fd(),
            &mut parts,
            Some(&mut control),
            MsgFlags::empty(),
        );
        let (length, truncated) = match received {
            Ok(message) => {
                for control in message.cmsgs()? {
                    if let ControlMessageOwned::RxqOvfl(missed) = control {
                        shared.missed.store(missed, Ordering::Relaxed);
                    }
                }
                (message.bytes, message.flags.contains(MsgFlags::MSG_TRUNC))
            }
            // Drain the socket before stopping.
            Err(Errno::EAGAIN) if shared.stop.load(Ordering::Relaxed) => return Ok(()),
            Err(Errno::EAGAIN | Errno::EINTR | Errno::ENETDOWN) => continue,
            Err(error) => return Err(error).context("the capture failed"),
        };
        let mut checker = shared.checker.lock();
        // Pass a truncated frame as an empty one.
        let whole = if truncated { 0 } else { length };
        checker.frame(0, &frame[..whole]);
    }
}
