//! Streams for state that members replicate outside the log.

use super::{Cluster, transport::StateStreamHandler};
use bytes::Bytes;
use futures::stream::BoxStream;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// The reason why a stream was not opened. The texts speak of the other member.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The member's handler has refused the stream, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The member is unknown, does not answer, or has not started yet.
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
}

impl From<Status> for StreamError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::InvalidArgument => Self::Refused(status.message().to_owned()),
            _ => Self::Unreachable(status.message().to_owned()),
        }
    }
}

impl Cluster {
    /// Sets the handler for other members' [`Cluster::state_stream`] calls.
    pub fn on_state_stream(&self, handler: StateStreamHandler) {
        self.0.services.state_streams.set(handler);
    }

    /// Opens a stream to another member, on a connection that carries nothing else. The first
    /// payload identifies the stream; the rest come from the channel, in order, until it closes.
    /// Returns the member's answers, which end when the stream breaks.
    ///
    /// # Errors
    /// If the other member does not answer within the deadline, or refuses.
    pub async fn state_stream(
        &self,
        member: &str,
        first: Bytes,
        rest: mpsc::Receiver<Bytes>,
        deadline: Duration,
    ) -> Result<BoxStream<'static, Bytes>, StreamError> {
        let unreachable = |error: super::ClusterError| StreamError::Unreachable(error.to_string());
        let (peers, node) = self.other_member(member).map_err(unreachable)?;
        let mut peer = peers.state_stream(&node);
        let opened = self.spawn(async move { Ok(peer.state_stream(first, rest, deadline).await) });
        Ok(opened.await.map_err(unreachable)??)
    }
}
