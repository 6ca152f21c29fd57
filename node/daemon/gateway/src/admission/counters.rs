//! Counters of IKE messages that are dropped.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! ike_drops {
    ($($(#[doc = $doc:literal])+ $name:ident = $label:literal,)*) => {
        /// The reason why an IKE message was dropped before it reached an SA, or was not sent.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum IkeDrop { $($(#[doc = $doc])+ $name,)* }

        impl IkeDrop {
            const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The name for metrics and logs.
            pub fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }
        }

        #[test]
        fn the_reference_of_ike_drops_is_current() {
            let mut table = evergate_catalog::Table::new(["reason", "meaning"]);
            $(table.push([format!("`{}`", $label), evergate_catalog::prose(concat!($($doc),+))]);)*
            table.assert_is_in("reference/events.md", "IKE drops");
        }
    };
}

ike_drops! {
    /// Not an IKE message.
    Malformed = "malformed",
    /// Unsupported major version; requests with a higher version are answered.
    Version = "version",
    /// No SA has the SPI.
    UnknownSpi = "unknown_spi",
    /// A request names an SA of the cluster, but at another gateway or with the roles swapped; it
    /// gets no answer.
    Misdirected = "misdirected",
    /// The queue of a worker was full.
    WorkerBusy = "worker_busy",
    /// IKE_SA_INIT requests or unauthenticated key exchanges arrived faster than they were
    /// processed; real peers retransmit.
    UnauthenticatedBusy = "unauthenticated_busy",
    /// Too many inputs were waiting for one SA's commit.
    SaBusy = "sa_busy",
    /// Too many half-open SAs or failures from that [source](configuration.md#sources); or the
    /// oldest was evicted at the total limit.
    HalfOpenLimit = "half_open_limit",
    /// A retransmitted IKE_SA_INIT request for an SA that is past that exchange.
    LateInit = "late_init",
    /// An IKE_SA_INIT request that is invalid and gets no response.
    BadInit = "bad_init",
    /// A resumption ticket that is damaged, forged, or from another cluster or generation. Invalid,
    /// expired, spent and mismatching tickets are answered with TICKET_NACK, or in IKE_AUTH with
    /// AUTHENTICATION_FAILED.
    TicketInvalid = "ticket_invalid",
    /// A ticket past its lifetime or its certificate's.
    TicketExpired = "ticket_expired",
    /// A ticket that was used, or whose IKE SA was rekeyed or deleted.
    TicketSpent = "ticket_spent",
    /// A ticket whose connection, secrets or CAs have changed, that is for another identity, whose
    /// connection is not the one for this peer and these addresses, or whose peer may be behind a
    /// NAT but omits NAT detection.
    TicketMismatch = "ticket_mismatch",
    /// A resumption that we refused in IKE_AUTH because the peer's certificate was revoked.
    TicketRevoked = "ticket_revoked",
    /// A redirect that we do not follow: unsolicited, malformed, with a wrong nonce, to ourselves
    /// or its sender, to an unknown name, in a loop, or while the IKE SA is being replaced.
    BadRedirect = "bad_redirect",
    /// The SA ignored the message: it was not authentic, outside the window, or unexpected.
    Ignored = "ignored",
    /// The message is for an address of a virtual gateway that this process does not serve.
    NotServed = "not_served",
    /// Our message was not sent, because the virtual gateway's lease has expired.
    NoLease = "no_lease",
    /// The kernel rejected our message.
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
