//! The leader's end of a stream of pulses. A stream costs far less than a call for each.

use super::{
    MemberClients, TO_NODE,
    client::{Purpose, Target, within},
    decode, encode,
};
use crate::raft::{
    measurements::Measurements,
    pulse::{Pulse, PulseAnswer},
    types::NodeId,
};
use evergate_proto::cluster::Payload;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

/// Pulses to one member, each answered before the next is sent.
pub(crate) struct PulseStream {
    pulses: mpsc::Sender<Payload>,
    answers: Streaming<Payload>,
    deadline: Duration,
    address: String,
    measurements: Measurements,
}

impl MemberClients {
    /// Opens a stream to this node and no other. It fails if an answer misses the deadline.
    pub(crate) async fn open_pulses(
        &self,
        id: NodeId,
        to: Target<'_>,
        deadline: Duration,
    ) -> Result<PulseStream, Status> {
        let (pulses, queued) = mpsc::channel(1);
        let mut request = Request::new(ReceiverStream::new(queued));
        request.metadata_mut().insert(TO_NODE, id.into());
        let mut client = self.client(to, Purpose::Lease);
        let measurements = self.pulses().measurements().clone();
        measurements.asked(to.1);
        let answers = within(deadline, client.pulse(request)).await?.into_inner();
        measurements.answered(to.1, None);
        Ok(PulseStream {
            pulses,
            answers,
            deadline,
            address: to.1.to_owned(),
            measurements,
        })
    }
}

impl PulseStream {
    /// Sends a pulse, and returns the answer if the member has pledged.
    pub(crate) async fn send(&mut self, pulse: &Pulse) -> Result<Option<PulseAnswer>, Status> {
        let ended = || Status::unavailable("the stream of pulses has ended");
        let value = encode(pulse)?;
        let asked = self.measurements.asked(&self.address);
        self.pulses
            .try_send(Payload { value })
            .map_err(|_| ended())?;
        let answer = within(self.deadline, self.answers.message()).await?;
        let answer = answer.ok_or_else(ended)?;
        self.measurements.answered(&self.address, Some(asked));
        decode(&answer.value)
    }
}
