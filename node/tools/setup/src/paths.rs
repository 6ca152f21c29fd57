//! The addresses at which a new member talks to the others.

use super::{
    network::{Networks, check_listen},
    say,
};
use std::{
    iter,
    net::{IpAddr, SocketAddr},
};

/// A member's addresses, in one network or in two. With two, no single switch separates the
/// members.
#[derive(Clone, Copy, Debug)]
pub(super) struct Paths {
    /// The address at which hosts join.
    pub(super) first: SocketAddr,
    /// An address that admits only members, because its network may be a public one.
    pub(super) second: Option<SocketAddr>,
}

impl Paths {
    /// Takes the first of this host's `other` addresses that is in another network for the second
    /// path.
    pub(super) fn plan(
        networks: &Networks,
        first: SocketAddr,
        others: impl Iterator<Item = IpAddr>,
    ) -> anyhow::Result<Self> {
        check_listen(first)?;
        let apart = others.filter(|other| !networks.share_a_link(first.ip(), *other));
        let mut ends = apart.map(|other| SocketAddr::new(other, first.port()));
        let second = ends.find(|end| check_listen(*end).is_ok());
        Ok(Self { first, second })
    }

    /// Each address, with its port.
    pub(super) fn all(self) -> Vec<String> {
        iter::once(self.first)
            .chain(self.second)
            .map(|end| end.to_string())
            .collect()
    }

    /// Tells the operator where the member listens, and for whom.
    pub(super) fn describe(self) {
        let first = self.first;
        say(&match self.second {
            Some(second) => format!(
                "Members talk at {first}, and on a second path at {second}, which admits only their addresses."
            ),
            None => format!(
                "Members talk at {first}, where any host may ask to join. There is no second network for a second path."
            ),
        });
    }
}
