//! `alias`: the addresses under which we see the peer's networks.

use super::{ChildTable, Mode, nat::network};
use crate::validator::Validator;
use evergate_model::{
    alias::{Alias, Aliases},
    selector::{SelectorTemplate, TrafficSelector},
};
use ipnet::IpNet;

impl Validator<'_> {
    /// Validates the aliases of a child, and puts them into its `remote_ts`. All later checks
    /// therefore see the addresses that our hosts use.
    pub(super) fn child_aliases(&mut self, c: &mut ChildTable) -> Aliases {
        let mut all = Aliases::default();
        for (real, alias) in &c.alias.0 {
            if let Err(what) = add(c, &mut all, real.get_ref(), *alias.get_ref()) {
                self.error(real.span(), format!("alias: {what}"));
                return Aliases::default();
            }
        }
        if !all.is_empty() {
            c.remote_ts.value = all.translate_templates(&c.remote_ts.value);
        }
        all
    }
}

fn add(c: &ChildTable, all: &mut Aliases, real: &str, alias: IpNet) -> Result<(), String> {
    if !matches!(c.mode.value, Mode::Tunnel | Mode::Iptfs) {
        return Err("it needs a tunnel, expected mode = \"tunnel\" or \"iptfs\"".to_owned());
    }
    let real = network(real)?;
    all.add(Alias { real, alias })
        .map_err(|error| error.to_string())?;
    let mut ours = c
        .local_ts
        .value
        .iter()
        .flat_map(SelectorTemplate::fixed_networks);
    if ours.any(|net| net == alias) {
        return Err(format!(
            "{alias} is in local_ts, expected addresses that no host on this side has"
        ));
    }
    let mut is_used = false;
    for template in &c.remote_ts.value {
        let SelectorTemplate::Fixed(selector) = template else {
            return Err("it needs the peer's networks in advance, expected networks in place of \"dynamic\" in remote_ts".to_owned());
        };
        let meets = |net: IpNet| selector.intersect(&TrafficSelector::network(net)).is_some();
        // A route-based child has the routes of its interface, and commonly selects everything.
        let takes_both = c.interface.is_some()
            && meets(real)
            && meets(alias)
            && all.translate_selector(selector).is_some();
        if meets(real) && !takes_both && !TrafficSelector::network(real).contains(selector) {
            return Err(format!(
                "{real} is only a part of {selector} in remote_ts, expected an alias for the whole of it, or its parts one by one in remote_ts"
            ));
        }
        if meets(alias) && !takes_both {
            return Err(format!(
                "{alias} overlaps {selector} in remote_ts, expected the peer's real network in remote_ts and as the key, and other addresses as its alias"
            ));
        }
        is_used |= meets(real);
    }
    is_used.ok_or_else(|| format!("{real} is not in remote_ts, expected a network of the peer"))
}
