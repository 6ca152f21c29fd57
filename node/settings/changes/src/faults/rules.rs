//! Access rules that decide nothing: they can match no packet, or the rule `everybody` allows all
//! that they do.

use super::Fault;
use crate::{Guard, effects::Grant};
use evergate_config::PolicyTable;
use evergate_ike::policy::{AccessRule, AudiencePart, Policy};
use evergate_model::selector::TrafficSelector;
use evergate_proto::EVERYBODY;
use ipnet::IpNet;
use std::collections::HashSet;

pub(super) fn added<'a>(before: &'a Policy, after: &'a Policy) -> impl Iterator<Item = Fault> {
    let void = newly(before, after, |_, rule| is_void(rule)).map(|AccessRule { name, .. }| {
        let text = format!("rule {name:?} allows nothing: except covers all of to and from");
        Fault::new(
            Guard::VoidRule,
            PolicyTable::Access,
            name,
            &["except"],
            text,
        )
    });
    void.chain(shadowed(before, after))
}

/// The rules that [`EVERYBODY`] shadows, unless it did so before.
pub(crate) fn shadowed<'a>(before: &'a Policy, after: &'a Policy) -> impl Iterator<Item = Fault> {
    newly(before, after, is_shadowed).map(|AccessRule { name, .. }| {
        let text = format!(
            "rule {name:?} restricts nobody, because the rule {EVERYBODY:?} allows all of it: \
             narrow or remove that rule in the same change, as `--replace {EVERYBODY}` does \
             for a new rule"
        );
        Fault::new(
            Guard::ShadowedRule,
            PolicyTable::Access,
            name,
            &["to"],
            text,
        )
    })
}

/// Warnings about the rules of which [`EVERYBODY`] shadows a part, unless it did so before.
pub(crate) fn partly_shadowed<'a>(
    before: &'a Policy,
    after: &'a Policy,
) -> impl Iterator<Item = String> {
    let is_so = |policy: &Policy, rule: &AccessRule| shadows(policy, rule).any(|is_so| is_so);
    newly(before, after, is_so).map(|AccessRule { name, .. }| {
        format!(
            "warning: the rule {EVERYBODY:?} allows a part of rule {name:?} to all, so that part \
             restricts nobody"
        )
    })
}

/// The rules that have a fault in the later version only.
fn newly<'a>(
    before: &'a Policy,
    after: &'a Policy,
    has_fault: fn(&Policy, &AccessRule) -> bool,
) -> impl Iterator<Item = &'a AccessRule> {
    let faulty = |policy: &'a Policy| {
        let rules = policy.access.rules.iter();
        rules.filter(move |rule| has_fault(policy, rule))
    };
    let known = HashSet::<&str>::from_iter(faulty(before).map(|r| &r.name[..]));
    faulty(after).filter(move |rule| !known.contains(&rule.name[..]))
}

fn is_void(rule: &AccessRule) -> bool {
    let except = IpNet::aggregate(&rule.except);
    let named = rule.to.iter().chain(&rule.from);
    let mut networks = named.flat_map(TrafficSelector::networks);
    networks.all(|net| except.iter().any(|left_out| left_out.contains(&net)))
}

fn is_shadowed(policy: &Policy, rule: &AccessRule) -> bool {
    shadows(policy, rule).reduce(|all, one| all && one) == Some(true)
}

/// Whether [`EVERYBODY`] allows each thing that a rule does; nothing if it is for fewer people or a
/// shorter time.
fn shadows<'a>(policy: &'a Policy, rule: &'a AccessRule) -> impl Iterator<Item = bool> {
    let applies = |wide: &&AccessRule| {
        let (theirs, ours) = (&wide.audience.sources, &rule.audience.sources);
        let has_its_people =
            theirs.is_empty() || (!ours.is_empty() && ours.iter().all(|own| theirs.contains(own)));
        let lasts = wide
            .expires
            .is_none_or(|end| rule.expires.is_some_and(|own| own <= end));
        rule.name != EVERYBODY
            && has_its_people
            && lasts
            && (wide.before_sign_in || !rule.before_sign_in)
    };
    let mut for_all = policy.access.rules.naming(&AudiencePart::Everybody);
    let wide = for_all.find(|wide| wide.name == EVERYBODY).filter(applies);
    wide.into_iter().flat_map(move |wide| {
        Grant::of(rule).map(move |own| Grant::of(wide).any(|other| other.covers(&own)))
    })
}
