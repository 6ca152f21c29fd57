//! The effects of a change: on tunnels, on what people reach, and on the protection of networks.

mod networks;
mod people;
mod tunnels;

pub(crate) use people::Grant;
pub(crate) use tunnels::SaLoss;
pub use tunnels::{MAX_LOSSES, describe, sort};

use crate::{ReadState, Review};
use evergate_ike::{certificate::KnownCrls, policy::Policy, record::Record};
use evergate_model::UnixMillis;
use evergate_proto::admin::{PolicyEffect, PolicyEffectKind};
use std::{collections::BTreeSet, fmt::Display, sync::Arc};

evergate_catalog::limits! {
    /// People or networks that one effect of a change names. The others are counted.
    const MAX_SUBJECTS: usize = 10;
}

/// All effects of a change.
pub(crate) struct Effects {
    /// The SAs that the change can affect.
    sas: Vec<Arc<Record>>,
    pub(crate) losses: Vec<SaLoss>,
    others: Vec<PolicyEffect>,
    without_status: Option<String>,
}

impl Effects {
    pub(crate) fn of(
        state: &impl ReadState,
        (before, after): (&Arc<Policy>, &Arc<Policy>),
        crls: KnownCrls,
        now: UnixMillis,
    ) -> Self {
        let sas = tunnels::candidates(state, before, after);
        let mut others = people::effects(state, (before, after), &sas, now);
        others.extend(networks::effects(before, after));
        Self {
            without_status: tunnels::without_status((before, after), &sas, &crls, now),
            losses: tunnels::losses(state, (before, after), &sas, crls, now),
            sas,
            others,
        }
    }

    pub(crate) fn enter_into(self, review: &mut Review, before: &Policy) {
        let listed = self.losses.iter().take(MAX_LOSSES);
        let listed = listed.filter_map(|loss| describe(&loss.record, loss.child, &loss.reason));
        review.losses = listed.collect();
        sort(&mut review.losses);
        review.loss_count = self.losses.len() as u64;
        review.effects = self.others;
        let stranded =
            tunnels::count_stranded(&mut review.changes, before, &review.after, &self.sas);
        review.warnings.extend(stranded);
        review.warnings.extend(self.without_status);
    }
}

/// Says who would reach less if a change also removed an access rule; `None` if nobody would.
pub(crate) fn loss_without(
    state: &impl ReadState,
    (before, after): (&Arc<Policy>, &Policy),
    rule: &str,
    now: UnixMillis,
) -> Option<String> {
    let mut narrow = after.clone();
    let others = after.access.rules.iter().filter(|own| own.name != rule);
    narrow.access.rules = Vec::from_iter(others.cloned()).into();
    let narrow = Arc::new(narrow);
    let sas = tunnels::candidates(state, before, &narrow);
    let mut all = people::effects(state, (before, &narrow), &sas, now).into_iter();
    let loss = all.find(|effect| effect.kind() == PolicyEffectKind::AccessLost)?;
    Some(loss.text)
}

/// The effect on some people or networks, unless there are none. `sentence` gets their list.
fn effect(
    kind: PolicyEffectKind,
    all: &BTreeSet<impl Display>,
    sentence: impl FnOnce(&str) -> String,
) -> Option<PolicyEffect> {
    let (subjects, list) = listed(all, MAX_SUBJECTS);
    (!all.is_empty()).then(|| PolicyEffect {
        kind: kind.into(),
        count: all.len() as u64,
        subjects,
        text: sentence(&list),
    })
}

/// The first of some names, and a text with those that counts the others.
fn listed(all: &BTreeSet<impl Display>, most: usize) -> (Vec<String>, String) {
    let first = Vec::from_iter(all.iter().take(most).map(ToString::to_string));
    let text = match all.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    };
    (first, text)
}
