//! Groups whose loss gives more (invariant 11). A RADIUS server or an OpenID provider takes a group
//! away without asking the cluster, so only the policy can prevent that.

use super::Fault;
use crate::Guard;
use evergate_config::{PolicyTable, review::radius_fallbacks};
use evergate_ike::policy::{Policy, Quota, Source};

pub(super) fn added(before: &Policy, after: &Policy) -> Vec<Fault> {
    let mut all = of_connections(after);
    if before.access.quotas != after.access.quotas
        || before.access.providers != after.access.providers
    {
        all.extend(of_quotas(after));
    }
    if !all.is_empty() {
        let old = [of_connections(before), of_quotas(before)].concat();
        all.retain(|fault| {
            !old.iter()
                .any(|o| (o.table, &o.name) == (fault.table, &fault.name))
        });
    }
    all
}

fn of_connections(policy: &Policy) -> Vec<Fault> {
    let faults = radius_fallbacks(policy).map(|(lost, next)| {
        let text = format!(
            "connection {:?} confines groups of a RADIUS server, but a user who loses the group \
             there gets connection {:?} with other networks: give that connection remote.groups too",
            lost.name, next.name
        );
        let keys = ["remote", "groups"];
        Fault::new(Guard::LostGroup, PolicyTable::Connections, &lost.name, &keys, text)
    });
    faults.collect()
}

fn of_quotas(policy: &Policy) -> Vec<Fault> {
    let quotas = policy.access.quotas.iter();
    let of_groups = quotas.filter(|quota| !quota.audience.groups.is_empty());
    let faults = of_groups.filter_map(|quota| {
        let mut sources = sources_of(policy, quota).into_iter();
        let why = sources.find_map(|source| gain(policy, quota, &source))?;
        let text = format!("a user who loses the group of quota {:?} {why}", quota.name);
        let (table, name) = (PolicyTable::Quotas, &quota.name);
        Some(Fault::new(Guard::LostGroup, table, name, &["groups"], text))
    });
    faults.collect()
}

/// The sources whose groups a quota heeds.
fn sources_of(policy: &Policy, quota: &Quota) -> Vec<Source> {
    if !quota.audience.sources.is_empty() {
        return quota.audience.sources.clone();
    }
    let providers = policy.access.providers.iter();
    let providers = providers.map(|provider| Source::Provider(provider.name.clone()));
    providers.chain([Source::Local]).collect()
}

/// Describes what a user of this source may gain by losing the groups of a quota.
fn gain(policy: &Policy, lost: &Quota, source: &Source) -> Option<String> {
    let quotas = || policy.access.quotas.iter();
    let of_all = quotas().filter(|quota| quota.audience.has_all_of(source));
    let Some(last) = of_all.max_by_key(|quota| quota.limits()) else {
        return Some("has no limit: first add a quota for everybody that is no larger".to_owned());
    };
    // Of two groups, the one with the higher rate wins.
    let is_next = |quota: &&Quota| {
        !quota.audience.groups.is_empty()
            && quota.audience.trusts(source)
            && quota.limits() < lost.limits()
    };
    let is_larger = |quota: &&Quota| {
        let mut limits = quota.limits().into_iter().zip(lost.limits());
        limits.any(|(next, own)| next > own)
    };
    let larger = quotas().filter(is_next).chain([last]).find(is_larger)?;
    Some(format!(
        "gets quota {:?}, with a higher rate or monthly_volume: make that one no larger in both",
        larger.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(quotas: &[(&str, &str)]) -> Policy {
        let table = |(n, (audience, limits)): (usize, &(&str, &str))| {
            format!("[quotas.q{n}]\n{audience}\n{limits}\n")
        };
        let text = String::from_iter(quotas.iter().enumerate().map(table));
        evergate_config::parse(&text, ".".as_ref()).unwrap().policy
    }

    #[test]
    fn no_group_has_less_than_a_user_gets_without_it() {
        let (all, staff, guests) = (
            "everybody = true",
            "groups = ['staff']",
            "groups = ['guests']",
        );
        let small = "rate = '1Mbit'\nmonthly_volume = '1G'";
        let fast = "rate = '9Mbit'\nmonthly_volume = '1G'";
        let unmetered = "rate = '1Mbit'";
        let of_provider = "everybody = true\nsources = ['oidc:corp']";
        for (quotas, faults) in [
            (&[(all, small), (staff, fast)][..], 0),
            (&[(all, small), (staff, small)], 0),
            (&[("users = ['carol']", small)], 0),
            (&[(staff, fast)], 1),
            (&[(all, fast), (staff, small)], 1),
            (&[(all, unmetered), (staff, fast)], 1),
            (&[(all, small), (staff, fast), (guests, unmetered)], 1),
            (&[(of_provider, small), (staff, fast)], 1),
        ] {
            let after = policy(quotas);
            assert_eq!(
                added(&Policy::default(), &after).len(),
                faults,
                "{quotas:?}"
            );
            assert_eq!(added(&after, &after), []);
        }
    }
}
