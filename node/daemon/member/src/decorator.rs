//! The interface through which the caller of [`start`](crate::start) can wrap a member's parts.

use evergate_cluster::raft::RaftConfig;
use evergate_dataplane::PlaneEvent;
use evergate_gateway::{clock::ClusterClock, log::ReplicatedLog, service::ServiceParts};
use evergate_host::Switch;
use tokio::sync::mpsc::Receiver;

/// Wraps the parts of a member while it starts. The methods are called at most once, in this order,
/// and return their part unchanged by default.
pub trait PartDecorator: Sync {
    /// Wraps the clock.
    fn clock(&self, clock: ClusterClock) -> ClusterClock {
        clock
    }

    /// Wraps the storage, interconnect and state machine that Raft starts with.
    fn raft(&self, config: RaftConfig) -> RaftConfig {
        config
    }

    /// Wraps the parts that gateways are served with, such as the log and the data plane.
    fn parts(&self, parts: ServiceParts) -> ServiceParts {
        parts
    }

    /// Wraps the events of the data plane.
    fn plane_events(
        &self,
        events: Receiver<PlaneEvent>,
        _log: &ReplicatedLog,
    ) -> Receiver<PlaneEvent> {
        events
    }

    /// Wraps the dead-man switch.
    fn switch(&self, switch: Box<dyn Switch>) -> Box<dyn Switch> {
        switch
    }
}

/// Leaves every part as it is.
#[derive(Clone, Copy, Debug)]
pub struct Undecorated;

impl PartDecorator for Undecorated {}
