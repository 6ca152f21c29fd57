//! The result of the latest check of the uplinks.

use crate::progress::Progress;
use evergate_model::GatewayId;
use evergate_ownership::placement::{Condition, UplinkHealth};
use evergate_sync::{Mutex, MutexGuard};
use std::{collections::BTreeSet, net::IpAddr};

/// Something that keeps this member from serving a gateway well.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum UplinkFault {
    /// No link is in the network of this address of a gateway.
    #[error("there is no interface for {0}")]
    NoLink(IpAddr),
    /// This link is down.
    #[error("{0} has no link")]
    NoCarrier(String),
    /// This link, by which a routed gateway's packets would leave, is down.
    #[error("the uplink {0} is down")]
    NoUplink(String),
    /// There is no route to this peer.
    #[error("there is no route to the peer {0}")]
    NoRoute(IpAddr),
    /// There is no route to this one of the `inner_probes`.
    #[error("there is no route to the inner address {0}")]
    NoInnerRoute(IpAddr),
    /// There is no route from this address to peers at unknown addresses.
    #[error("there is no default route from {0}")]
    NoDefaultRoute(IpAddr),
    /// This router, or peer on the link, does not answer ARP or neighbour discovery.
    #[error("the next hop {0} does not answer")]
    Silent(IpAddr),
    /// The other members answer on another path, but none on this link.
    #[error("no other member answers on {link}")]
    NoMember {
        /// The name of the link.
        link: String,
        /// The number of members that have answered there before.
        lost: usize,
    },
    /// This fault keeps ending and returning.
    #[error("again and again, {0}")]
    Flapping(Box<Self>),
}

/// The result of the latest check.
#[derive(Default)]
pub struct Uplinks(Mutex<Checked>);

impl Uplinks {
    /// The faults that have persisted.
    pub fn faults(&self) -> BTreeSet<UplinkFault> {
        self.lock().faults.clone()
    }

    /// The progress of the workers.
    pub fn progress(&self) -> Progress {
        self.lock().progress
    }

    pub(crate) fn uplink_health(&self) -> UplinkHealth {
        self.lock().uplink_health.clone()
    }

    pub(crate) fn condition(&self, gateway: GatewayId) -> Condition {
        self.lock().uplink_health.of(gateway)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Checked> {
        self.0.lock()
    }
}

#[derive(Default)]
pub(super) struct Checked {
    pub(super) uplink_health: UplinkHealth,
    pub(super) faults: BTreeSet<UplinkFault>,
    pub(super) progress: Progress,
}
