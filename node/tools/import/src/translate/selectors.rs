//! The meaning of a child's selectors. The source protects what they name, and leaves all other
//! traffic alone; with `pass_other_traffic` so do we. But we protect it from the start, whereas the
//! source needs a Child SA or a trap.

use super::interfaces::{DEVICE, NO_ROUTES};
use crate::{
    NoteKind::Changed,
    tree::{Section, Setting},
};
use evergate_model::selector::SelectorTemplate;
use ipnet::IpNet;

/// The fixed networks of `local_ts` or `remote_ts`.
pub(super) fn networks(child: &Section, key: &str) -> Vec<IpNet> {
    let selectors = child.get(key).into_iter().flat_map(Setting::items);
    let networks = selectors.flat_map(|text| match text.parse() {
        Ok(SelectorTemplate::Fixed(selector)) => selector.networks(),
        _ => Vec::new(),
    });
    networks.collect()
}

/// Whether a list covers all addresses of a family, however it is written.
pub(super) fn has_everything(child: &Section, key: &str) -> bool {
    let networks = IpNet::aggregate(&networks(child, key));
    networks.iter().any(|network| network.prefix_len() == 0)
}

/// Notes where the routes of a policy-based child differ from those of the source.
pub(super) fn review(child: &mut Section, has_pools: bool) {
    if let Some(setting) = child.take(NO_ROUTES) {
        let why = format!("the remote_ts of {} is routed into the tunnel", child.name);
        child.note(&setting, Changed, &why);
    }
    let is_wide = child.get(DEVICE).is_none() && has_everything(child, "remote_ts");
    let Some(setting) = child.get("remote_ts").filter(|_| is_wide).cloned() else {
        return;
    };
    let why = if has_pools {
        child.set(setting.reworded("remote_ts", "dynamic"));
        "each peer gets only its virtual address, or the default route would lead into the tunnel"
    } else {
        "the default route leads into the tunnel for packets from local_ts, also while that is \
         down: exempt networks by a child with mode = \"pass\""
    };
    child.note(&setting, Changed, why);
}

/// Whether the host's routes can take other traffic to a child's remote networks. They do not lead
/// to the addresses of pools, and an interface gets only what is routed into it.
pub(super) fn has_other_traffic(child: &Section, has_pools: bool) -> bool {
    let mut remote = child.value("remote_ts").unwrap_or("dynamic").split(',');
    let is_fixed = |ts: &str| matches!(ts.trim().parse(), Ok(SelectorTemplate::Fixed(_)));
    child.get(DEVICE).is_none() && (!has_pools || remote.all(is_fixed))
}
