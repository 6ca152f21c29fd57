//! Invites the members that `replicas` asks for, and removes those beyond it.

use super::{
    prepare::MemberSetup,
    roster::{Invitation, Roster, RosterSecret},
};
use crate::{
    api::{ApiError, ApiServer},
    member::{LocalMember, leads, within},
    release::MAX_MEMBERS,
};
use evergate_catalog::log;
use evergate_proto::admin::{AddMemberRequest, Member, MemberStage, RemoveMemberRequest};
use k8s_openapi::jiff::Timestamp;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep;
use tonic::Status;

/// The pause between rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// The lifetime of a token in seconds. It is replaced after half of it, for pods that are late.
const TOKEN_SECONDS: u64 = 3600;

/// The deadline of one change of members, which includes a handover.
const CHANGE_DEADLINE: Duration = Duration::from_secs(60);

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
        let (before, members) = (secret.roster(), self.member.members().await?);
        let admitted = members.iter().filter(|m| m.stage() != MemberStage::Invited);
        let mut roster = Roster {
            members: admitted.map(|member| member.name.clone()).collect(),
            invitations: BTreeMap::new(),
        };
        let mut invited = Ok(());
        for ordinal in 0..replicas {
            let name = self.api.release.member(ordinal);
            if !roster.members.contains(&name) {
                match self.invitation(&name, &members, &before).await {
                    Ok(invitation) => drop(roster.invitations.insert(name, invitation)),
                    Err(status) => invited = Err(status),
                }
            }
        }
        if roster != before {
            secret.replace(&self.api, &roster).await?;
        }
        self.unpublished.clear();
        self.remove_surplus(&members, replicas).await?;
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

    /// Removes one member whose pod is not to exist. Pods do that themselves when they stop, unless
    /// they are dead; dead members must be removed first, or the rest might not be a quorum.
    async fn remove_surplus(&self, members: &[Member], replicas: u32) -> Result<(), Status> {
        let ordinal = |member: &Member| self.api.release.ordinal(&member.name);
        let surplus = members.iter().filter(|m| ordinal(m) >= Some(replicas));
        let surplus = surplus.filter(|member| member.stage() != MemberStage::Leaving);
        let silence = |member: &&Member| match member.leader {
            true => 0,
            false => member.acknowledged_ms.unwrap_or(u64::MAX),
        };
        if let Some(Member { name, .. }) = surplus.max_by_key(silence) {
            remove(&self.member, name).await?;
            log!(Scaling, "removed {name}");
        }
        Ok(())
    }
}
