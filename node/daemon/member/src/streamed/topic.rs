//! What a kind of streamed state must implement.

use super::table::Tables;
use evergate_model::GatewayId;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{os::fd::BorrowedFd, time::Instant};

/// A kind of streamed state. A new kind is the last variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The entries of connection tracking.
    Flows,
    /// The routes that were learnt through tunnels.
    Routes,
    /// The edges of anti-replay windows.
    Edges,
}

impl Kind {
    /// The name in logs and metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Flows => "flows",
            Self::Routes => "routes",
            Self::Edges => "edges",
        }
    }

    /// What a takeover loses without this state. Nothing, if the log then has the state.
    pub(super) fn loss(self) -> Option<&'static str> {
        match self {
            Self::Flows => Some("connections through a firewall or NAT would break"),
            Self::Routes => Some("learnt routes would be missing for a while"),
            Self::Edges => None,
        }
    }
}

/// A step in this process's ownership of a gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The table has become owned, and has the predecessor's entries. The gateway is not served
    /// before the topic returns, unless that takes [too long](super::READY_TIMEOUT).
    Acquired,
    /// The gateway has its addresses, and its SAs send.
    Served,
    /// The table has become a copy, and keeps its entries until the next owner's arrive. After a
    /// handover, packets are still relayed for a second.
    Released,
}

/// A kind of state that the owner of a gateway reads from its kernel, and that a successor needs in
/// its own. Each topic has a thread, so its methods may make system calls, but a method should
/// return within milliseconds.
pub(super) trait Topic: Send + 'static {
    /// The kind.
    const KIND: Kind;
    /// The most entries in a copy. The topic keeps the tables that it owns within this limit.
    const LIMIT: usize;
    /// Whether a successor [wants](Self::adopt_late) the entries that a former owner has made in
    /// holdover.
    const WANTS_LATE: bool = false;

    /// The key of an entry. Members of other releases decode keys and values, so neither may
    /// change.
    type Key: Ord + Clone + Serialize + DeserializeOwned;
    /// The value of an entry.
    type Value: Clone + PartialEq + Serialize + DeserializeOwned;

    /// The non-blocking socket that is readable while notifications of the kernel wait, if any.
    fn notifications(&self) -> Option<BorrowedFd<'_>>;

    /// Reads notifications into the owned tables, and does a part of any other work that is due.
    /// Returns the time at which more is due.
    ///
    /// It is called at that time, [shortly](super::BATCH) after a notification, after a change of a
    /// copy or of a stage, before a handover, and within a moment of changes of the replicated
    /// state.
    fn work(&mut self, tables: &mut Tables<Self::Key, Self::Value>) -> Option<Instant>;

    /// Does a part of the work that a successor must have done, and returns whether none is left.
    /// On the owner that is reading notifications; on other members, any writing to the kernel that
    /// was put off.
    fn catch_up(&mut self, tables: &mut Tables<Self::Key, Self::Value>) -> bool {
        self.work(tables);
        true
    }

    /// Reports a step in the ownership of a gateway, which has a table.
    fn enter(
        &mut self,
        stage: Stage,
        gateway: GatewayId,
        tables: &mut Tables<Self::Key, Self::Value>,
    );

    /// Takes a former owner's entries that the table of an owned gateway lacks, and leaves those
    /// in the list that the table has room for.
    fn adopt_late(&mut self, _entries: &mut Vec<(Self::Key, Self::Value)>) {}

    /// Describes why state is not replicated in full at the moment. A text is logged whenever it is
    /// new, so it must not contain changing numbers.
    fn problems(&self) -> Vec<String>;
}
