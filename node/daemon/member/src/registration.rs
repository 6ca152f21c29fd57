//! Registers a process with its cluster as the member's current incarnation, with its capabilities,
//! zone and weight.

use crate::{capabilities, health::Health};
use anyhow::Context;
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_dataplane::DataPlane;
use evergate_gateway::{clock::SystemEntropy, log::ReplicatedLog};
use evergate_ike::env::Entropy;
use evergate_interconnect::FenceProof;
use evergate_model::GatewayId;
use evergate_state::{Command, LeaseTerms, MemberCapabilities, MemberPlacement, Outcome, Owner};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The only virtual gateway of a member that is alone.
pub(crate) const GATEWAY: GatewayId = GatewayId(0);

/// Delay before a member announces its zone and weight again, after the log failed to answer.
const PLACE_AGAIN: Duration = Duration::from_secs(5);

/// Proposes a command that must not be refused.
///
/// # Errors
/// If the command is refused, or the log fails.
pub(crate) async fn commit(replica: &Replica, command: Command) -> anyhow::Result<Outcome> {
    let outcome = commit_all(replica, vec![command]).await?.into_iter().next();
    outcome.context("a command has no outcome")
}

/// Proposes commands that must not be refused.
pub(crate) async fn commit_all(
    replica: &Replica,
    commands: Vec<Command>,
) -> anyhow::Result<Vec<Outcome>> {
    let outcomes = replica.propose(commands).await?;
    for outcome in &outcomes {
        if let Outcome::Refused(refusal) = outcome {
            return Err(refusal.clone().into());
        }
    }
    Ok(outcomes)
}

/// Registers this process as its member's current incarnation, and returns it with its fence
/// proof.
///
/// # Errors
/// If the log fails.
pub(crate) async fn register(
    replica: &Replica,
    member: &str,
    terms: LeaseTerms,
) -> anyhow::Result<(Owner, FenceProof)> {
    let (me, proof) = new_process(member);
    let mut commands = Vec::from(registration(replica, &me));
    commands.push(Command::DeclareLeaseTerms {
        member: me.member.clone(),
        incarnation: me.incarnation,
        terms,
    });
    let registered = commit_all(replica, commands).await;
    registered.context("cannot register this process")?;
    Ok((me, proof))
}

/// Registers a standalone member's process and assigns it the only gateway in a new epoch. No other
/// member needs to agree or could still own it.
///
/// # Errors
/// If the log fails.
pub(crate) async fn take_all(replica: &Replica, member: &str) -> anyhow::Result<Owner> {
    let (me, _) = new_process(member);
    let mut commands = Vec::from(registration(replica, &me));
    commands.push(Command::AssignGateway {
        gateway: GATEWAY,
        member: me.member.clone(),
        incarnation: me.incarnation,
        expected_epoch: replica.read(|state| state.epoch(GATEWAY)),
    });
    let taken = commit_all(replica, commands).await;
    taken.context("cannot take the gateway")?;
    Ok(me)
}

/// Announces this member's data plane capabilities, unless already known. Nothing is negotiated
/// before the announcement.
///
/// # Errors
/// If the plane cannot serve the cluster's shared gateways, or the log fails.
pub(crate) async fn describe(
    replica: &Replica,
    me: &Owner,
    plane: &dyn DataPlane,
) -> anyhow::Result<()> {
    let abilities = capabilities::of(plane);
    let shared = replica.read(|s| s.policy().gateways.iter().find(|g| g.shared).cloned());
    if let Some(gateway) = shared.filter(|_| !abilities.has(MemberCapabilities::RELAY)) {
        anyhow::bail!(
            "the cluster's gateway {:?} is shared, and the data plane {} cannot relay ESP or protected packets to other members: set kind = \"userspace\" in [dataplane]",
            gateway.name,
            plane.capabilities().name
        );
    }
    let known = replica.read(|s| s.member(&me.member).map(|m| m.capabilities));
    if known == Some(abilities) {
        return Ok(());
    }
    let described = Command::DescribePlane {
        member: me.member.clone(),
        incarnation: me.incarnation,
        capabilities: abilities,
    };
    let committed = commit(replica, described).await;
    committed.context("cannot report the data plane's capabilities")?;
    Ok(())
}

/// Returns the commands that announce this process and its format version.
fn registration(replica: &Replica, me: &Owner) -> [Command; 2] {
    let member = &me.member;
    let incarnation = me.incarnation;
    [
        Command::RegisterMember {
            member: member.clone(),
            incarnation,
        },
        Command::AnnounceFormatVersion {
            member: member.clone(),
            incarnation,
            version: replica.format_version(),
        },
    ]
}

fn new_process(member: &str) -> (Owner, FenceProof) {
    let proof = FenceProof::generate(|secret| SystemEntropy.fill(secret));
    let me = Owner {
        member: member.to_owned(),
        incarnation: proof.incarnation(),
    };
    (me, proof)
}

/// Announces this member's zone and weight, until the replicated state has them.
pub(crate) async fn put_in_place(
    (log, health): (ReplicatedLog, Health),
    me: Owner,
    place: MemberPlacement,
    stop: CancellationToken,
) {
    while log.read(|s| s.placement(&me.member) != place) && !health.has_failed() {
        let told = log.propose(Command::PlaceMember {
            member: me.member.clone(),
            incarnation: me.incarnation,
            placement: place.clone(),
        });
        match stop.run_until_cancelled(told).await {
            Some(Ok(Outcome::Refused(refusal))) => {
                log!(
                    PlacementRefused,
                    "the cluster refused this member's zone and weight: {refusal}"
                );
                return;
            }
            Some(Err(why)) => log!(
                PlacementWaiting,
                "zone and weight are not published yet: {why}"
            ),
            Some(Ok(_)) => continue,
            None => return,
        }
        let wait = tokio::time::sleep(PLACE_AGAIN);
        if stop.run_until_cancelled(wait).await.is_none() {
            return;
        }
    }
}
