//! Which packets of its remote networks a child is about: `pass_other_traffic`, and the selectors
//! of `mode = "pass"`.

use super::{ChildTable, DYNAMIC, Mode};
use crate::{
    ambiguity::{Ambiguity, AmbiguousSetting},
    validator::Validator,
};
use evergate_ike::policy::{ChildConfig, Connection, StartAction};
use evergate_model::selector::SelectorTemplate;
use std::ops::Range;
use toml::Spanned;

evergate_catalog::limits! {
    /// Pairs of a local and a remote network in a child with `pass_other_traffic`, or in a `pass`
    /// child with sources. Each pair is an element of a firewall's set.
    const MAX_SELECTOR_PAIRS: usize = 4096;
}

/// The connection of a child, as far as the child's validation needs it.
#[derive(Clone, Copy)]
pub(crate) struct Parent<'a> {
    pub(crate) name: &'a Spanned<String>,
    pub(crate) has_pools: bool,
}

/// The selectors of a child, as the policy has them.
pub(super) struct Selection {
    pub(super) local_ts: Vec<SelectorTemplate>,
    pub(super) remote_ts: Vec<SelectorTemplate>,
    pub(super) pass_from: Vec<SelectorTemplate>,
    pub(super) pass_other_traffic: bool,
}

impl Validator<'_> {
    pub(super) fn child_selection(
        &mut self,
        parent: Parent<'_>,
        name: &Spanned<String>,
        c: &ChildTable,
    ) -> Selection {
        let (local_ts, remote_ts) = (c.local_ts.value.clone(), c.remote_ts.value.clone());
        let stated = c.pass_other_traffic.as_ref();
        let whole = match c.mode.value {
            Mode::Pass => Some("a pass child protects nothing"),
            _ if !c.alias.0.is_empty() => Some("an alias exists only in its tunnel"),
            _ => takes_all(c.interface.is_some(), parent.has_pools, &remote_ts),
        };
        let mut selectors = local_ts.iter().chain(&remote_ts);
        match (stated, whole) {
            (Some(key), Some(why)) if *key.get_ref() => {
                let what = format!("pass_other_traffic would do nothing, since {why}");
                self.error(key.span(), what);
            }
            (Some(key), None) if *key.get_ref() => self.check_pairs(key.span(), c),
            (None, None) if selectors.any(SelectorTemplate::names_a_service) => {
                self.ambiguous(name.span(), unstated(parent, name.get_ref()));
            }
            _ => {}
        }
        if c.mode.value == Mode::Pass {
            return self.passed(c);
        }
        Selection {
            local_ts,
            remote_ts,
            pass_from: Vec::new(),
            pass_other_traffic: stated.is_some_and(|key| *key.get_ref()),
        }
    }

    /// Nothing is negotiated for a pass child, so the policy gives it no remote selectors.
    fn passed(&mut self, c: &ChildTable) -> Selection {
        if c.remote_ts.value.iter().any(is_dynamic) || c.start_action.value != StartAction::None {
            let what = "mode is \"pass\": remote_ts bypasses the tunnels, expected networks in remote_ts and no start_action";
            self.error(c.mode.span(), what);
        }
        let mut pass_from = c.local_ts.value.clone();
        match pass_from == [DYNAMIC] {
            true => pass_from.clear(),
            false => self.check_pairs(c.local_ts.span(), c),
        }
        Selection {
            local_ts: c.remote_ts.value.clone(),
            remote_ts: Vec::new(),
            pass_from,
            pass_other_traffic: false,
        }
    }

    fn check_pairs(&mut self, span: Range<usize>, c: &ChildTable) {
        let [local, remote] = [&c.local_ts.value, &c.remote_ts.value].map(|side| {
            let counts = side.iter().map(|ts| ts.fixed_networks().len().max(1));
            counts.sum::<usize>()
        });
        let pairs = local * remote;
        if pairs > MAX_SELECTOR_PAIRS {
            let what = format!(
                "local_ts and remote_ts make {pairs} pairs of networks, expected at most {MAX_SELECTOR_PAIRS} in a child that lets traffic pass"
            );
            self.error(span, what);
        }
    }
}

/// The value of `pass_other_traffic` in a document that is being written, if it belongs there.
pub(super) fn stated(child: &ChildConfig, connection: &Connection) -> Option<bool> {
    let has_pools = !connection.pools.is_empty();
    let is_asked = child.names_a_service()
        && !child.is_pass()
        && child.aliases.is_empty()
        && takes_all(child.interface.is_some(), has_pools, &child.remote_ts).is_none();
    (is_asked || child.pass_other_traffic).then_some(child.pass_other_traffic)
}

/// Why the host's routes could take no packets for a child's remote side, if that is so.
fn takes_all(
    has_interface: bool,
    has_pools: bool,
    remote_ts: &[SelectorTemplate],
) -> Option<&'static str> {
    if has_interface {
        return Some("routes decide what enters an interface");
    }
    (has_pools && remote_ts.iter().any(is_dynamic))
        .then_some("the addresses of a pool exist only in tunnels")
}

fn unstated(parent: Parent<'_>, child: &str) -> Ambiguity {
    Ambiguity {
        name: parent.name.get_ref().clone(),
        setting: AmbiguousSetting::OtherTraffic(child.to_owned()),
        text: format!(
            "child {child:?} protects only some protocols or ports, expected pass_other_traffic: true to let all else to and from its remote_ts travel in the clear, or false to drop it"
        ),
    }
}

fn is_dynamic(template: &SelectorTemplate) -> bool {
    matches!(template, SelectorTemplate::Dynamic { .. })
}
