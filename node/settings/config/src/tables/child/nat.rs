//! `snat` and `netmap`: the addresses under which the peer sees our networks.

use super::{ChildTable, Mode, marks};
use crate::{
    schema::{Named, unplaced},
    validator::Validator,
};
use evergate_ike::policy::ChildNat;
use evergate_model::selector::SelectorTemplate;
use ipnet::IpNet;
use std::{net::IpAddr, ops::Range};
use toml::Spanned;

evergate_catalog::limits! {
    /// Entries of a child's `snat` and `netmap` together, times the networks of its `remote_ts`.
    /// Each pair has firewall rules, which the first packet of a flow passes one by one.
    const MAX_TRANSLATIONS: usize = 1024;
}

impl Validator<'_> {
    /// Validates the translations of a child.
    pub(super) fn child_nat(&mut self, c: &ChildTable) -> ChildNat {
        let mut nat = ChildNat::default();
        for (real, to) in &c.netmap.0 {
            let prefix = *to.get_ref();
            match mapped(c, &nat, real.get_ref(), prefix) {
                Ok(real) => nat.netmap.extend([(real, prefix)]),
                Err(what) => self.error(real.span(), format!("netmap: {what}")),
            }
        }
        for (real, to) in &c.snat.0 {
            let address = *to.get_ref();
            match translated(c, &nat, real.get_ref(), address.into()) {
                Ok(real) => nat.snat.extend([(real, address)]),
                Err(what) => self.error(real.span(), format!("snat: {what}")),
            }
        }
        if let Some((span, what)) = unsupported(c) {
            self.error(span, what);
        }
        nat
    }
}

/// The entries of a key, for a document that is being written.
pub(super) fn written<T>(entries: impl IntoIterator<Item = (IpNet, T)>) -> Named<Spanned<T>> {
    let entries = entries.into_iter();
    entries
        .map(|(real, to)| (real.to_string(), unplaced(to)))
        .collect()
}

/// Why a child that has translations cannot have them, with the place of the first.
fn unsupported(c: &ChildTable) -> Option<(Range<usize>, String)> {
    let hidden = c.snat.0.iter().map(|(real, _)| real.span());
    let spans: Vec<_> = hidden
        .chain(c.netmap.0.iter().map(|(real, _)| real.span()))
        .collect();
    let first = spans.first()?.clone();
    let marks = marks::of(c);
    let marks = [marks.mark_out, marks.mark_in, marks.set_mark_in];
    let is_dynamic = |ts: &SelectorTemplate| matches!(ts, SelectorTemplate::Dynamic { .. });
    let pairs = spans.len() * networks(&c.remote_ts.value).len();
    let what = if !matches!(c.mode.value, Mode::Tunnel | Mode::Iptfs) {
        "need a tunnel, expected mode = \"tunnel\" or \"iptfs\"".to_owned()
    } else if marks.iter().any(|mark| !mark.is_none()) {
        "tell tunnels apart by device and network, not by mark, expected an interface in place of mark_out, mark_in and set_mark_in".to_owned()
    } else if c.remote_ts.value.iter().any(is_dynamic) {
        "need the peer's networks in advance, expected networks in place of \"dynamic\" in remote_ts".to_owned()
    } else if pairs > MAX_TRANSLATIONS {
        format!(
            "make {pairs} pairs with the networks of remote_ts, expected at most {MAX_TRANSLATIONS}"
        )
    } else {
        return None;
    };
    Some((first, format!("snat and netmap {what}")))
}

/// The real network of an entry of `netmap`, or what is wrong with the entry.
fn mapped(c: &ChildTable, earlier: &ChildNat, real: &str, to: IpNet) -> Result<IpNet, String> {
    let real = translated(c, earlier, real, to)?;
    if real.prefix_len() != to.prefix_len() {
        return Err(format!(
            "{real} and {to} differ in size, expected prefixes of the same length, or snat"
        ));
    }
    if real == to {
        return Err(format!(
            "{real} is mapped to itself, expected another prefix"
        ));
    }
    Ok(real)
}

/// The real network of an entry of either key, or what is wrong with the entry.
fn translated(c: &ChildTable, earlier: &ChildNat, real: &str, to: IpNet) -> Result<IpNet, String> {
    let real = network(real)?;
    let is_of_family = |net: &IpNet| net.addr().is_ipv4() == real.addr().is_ipv4();
    let overlaps = |net: &&IpNet| net.contains(&to) || to.contains(*net);
    let local = networks(&c.local_ts.value);
    let remote = networks(&c.remote_ts.value);
    Err(
        if let Some(net) = [real, to].iter().find(|net| net.trunc() != **net) {
            format!("{net} has host bits, expected {}", net.trunc())
        } else if !is_of_family(&to) {
            format!("{real} and {to} are of different families, expected both IPv4 or both IPv6")
        } else if !local.iter().any(|net| net.contains(&to)) {
            format!("{to} is not within local_ts, expected the translated addresses there")
        } else if !remote.iter().any(is_of_family) {
            format!(
                "remote_ts has no network of the family of {real}, expected the peer's networks"
            )
        } else if c.interface.is_none() && real.prefix_len() > 0 && remote.contains(&real) {
            format!(
                "{real} is also in remote_ts, so packets for local hosts would go into the tunnel, expected an alias for the peer's network"
            )
        } else if earlier.real_networks().any(|net| net == real) {
            format!("{real} is translated twice, expected one entry")
        } else if let Some(net) = earlier.netmap.values().find(overlaps) {
            format!(
                "{to} overlaps {net}, to which netmap maps another network, expected other addresses"
            )
        } else {
            return Ok(real);
        },
    )
}

/// Reads the key of an entry: a prefix, or a single address.
pub(super) fn network(text: &str) -> Result<IpNet, String> {
    (text.parse::<IpNet>())
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
        .map_err(|_| format!("{text:?} is not a network, expected one such as \"10.0.0.0/24\""))
}

fn networks(side: &[SelectorTemplate]) -> Vec<IpNet> {
    side.iter()
        .flat_map(SelectorTemplate::fixed_networks)
        .collect()
}
