//! Finds the networks of a site that no Child SA carries. The peer may narrow a network, so any
//! part of it will do.

use evergate_ike::{
    policy::{ChildConfig, Connection},
    record::{ChildRecord, Record},
};
use evergate_member::cluster::MemberContext;
use evergate_model::selector::{SelectorTemplate, TrafficSelector};

/// A network that neither this IKE SA of a site nor another one carries.
pub(crate) fn missing(
    node: &MemberContext,
    site: &Connection,
    record: &Record,
) -> Option<TrafficSelector> {
    let among = |all: &[&ChildRecord]| site.children.iter().find_map(|c| of_child(c, all));
    among(&Vec::from_iter(record.children()))?;
    node.replica.read(|state| {
        let all = state.sas_for(&site.name).flat_map(|sa| sa.children());
        among(&Vec::from_iter(all))
    })
}

/// A child without any Child SA is down, which is found elsewhere. One with `inactivity` closes the
/// Child SAs of quiet networks.
fn of_child(config: &ChildConfig, all: &[&ChildRecord]) -> Option<TrafficSelector> {
    let own = || all.iter().filter(|child| child.name == config.name);
    own().next().filter(|_| config.inactivity.is_zero())?;
    let local = own().flat_map(|child| child.local_ts.iter());
    let remote = own().flat_map(|child| child.remote_ts.iter());
    uncarried(&config.remote_ts, &config.local_ts, remote)
        .or_else(|| uncarried(&config.local_ts, &config.remote_ts, local))
}

/// A network without one of its family on the `opposite` side cannot be carried, and a default
/// route is there to be narrowed.
fn uncarried<'a>(
    wanted: &[SelectorTemplate],
    opposite: &[SelectorTemplate],
    carried: impl Iterator<Item = &'a TrafficSelector> + Clone,
) -> Option<TrafficSelector> {
    fixed(wanted).find(|network| {
        !network.start.is_unspecified()
            && fixed(opposite).any(|other| other.start.is_ipv4() == network.start.is_ipv4())
            && carried
                .clone()
                .all(|part| part.intersect(network).is_none())
    })
}

fn fixed(all: &[SelectorTemplate]) -> impl Iterator<Item = TrafficSelector> {
    all.iter().filter_map(|template| match template {
        SelectorTemplate::Fixed(selector) => Some(*selector),
        SelectorTemplate::Dynamic { .. } => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_network_that_could_be_carried_and_is_not_at_all_is_missing() {
        let network = |text: &str| TrafficSelector::network(text.parse().unwrap());
        let carried = [network("10.1.0.0/24")];
        let opposite = [SelectorTemplate::Fixed(network("10.9.0.0/24"))];
        for (wanted, is_missing) in [
            ("10.1.0.0/16", false),
            ("10.2.0.0/24", true),
            ("fd00::/64", false),
            ("0.0.0.0/0", false),
        ] {
            let wanted = [SelectorTemplate::Fixed(network(wanted))];
            let found = uncarried(&wanted, &opposite, carried.iter());
            assert_eq!(found.is_some(), is_missing, "{wanted:?}");
        }
    }
}
