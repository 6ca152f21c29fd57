//! Finds the single failures that would stop the traffic of established tunnels.

use super::{ClusterFacts, FindingList, OwnedGateway};
use crate::{doctor::progress::silent_voter, subject::Subject};
use evergate_proto::{admin::Severity, forward::Examination};

/// Adds a finding for each such failure, or one finding that there is none. These findings are
/// informational: a fault that has used up the redundancy has a finding of its own.
pub(super) fn single_failures(facts: &ClusterFacts, found: &mut FindingList) {
    let is_served = |g: &&OwnedGateway| facts.examined().any(|(name, _)| owns(name, g));
    let served: Vec<_> = facts.gateways.iter().filter(is_served).collect();
    let mut texts = Vec::new();
    let mut add = |failure: &str, why: &str, stops: &dyn Fn(&OwnedGateway) -> bool| {
        let stopped = served.iter().filter(|g| stops(g));
        let names = Vec::from_iter(stopped.map(|g| g.name.as_str())).join(", ");
        if !names.is_empty() {
            texts.push(format!(
                "the failure of {failure} would stop the traffic of {names}: {why}"
            ));
        }
    };
    let has_majority = is_majority(facts, |_| true);
    // The owner's own promise is enough if the other voters are no majority.
    let is_promised = |g: &OwnedGateway| {
        let votes = facts.voters.iter().any(|voter| owns(voter, g));
        facts.relies_on_promises && votes && facts.voters.len() <= 2
    };
    let needs_majority = |g: &OwnedGateway| {
        has_majority && !facts.watches_for_successor.contains(&g.name) && !is_promised(g)
    };
    for (name, report) in facts.examined() {
        if !is_majority(facts, |voter| voter != name) {
            add(name, NO_MAJORITY, &|g| owns(name, g) || needs_majority(g));
        } else if !has_successor(facts, name, report) {
            add(name, "no other member is fit to take over", &|g| {
                owns(name, g)
            });
        }
    }
    for name in facts.arbiters() {
        if !is_majority(facts, |voter| voter != name) {
            add(name, NO_MAJORITY, &needs_majority);
        }
    }
    if facts.voters.len() > 1
        && !is_majority(facts, |voter| {
            voter == facts.asked || facts.on_two_paths.contains(voter)
        })
    {
        add(
            "the network between members",
            "no majority has a second path",
            &needs_majority,
        );
    }
    if texts.is_empty() && !served.is_empty() && served.len() == facts.gateways.len() {
        texts.push(NONE.to_owned());
    }
    for text in texts {
        found.add(Severity::Info, "", Subject::Redundancy, text);
    }
}

const NO_MAJORITY: &str = "the other voters are no majority";
const NONE: &str = "no single failure of a member, or of a network between members, would stop established traffic";

fn owns(member: &str, gateway: &OwnedGateway) -> bool {
    gateway.owner.as_deref() == Some(member)
}

/// Counts a member's warnings and errors on a subject.
fn faults(report: &Examination, subject: Subject) -> usize {
    let all = report.findings.iter();
    all.filter(|f| f.subject == subject.label() && f.severity() != Severity::Info)
        .count()
}

/// Returns the members that answer, and take part in commits.
fn working(facts: &ClusterFacts) -> impl Iterator<Item = (&str, &Examination)> {
    facts.examined().filter(|(name, report)| {
        report.failure.is_empty() && faults(report, Subject::Disk) == 0 && acknowledges(facts, name)
    })
}

/// Whether the leader gets acknowledgements from a reachable member.
fn acknowledges(facts: &ClusterFacts, name: &str) -> bool {
    let silent = silent_voter(name);
    let mut findings = facts.examined().flat_map(|(_, report)| &report.findings);
    !facts.returning.contains(name) && !findings.any(|finding| finding.text == silent)
}

/// Whether the working voters that remain are a majority.
fn is_majority(facts: &ClusterFacts, remains: impl Fn(&str) -> bool) -> bool {
    let arbiters = facts.arbiters().filter(|name| acknowledges(facts, name));
    let all = working(facts).map(|(name, _)| name).chain(arbiters);
    let voters = all.filter(|name| facts.voters.contains(*name) && remains(name));
    voters.count() * 2 > facts.voters.len()
}

/// Whether another member could serve as well as this one. A drained member serves if no other
/// member can.
fn has_successor(facts: &ClusterFacts, owner: &str, own: &Examination) -> bool {
    working(facts).any(|(name, report)| {
        // A member that never serves has registered no data plane.
        name != owner
            && facts.abilities.contains_key(name)
            && faults(report, Subject::Workers) == 0
            && faults(report, Subject::Link) <= faults(own, Subject::Link)
    })
}
