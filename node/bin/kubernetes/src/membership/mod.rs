//! Members follow the StatefulSet's `replicas`.
//!
//! The leader's controller [invites and removes](scale) members, and publishes them with their
//! tokens in the [roster]. A pod reads it to learn [how its member starts](prepare), and
//! [leaves](stop) before it ends if the cluster shrinks. Two replicas get an [arbiter].

pub(crate) mod arbiter;
pub(crate) mod prepare;
mod roster;
pub(crate) mod scale;
pub(crate) mod stop;
