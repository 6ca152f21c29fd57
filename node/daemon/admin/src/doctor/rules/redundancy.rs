//! Finds the single failures that would stop the traffic of established tunnels.

use super::{ClusterFacts, FindingList, OwnedGateway};
use crate::{doctor::progress::silent_voter, subject::Subject};
use evergate_proto::{
    admin::{Finding, Severity, SinglePointOfFailure},
    forward::Examination,
};

/// Adds a finding for each such failure, or one finding that there is none. These findings are
/// informational: a fault that has used up the redundancy has a finding of its own.
pub(super) fn single_failures(facts: &ClusterFacts, found: &mut FindingList) {
    let finding = |text: String, remedy: String| Finding {
        remedy,
        ..Subject::Redundancy.finding(Severity::Info, text)
    };
    let points = single_points_of_failure(facts);
    let are_served = facts.gateways.iter().all(|g| is_served(facts, g));
    if points.is_empty() && !facts.gateways.is_empty() && are_served {
        found.0.push(finding(NONE.to_owned(), String::new()));
    }
    let findings = points.into_iter().map(|p| finding(p.text, p.remedy));
    found.0.extend(findings);
}

/// Returns the members, zones and networks without which a served gateway would stop forwarding.
pub(in crate::doctor) fn single_points_of_failure(
    facts: &ClusterFacts,
) -> Vec<SinglePointOfFailure> {
    let mut points = Vec::new();
    let mut add = |part: Part<'_>, why: Weakness, stops: &dyn Fn(&OwnedGateway) -> bool| {
        let served = facts.gateways.iter().filter(|g| is_served(facts, g));
        let stopped = served.filter(|g| stops(g));
        let names = Vec::from_iter(stopped.map(|g| g.name.as_str())).join(", ");
        if !names.is_empty() {
            points.push(describe(part, why, &names));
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
        let part = Part::Member(name);
        if !is_majority(facts, |voter| voter != name) {
            add(part, NO_MAJORITY, &|g| owns(name, g) || needs_majority(g));
        } else if !has_successor(facts, report, |other| other != name) {
            add(part, NO_SUCCESSOR, &|g| owns(name, g));
        }
    }
    for name in facts.arbiters() {
        if !is_majority(facts, |voter| voter != name) {
            add(Part::Member(name), NO_MAJORITY, &needs_majority);
        }
    }
    // A zone with one member fails as that member does.
    for (zone, members) in facts.zones.iter().filter(|(_, all)| all.len() > 1) {
        let remains = |name: &str| !members.contains(name);
        let owner_inside = |g: &OwnedGateway| {
            let owner = facts.examined().find(|(name, _)| owns(name, g));
            owner.filter(|(name, _)| !remains(name)).map(|(_, own)| own)
        };
        if is_majority(facts, remains) {
            add(Part::Zone(zone), NO_SUCCESSOR, &|g| {
                owner_inside(g).is_some_and(|own| !has_successor(facts, own, remains))
            });
        } else {
            let is_half = working_voters(facts, remains) * 2 == facts.voters.len();
            let is_kept = facts.relies_on_promises && is_half;
            add(Part::Zone(zone), MAJORITY_IN_ZONE, &|g| {
                owner_inside(g).is_some() || (needs_majority(g) && !is_kept)
            });
        }
    }
    if facts.voters.len() > 1
        && !is_majority(facts, |voter| {
            voter == facts.asked || facts.on_two_paths.contains(voter)
        })
    {
        add(Part::Network, ONE_PATH, &needs_majority);
    }
    points
}

/// Something that can fail.
#[derive(Clone, Copy)]
enum Part<'a> {
    Member(&'a str),
    Zone(&'a str),
    Network,
}

/// Why a failure would stop traffic, and what helps.
#[derive(Clone, Copy)]
struct Weakness {
    cause: &'static str,
    remedy: &'static str,
}

const NO_MAJORITY: Weakness = Weakness {
    cause: "the other voters are no majority",
    remedy: "Repair the voters that are down, or add members or an arbiter to have three voters.",
};
const MAJORITY_IN_ZONE: Weakness = Weakness {
    cause: "the voters in other zones are no majority",
    remedy: "Spread the voters over three zones. An arbiter is enough for the third.",
};
const NO_SUCCESSOR: Weakness = Weakness {
    cause: "no other member is fit to take over",
    remedy: "Repair another member's links or workers, or add a member elsewhere.",
};
const ONE_PATH: Weakness = Weakness {
    cause: "no majority has a second path",
    remedy: "Give each member an address on a second network.",
};

fn describe(part: Part<'_>, why: Weakness, gateways: &str) -> SinglePointOfFailure {
    let (kind, name, failure) = match part {
        Part::Member(name) => ("member", name, name.to_owned()),
        Part::Zone(name) => ("zone", name, format!("zone {name}")),
        Part::Network => ("network", "", "the network between members".to_owned()),
    };
    SinglePointOfFailure {
        kind: kind.to_owned(),
        name: name.to_owned(),
        text: format!(
            "the failure of {failure} would stop the traffic of {gateways}: {}",
            why.cause
        ),
        remedy: why.remedy.to_owned(),
    }
}

const NONE: &str = "no single failure of a member, or of a network between members, would stop established traffic";

fn owns(member: &str, gateway: &OwnedGateway) -> bool {
    gateway.owner.as_deref() == Some(member)
}

fn is_served(facts: &ClusterFacts, gateway: &OwnedGateway) -> bool {
    facts.examined().any(|(name, _)| owns(name, gateway))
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
    working_voters(facts, remains) * 2 > facts.voters.len()
}

fn working_voters(facts: &ClusterFacts, remains: impl Fn(&str) -> bool) -> usize {
    let arbiters = facts.arbiters().filter(|name| acknowledges(facts, name));
    let all = working(facts).map(|(name, _)| name).chain(arbiters);
    let voters = all.filter(|name| facts.voters.contains(*name) && remains(name));
    voters.count()
}

/// Whether a member that remains could serve as well as the owner with this report. A drained
/// member serves if no other member can.
fn has_successor(facts: &ClusterFacts, own: &Examination, remains: impl Fn(&str) -> bool) -> bool {
    working(facts).any(|(name, report)| {
        // A member that never serves has registered no data plane.
        remains(name)
            && facts.abilities.contains_key(name)
            && faults(report, Subject::Workers) == 0
            && faults(report, Subject::Link) <= faults(own, Subject::Link)
    })
}
