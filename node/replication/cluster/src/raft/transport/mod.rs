//! Transport between members: gRPC over mutual TLS.
//!
//! A member's name is in its certificate, issued by the cluster's own CA. There are several
//! connections to each other member, so that a snapshot or a burst of entries never delays a
//! heartbeat.

mod arrivals;
mod client;
mod error;
mod expected;
mod forward;
mod lease_heartbeat_stream;
mod listener;
pub(super) mod messages;
mod network;
mod refusals;
mod relay;
mod server;
mod services;

pub(crate) use client::MemberClients;
pub use forward::{CaptureChunks, CaptureHandler, ForwardHandler};
pub(crate) use listener::serve;
pub(crate) use network::Network;
pub(crate) use server::RpcHandler;
pub(crate) use services::Services;
pub use services::{
    DeathHandler, EnrolmentHandler, HandlerRefusal, LeaseHandler, RelayHandler, StateStreamHandler,
    StepDownHandler,
};

use super::copy_guard::Unconfirmed;
use evergate_model::wire;
use evergate_proto::cluster::Payload;
use futures::{StreamExt, future::ready, stream::BoxStream};
use serde::{Serialize, de::DeserializeOwned};
use tonic::{
    Status,
    metadata::{MetadataMap, MetadataValue},
};

evergate_catalog::limits! {
    /// Length of a message between members, in bytes. The largest entry, or one read from the log.
    pub(crate) const MAX_MESSAGE: usize = 16 << 20;
}

/// Metadata key on every Raft message: the target node ID.
const TO_NODE: &str = "to-node";

/// Metadata key on the refusal sent to a removed member.
const REMOVED: &str = "removed";

/// Metadata key on every call: the caller's generation.
const GENERATION: &str = "generation";

/// Metadata key on the refusal sent to a superseded member: the later generation.
const SUPERSEDED: &str = "superseded";

/// Metadata key on a greeting and its reply: the inquiry about a copied disk, and the report.
const INQUIRY: &str = "inquiry-bin";

/// Snapshot chunk size.
pub(crate) const SNAPSHOT_PART: usize = 256 * 1024;

evergate_catalog::limits! {
    /// Length of a snapshot, in bytes. Roughly the size at the maximum number of SAs.
    pub(crate) const MAX_SNAPSHOT: usize = 8 << 30;
}

/// The refusal of a vote, or of a request for one, while a vote hold binds this member.
fn vote_held() -> Status {
    Status::failed_precondition("a heartbeat from the leader arrived a moment ago")
}

/// The same refusal while an election is in progress.
fn electing() -> Status {
    Status::failed_precondition("an election is under way")
}

/// Fails if only greetings may be exchanged with this member.
fn ensure_confirmed(unconfirmed: &Unconfirmed, member: &str) -> Result<(), Status> {
    match unconfirmed.contains(member) {
        true => Err(Status::unavailable("the logs are not compared yet")),
        false => Ok(()),
    }
}

/// Adds an inquiry or a report to a message. Versions that know neither ignore it.
fn attach<T: Serialize>(metadata: &mut MetadataMap, value: &T) -> Result<(), Status> {
    metadata.insert_bin(INQUIRY, MetadataValue::from_bytes(&encode(value)?));
    Ok(())
}

/// The reverse of [`attach`].
fn attached<T: DeserializeOwned>(metadata: &MetadataMap) -> Option<T> {
    decode(&metadata.get_bin(INQUIRY)?.to_bytes().ok()?).ok()
}

pub(super) fn encode<T: Serialize>(value: &T) -> Result<bytes::Bytes, Status> {
    wire::encode(value)
        .map(Into::into)
        .map_err(|e| Status::internal(format!("cannot be encoded: {e}")))
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Status> {
    wire::decode(bytes).map_err(|_| {
        Status::invalid_argument("the message cannot be decoded; a later release may have sent it")
    })
}

/// The values of a stream of payloads, up to its first error.
fn values(payloads: tonic::Streaming<Payload>) -> BoxStream<'static, bytes::Bytes> {
    let values = payloads.scan((), |(), payload| ready(payload.ok().map(|p| p.value)));
    values.boxed()
}
