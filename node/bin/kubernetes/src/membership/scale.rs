//! Invites the members that `replicas` asks for, and removes those beyond it.

use super::{
    prepare::MemberSetup,
    roster::{Invitation, Roster, RosterSecret},
};
use crate::{
    api::{ApiError, ApiServer},
    member::{LocalMember, leads, within},
    release::{MAX_MEMBERS, PAIR, Release},
};
use evergate_catalog::log;
use evergate_proto::admin::{AddMemberRequest, Member, MemberStage, RemoveMemberRequest};
use k8s_openapi::jiff::Timestamp;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::sleep;
use tonic::Status;

/// The pause between rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// The lifetime of a token in seconds. It is replaced after half of it, for pods that are late.
const TOKEN_SECONDS: u64 = 3600;

/// The deadline of one change of members, which includes a handover.
const CHANGE_DEADLINE: Duration = Duration::from_secs(60);

/// The time without an acknowledgement after which a member counts as dead, in milliseconds.
const DEAD_MS: u64 = 1000;

/// Has a member removed from the cluster, after handing over its gateways. The cluster refuses if
/// that would cost its majority, or while another member comes or goes.
pub(super) async fn remove(member: &LocalMember, name: &str) -> Result<(), Status> {
    let request = RemoveMemberRequest {
        name: name.to_owned(),
        force: false,
    };
    let request = within(CHANGE_DEADLINE, request);
    member.admin().remove_member(request).await.map(drop)
}

/// The task that keeps the roster.
pub(crate) struct Scaler {
    api: ApiServer,
    member: LocalMember,
    setup: MemberSetup,
    /// Tokens that are not in the roster yet. Each has invalidated the one that is.
    unpublished: BTreeMap<String, Invitation>,
}

impl Scaler {
    pub(crate) fn new(api: &ApiServer, member: &LocalMember, setup: &MemberSetup) -> Self {
        Self {
            api: api.clone(),
            member: member.clone(),
            setup: setup.clone(),
            unpublished: BTreeMap::new(),
        }
    }

    /// Runs for ever.
    pub(crate) async fn run(mut self) {
        let mut reported = None;
        loop {
            let outcome = match self.member.status().await {
                Ok(status) if leads(&status) => self.lead().await,
                Ok(_) => self.follow().await,
                Err(_) => self.setup.accept_invitation(&self.api).await,
            };
            let problem = outcome.err().filter(|error| !error.is::<ApiError>());
            let problem = problem.map(|error| match error.downcast_ref::<Status>() {
                Some(status) => status.message().to_owned(),
                None => format!("{error:#}"),
            });
            if let Some(problem) = problem.as_ref().filter(|_| problem != reported) {
                log!(
                    ScalingBlocked,
                    "cannot add or remove a member yet: {problem}"
                );
            }
            reported = problem;
            sleep(INTERVAL).await;
        }
    }

    async fn follow(&mut self) -> anyhow::Result<()> {
        self.unpublished.clear();
        // A follower makes no other call by which it would notice the end of an outage.
        if !self.api.works() {
            self.api.replicas().await?;
        }
        Ok(())
    }

    async fn lead(&mut self) -> anyhow::Result<()> {
        let replicas = self.api.replicas().await?.min(MAX_MEMBERS);
        // Without pods the cluster is only stopped, and keeps its members for the next start.
        if replicas == 0 {
            return Ok(());
        }
        let secret = RosterSecret::read(&self.api).await?;
        let before = secret.roster();
        let members = self.member.members().await?;
        let admitted = members.iter().filter(|m| m.stage() != MemberStage::Invited);
        let mut roster = Roster {
            members: admitted.map(|member| member.name.clone()).collect(),
            invitations: BTreeMap::new(),
        };
        let mut invited = Ok(());
        for name in to_invite(&self.api.release, &roster.members, replicas) {
            match self.invitation(&name, &members, &before).await {
                Ok(invitation) => drop(roster.invitations.insert(name, invitation)),
                Err(status) => invited = Err(status),
            }
        }
        if roster != before {
            secret.replace(&self.api, &roster).await?;
        }
        self.unpublished.clear();
        if let Some(name) = to_remove(&self.api.release, &members, replicas) {
            remove(&self.member, name).await?;
            log!(Scaling, "removed {name}");
        }
        Ok(invited?)
    }

    /// Returns a valid token for a pod that is no member.
    async fn invitation(
        &mut self,
        name: &str,
        members: &[Member],
        roster: &Roster,
    ) -> Result<Invitation, Status> {
        let now = Timestamp::now().as_second();
        let known = self.unpublished.get(name).or(roster.invitations.get(name));
        if let Some(known) = known
            && known.issued.abs_diff(now) < TOKEN_SECONDS / 2
            && members.iter().any(|member| member.name == name)
        {
            return Ok(known.clone());
        }
        let request = AddMemberRequest {
            name: name.to_owned(),
            address: self.api.release.address(name),
            valid_for: TOKEN_SECONDS,
            ..AddMemberRequest::default()
        };
        let request = within(CHANGE_DEADLINE, request);
        let added = self.member.admin().add_member(request).await?;
        log!(Scaling, "invited {name}");
        let invitation = Invitation {
            token: added.into_inner().token,
            issued: now,
        };
        self.unpublished.insert(name.to_owned(), invitation.clone());
        Ok(invitation)
    }
}

/// The pods that need a token. The arbiter comes last: with one member, it would be a second voter
/// that must not fail.
fn to_invite(release: &Release, admitted: &BTreeSet<String>, replicas: u32) -> Vec<String> {
    let pods = (0..replicas).map(|ordinal| release.member(ordinal));
    let mut missing: Vec<String> = pods.filter(|name| !admitted.contains(name)).collect();
    if replicas == PAIR && missing.is_empty() && !admitted.contains(&release.arbiter()) {
        missing.push(release.arbiter());
    }
    missing
}

/// The next to remove of the members whose pods are not to exist. Pods with a controller leave by
/// themselves when they stop, unless they are dead. Dead members go first, or the rest might not be
/// a quorum. The arbiter goes next, so that it is never left with one member.
fn to_remove<'a>(release: &Release, members: &'a [Member], replicas: u32) -> Option<&'a str> {
    let surplus = members
        .iter()
        .filter(|m| release.is_surplus(&m.name, replicas));
    let surplus = surplus.filter(|member| member.stage() != MemberStage::Leaving);
    let urgency = |member: &&Member| {
        let silence = match member.leader {
            true => 0,
            false => member.acknowledged_ms.unwrap_or(u64::MAX),
        };
        (silence >= DEAD_MS, member.arbiter, silence)
    };
    surplus.max_by_key(urgency).map(|m| m.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARBITER: &str = "vpn-arbiter-0";

    #[test]
    fn the_arbiter_is_invited_to_two_members() {
        let invited = |admitted: &[&str], replicas| {
            let admitted = admitted.iter().map(|name| (*name).to_owned()).collect();
            to_invite(&Release::example(), &admitted, replicas).join(" ")
        };
        assert_eq!(invited(&["vpn-0"], 1), "");
        assert_eq!(invited(&["vpn-0"], 2), "vpn-1");
        assert_eq!(invited(&["vpn-0"], 3), "vpn-1 vpn-2");
        assert_eq!(invited(&["vpn-0", "vpn-1"], 2), ARBITER);
        assert_eq!(invited(&["vpn-0", "vpn-1", ARBITER], 2), "");
        assert_eq!(invited(&["vpn-0", "vpn-1", "vpn-2"], 3), "");
    }

    #[test]
    fn the_dead_are_removed_first_and_then_the_arbiter() {
        let removed = |silence: u64, replicas| {
            let all = [("vpn-0", 0), ("vpn-1", silence), (ARBITER, 5), ("other", 9)];
            let members = all.map(|(name, silence)| Member {
                name: name.to_owned(),
                arbiter: name == ARBITER,
                acknowledged_ms: Some(silence),
                ..Member::default()
            });
            to_remove(&Release::example(), &members, replicas).map(str::to_owned)
        };
        assert_eq!(removed(20, 2), None);
        assert_eq!(removed(20, 3).as_deref(), Some(ARBITER));
        assert_eq!(removed(20, 1).as_deref(), Some(ARBITER));
        assert_eq!(removed(DEAD_MS, 1).as_deref(), Some("vpn-1"));
    }
}
