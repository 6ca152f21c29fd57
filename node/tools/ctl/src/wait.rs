//! `evergate ctl wait`: waits until a member or its cluster is in a given condition.

use super::{Client, CtlArgs, connect::connect_from, error::CtlError, relaying, tables::either};
use evergate_process::restart::{Voter, obstacle};
use evergate_proto::admin::{
    GetClusterHealthRequest, GetClusterHealthResponse, GetStatusRequest, GetStatusResponse,
    ListKeysRequest, ListMembersRequest, Member, MemberKey,
};
use evergate_text::show::now;
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

/// Pause between two questions. The member cannot report a change while it has no socket.
const PAUSE: Duration = Duration::from_millis(200);

/// Time without a relayed packet after which the network is taken to have followed a drain.
const QUIET: Duration = Duration::from_secs(5);

/// Milliseconds without an acknowledgement after which a voter counts as absent: four of Raft's
/// heartbeats.
const MAX_SILENCE_MS: u64 = 1000;

/// Arguments of `evergate ctl wait`.
#[derive(Debug, clap::Args)]
pub(super) struct WaitArgs {
    /// The condition to wait for, within --timeout
    #[arg(long = "for", value_enum, default_value = "healthy")]
    condition: Condition,
    /// Also wait until the cluster has at least this many voters, arbiters included
    #[arg(long, value_name = "N")]
    voters: Option<u32>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Condition {
    /// The member answers calls
    Started,
    /// The member has caught up, has its role, and could serve a gateway
    Ready,
    /// So have all voters, and every gateway is served: a member may be restarted
    Healthy,
    /// All members use a new cluster key, and none needs the former one
    Rotated,
    /// The member serves no gateway and has relayed no packet for five seconds: it may be stopped
    Idle,
    /// A restart of the member leaves a majority, and it is this member's turn
    Restartable,
}

impl Condition {
    fn name(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Ready => "ready",
            Self::Healthy => "healthy",
            Self::Rotated => "rotated",
            Self::Idle => "idle",
            Self::Restartable => "restartable",
        }
    }
}

impl WaitArgs {
    /// What is missing for the condition, in sentences.
    fn missing(&self, health: GetClusterHealthResponse) -> Vec<String> {
        let mut missing = match self.condition {
            Condition::Ready if !health.not_ready.is_empty() => vec![health.not_ready],
            Condition::Started
            | Condition::Ready
            | Condition::Rotated
            | Condition::Idle
            | Condition::Restartable => Vec::new(),
            Condition::Healthy => health.problems,
        };
        let voters = health.voters;
        if let Some(wanted) = self.voters.filter(|wanted| *wanted > voters) {
            missing.push(format!("the cluster has {voters} of {wanted} voters"));
        }
        missing
    }

    async fn ask(
        &self,
        client: &mut Client,
        activity: &mut Activity,
    ) -> Result<Vec<String>, Status> {
        let health = client
            .get_cluster_health(GetClusterHealthRequest {})
            .await?;
        let mut missing = self.missing(health.into_inner());
        if matches!(self.condition, Condition::Rotated) {
            let listed = client.list_keys(ListKeysRequest {}).await?;
            missing.extend(unrotated(&listed.get_ref().keys));
        }
        if matches!(self.condition, Condition::Idle) {
            let status = client.get_status(GetStatusRequest {}).await?;
            missing.extend(activity.note(status.get_ref(), Instant::now()));
        }
        if matches!(self.condition, Condition::Restartable) {
            // A package asks the member that it replaces, so these are calls of earlier releases.
            let own = client.get_status(GetStatusRequest {}).await?.into_inner();
            let listed = client.list_members(ListMembersRequest {}).await?;
            let voters = voters(&listed.get_ref().members);
            missing.extend(obstacle(voters, &own.member, now()));
        }
        Ok(missing)
    }
}

fn voters(members: &[Member]) -> Vec<Voter<'_>> {
    let voters = members.iter().filter(|member| member.voter);
    Vec::from_iter(voters.map(|voter| Voter {
        name: &voter.name,
        is_present: voter.acknowledged_ms.is_some_and(|ms| ms < MAX_SILENCE_MS),
    }))
}

/// The number of packets that a member without gateways has relayed, and since when it is known.
#[derive(Default)]
struct Activity(Option<(u64, Instant)>);

impl Activity {
    /// Returns why the member is not idle.
    fn note(&mut self, status: &GetStatusResponse, now: Instant) -> Option<String> {
        let member = &status.member;
        let relayed = relaying::sent(status);
        if status.gateways.iter().any(|gateway| gateway.active) {
            self.0 = None;
            return Some(format!("{member} serves a gateway: drain it"));
        }
        let unchanged = self.0.filter(|(before, _)| *before == relayed);
        let since = unchanged.map_or(now, |(_, since)| since);
        self.0 = Some((relayed, since));
        (now.duration_since(since) < QUIET)
            .then(|| format!("the network may still send packets to {member}, which relays them"))
    }
}

/// A sentence for each member that has not finished a rotation of the cluster key.
fn unrotated(keys: &[MemberKey]) -> Vec<String> {
    let members = keys.chunk_by(|a, b| a.member == b.member);
    let missing = members.filter_map(|keys| {
        let what = match keys {
            [] | [_] => "has no new key",
            [new, ..] if !new.used => "does not use its first key yet",
            [_, former @ ..] if former.iter().any(|key| key.needed) => "still needs the former key",
            _ => return None,
        };
        Some(format!("{} {what}", keys.first()?.member))
    });
    missing.collect()
}

pub(super) async fn run(arguments: &CtlArgs, wanted: &WaitArgs) -> Result<String, CtlError> {
    let condition = wanted.condition.name();
    let seconds = arguments.timeout;
    let mut missing = vec!["the member does not answer".to_owned()];
    let asking = async {
        let mut failures = 0;
        let mut activity = Activity::default();
        loop {
            missing = match ask(arguments, wanted, failures, &mut activity).await? {
                Ok(missing) => missing,
                Err(why) => {
                    failures += 1;
                    vec![why]
                }
            };
            if missing.is_empty() {
                return Ok::<(), CtlError>(());
            }
            sleep(PAUSE).await;
        }
    };
    let Ok(ended) = timeout(Duration::from_secs(seconds), asking).await else {
        return Err(CtlError::NotReached {
            condition,
            seconds,
            missing,
        });
    };
    ended?;
    let value = json!({ "condition": condition });
    Ok(either(arguments.json, &value, format!("{condition}\n")))
}

/// Asks once, on a new connection: a member replaces its socket when it has started. The inner
/// error is one that may pass.
async fn ask(
    arguments: &CtlArgs,
    wanted: &WaitArgs,
    server: usize,
    activity: &mut Activity,
) -> Result<Result<Vec<String>, String>, CtlError> {
    let mut client = match connect_from(arguments, server).await {
        Err(error @ (CtlError::Unreachable { .. } | CtlError::NoServer(_))) => {
            return Ok(Err(error.to_string()));
        }
        connected => connected?,
    };
    let status = match wanted.ask(&mut client, activity).await {
        Ok(missing) => return Ok(Ok(missing)),
        Err(status) => status,
    };
    let why = status.message().to_owned();
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented => {
            Err(CtlError::Refused(why))
        }
        _ => Ok(Err(why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_proto::admin::{Gateway, RelayedPackets, Relaying};

    #[test]
    fn a_member_is_idle_some_time_after_its_last_gateway_and_its_last_relayed_packet() {
        let start = Instant::now();
        let mut activity = Activity::default();
        let mut is_idle = |seconds, active, esp| {
            let status = GetStatusResponse {
                gateways: vec![Gateway {
                    active,
                    ..Gateway::default()
                }],
                relaying: Some(Relaying {
                    sent: Some(RelayedPackets {
                        esp,
                        ..RelayedPackets::default()
                    }),
                    ..Relaying::default()
                }),
                ..GetStatusResponse::default()
            };
            let now = start + Duration::from_secs(seconds);
            activity.note(&status, now).is_none()
        };
        assert!(!is_idle(0, true, 0) && !is_idle(9, true, 0));
        assert!(!is_idle(10, false, 0) && !is_idle(15, false, 7) && !is_idle(19, false, 7));
        assert!(is_idle(20, false, 7));
    }

    #[test]
    fn each_condition_asks_for_more_than_the_one_before() {
        let missing = |condition, voters| {
            WaitArgs { condition, voters }.missing(GetClusterHealthResponse {
                not_ready: "m2 is still joining".into(),
                problems: vec!["m2 is still joining".into(), "no leader answers".into()],
                voters: 1,
            })
        };
        assert!(missing(Condition::Started, Some(1)).is_empty());
        assert_eq!(missing(Condition::Ready, None), ["m2 is still joining"]);
        assert_eq!(missing(Condition::Healthy, None).len(), 2);
        let too_few = missing(Condition::Started, Some(3));
        assert_eq!(too_few, ["the cluster has 1 of 3 voters"]);
    }
}
