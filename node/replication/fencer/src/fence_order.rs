//! The fence order that a member sends to its fencer, and the socket that carries it.
//!
//! The fence order names no process ID: it carries descriptors, which mean the same process in any
//! namespace and after any reuse of its number. The descriptors wait in the socket until they are
//! read, so a member may die before its fencer has started.
//!
//! A fencer in another service or container outlives an upgrade of its member. The messages
//! therefore [grow](evergate_model::wire) like those between members, and so does the list of
//! descriptors.

use crate::{ExitWatch, FencerError, error::cannot};
use evergate_host::DeadManTrigger;
use evergate_interconnect::FenceProof;
use evergate_model::wire;
use ipnet::IpNet;
use nix::{
    errno::Errno,
    sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recv, recvmsg, sendmsg},
};
use serde::{Deserialize, Serialize};
use socket2::{Domain, SockAddr, Socket, Type};
use std::{
    io::{self, IoSlice, IoSliceMut},
    net::SocketAddr,
    os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd},
    path::Path,
};

/// The version of these messages. It changes only if an earlier fencer must refuse them.
const VERSION: u8 = 1;

/// The descriptors that a fence order has, and those that a later release may send at most.
const FILES: usize = 3;
const MAX_FILES: usize = 16;

/// Maximum size of a message: thousands of addresses.
const MAX_MESSAGE: usize = 1 << 17;

/// All that a fencer knows of its member. A fence order contains no key.
#[derive(Debug)]
pub struct FenceOrder {
    pub(crate) proof: FenceProof,
    /// The firewall mark of the member's own connections.
    pub(crate) mark: u32,
    pub(crate) trigger: DeadManTrigger,
    pub(crate) exit_watch: ExitWatch,
    /// A pidfd of the member.
    pub(crate) process: OwnedFd,
}

/// The part of a fence order that is not a file descriptor.
#[derive(Serialize, Deserialize)]
struct Text<'a> {
    version: u8,
    proof: &'a [u8],
    mark: u32,
    table: &'a str,
    guards_packet_sockets: bool,
}

/// The data that changes while a member runs. Each message replaces the one before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contacts {
    /// The cluster ports of the other members.
    pub members: Vec<SocketAddr>,
    /// The addresses of all virtual gateways.
    pub addresses: Vec<IpNet>,
}

impl FenceOrder {
    /// Makes the fence order of the calling process.
    ///
    /// # Errors
    /// If the kernel has no pidfds (Linux 5.3), or the process has too many open files.
    pub fn new(proof: FenceProof, trigger: DeadManTrigger, mark: u32) -> Result<Self, FencerError> {
        Ok(Self {
            proof,
            mark,
            trigger,
            exit_watch: ExitWatch::new().map_err(cannot("share memory with a fencer"))?,
            process: own_pidfd().map_err(cannot("open a pidfd"))?,
        })
    }

    /// The exit watch, for the thread that writes the dead-man switch to hold.
    pub fn exit_watch(&self) -> &ExitWatch {
        &self.exit_watch
    }
}

/// One end of the connection between a member and its fencer.
#[derive(Debug)]
pub struct FencerChannel(Socket);

impl FencerChannel {
    /// Returns a channel, and its other end for a child to inherit.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn pair() -> io::Result<(Self, OwnedFd)> {
        let (own, other) = Socket::pair(Domain::UNIX, Type::SEQPACKET, None)?;
        Ok((Self(own), other.into()))
    }

    /// Takes the channel that is this process's standard input, which its children do not get.
    ///
    /// # Errors
    /// If the standard input is not a socket.
    pub fn inherited() -> io::Result<Self> {
        let socket = Socket::from(io::stdin().as_fd().try_clone_to_owned()?);
        socket.r#type()?;
        nix::unistd::dup2_stdin(std::fs::File::open("/dev/null")?)?;
        Ok(Self(socket))
    }

    /// Connects to a standalone fencer, without blocking.
    ///
    /// # Errors
    /// If no fencer listens on the socket.
    pub fn connect(path: &Path) -> io::Result<Self> {
        let socket = Socket::new(Domain::UNIX, Type::SEQPACKET.nonblocking(), None)?;
        socket.connect(&SockAddr::unix(path)?)?;
        Ok(Self(socket))
    }

    pub(crate) fn accepted(socket: Socket) -> Self {
        Self(socket)
    }

    /// Sends the fence order, as the first message.
    ///
    /// # Errors
    /// If the fencer is gone.
    pub fn send_order(&self, fence_order: &FenceOrder) -> io::Result<()> {
        let text = Text {
            version: VERSION,
            proof: fence_order.proof.reveal(),
            mark: fence_order.mark,
            table: &fence_order.trigger.table,
            guards_packet_sockets: fence_order.trigger.guards_packet_sockets,
        };
        let files = [
            fence_order.trigger.socket.as_raw_fd(),
            fence_order.exit_watch.as_fd().as_raw_fd(),
            fence_order.process.as_raw_fd(),
        ];
        self.send(&text, &[ControlMessage::ScmRights(&files)])
    }

    /// Sends the current contacts.
    ///
    /// # Errors
    /// If the fencer is gone, or has not been reading (`WouldBlock`).
    pub fn send_contacts(&self, contacts: &Contacts) -> io::Result<()> {
        self.send(contacts, &[])
    }

    /// Confirms to the member that its fence order was understood.
    pub(crate) fn confirm(&self) -> io::Result<()> {
        self.send(&VERSION, &[])
    }

    /// Reads the fencer's only message, without blocking.
    ///
    /// # Errors
    /// If there is no message (`WouldBlock`), or the fencer is gone.
    pub fn confirmation(&self) -> io::Result<()> {
        match recv(self.0.as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT)? {
            0 => Err(io::Error::other("the fencer has exited")),
            _ => Ok(()),
        }
    }

    fn send(&self, message: &impl Serialize, control: &[ControlMessage<'_>]) -> io::Result<()> {
        let bytes = wire::encode(message).map_err(io::Error::other)?;
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        let parts = [IoSlice::new(&bytes)];
        sendmsg::<()>(self.0.as_raw_fd(), &parts, control, flags, None)?;
        Ok(())
    }

    /// Waits for the fence order. Returns `None` if the member closes the channel without one.
    pub(crate) fn receive_order(&self) -> Result<Option<FenceOrder>, FencerError> {
        let mut bytes = [0; 512];
        let received = self.receive_with_files(&mut bytes);
        let (len, mut files) = received.map_err(cannot("receive the member's fence order"))?;
        if len == 0 {
            return Ok(None);
        }
        files.truncate(FILES);
        let text = wire::decode::<Text<'_>>(&bytes[..len]).ok();
        let text = text.filter(|text| text.version == VERSION);
        let (Some(text), Ok([socket, page, process])) = (text, <[OwnedFd; FILES]>::try_from(files))
        else {
            return Err(FencerError::Unreadable);
        };
        let proof = FenceProof::parse(text.proof);
        Ok(Some(FenceOrder {
            proof: proof.ok_or(FencerError::Unreadable)?,
            mark: text.mark,
            trigger: DeadManTrigger {
                socket,
                table: text.table.to_owned(),
                guards_packet_sockets: text.guards_packet_sockets,
            },
            exit_watch: ExitWatch::open(page).map_err(cannot("map the member's exit watch"))?,
            process,
        }))
    }

    #[allow(unsafe_code)]
    fn receive_with_files(&self, bytes: &mut [u8]) -> nix::Result<(usize, Vec<OwnedFd>)> {
        let mut parts = [IoSliceMut::new(bytes)];
        let mut space = nix::cmsg_space!([RawFd; MAX_FILES]);
        let fd = self.0.as_raw_fd();
        let flags = MsgFlags::MSG_CMSG_CLOEXEC;
        let message = recvmsg::<()>(fd, &mut parts, Some(&mut space), flags)?;
        let mut files = Vec::new();
        for control in message.cmsgs()? {
            if let ControlMessageOwned::ScmRights(numbers) = control {
                // SAFETY: the kernel has just opened these descriptors for this process.
                let own = |number| unsafe { OwnedFd::from_raw_fd(number) };
                files.extend(numbers.into_iter().map(own));
            }
        }
        Ok((message.bytes, files))
    }

    /// Returns the latest of the contacts that have arrived, without blocking.
    pub(crate) fn receive_contacts(&self) -> Option<Contacts> {
        let fd = self.0.as_raw_fd();
        let mut latest = None;
        let peek = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_PEEK | MsgFlags::MSG_TRUNC;
        loop {
            match recv(fd, &mut [], peek) {
                Ok(len @ 1..) => {
                    let mut bytes = vec![0; len.min(MAX_MESSAGE)];
                    let read = recv(fd, &mut bytes, MsgFlags::MSG_DONTWAIT);
                    let contacts = read.ok().and_then(|_| wire::decode(&bytes).ok());
                    latest = contacts.or(latest);
                }
                // The member died before it read the confirmation. Its messages come next.
                Err(Errno::ECONNRESET) => {}
                _ => return latest,
            }
        }
    }
}

impl AsFd for FencerChannel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[allow(unsafe_code)]
fn own_pidfd() -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointer.
    let opened = unsafe { libc::syscall(libc::SYS_pidfd_open, std::process::id(), 0) };
    let number = RawFd::try_from(Errno::result(opened)?).map_err(io::Error::other)?;
    // SAFETY: the descriptor is new, and nothing else has it.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ending;
    use evergate_testkit::frozen::{Sample, check_samples};

    fn pair() -> (FencerChannel, FencerChannel) {
        let (member, other) = FencerChannel::pair().unwrap();
        (member, FencerChannel::accepted(other.into()))
    }

    #[test]
    fn a_fence_order_and_the_latest_contacts_outlast_the_member() {
        let (member, fencer) = pair();
        let trigger = DeadManTrigger {
            socket: own_pidfd().unwrap(),
            table: "table".to_owned(),
            guards_packet_sockets: true,
        };
        let proof = FenceProof::generate(|secret| secret.fill(7));
        let fence_order = FenceOrder::new(proof.clone(), trigger, 0xe6).unwrap();
        member.send_order(&fence_order).unwrap();
        let contacts = Contacts {
            members: vec!["192.0.2.1:4510".parse().unwrap()],
            addresses: vec!["2001:db8::2/64".parse().unwrap()],
        };
        member.send_contacts(&Contacts::default()).unwrap();
        member.send_contacts(&contacts).unwrap();
        let read = fencer.receive_order().unwrap().unwrap();
        fencer.confirm().unwrap();
        fence_order.exit_watch().release();
        drop((member, fence_order));

        assert_eq!(read.proof.reveal(), proof.reveal());
        assert_eq!((read.mark, &*read.trigger.table), (0xe6, "table"));
        assert_eq!(read.exit_watch.ending(), Some(Ending::Left));
        assert_eq!(fencer.receive_contacts(), Some(contacts));
        assert_eq!(fencer.receive_contacts(), None);
    }

    fn text(proof: &FenceProof) -> Text<'_> {
        Text {
            version: VERSION,
            proof: proof.reveal(),
            mark: 0xe6,
            table: "table",
            guards_packet_sockets: true,
        }
    }

    #[test]
    fn frozen_samples_are_compatible() {
        let proof = FenceProof::generate(|secret| secret.fill(7));
        let contacts = Contacts {
            members: vec!["192.0.2.1:4510".parse().unwrap()],
            addresses: vec!["2001:db8::2/64".parse().unwrap()],
        };
        let incarnation = proof.incarnation().to_be_bytes().to_vec();
        let samples: [Sample; 4] = [
            ("order", wire::encode(&text(&proof)).unwrap(), |bytes| {
                wire::decode::<Text<'_>>(bytes).is_ok()
            }),
            ("contacts", wire::encode(&contacts).unwrap(), |bytes| {
                wire::decode::<Contacts>(bytes).is_ok()
            }),
            ("proof", proof.reveal().to_vec(), |bytes| {
                FenceProof::parse(bytes).is_some()
            }),
            // All members must derive the same incarnation from a proof.
            ("incarnation", incarnation, |bytes| bytes.len() == 16),
        ];
        check_samples("fencer", &samples).unwrap();
    }

    #[test]
    fn what_a_later_member_adds_is_ignored() {
        let (member, fencer) = pair();
        let proof = FenceProof::generate(|secret| secret.fill(7));
        let page = ExitWatch::new().unwrap();
        let process = own_pidfd().unwrap();
        let page = page.as_fd().as_raw_fd();
        let process = process.as_raw_fd();
        let files = [process, page, process, process];
        // More than the fencer's buffer holds.
        let more = wire::Added(Some(vec![9_u8; 1000]));
        let control = [ControlMessage::ScmRights(&files)];
        member.send(&(text(&proof), &more), &control).unwrap();
        member.send(&(Contacts::default(), &more), &[]).unwrap();
        assert_eq!(fencer.receive_order().unwrap().unwrap().mark, 0xe6);
        assert_eq!(fencer.receive_contacts(), Some(Contacts::default()));
    }

    #[test]
    fn anything_else_is_no_fence_order() {
        let (member, fencer) = pair();
        member.send_contacts(&Contacts::default()).unwrap();
        let read = fencer.receive_order();
        assert!(matches!(read, Err(FencerError::Unreadable)), "{read:?}");
    }
}
