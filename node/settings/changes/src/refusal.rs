//! The reasons for which the door refuses a change.

use crate::{Fault, Review};
use evergate_config::ProfileConflict;
use evergate_state::{NotYet, Refusal};
use std::net::IpAddr;

listed! {
    /// The guards of the door. Each is named after what it refuses.
    pub enum Guard {
        /// A change of a version that is no longer in force.
        Version,
        /// A change of the other owner's entry.
        Owner,
        /// A child without its interface.
        Interface,
        /// A connection without its pool.
        Pool,
        /// A connection outside the algorithm profile.
        Algorithms,
        /// A secret that a compromised member knows.
        Exposure,
        /// A setting that the cluster's format does not have yet.
        Format,
        /// A shared gateway at a member that cannot relay.
        Relay,
        /// A CRL at a path on one member.
        LocalPath,
        /// A group that nothing names.
        Group,
        /// A new user who would revive the certificates of a removed one.
        RemovedName,
        /// A fixed address of another user.
        TakenAddress,
        /// A fixed address of a server.
        ServerAddress,
        /// Two entries that lead to one network.
        Overlap,
        /// A setting that can be read in two ways.
        Ambiguity,
        /// A rule that can match nothing.
        VoidRule,
        /// A rule that the rule `everybody` shadows.
        ShadowedRule,
        /// A group whose loss gives more.
        LostGroup,
        /// The end of tunnels that the change does not name, without force.
        Consent,
        /// A first hook that cannot run, without force.
        Hook,
    }
}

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
        /// The guard that asks for force.
        guard: Guard,
        /// What needs force.
        why: String,
        /// How to force the change, if its entrance has a way.
        advice: &'static str,
        /// All effects, for a dry run.
        review: Box<Review>,
    },
    /// The operator changes an entry of the controller.
    #[error(
        "the {entry} belongs to the Kubernetes {object}: change it there{advice}; nothing was changed"
    )]
    Managed {
        /// The entry in words.
        entry: String,
        /// The kind and the name of its object.
        object: String,
        /// What the operator may do instead, as the end of a sentence.
        advice: &'static str,
    },
    /// A Kubernetes object cuts off the peer of another connection.
    #[error(
        "this would cut off a peer of connection {connection:?} ({reason}); add the annotation evergate.io/force=true to apply it anyway"
    )]
    Displaces {
        /// The name of that connection.
        connection: String,
        /// Why that connection would lose its peer.
        reason: String,
    },
    /// A rollback leads to a version that does not say who owns its entries.
    #[error(
        "that version is from before the Kubernetes controller adopted its entries, and would bring deleted objects back; nothing was changed"
    )]
    BeforeAdoption,
    /// A user gets the fixed address of another.
    #[error("{address} is the fixed address of user {user:?}")]
    TakenAddress {
        /// The address.
        address: IpAddr,
        /// The user who has it.
        user: String,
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
    /// A new user has the name of a removed one, whose certificates would be admitted again.
    #[error(
        "user {user:?} was removed, and connection {connection:?} would admit the old certificates of that name again: revoke them, and then free the name with `ctl user forget`; nothing was changed"
    )]
    RemovedName {
        /// The name of the user.
        user: String,
        /// The name of a connection that admits certificates.
        connection: String,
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

impl Refused {
    /// The guard that has refused the change, or the first one.
    pub fn guard(&self) -> Option<Guard> {
        Some(match self {
            Self::State(_) => Guard::Version,
            Self::Faults(all) => all.first()?.guard,
            Self::Unforced { guard, .. } => *guard,
            Self::Managed { .. } | Self::BeforeAdoption => Guard::Owner,
            Self::Displaces { .. } => Guard::Consent,
            Self::TakenAddress { .. } => Guard::TakenAddress,
            Self::NoInterface { .. } => Guard::Interface,
            Self::NoPool { .. } => Guard::Pool,
            Self::NoGroup { .. } => Guard::Group,
            Self::RemovedName { .. } => Guard::RemovedName,
            Self::LocalPath(_) => Guard::LocalPath,
            Self::Exposed(_) => Guard::Exposure,
            Self::Algorithms(_) => Guard::Algorithms,
            Self::NotYet(_) => Guard::Format,
            Self::NoRelay { .. } => Guard::Relay,
        })
    }
}
