//! Whether the whole cluster is healthy, so that one member may be restarted.

use crate::{
    cluster::{count, members},
    forward::probe,
};
use evergate_member::running::RunningMember;
use evergate_proto::{
    admin::{GetClusterHealthResponse, Member, MemberStage},
    forward::{Readiness, ReadinessRequest, call_reply::Result as Answer, call_request::Call},
};
use futures::future::{join, join_all};
use std::collections::BTreeMap;

/// Milliseconds without an acknowledgement after which a voter counts as absent: four of Raft's
/// heartbeats.
const MAX_SILENCE_MS: u64 = 1000;

/// Entries that a voter may lack and still count as caught up: a few round trips' worth under load.
const MAX_LAG: u64 = 256;

/// What the members have answered, by their names. Arbiters are not asked.
type Answers = BTreeMap<String, Readiness>;

/// This member's part in the cluster's health.
pub(crate) fn readiness(node: &RunningMember) -> Readiness {
    let services = node.gateways.all();
    let served = services.iter().filter(|s| node.gateways.is_served(s));
    Readiness {
        not_ready: node.why_not_ready().map(str::to_owned),
        gateways: served.map(|service| service.gateway.0).collect(),
        applied: Some(node.replica.applied()),
        unix_ms: Some(node.clock.calendar().0),
    }
}

/// Asks all members, and names what is missing.
pub(crate) async fn check(node: &RunningMember) -> GetClusterHealthResponse {
    let mut others = node.replica.cluster().serving_members();
    others.retain(|member| member.name != node.name);
    let asked = join_all(others.iter().map(|member| ask(node, &member.name)));
    let (listed, answers) = join(members(node), asked).await;
    let names = others.into_iter().map(|member| member.name);
    let mut answers: Answers = names.zip(answers).collect();
    let own = readiness(node);
    let not_ready = own.not_ready.as_ref();
    let not_ready = not_ready.map(|why| format!("{} {why}", node.name));
    answers.insert(node.name.clone(), own);

    let mut problems: Vec<String> = not_ready.iter().cloned().collect();
    problems.extend(member_problems(&listed.members, &answers, &node.name));
    let policy = node.gateways.parts.policy.load_full();
    for id in policy.gateway_ids() {
        if !answers.values().any(|a| a.gateways.contains(&id.0)) {
            problems.push(format!(
                "gateway {} has no owner that confirms a lease",
                policy.gateway_name(id)
            ));
        }
    }
    GetClusterHealthResponse {
        not_ready: not_ready.unwrap_or_default(),
        problems,
        voters: count(listed.members.iter().filter(|m| m.voter).count()),
    }
}

async fn ask(node: &RunningMember, member: &str) -> Readiness {
    let why = match probe(node, member, Call::Readiness(ReadinessRequest {})).await {
        Ok(Some(Answer::Readiness(readiness))) => return readiness,
        Ok(_) => "has failed, or is stopping".to_owned(),
        Err(error) => format!("does not answer ({error})"),
    };
    Readiness {
        not_ready: Some(why),
        ..Readiness::default()
    }
}

/// The problems of the voters, and of the members that are about to vote. The readiness of the
/// member `own` is reported elsewhere.
fn member_problems(members: &[Member], answers: &Answers, own: &str) -> Vec<String> {
    let has_leader = members.iter().any(|m| m.acknowledged_ms.is_some());
    let problem = |member: &Member| {
        let answer = answers.get(&member.name).filter(|_| member.name != own);
        let not_ready = answer.and_then(|answer| answer.not_ready.clone());
        let is_heard = member.acknowledged_ms.is_some_and(|ms| ms < MAX_SILENCE_MS);
        let lag = member.lag.unwrap_or(0);
        let why = match member.stage() {
            MemberStage::Joining => "does not have its role yet".to_owned(),
            MemberStage::Stopped => "was stopped, and does not vote yet".to_owned(),
            _ if !member.voter => return None,
            _ if not_ready.is_some() || !has_leader => not_ready?,
            _ if !is_heard => "is not heard by the leader".to_owned(),
            _ if lag > MAX_LAG => format!("is {lag} log entries behind"),
            _ => return None,
        };
        Some(format!("{} {why}", member.name))
    };
    let leaderless = (!has_leader).then(|| "no leader answers".to_owned());
    let problems = members.iter().filter_map(problem);
    leaderless.into_iter().chain(problems).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The problems that m1 sees after a change to m3 and to its answer.
    fn after(change: impl FnOnce(&mut Member, &mut Readiness)) -> Vec<String> {
        let mut members = ["m1", "m2", "m3"].map(|name| Member {
            name: name.to_owned(),
            voter: true,
            acknowledged_ms: Some(20),
            lag: Some(1),
            ..Member::default()
        });
        let mut answer = Readiness::default();
        change(&mut members[2], &mut answer);
        member_problems(&members, &[("m3".to_owned(), answer)].into(), "m1")
    }

    #[test]
    fn every_voter_must_be_ready_heard_and_up_to_date() {
        assert!(after(|_, _| {}).is_empty());
        // The leader has heard the process before this one a moment ago.
        let restarting = after(|_, answer| answer.not_ready = Some("is stopping".into()));
        assert_eq!(restarting, ["m3 is stopping"]);
        let silent = after(|m3, _| m3.acknowledged_ms = Some(5000));
        assert_eq!(silent, ["m3 is not heard by the leader"]);
        let lagging = after(|m3, _| m3.lag = Some(900));
        assert_eq!(lagging, ["m3 is 900 log entries behind"]);
    }

    #[test]
    fn a_member_without_a_vote_counts_only_if_it_is_to_get_one() {
        let absent = |stage: MemberStage| {
            after(|m3, _| (m3.voter, m3.acknowledged_ms, m3.stage) = (false, None, stage.into()))
        };
        assert!(absent(MemberStage::Unspecified).is_empty());
        assert!(absent(MemberStage::Invited).is_empty());
        assert_eq!(absent(MemberStage::Joining).len(), 1);
        assert_eq!(absent(MemberStage::Stopped).len(), 1);
    }

    #[test]
    fn without_a_leader_no_member_is_blamed_for_silence() {
        let voter = Member {
            voter: true,
            ..Member::default()
        };
        let problems = member_problems(&[voter], &Answers::new(), "m1");
        assert_eq!(problems, ["no leader answers"]);
    }
}
