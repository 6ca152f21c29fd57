//! The reasons for which the door refuses a change.

use crate::{Fault, Review};
use evergate_config::ProfileConflict;
use evergate_state::{NotYet, Refusal};

/// The reason why a change is not admitted.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The replicated state refuses the change, as when another one has come first.
    #[error(transparent)]
    State(#[from] Refusal),
    /// The change adds these faults to the policy.
    #[error("{}", Vec::from_iter(.0.iter().map(|fault| &fault.text[..])).join("; "))]
    Faults(Vec<Fault>),
    /// The change ends tunnels that it does not name or adds a hook that cannot run, and is not
    /// forced.
    #[error("{why}; nothing was changed{advice}")]
    Unforced {
        /// What needs force.
        why: String,
        /// How to force the change, if its entrance has a way.
        advice: &'static str,
        /// All effects, for a dry run.
        review: Box<Review>,
    },
    /// The policy removes the interface of a child that stays.
    #[error(
        "the new policy removes the interface {interface:?}, which connection {connection:?} needs; nothing was changed"
    )]
    NoInterface {
        /// The name of the interface.
        interface: String,
        /// The name of the child's connection.
        connection: String,
    },
    /// A connection names a pool that the new policy lacks.
    #[error(
        "connection {connection:?} names pool {pool:?}, which neither the file nor the policy has; nothing was changed"
    )]
    NoPool {
        /// The name of the pool.
        pool: String,
        /// The name of the connection.
        connection: String,
    },
    /// A user gets a group that nothing names.
    #[error("user {user:?}: {problem}")]
    NoGroup {
        /// The name of the user.
        user: String,
        /// The group, and advice.
        problem: String,
    },
    /// A caller names a CRL by this path.
    #[error(
        "crl_uris has {0:.200}, a path on one member: name the file in crl, which is sent and replicated; nothing was changed"
    )]
    LocalPath(String),
    /// The entry of this name gets a secret that a compromised member could read.
    #[error(
        "the new policy brings back a secret that a compromised member knows, in {0:?}; nothing was changed"
    )]
    Exposed(String),
    /// A connection is outside the algorithm profile.
    #[error("{0}; nothing was changed")]
    Algorithms(#[from] ProfileConflict),
    /// The policy has a setting of a format version that the cluster does not use yet.
    #[error(transparent)]
    NotYet(#[from] NotYet),
    /// The policy has a shared gateway, and a member cannot relay.
    #[error(
        "gateway {gateway:?} is shared, and the data plane of member {member} cannot relay ESP or protected packets; nothing was changed, give that member the data plane userspace first"
    )]
    NoRelay {
        /// The name of the gateway.
        gateway: String,
        /// The name of the member.
        member: String,
    },
}
