//! Aliases: the addresses under which we see a peer's networks.
//!
//! The policy, the records and the data plane's tables have the aliases, which are unique. The real
//! networks, which several peers may share, appear only in IKE's selector payloads and inside ESP.
//! A network and its alias trade places, so one function translates in both directions.

use crate::selector::{SelectorTemplate, TrafficSelector};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

evergate_catalog::limits! {
    /// Aliases of a child. Each packet is compared with them one by one.
    const MAX_ALIASES: usize = 64;
}

/// A network of a peer, and the prefix of the same length that stands for it on our side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Alias {
    /// The network as its own hosts know it.
    pub real: IpNet,
    /// The network as our hosts know it.
    pub alias: IpNet,
}

/// The aliases of a child, in order. No two of their networks overlap, real or not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aliases(Box<[Alias]>);

/// The reason why an alias cannot be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AliasError {
    /// A prefix is an address in a network.
    #[error("{0} has host bits, expected {net}", net = .0.trunc())]
    HostBits(IpNet),
    /// The prefixes cannot be mapped one to one.
    #[error("{0} and {1} differ in family or size, expected prefixes of the same length")]
    Unequal(IpNet, IpNet),
    /// A prefix has addresses that no host can have.
    #[error("{0} is not a network of other hosts")]
    Special(IpNet),
    /// An address would have two meanings.
    #[error("{0} overlaps {1}, expected the networks of a child and their aliases to be apart")]
    Overlap(IpNet, IpNet),
    /// The child has as many aliases as it may.
    #[error("there are too many, expected at most {MAX_ALIASES}")]
    TooMany,
}

impl Alias {
    /// Whether a selector has any address of the real network or of the alias.
    pub fn concerns(&self, selector: &TrafficSelector) -> bool {
        self.both().iter().any(|net| meets(selector, net))
    }

    fn both(&self) -> [IpNet; 2] {
        [self.real, self.alias]
    }

    /// The counterpart of an address in either network.
    fn translate(&self, address: IpAddr) -> Option<IpAddr> {
        if !self.real.contains(&address) && !self.alias.contains(&address) {
            return None;
        }
        match (address, self.real.addr(), self.alias.addr()) {
            (IpAddr::V4(address), IpAddr::V4(real), IpAddr::V4(alias)) => {
                let bits = address.to_bits() ^ real.to_bits() ^ alias.to_bits();
                Some(Ipv4Addr::from_bits(bits).into())
            }
            (IpAddr::V6(address), IpAddr::V6(real), IpAddr::V6(alias)) => {
                let bits = address.to_bits() ^ real.to_bits() ^ alias.to_bits();
                Some(Ipv6Addr::from_bits(bits).into())
            }
            _ => None,
        }
    }
}

impl fmt::Display for Alias {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.real, self.alias)
    }
}

impl Aliases {
    /// Whether nothing is translated.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All aliases, in the order of their real networks.
    pub fn iter(&self) -> impl Iterator<Item = Alias> {
        self.0.iter().copied()
    }

    /// Adds an alias.
    ///
    /// # Errors
    /// If the translation would not be one to one.
    pub fn add(&mut self, new: Alias) -> Result<(), AliasError> {
        let Alias { real, alias } = new;
        if self.0.len() == MAX_ALIASES {
            return Err(AliasError::TooMany);
        }
        if real.netmask() != alias.netmask() {
            return Err(AliasError::Unequal(real, alias));
        }
        let mut taken = Vec::from_iter(self.iter().flat_map(|earlier| earlier.both()));
        for net in new.both() {
            let first = net.network();
            if net.trunc() != net {
                return Err(AliasError::HostBits(net));
            }
            if first.is_unspecified() || first.is_loopback() || first.is_multicast() {
                return Err(AliasError::Special(net));
            }
            let whole = TrafficSelector::network(net);
            if let Some(other) = taken.iter().find(|other| meets(&whole, other)) {
                return Err(AliasError::Overlap(net, *other));
            }
            taken.push(net);
        }
        let mut all = Vec::from_iter(self.iter().chain([new]));
        all.sort_unstable();
        self.0 = all.into();
        Ok(())
    }

    /// The alias of a real address, or the real address of an alias. Others stay as they are.
    #[inline]
    pub fn translate(&self, address: IpAddr) -> IpAddr {
        let found = self.0.iter().find_map(|one| one.translate(address));
        found.unwrap_or(address)
    }

    /// [Translates](Self::translate) a selector. `None` if that would tear its addresses apart.
    pub fn translate_selector(&self, selector: &TrafficSelector) -> Option<TrafficSelector> {
        let TrafficSelector { start, end, .. } = *selector;
        for one in self.iter().filter(|one| one.concerns(selector)) {
            let has_it = |net: &IpNet| net.contains(&start) && net.contains(&end);
            if one.both().iter().any(has_it) {
                return Some(TrafficSelector {
                    start: one.translate(start)?,
                    end: one.translate(end)?,
                    ..*selector
                });
            }
            let is_in_it = |net: &IpNet| start <= net.network() && net.broadcast() <= end;
            if !one.both().iter().all(is_in_it) {
                return None;
            }
        }
        Some(*selector)
    }

    /// Translates selectors, and leaves out those that [cannot be](Self::translate_selector).
    pub fn translate_selectors(&self, selectors: &[TrafficSelector]) -> Vec<TrafficSelector> {
        let all = selectors.iter();
        all.filter_map(|one| self.translate_selector(one)).collect()
    }

    /// The same for configured selectors.
    pub fn translate_templates(&self, templates: &[SelectorTemplate]) -> Vec<SelectorTemplate> {
        let translated = |template: &SelectorTemplate| match template {
            SelectorTemplate::Fixed(one) => {
                self.translate_selector(one).map(SelectorTemplate::Fixed)
            }
            SelectorTemplate::Dynamic { .. } => Some(*template),
        };
        templates.iter().filter_map(translated).collect()
    }

    /// Translates the networks that lie within a real network or an alias.
    pub fn translate_networks(&self, networks: &[IpNet]) -> Vec<IpNet> {
        let translated = |net: &IpNet| {
            let moved = self.translate_selector(&TrafficSelector::network(*net))?;
            IpNet::new(moved.start, net.prefix_len()).ok()
        };
        let all = networks.iter();
        all.map(|net| translated(net).unwrap_or(*net)).collect()
    }

    /// Whether both translate the addresses of these selectors in the same way.
    pub fn agree_on(&self, other: &Self, selectors: &[TrafficSelector]) -> bool {
        let matters = |one: &Alias| selectors.iter().any(|selector| one.concerns(selector));
        self.iter().filter(matters).eq(other.iter().filter(matters))
    }
}

fn meets(selector: &TrafficSelector, net: &IpNet) -> bool {
    selector.start <= net.broadcast() && net.network() <= selector.end
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alias(text: &str) -> Alias {
        let (real, alias) = text.split_once('=').unwrap();
        Alias {
            real: real.parse().unwrap(),
            alias: alias.parse().unwrap(),
        }
    }

    fn of(texts: &[&str]) -> Result<Aliases, AliasError> {
        let mut all = Aliases::default();
        texts.iter().try_for_each(|text| all.add(alias(text)))?;
        Ok(all)
    }

    fn selector(text: &str) -> TrafficSelector {
        text.parse::<SelectorTemplate>().unwrap().resolve(&[])[0]
    }

    const ACME: &str = "10.0.0.0/24=100.64.1.0/24";

    #[test]
    fn a_network_and_its_alias_trade_places() {
        let all = of(&[ACME, "fd00:1::/64=fd64:9::/64"]).unwrap();
        for (one, other) in [
            ("10.0.0.0/24", "100.64.1.0/24"),
            ("10.0.0.7[tcp/443]", "100.64.1.7[tcp/443]"),
            ("fd00:1::8/125", "fd64:9::8/125"),
            ("10.0.1.0/24", "10.0.1.0/24"),
            ("0.0.0.0/0", "0.0.0.0/0"),
        ] {
            let [one, other] = [one, other].map(selector);
            assert_eq!(all.translate_selector(&one), Some(other));
            assert_eq!(all.translate_selector(&other), Some(one));
            assert_eq!(all.translate(one.end), other.end);
        }
        for torn in ["10.0.0.0/16", "100.64.0.0/10", "10.0.0.128-10.0.1.5"] {
            assert_eq!(all.translate_selector(&selector(torn)), None, "{torn}");
        }
    }

    #[test]
    fn only_a_translation_that_is_one_to_one_is_accepted() {
        for (second, why) in [
            ("10.1.0.0/24=100.64.2.0/25", "differ in family or size"),
            ("10.1.0.0/24=fd00::/24", "differ in family or size"),
            ("10.1.0.1/24=100.64.2.0/24", "expected 10.1.0.0/24"),
            ("10.1.0.0/24=10.1.0.0/24", "overlaps"),
            ("10.0.0.0/25=100.64.2.0/25", "overlaps 10.0.0.0/24"),
            ("10.1.0.0/16=100.64.0.0/16", "overlaps 100.64.1.0/24"),
            ("100.64.1.0/24=100.64.2.0/24", "overlaps"),
            ("10.1.0.0/24=224.0.0.0/24", "not a network of other hosts"),
        ] {
            let error = of(&[ACME, second]).unwrap_err().to_string();
            assert!(error.contains(why), "{second}: {error}");
        }
    }

    #[test]
    fn a_further_alias_changes_nothing_for_other_selectors() {
        let before = of(&[ACME]).unwrap();
        let carried = [selector("100.64.1.0/24")];
        let more = of(&[ACME, "10.1.0.0/24=100.64.2.0/24"]).unwrap();
        assert!(before.agree_on(&more, &carried));
        assert!(!before.agree_on(&more, &[selector("0.0.0.0/0")]));
        let renumbered = of(&["10.5.0.0/24=100.64.1.0/24"]).unwrap();
        assert!(!before.agree_on(&renumbered, &carried));
        assert!(!before.agree_on(&Aliases::default(), &carried));
    }
}
