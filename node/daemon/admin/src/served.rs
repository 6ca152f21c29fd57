//! Requests about the gateways of the process that is called, for programs that steer traffic to
//! that process.

use evergate_member::{cluster::MemberContext, gateways};
use evergate_proto::admin::{ServedGateway, WatchGatewaysResponse};
use futures::{Stream, stream};

/// Yields the served gateways now and after each change.
pub(super) fn watch(node: &MemberContext) -> impl Stream<Item = WatchGatewaysResponse> + use<> {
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
