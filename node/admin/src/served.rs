//! Requests about the gateways of the process that is called, for whatever leads traffic to it.

use crate::{AdminError, cluster::count};
use evergate_member::{gateways, running::RunningMember};
use evergate_proto::admin::{
    DrainMemberRequest, DrainMemberResponse, ServedGateway, WatchGatewaysResponse,
};
use evergate_state::State;
use futures::{Stream, stream};
use std::time::Duration;

/// Maximum time that a drain waits. A handover takes milliseconds, so by then no member is left to
/// take the gateways, and a caller that is about to stop the process should go ahead.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Yields the served gateways now and after each change.
pub(super) fn watch(node: &RunningMember) -> impl Stream<Item = WatchGatewaysResponse> + use<> {
    let mut served = node.gateways.served();
    served.mark_changed();
    stream::unfold(served, |mut served| async move {
        served.changed().await.ok()?;
        let gateways = served.borrow_and_update().iter().map(to_proto).collect();
        Some((WatchGatewaysResponse { gateways }, served))
    })
}

fn to_proto(served: &gateways::ServedGateway) -> ServedGateway {
    let mut gateway = ServedGateway {
        epoch: served.epoch,
        ..ServedGateway::default()
    };
    if let Some(config) = &served.config {
        gateway.name.clone_from(&config.name);
        gateway.outer = config.outer.iter().map(ToString::to_string).collect();
        gateway.inner = config.inner.iter().map(ToString::to_string).collect();
    }
    gateway
}

/// Hands this process's gateways over, and waits until it has none.
pub(super) async fn drain_until_restart(
    node: &RunningMember,
    request: &DrainMemberRequest,
) -> Result<DrainMemberResponse, AdminError> {
    let name = &node.name;
    if request.undo || !(request.member.is_empty() || request.member == *name) {
        return Err(AdminError::Invalid(format!(
            "until_restart drains only the member that is called, {name:?}, and cannot be undone"
        )));
    }
    let owned = |state: &State| state.gateways_of(name);
    let moved = count(node.replica.read(owned));
    node.coordinator.leave();
    let mut applied = node.replica.applied();
    let empty = applied.wait_for(|_| node.replica.read(owned) == 0);
    match tokio::time::timeout(DRAIN_TIMEOUT, empty).await {
        Ok(Ok(_)) => Ok(DrainMemberResponse { moved }),
        Ok(Err(_)) => Err(AdminError::Unavailable("the member is stopping".into())),
        Err(_) => Err(AdminError::TimedOut(
            "no other member has taken the gateways; still trying".into(),
        )),
    }
}
