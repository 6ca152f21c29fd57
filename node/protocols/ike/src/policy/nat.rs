//! NAT in tunnels.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::IpAddr};

/// The addresses under which our networks appear to the peer of a child. The keys are the real
/// networks, and the values lie within the child's local selectors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildNat {
    /// Networks that are hidden behind one address (NAPT, RFC 3022 §2.2).
    pub snat: BTreeMap<IpNet, IpAddr>,
    /// Networks that are mapped one to one to a prefix of the same length. They come before `snat`.
    pub netmap: BTreeMap<IpNet, IpNet>,
}

impl ChildNat {
    /// Whether nothing is translated.
    pub fn is_empty(&self) -> bool {
        self.snat.is_empty() && self.netmap.is_empty()
    }

    /// The networks that are translated, as their hosts know them.
    pub fn real_networks(&self) -> impl Iterator<Item = IpNet> {
        self.snat.keys().chain(self.netmap.keys()).copied()
    }
}
