//! Sample records for tests of event subscribers.

use evergate_ike::{
    record::{ChildRecord, Phase, Record},
    samples,
};
use evergate_model::selector::TrafficSelector;

/// A live Child SA of the child `name`.
pub(crate) fn child(name: &str, spi_in: u32) -> ChildRecord {
    let host = |text: &str| vec![TrafficSelector::network(text.parse().unwrap())];
    ChildRecord {
        name: name.to_owned(),
        local_ts: host("10.1.0.1/32").into(),
        remote_ts: host("10.2.0.1/32").into(),
        ..samples::child(spi_in)
    }
}

/// An established IKE SA of connection `c` with a peer.
pub(crate) fn established(id: u64, children: Vec<ChildRecord>) -> Record {
    let established = samples::established(children);
    samples::record(id, Phase::Established(Box::new(established)))
}
