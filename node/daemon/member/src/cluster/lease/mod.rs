//! This process's leases: the `keeper` renews and enforces them, and other tasks use [`Leases`].

mod duration;
mod holdover;
mod keeper;
mod request;

pub(super) use duration::follow_measurements;
pub(super) use keeper::{at, spawn};

use super::{mailbox::Mailbox, now};
use evergate_model::GatewayId;
use evergate_ownership::lease::{BootTime, Delays, Holder, LeaseTiming};
use evergate_state::Owner;
use evergate_sync::{Mutex, MutexGuard};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};

evergate_catalog::limits! {
    /// Time for the dead-man switch to block a gateway's addresses in a handover. After that the
    /// addresses are removed, and nothing is relayed.
    const SILENCE: Duration = Duration::from_millis(100);
}

/// A message to the lease keeper.
enum KeeperMessage {
    /// Request leases now, and bring the gates and the dead-man switch up to date.
    Renew,
    /// Like `Renew`, and reply once the addresses of stopped gateways are blocked.
    Silence(oneshot::Sender<()>),
}

/// The handle of the lease keeper.
pub(super) struct Leases {
    /// A leader must bound its own leases before it grants one, so that step uses this lock instead
    /// of a message.
    holder: Mutex<Holder>,
    delays: Mutex<Delays>,
    /// The longest time for which a gateway sends without a lease.
    pub(super) holdover: Duration,
    can_commit: watch::Sender<bool>,
    leaving: AtomicBool,
    mailbox: Mailbox<KeeperMessage>,
}

impl Leases {
    pub(super) fn new(timing: LeaseTiming, holdover: Duration, me: Owner) -> Self {
        Self {
            holder: Mutex::new(Holder::new(timing, me)),
            delays: Mutex::new(Delays::new(timing.grant, now())),
            holdover,
            can_commit: watch::Sender::new(true),
            leaving: AtomicBool::new(false),
            mailbox: Mailbox::new(),
        }
    }

    pub(super) fn holds_over(&self) -> bool {
        !self.holdover.is_zero()
    }

    pub(super) fn can_commit(&self) -> watch::Receiver<bool> {
        self.can_commit.subscribe()
    }

    /// Triggers an immediate renewal and enforcement of the leases.
    pub(super) fn renew(&self) {
        self.mailbox.send(KeeperMessage::Renew);
    }

    /// Waits until the dead-man switch has blocked the addresses of stopped gateways. Returns false
    /// if it has not.
    pub(super) async fn silenced(&self) -> bool {
        let (reply, silent) = oneshot::channel();
        self.mailbox.send(KeeperMessage::Silence(reply));
        matches!(timeout(SILENCE, silent).await, Ok(Ok(())))
    }

    /// Makes every further lease request tell the leader that this process wants no gateways.
    pub(super) fn leave(&self) {
        self.leaving.store(true, Ordering::Release);
        self.renew();
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Acquire)
    }

    /// Returns the time left of the lease for a gateway in an epoch.
    pub(super) fn remaining(&self, gateway: GatewayId, epoch: u32) -> Duration {
        self.holder().remaining(gateway, epoch, now())
    }

    /// Returns the longest recent delay of a renewal, and for how long renewals were observed.
    pub(super) fn renewal_delay(&self) -> (Duration, Duration) {
        let delays = self.delays.lock();
        (delays.longest(), delays.observed(now()))
    }

    /// See [`Holder::drop_gateway`].
    pub(super) fn drop_gateway(&self, gateway: GatewayId) {
        self.holder().drop_gateway(gateway);
    }

    /// See [`Holder::lead`].
    pub(super) fn lead(&self, quorum_until: BootTime) {
        self.holder().lead(quorum_until);
    }

    /// See [`Holder::former_leader`].
    pub(super) fn former_leader(&self, term: u64) -> Option<Owner> {
        self.holder().former_leader(term)
    }

    fn note_delay(&self, delay: Duration) {
        self.delays.lock().note(delay, now());
    }

    fn holder(&self) -> MutexGuard<'_, Holder> {
        self.holder.lock()
    }
}
