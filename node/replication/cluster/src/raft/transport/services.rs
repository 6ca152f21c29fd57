//! Handlers for non-Raft calls. They can be registered long after the server starts.

use super::{CaptureHandler, ForwardHandler};
use crate::raft::{RenewalSource, machine::SnapshotManager};
use bytes::Bytes;
use evergate_sync::RwLock;
use futures::{future::BoxFuture, stream::BoxStream};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The error of a handler. Its type is up to the handler; the caller receives its message.
pub type HandlerRefusal = Box<dyn std::error::Error + Send + Sync>;

/// Handles lease requests. Receives the caller's name and the request.
pub type LeaseHandler =
    Arc<dyn Fn(String, Bytes) -> BoxFuture<'static, Result<Bytes, HandlerRefusal>> + Send + Sync>;

/// Handles a gateway's relayed packets. Receives the sender's name, the first payload and the
/// remaining ones. The returned future completes when it stops accepting.
pub type RelayHandler = Arc<
    dyn Fn(
            String,
            Bytes,
            BoxStream<'static, Bytes>,
        ) -> Result<BoxFuture<'static, ()>, HandlerRefusal>
        + Send
        + Sync,
>;

/// Handles a stream of state. Receives the sender's name, the first payload and the remaining ones,
/// and returns the answers.
pub type StateStreamHandler = Arc<
    dyn Fn(
            String,
            Bytes,
            BoxStream<'static, Bytes>,
        ) -> Result<BoxStream<'static, Bytes>, HandlerRefusal>
        + Send
        + Sync,
>;

/// Stops granting leases (`true`) before a leadership transfer, or resumes after the transfer
/// failed.
pub type StepDownHandler = Arc<dyn Fn(bool) + Send + Sync>;

/// Handles a fence proof. Receives the incarnation that the proof names. Anybody can send a made-up
/// proof, but cannot choose the incarnation that results from it.
pub type DeathHandler = Arc<dyn Fn(u128) + Send + Sync>;

/// Handles a request for [enrolment](evergate_interconnect::enrolment), which anybody can send.
/// Receives the request, and returns the reply.
pub type EnrolmentHandler = Arc<
    dyn Fn(evergate_interconnect::enrolment::Application) -> BoxFuture<'static, Zeroizing<Vec<u8>>>
        + Send
        + Sync,
>;

/// A value that is set later and shared between clones.
pub(crate) struct HandlerSlot<T>(Arc<RwLock<Option<T>>>);

impl<T: Clone> HandlerSlot<T> {
    pub(crate) fn set(&self, value: T) {
        *self.0.write() = Some(value);
    }

    pub(crate) fn get(&self) -> Option<T> {
        let value = self.0.read();
        value.clone()
    }
}

impl<T> Default for HandlerSlot<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for HandlerSlot<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// All handlers. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Services {
    pub(crate) leases: HandlerSlot<LeaseHandler>,
    pub(crate) renewals: HandlerSlot<RenewalSource>,
    /// Handles operator requests forwarded by other members.
    pub(crate) forwarded: HandlerSlot<ForwardHandler>,
    pub(crate) captures: HandlerSlot<CaptureHandler>,
    pub(crate) deaths: HandlerSlot<DeathHandler>,
    pub(crate) enrolments: HandlerSlot<EnrolmentHandler>,
    pub(crate) relays: HandlerSlot<RelayHandler>,
    pub(crate) state_streams: HandlerSlot<StateStreamHandler>,
    pub(crate) step_down: HandlerSlot<StepDownHandler>,
    /// On an arbiter, stores the snapshots that leaders send.
    pub(crate) snapshots: HandlerSlot<Arc<SnapshotManager>>,
}
