//! A fencer on a real host.

use crate::{
    Contacts, Ending, ExitWatch, FenceHost, FenceOrder, FencerChannel, FencerError,
    confine::confine, delivery::deliver, error::cannot, fence_and_notify,
};
use evergate_catalog::log;
use evergate_host::{Addresses, AddressesConfig, DeadManTrigger, Reception};
use evergate_interconnect::FenceProof;
use evergate_tasks::Task;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::{Domain, SockAddr, Socket, Type};
use std::{
    fs, io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::FileTypeExt,
    },
    path::Path,
    time::Duration,
};

/// Milliseconds between checks of the channel and the pidfd, while no thread holds the exit watch.
const LOOK_MS: u16 = 100;

/// The same once the exit watch is held, and so wakes the fencer at once. The checks then only keep
/// the channel from filling up: a thread cannot wait for both a futex and a socket.
const HELD_LOOK_MS: u16 = 5000;

/// Timeouts of the attempts to connect to a member. TCP would repeat a lost SYN only after a
/// second, when the leases have run out anyway.
const ATTEMPTS_MS: [u64; 4] = [20, 40, 80, 160];

/// Time within which a member that connects to a standalone fencer must send its fence order.
const PATIENCE: Duration = Duration::from_secs(5);

/// Watches the member at the other end of a channel until it has died or left. The calling thread
/// loses its privileges.
///
/// # Errors
/// If the fencer lacks `CAP_NET_ADMIN`, or cannot read the fence order.
pub fn run_as_child(channel: FencerChannel) -> Result<(), FencerError> {
    confine()?;
    watch(channel)
}

/// Watches each process that connects to a socket, one after the other. `beside` runs on a second
/// thread, which is as confined as the first.
///
/// # Errors
/// If the fencer cannot listen on the socket, or lacks `CAP_NET_ADMIN`.
pub fn serve(path: &Path, beside: impl FnOnce() + Send + 'static) -> Result<!, FencerError> {
    let listener = listen(path).map_err(cannot("listen"))?;
    confine()?;
    Task::essential("fencer")
        .spawn_thread(beside)
        .map_err(cannot("start a thread"))?;
    loop {
        let (socket, _) = listener.accept().map_err(cannot("accept a member"))?;
        let limited = socket.set_read_timeout(Some(PATIENCE));
        let limited = limited.map_err(cannot("accept a member"));
        if let Err(e) = limited.and_then(|()| watch(FencerChannel::accepted(socket))) {
            log!(FencerFailed, "the fencer cannot watch its member: {e}");
        }
    }
}

/// Listens on a socket, in place of one that an earlier fencer has left.
fn listen(path: &Path) -> io::Result<Socket> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|m| m.file_type().is_socket());
    let is_refused = |e: io::Error| e.kind() == io::ErrorKind::ConnectionRefused;
    if is_socket && FencerChannel::connect(path).is_err_and(is_refused) {
        fs::remove_file(path)?;
    }
    let listener = Socket::new(Domain::UNIX, Type::SEQPACKET, None)?;
    listener.bind(&SockAddr::unix(path)?)?;
    listener.listen(1)?;
    Ok(listener)
}

fn watch(channel: FencerChannel) -> Result<(), FencerError> {
    let Some(fence_order) = channel.receive_order()? else {
        return Ok(());
    };
    let mut fence_host = LinuxFenceHost::new(fence_order, channel)?;
    // The member may be dead already.
    let _ = fence_host.channel.confirm();
    fence_and_notify(&mut fence_host);
    Ok(())
}

struct LinuxFenceHost {
    channel: FencerChannel,
    contacts: Contacts,
    exit_watch: ExitWatch,
    process: OwnedFd,
    /// Dropped as early as possible, because the member's next process waits for that.
    trigger: Option<DeadManTrigger>,
    addresses: Addresses,
    proof: FenceProof,
    mark: u32,
}

impl LinuxFenceHost {
    fn new(fence_order: FenceOrder, channel: FencerChannel) -> Result<Self, FencerError> {
        let ours = AddressesConfig {
            origin: AddressesConfig::ORIGIN,
            ..AddressesConfig::default()
        };
        Ok(Self {
            channel,
            contacts: Contacts::default(),
            exit_watch: fence_order.exit_watch,
            process: fence_order.process,
            trigger: Some(fence_order.trigger),
            addresses: Addresses::open(ours)?,
            proof: fence_order.proof,
            mark: fence_order.mark,
        })
    }

    /// The ending of a process that is gone, even if no thread had taken hold of the exit watch.
    fn exit(&self) -> Option<Ending> {
        let mut process = [PollFd::new(self.process.as_fd(), PollFlags::POLLIN)];
        let is_gone = poll(&mut process, PollTimeout::ZERO) == Ok(1);
        is_gone.then(|| self.exit_watch.ending().unwrap_or(Ending::Died))
    }
}

impl FenceHost for LinuxFenceHost {
    fn await_end(&mut self) -> Ending {
        loop {
            let limit = match self.exit_watch.is_held() {
                true => HELD_LOOK_MS,
                false => LOOK_MS,
            };
            let ending = self.exit_watch.wait(limit).or_else(|| self.exit());
            if let Some(contacts) = self.channel.receive_contacts() {
                self.contacts = contacts;
            }
            if let Some(ending) = ending {
                return ending;
            }
        }
    }

    fn fence(&mut self) -> Result<(), FencerError> {
        let closed = self.trigger.iter().try_for_each(DeadManTrigger::pull);
        // Remove the addresses even if that failed: with the tables gone, nothing else blocks them.
        // If an address cannot be removed, the dead-man switch keeps blocking it, as it does
        // without a fencer.
        let removed = self.addresses.set(&[], &self.contacts.addresses);
        for e in removed.map_or_else(|e| vec![e], |changes| changes.errors) {
            log!(
                FenceAddressFailed,
                "cannot add or remove a gateway address: {e}"
            );
        }
        closed.map_err(FencerError::from)
    }

    fn notify_members(&mut self) -> usize {
        let mut untold = self.contacts.members.clone();
        for limit in ATTEMPTS_MS.map(Duration::from_millis) {
            let told = deliver(&self.proof, &untold, self.mark, limit);
            untold.retain(|member| !told.contains(member));
            // The dead member relays nothing, so the kernel may as well forward. Its next process
            // waits for the trigger, and has no such routes yet.
            if self.trigger.is_some()
                && let Err(e) = Reception::remove_leftovers()
            {
                log!(FenceAddressFailed, "{e}");
            }
            // Not earlier, because closing this socket may wait for an RCU grace period.
            self.trigger = None;
        }
        self.contacts.members.len() - untold.len()
    }
}
