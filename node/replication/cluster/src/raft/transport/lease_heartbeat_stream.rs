//! The leader's end of a stream of lease heartbeats. A stream costs far less than one call per
//! heartbeat.

use super::{
    MemberClients, TO_NODE,
    client::{Purpose, Target, within},
    decode, encode,
};
use crate::raft::{
    measurements::Measurements,
    renewals::{LeaderMessage, VoterMessage},
    types::NodeId,
};
use evergate_proto::cluster::Payload;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

/// Lease heartbeats to one member, each answered before the next is sent.
pub(crate) struct LeaseHeartbeatStream {
    lease_heartbeats: mpsc::Sender<Payload>,
    answers: Streaming<Payload>,
    deadline: Duration,
    address: String,
    measurements: Measurements,
}

impl MemberClients {
    /// Opens a stream to this node and no other. The stream fails if an answer misses the deadline.
    pub(crate) async fn open_lease_heartbeats(
        &self,
        id: NodeId,
        to: Target<'_>,
        deadline: Duration,
    ) -> Result<LeaseHeartbeatStream, Status> {
        // A lease heartbeat may follow a grant that is still queued.
        let (lease_heartbeats, queued) = mpsc::channel(2);
        let mut request = Request::new(ReceiverStream::new(queued));
        request.metadata_mut().insert(TO_NODE, id.into());
        let mut client = self.client(to, Purpose::Lease);
        let measurements = self.lease_heartbeats().measurements().clone();
        measurements.asked(to.1);
        let answers = within(deadline, client.lease_heartbeat(request))
            .await?
            .into_inner();
        measurements.answered(to.1, None);
        Ok(LeaseHeartbeatStream {
            lease_heartbeats,
            answers,
            deadline,
            address: to.1.to_owned(),
            measurements,
        })
    }
}

impl LeaseHeartbeatStream {
    /// Sends a message without waiting for an answer.
    pub(crate) fn post(&self, message: &LeaderMessage) -> Result<(), Status> {
        let value = encode(message)?;
        let queued = self.lease_heartbeats.try_send(Payload { value });
        queued.map_err(|_| ended())
    }

    /// Sends a lease heartbeat, and returns the answer.
    pub(crate) async fn send(&mut self, message: &LeaderMessage) -> Result<VoterMessage, Status> {
        let asked = self.measurements.asked(&self.address);
        self.post(message)?;
        let answer = within(self.deadline, self.answers.message()).await?;
        let answer = answer.ok_or_else(ended)?;
        self.measurements.answered(&self.address, Some(asked));
        decode(&answer.value)
    }
}

fn ended() -> Status {
    Status::unavailable("the stream of lease heartbeats has ended")
}
