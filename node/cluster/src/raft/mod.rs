//! Raft: the members agree on one log, and each applies it.
//!
//! - `log`: a member's log, in memory and in its store. `writer` writes it; `meta` defines how IDs
//!   and votes are stored.
//! - `machine`: applies the log to the state; snapshots.
//! - `window`, `proposer`: the proposals of this process, until they are applied here.
//! - `transport`: RPC between members. `liveness`: keeps elections fast.
//! - `admission`: join requests. `steward`: adds and removes members, on the leader. `roster`: the
//!   members allowed to call this one.
//! - `reseal`: retires old cluster keys.
//! - `founding`: starts a new generation of a cluster. `succession`: stops members of an older one.
//! - `member`: a member's lifecycle. `cluster`: the public handle.
//!
//! A proposal completes when it is applied *locally*, regardless of the leader. It is sent to the
//! leader in a sealed, numbered batch, and resent after each leader change until it is applied. All
//! members ignore duplicate and out-of-order batches alike.
//!
//! A standalone member is a cluster with one voter: it has no listener, needs no credentials,
//! elects itself at once, and commits whatever is durable on its own disk.

mod admission;
mod cluster;
mod config;
mod forming;
mod founding;
mod liveness;
// Public items in modules with this attribute exist only for `testing`.
#[cfg_attr(not(feature = "testing"), allow(unreachable_pub))]
mod log;
#[cfg_attr(not(feature = "testing"), allow(unreachable_pub))]
mod machine;
mod member;
mod meta;
mod proposer;
mod reseal;
mod roster;
mod steward;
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
pub use config::{Entrance, JoinError, LinkSource, RaftConfig};
pub use founding::{Estate, Heir};
pub use log::sealed_proposals;
pub use transport::{ForwardHandler, HandlerRefusal, LeaseHandler, RelayHandler, StepDownHandler};

/// Member links and credentials.
pub use evergate_links::{
    Accepted, BoxStream, Credentials, JoinToken, Links, Stream, TlsError, TokenError, connect,
};
/// Election participants and timing.
pub use evergate_ownership::election::{MAX_VOTERS, Node, NodeId, Timing};

pub(crate) use member::{Life, start};
