//! The paths between members, as probes of the links that they use.

use evergate_ownership::paths::PathStatus;
use ipnet::IpNet;
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// Time without an answer after which a path speaks against its link.
const SILENCE: Duration = Duration::from_millis(500);

/// The paths to the other members that run. A member that answers on no path says nothing about a
/// link.
#[derive(Clone, Debug, Default)]
pub struct MemberPaths(Vec<(IpAddr, PathStatus)>);

impl MemberPaths {
    /// Takes the paths to each other member.
    pub(super) fn new(members: impl Iterator<Item = Vec<PathStatus>>) -> Self {
        let answers = |path: &PathStatus| path.down_for.is_none() && path.round_trip.is_some();
        let paths = members.filter(|paths| paths.iter().any(answers)).flatten();
        let each = paths.filter_map(|path| {
            let address: SocketAddr = path.address.parse().ok()?;
            Some((address.ip(), path))
        });
        Self(each.collect())
    }

    /// If there are members in these networks and none answers there, the number of those that
    /// have answered before.
    pub(super) fn lost_in(&self, networks: &[IpNet]) -> Option<usize> {
        let is_there = |address: &IpAddr| networks.iter().any(|net| net.contains(address));
        let there = || {
            self.0
                .iter()
                .filter(|(ip, _)| is_there(ip))
                .map(|(_, path)| path)
        };
        let is_silent = there().next().is_some() && there().all(|p| p.down_for >= Some(SILENCE));
        is_silent.then(|| there().filter(|path| path.round_trip.is_some()).count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_suspected_only_if_no_living_member_answers_on_it() {
        // For two members: the milliseconds without an answer on the outer and the inner path.
        for (silences, expected) in [
            ([[0, 900], [0, 900]], true),
            ([[0, 900], [0, 0]], false),
            ([[0, 900], [0, 200]], false),
            ([[0, 900], [900, 900]], true),
            ([[900, 900], [900, 900]], false),
        ] {
            let member = |(n, silence): (usize, [u64; 2])| {
                let paths = ["192.0.2", "10.0.0"].into_iter().zip(silence);
                Vec::from_iter(paths.map(|(network, ms)| PathStatus {
                    address: format!("{network}.{n}:4510"),
                    round_trip: Some(Duration::ZERO),
                    down_for: (ms > 0).then(|| Duration::from_millis(ms)),
                }))
            };
            let paths = MemberPaths::new(silences.into_iter().enumerate().map(member));
            let is_silent = |network: &str| paths.lost_in(&[network.parse().unwrap()]).is_some();
            assert_eq!(is_silent("10.0.0.9/24"), expected, "{silences:?}");
            assert!(!is_silent("192.0.2.9/24") && !is_silent("10.1.0.9/24"));
        }
    }
}
