//! Prepares for a change of the gateway's owner, and restores replay protection afterwards.

pub(crate) mod replay_edges;
pub(crate) mod replay_state;
pub(crate) mod replay_windows;
pub mod standby;

pub use replay_edges::RecentEdge;

use crate::service::GatewayService;
use evergate_ike::record::ChildRecord;

/// The replay edge of a Child SA that this member knows apart from the log.
pub(crate) fn recent_edge(service: &GatewayService, child: &ChildRecord) -> Option<u64> {
    let edge = service.parts.process.recent_edge(child.spi_in)?;
    (edge.created == child.created).then_some(edge.number)
}
