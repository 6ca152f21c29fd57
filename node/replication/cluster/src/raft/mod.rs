//! Raft: the members agree on one log, and each applies it.
//!
//! - `log`: a member's log, in memory and in its store. `writer` writes it; `meta` defines how IDs
//!   and votes are stored.
//! - `machine`: applies the log to the state; snapshots. `long_work`: keeps that from delaying
//!   Raft.
//! - `window`, `proposer`: the proposals of this process, until they are applied here.
//! - `transport`: RPC between members. `liveness`: keeps connections open, and probes them.
//!   `state_stream`: carries state that is replicated outside the log.
//! - `lease_heartbeat`: keeps the leader's quorum lease while Raft is busy, and ranks its
//!   successors. `renewals`: the lease requests that its answers carry.
//! - `pacing`: when Raft's own heartbeats are sent.
//! - `promises`: keep an owner's gateways from being reassigned while no leader grants leases.
//! - `election`: when this member starts an election. `measurements`: the round trips and disk
//!   writes that timers follow.
//! - `succession`: elections after the proven death of a leader.
//! - `leader_view`: this member's role, without Raft's locks.
//! - `admission`: join requests. `reconciler`: adds and removes members, on the leader.
//!   `member_list`: the members allowed to call this member.
//! - `arbiter`: a voter without the cluster key. `pair`: the planned stop of one of two voters.
//! - `rollback`: recognises a disk that was restored from an old copy.
//! - `reseal`: retires old cluster keys. `releases`: asks the members which release they run.
//! - `recovery`: starts a new generation of a cluster. `generation_guard`: stops members of an
//!   older one. `migration`: starts one from the state of an old release.
//!   `stored_format`: tells whether a member would start from a directory.
//! - `member`: a member's lifecycle. `cluster`: the public handle.
//!
//! A proposal completes when it is applied *locally*, regardless of the leader. It is sent to the
//! leader in a sealed, numbered batch, and resent after each leader change until it is applied. All
//! members ignore duplicate and out-of-order batches alike.
//!
//! A standalone member is a cluster with one voter: it has no listener, needs no credentials,
//! elects itself at once, and commits whatever is durable on its own disk.

mod admission;
mod arbiter;
mod bootstrap;
pub(crate) mod claims;
mod cluster;
mod config;
mod copies;
mod copy_guard;
mod election;
mod liveness;
mod long_work;
mod measurements;
mod recovery;
// Public items in modules with this attribute exist only for `testing`.
mod generation_guard;
mod leader_view;
mod lease_heartbeat;
#[cfg_attr(not(feature = "testing"), allow(unreachable_pub))]
mod log;
#[cfg_attr(not(feature = "testing"), allow(unreachable_pub))]
mod machine;
mod member;
mod member_keys;
mod member_list;
mod meta;
mod migration;
mod pacing;
mod pair;
mod partial_cut;
mod promises;
mod proposer;
mod reconciler;
mod releases;
mod renewals;
mod reseal;
mod rollback;
#[cfg(feature = "testing")]
mod samples;
mod state_stream;
mod stored_format;
mod succession;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod testing;
mod transport;
#[cfg_attr(not(feature = "testing"), allow(unreachable_pub))]
mod types;
mod window;
mod writer;

pub use cluster::{Cluster, ClusterError, Leader, MemberStatus};
pub use config::{InterconnectSource, JoinConfig, JoinError, RaftConfig};
pub use copies::CopyKind;
pub use log::sealed_proposals;
pub use measurements::Measured;
pub use recovery::{NewGeneration, OfflineStore};
pub use releases::Release;
pub use renewals::{GrantHandler, RenewalSource};
pub use state_stream::StreamError;
pub use stored_format::{StoredFormat, stored_format, stored_voters};
pub use transport::{
    CaptureChunks, CaptureHandler, DeathHandler, EnrolmentHandler, ForwardHandler, HandlerRefusal,
    LeaseHandler, RelayHandler, StateStreamHandler, StepDownHandler,
};
pub use types::is_arbiter;

pub(crate) use member::{EndSignals, start};
