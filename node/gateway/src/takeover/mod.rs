//! Prepares for a change of the gateway's owner, and restores replay protection afterwards.

pub(crate) mod replay_edges;
pub(crate) mod replay_state;
pub(crate) mod replay_windows;
pub mod standby;
