//! The member's side of its fencer: keeps one running, with a fence order that is up to date.

use crate::{addresses::addresses, gateways::Gateways};
use evergate_catalog::log;
use evergate_fencer::{Contacts, ExitWatch, FenceOrder, FencerChannel};
use evergate_host::{DeadMan, HostError, Switch};
use std::{
    io,
    net::{IpAddr, SocketAddr},
    os::fd::AsFd,
    path::PathBuf,
    process::Stdio,
    sync::Arc,
    time::Duration,
};
use tokio::{io::Interest, net::UnixDatagram, process::Command, sync::watch, time::sleep};

/// Time after which a fencer that was lost is replaced.
const AGAIN: Duration = Duration::from_secs(1);

/// The source of a member's fencer.
#[derive(Debug)]
pub enum FencerSource {
    /// The member starts a fencer with this command, and passes the channel as its standard input.
    Child(Box<Command>),
    /// A fencer listens on this socket.
    Socket(PathBuf),
    /// The member's parent process is the fencer, on this channel. This fencer cannot be replaced.
    Parent(Option<FencerChannel>),
}

impl FencerSource {
    fn open(&mut self) -> io::Result<FencerChannel> {
        match self {
            Self::Child(command) => {
                let (channel, other) = FencerChannel::pair()?;
                let child = command.stdin(other).spawn();
                // The command has a copy of the other end, which would hide the child's death.
                command.stdin(Stdio::null());
                // The runtime reaps a child that was dropped.
                child.map(|_| channel)
            }
            Self::Socket(path) => FencerChannel::connect(path)
                .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display()))),
            Self::Parent(channel) => channel.take().ok_or(io::ErrorKind::NotConnected.into()),
        }
    }
}

/// Keeps a fencer running.
pub(crate) struct FencerKeeper {
    pub(crate) source: FencerSource,
    pub(crate) fence_order: FenceOrder,
    pub(crate) gateways: Arc<Gateways>,
    /// The cluster ports of the other members, sent anew every few seconds.
    pub(crate) others: watch::Receiver<Vec<SocketAddr>>,
}

impl FencerKeeper {
    /// Runs for as long as the dead-man switch is in use.
    pub(crate) async fn keep(mut self) {
        // A fencer that knows no other member's address could not send its fence proof.
        if self.others.changed().await.is_err() {
            return;
        }
        let mut is_missed = false;
        loop {
            let Err(e) = self.keep_informed(&mut is_missed).await;
            if self.fence_order.exit_watch().ending().is_some()
                || self.others.has_changed().is_err()
            {
                return;
            }
            if !std::mem::replace(&mut is_missed, true) {
                log!(
                    FencerLost,
                    "there is no fencer, so a takeover from this member would wait for its leases: {e}"
                );
            }
            sleep(AGAIN).await;
        }
    }

    /// Sends the fence order to one fencer, and then sends it updates until the fencer is gone.
    async fn keep_informed(&mut self, is_missed: &mut bool) -> io::Result<!> {
        let channel = self.source.open()?;
        channel.send_order(&self.fence_order)?;
        let readiness = readiness(&channel)?;
        let mut sent = None;
        loop {
            let contacts = Contacts {
                members: self.others.borrow_and_update().clone(),
                addresses: addresses(&self.gateways.parts.policy.load()).collect(),
            };
            // An update that the fencer does not accept now is sent in the next round.
            if sent.as_ref() != Some(&contacts) && channel.send_contacts(&contacts).is_ok() {
                sent = Some(contacts);
            }
            tokio::select! {
                changed = self.others.changed() => changed.map_err(io::Error::other)?,
                confirmed = readiness.async_io(Interest::READABLE, || channel.confirmation()) => {
                    confirmed?;
                    *is_missed = false;
                    log!(FencerReady, "a fencer watches this member");
                }
            }
        }
    }
}

/// A copy of a channel's socket, by which the runtime learns that the socket is readable.
fn readiness(channel: &FencerChannel) -> io::Result<UnixDatagram> {
    let socket = std::os::unix::net::UnixDatagram::from(channel.as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    UnixDatagram::from_std(socket)
}

/// A dead-man switch whose writer holds the exit watch, so that no write can follow once the exit
/// watch has fired.
pub(crate) struct ExitWatchSwitch {
    pub(crate) switch: DeadMan,
    pub(crate) exit_watch: ExitWatch,
}

impl ExitWatchSwitch {
    fn held(&mut self) -> &mut DeadMan {
        self.exit_watch.hold();
        &mut self.switch
    }
}

impl Switch for ExitWatchSwitch {
    fn guard(&mut self, addresses: &[IpAddr]) -> Result<(), HostError> {
        self.held().guard(addresses)
    }

    fn refresh(&mut self, changes: &[(IpAddr, Duration)]) -> Result<(), HostError> {
        self.held().refresh(changes)
    }

    fn restore(&mut self) -> Result<bool, HostError> {
        self.held().restore()
    }

    fn close(self: Box<Self>) {
        self.exit_watch.release();
        Box::new(self.switch).close();
    }
}
