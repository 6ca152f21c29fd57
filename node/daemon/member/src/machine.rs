//! A member's interface to its host. The simulation substitutes its own machine and runs the rest
//! of the member unchanged.

use crate::{
    privileges::Privileges,
    streamed::{RecentEdges, Streams},
    uplinks::LinkSensor,
};
use evergate_cluster::{Replica, raft::InterconnectSource};
use evergate_dataplane::{DataPlane, PlaneError, PlaneEvent};
use evergate_gateway::{log::ReplicatedLog, service::ServiceParts};
use evergate_host::{HostError, Switch};
use evergate_ike::policy::{GatewayConfig, Policy};
use evergate_interconnect::{FenceProof, TlsCredentials};
use evergate_model::GatewayId;
use evergate_store::Storage;
use futures::future::BoxFuture;
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    sync::Arc,
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// A data plane and its event stream.
pub type Plane = (Arc<dyn DataPlane>, mpsc::Receiver<PlaneEvent>);

/// The address manager and the optional dead-man switch.
pub type AddressControl = (Box<dyn AddressManager>, Option<Box<dyn Switch>>);

/// The inputs from which a host's address translation is derived.
pub struct TranslationInputs<'a> {
    /// The policy in force.
    pub policy: &'a Arc<Policy>,
    /// The epoch in which this process last took each gateway.
    pub epochs: &'a BTreeMap<GatewayId, u32>,
    /// The gateways that this process serves, or is about to.
    pub served: BTreeSet<GatewayId>,
    /// The replicated state, which has the peers' addresses.
    pub log: &'a ReplicatedLog,
}

/// Host resources of a member. The methods are called during startup, in this order.
pub trait Machine: Send + Sync {
    /// Returns the storage for the log and snapshots.
    fn storage(&self) -> Storage;

    /// Returns the interconnect, or `None` for a standalone member.
    ///
    /// # Errors
    /// If credentials cannot be read, or the address cannot be listened on.
    fn interconnect(&self) -> anyhow::Result<Option<(InterconnectSource, TlsCredentials)>>;

    /// Keeps the fence proof of a process that has joined a cluster, for its fencer.
    fn keep_fence_proof(&self, proof: FenceProof);

    /// Returns the privileges that the process has kept, on a machine that has privileges.
    fn privileges(&self) -> Option<&Privileges> {
        None
    }

    /// Starts the data plane.
    ///
    /// # Errors
    /// If the system refuses an operation.
    fn plane(&self) -> Result<Plane, PlaneError>;

    /// Addresses that a peer could use.
    fn addresses(&self) -> Vec<IpAddr>;

    /// Opens the replay edges that are kept outside the log, on a machine that has files.
    ///
    /// # Errors
    /// If the system refuses an operation.
    fn recent_edges(&self, _log: &ReplicatedLog) -> io::Result<Option<RecentEdges>> {
        Ok(None)
    }

    /// Whether the data plane carries real packets, to which access rules and filters apply.
    fn carries_packets(&self) -> bool {
        false
    }

    /// Starts to replicate the state of gateways outside the log, on a machine that has threads.
    fn streams(
        &self,
        _replica: &Replica,
        _parts: &Arc<ServiceParts>,
        _edges: Option<Arc<RecentEdges>>,
    ) -> Streams {
        Streams::default()
    }

    /// Opens the sensor for the links of a cluster's member.
    ///
    /// # Errors
    /// If the system refuses an operation.
    fn link_sensor(&self) -> io::Result<Box<dyn LinkSensor>>;

    /// Creates the manager that moves virtual gateway addresses, and the switch that blocks them
    /// without a lease. A member that is `alone` needs no switch if no address moves.
    ///
    /// # Errors
    /// If the system refuses an operation.
    fn address_control(&self, policy: &Policy, alone: bool) -> anyhow::Result<AddressControl>;

    /// Returns the detector that finds a successor on the links. Without a detector there is no
    /// holdover.
    fn conflict_detector(&self) -> Option<Box<dyn ConflictDetector>> {
        None
    }
}

/// The end of a watch for a successor.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// Another host uses this address of the gateway.
    #[error("another host uses {0}")]
    InUse(IpAddr),
    /// A link cannot be watched at the moment, for this reason.
    #[error("a successor could not be detected: {0}")]
    Blind(String),
}

/// Finds other hosts that use the addresses of a gateway.
pub trait ConflictDetector: Send {
    /// Listens and probes until there is a conflict or the future is dropped. Returns `None` if a
    /// successor's announcement would not draw the gateway's traffic away from this host.
    fn watch(&mut self, gateway: &GatewayConfig) -> Option<BoxFuture<'static, Conflict>>;
}

/// Moves the addresses of virtual gateways.
pub trait AddressManager: Send {
    /// Adds a gateway's addresses and announces them to the neighbours, repeating the announcement
    /// until `stop`. Shared addresses are left to [`Self::share`].
    fn take(&mut self, policy: &Policy, gateway: GatewayId, stop: &CancellationToken);

    /// Adds only a gateway's outer addresses, and announces them once. [`Self::take`] or
    /// [`Self::leave`] follows.
    fn take_outer(&mut self, policy: &Policy, gateway: GatewayId);

    /// Holds exactly these shared addresses, without announcing them to the neighbours, and
    /// receives for all outer addresses of the policy. Makes no system call if neither has changed.
    fn share(&mut self, policy: &Policy, held: BTreeSet<IpNet>) {
        drop((policy, held));
    }

    /// Restores addresses that other programs removed, and returns them.
    fn restore(&mut self, policy: &Policy) -> Vec<String> {
        let _ = policy;
        Vec::new()
    }

    /// Maintains the address translation and the rules for pools. Returns whether another program
    /// had removed any of the rules.
    ///
    /// # Errors
    /// If the system refuses an operation.
    fn translate(&mut self, inputs: TranslationInputs<'_>) -> Result<bool, HostError> {
        drop(inputs);
        Ok(false)
    }

    /// Asks the kernel which tables the next [`Self::translate`] must put back.
    fn check_tables(&mut self) {}

    /// Removes a gateway's addresses.
    fn leave(&mut self, policy: &Policy, gateway: GatewayId);
}
