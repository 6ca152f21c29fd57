//! Counters of IKE messages that are dropped.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! ike_drops {
    ($($(#[$doc:meta])* $name:ident = $label:literal,)*) => {
        /// The reason why an IKE message was dropped before it reached an SA, or was not sent.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum IkeDrop { $($(#[$doc])* $name,)* }

        impl IkeDrop {
            const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The name for metrics and logs.
            pub fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }
        }
    };
}

ike_drops! {
    /// Not an IKE message.
    Malformed = "malformed",
    /// Another major version of IKE.
    Version = "version",
    /// No SA has the SPI.
    UnknownSpi = "unknown_spi",
    /// A request names an SA of the cluster, but at another gateway or with the roles swapped.
    Misdirected = "misdirected",
    /// The queue of a worker was full.
    WorkerBusy = "worker_busy",
    /// IKE_SA_INIT requests or key exchanges arrived faster than they were processed.
    UnauthenticatedBusy = "unauthenticated_busy",
    /// Too many inputs were queued behind one SA's commit.
    SaBusy = "sa_busy",
    /// There were too many half-open SAs.
    HalfOpenLimit = "half_open_limit",
    /// A retransmitted IKE_SA_INIT request for an SA that is past that exchange.
    LateInit = "late_init",
    /// An IKE_SA_INIT request that warrants no response.
    BadInit = "bad_init",
    /// A ticket that none of our keys opens.
    TicketInvalid = "ticket_invalid",
    /// An expired ticket.
    TicketExpired = "ticket_expired",
    /// A ticket that was used or withdrawn.
    TicketSpent = "ticket_spent",
    /// A ticket that does not fit the current policy or the peer's path.
    TicketMismatch = "ticket_mismatch",
    /// A resumption with a peer whose certificate was revoked.
    TicketRevoked = "ticket_revoked",
    /// A redirect that we do not follow.
    BadRedirect = "bad_redirect",
    /// The SA ignored it: not authentic, out of the window, or out of place.
    Ignored = "ignored",
    /// For an address of a virtual gateway that this process does not serve.
    NotServed = "not_served",
    /// An outgoing message was not sent because the virtual gateway's lease has expired.
    NoLease = "no_lease",
    /// The kernel rejected an outgoing message.
    SendFailed = "send_failed",
}

/// Drop counters, by reason.
#[derive(Debug)]
pub struct IkeDrops([AtomicU64; IkeDrop::ALL.len()]);

impl Default for IkeDrops {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl IkeDrops {
    /// Counts one drop.
    pub(crate) fn count(&self, reason: IkeDrop) {
        self.0[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns all counters with their labels.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        IkeDrop::ALL
            .iter()
            .map(|r| (r.label(), self.0[*r as usize].load(Ordering::Relaxed)))
    }

    /// Returns the nonzero counters with their labels.
    pub fn nonzero(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.all().filter(|(_, n)| *n != 0)
    }
}
