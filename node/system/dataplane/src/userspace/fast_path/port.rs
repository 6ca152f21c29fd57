//! An interface to which the XDP program is attached, and the sockets of its queues.

use super::{
    FastPath, Interface,
    header::{ETHERNET, write_ethernet},
    program::{Classifier, MAX_QUEUES, Settings, Side},
};
use crate::{
    DropReason, PlaneConfig,
    sys::{Frames, MAX_FRAME, Receiver, Sender, XdpLink, XdpMode},
};
use evergate_host::hop::{EthernetDevice, Hop};
use evergate_sync::{Mutex, MutexGuard};
use nix::sys::epoll::{EpollEvent, EpollFlags};
use std::{io, sync::Arc, time::Duration};

/// An interface on the fast path, as it was last seen.
#[derive(Clone)]
pub(crate) struct Port {
    pub(super) interface: Arc<Interface>,
    pub(super) device: EthernetDevice,
    /// Whether it carries each [`Side`] now.
    pub(super) sides: [bool; 2],
    attachment: Arc<Attachment>,
}

/// The kernel's objects. Fields are in drop order.
struct Attachment {
    _link: XdpLink,
    mode: XdpMode,
    /// There is at least one.
    queues: Vec<Queue>,
}

struct Queue {
    /// The worker that reads the queue.
    worker: usize,
    /// By [`Side`].
    receivers: [Option<Receiver>; 2],
    sender: Mutex<Sender>,
}

/// Frames that are sent together. No other thread can send on their queue meanwhile.
pub(crate) struct Burst<'p> {
    port: &'p Port,
    side: Side,
    sender: MutexGuard<'p, Sender>,
    room: usize,
    deadline: Duration,
}

impl Port {
    /// Opens the sockets and attaches the program, which takes nothing until [`Self::configure`].
    pub(super) fn attach(
        fast_path: &FastPath,
        interface: &Arc<Interface>,
        device: EthernetDevice,
        classifier: &Classifier,
    ) -> io::Result<Self> {
        classifier.configure(Settings::default())?;
        let mut queues = Vec::new();
        for number in 0..MAX_QUEUES {
            let sender = match Sender::open(device.index, number) {
                Err(e) if e.kind() == io::ErrorKind::InvalidInput && number > 0 => break,
                sender => sender?,
            };
            let worker = (interface.number + queues.len()) % fast_path.polls.len();
            let mut receivers = [None, None];
            for side in [Side::Outer, Side::Inner] {
                if interface.sides[side as usize] {
                    let receiver = sender.receiver()?;
                    classifier.direct(number, side, &receiver)?;
                    let event = EpollEvent::new(EpollFlags::EPOLLIN, 0);
                    fast_path.polls[worker][side as usize].add(&receiver, event)?;
                    receivers[side as usize] = Some(receiver);
                }
            }
            queues.push(Queue {
                worker,
                receivers,
                sender: Mutex::new(sender),
            });
        }
        let attach = |mode| Ok::<_, io::Error>((classifier.attach(device.index, mode)?, mode));
        let (link, mode) = match device.receives_itself {
            true => attach(XdpMode::Native).or_else(|_| attach(XdpMode::Generic))?,
            false => attach(XdpMode::Generic)?,
        };
        Ok(Self {
            interface: Arc::clone(interface),
            device,
            sides: [false; 2],
            attachment: Arc::new(Attachment {
                _link: link,
                mode,
                queues,
            }),
        })
    }

    /// Tells the program what to take.
    pub(super) fn configure(&self, classifier: &Classifier, of: &PlaneConfig) -> io::Result<()> {
        let inner = u16::try_from(of.tun_mtu as usize + ETHERNET).unwrap_or(MAX_FRAME);
        let longest = |side: Side, len: u16| if self.sides[side as usize] { len } else { 0 };
        classifier.configure(Settings {
            mac: self.device.mac,
            nat_port: of.nat_port,
            longest: [
                longest(Side::Outer, MAX_FRAME),
                longest(Side::Inner, inner.min(MAX_FRAME)),
            ],
            takes_unfinished: self.attachment.mode == XdpMode::Native,
        })
    }

    /// The program's mode, and the number of queues.
    pub(super) fn shape(&self) -> (XdpMode, usize) {
        (self.attachment.mode, self.attachment.queues.len())
    }

    /// Takes a batch of frames from each queue that has some for this worker.
    pub(crate) fn receive(&self, worker: usize, side: Side) -> impl Iterator<Item = Frames<'_>> {
        let queues = self.attachment.queues.iter();
        let queues = queues.filter(move |queue| queue.worker == worker);
        queues.filter_map(move |queue| {
            let frames = queue.receivers[side as usize].as_ref()?.receive();
            let count = frames.count();
            if count == 0 {
                return None;
            }
            self.interface.received[side as usize].add(count as u64);
            Some(frames)
        })
    }

    /// Whether packets of this side to this next hop leave here.
    pub(crate) fn leads_to(&self, side: Side, hop: Hop) -> bool {
        self.sides[side as usize] && hop.device == self.device.index
    }

    /// Whether an IP packet of this length can be sent.
    pub(crate) fn fits(&self, len: usize) -> bool {
        len <= self.device.mtu as usize && len + ETHERNET <= usize::from(MAX_FRAME)
    }

    /// Begins a burst on this worker's queue.
    pub(crate) fn burst(&self, worker: usize, side: Side) -> Burst<'_> {
        let queues = &self.attachment.queues;
        let mut sender = queues[worker % queues.len()].sender.lock();
        Burst {
            port: self,
            side,
            room: sender.room(),
            sender,
            deadline: Duration::MAX,
        }
    }
}

impl Burst<'_> {
    /// The number of packets that can still be added.
    pub(crate) fn room(&self) -> usize {
        self.room
    }

    /// Adds an IP packet that [fits](Port::fits), and returns its buffer for the caller to fill.
    /// The packet is not sent after `deadline` on the boot-time clock. `None` if there is no room.
    pub(crate) fn add(
        &mut self,
        hop: Hop,
        (ipv4, len): (bool, usize),
        deadline: Duration,
    ) -> Option<&mut [u8]> {
        self.room = self.room.checked_sub(1)?;
        self.deadline = self.deadline.min(deadline);
        let ends = [hop.mac, self.port.device.mac];
        let frame = self.sender.queue(ETHERNET + len)?;
        Some(write_ethernet(frame, ends, ipv4))
    }

    /// Sends the packets in order. Returns the number sent, and the reason why any others were
    /// dropped.
    pub(crate) fn send(mut self) -> (usize, DropReason) {
        let (sent, result) = self.sender.send(self.deadline);
        let interface = &self.port.interface;
        interface.sent[self.side as usize].add(sent as u64);
        let reason = match result {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => DropReason::NoLease,
            Err(error) => {
                tracing::debug!(interface = %interface.name, %error, "cannot send on the fast path");
                DropReason::SendFailed
            }
            Ok(()) => DropReason::SendFailed,
        };
        (sent, reason)
    }
}
