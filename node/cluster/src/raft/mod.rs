//! Raft: the members agree on one log, and each applies it.
//!
//! - `log`: the log of a member, in memory and in its store. `writer` writes it, `meta` says how
//!   numbers are stored.
//! - `machine`: applies the log to the state; snapshots.
//! - `window`, `proposer`: the proposals of this process, until they are applied here.
//! - `transport`: how members talk. `liveness`: what makes elections short.
//! - `admission`: who may join. `steward`: the leader brings members in and lets them go. `roster`:
//!   who may talk to this one.
//! - `reseal`: how former cluster keys come to be needed no more.
//! - `founding`: how a later generation of a cluster begins. `succession`: what becomes of members
//!   of a former one.
//! - `member`: from the start of a member to its end. `cluster`: what others see of all this.
//!
//! A proposal is done when it is applied *here*, whoever leads. It goes to the leader as part of a
//! sealed, numbered batch, and again after each change of the leader, until it is seen applied; a
//! batch that comes twice or too early is ignored by all members alike.
//!
//! A member that is alone is a cluster with one voter: it listens to nobody, needs no credentials,
//! elects itself at once, and commits what is durable on its own disk.

mod admission;
mod cluster;
mod config;
mod forming;
mod founding;
mod liveness;
// What is public in the modules with this attribute is for `testing` alone.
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

/// What connections between members are made of, and what members prove themselves with.
pub use evergate_links::{
    Accepted, BoxStream, Credentials, JoinToken, Links, Stream, TlsError, TokenError, connect,
};
/// Who takes part in elections, and their pace.
pub use evergate_ownership::election::{MAX_VOTERS, Node, NodeId, Timing};

pub(crate) use member::{Life, start};
