//! The member's `preStop` hook. Its container has no token for the API, so it asks the controller.

use super::scale::remove;
use crate::{
    api::ApiServer,
    files::{RunDirectory, write_private},
    member::{LocalMember, within},
    release::Pod,
};
use anyhow::{Context, ensure};
use evergate_catalog::log;
use evergate_proto::admin::{DiagnoseRequest, DrainMemberRequest, Member, MemberStage};
use k8s_openapi::api::apps::v1::StatefulSet;
use std::{
    fs,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
    time::{Instant, sleep, timeout},
};
use tonic::{Code, Status};

/// The time that a pod waits for its turn to leave, or for the others to be a majority. The chart's
/// grace period leaves room for a drain and for SIGTERM after it.
pub(super) const LEAVE_DEADLINE: Duration = Duration::from_secs(90);

/// The time for handing gateways over.
const DRAIN_DEADLINE: Duration = Duration::from_secs(15);

/// The time that a drained member behind a Service goes on relaying, until kube-proxy has dropped
/// its endpoint on every node. kube-proxy writes its rules at most once a second.
const LINGER: Duration = Duration::from_secs(3);

/// The pause between attempts to leave.
const RETRY: Duration = Duration::from_millis(300);

/// The controller's answer if the member may stop. Any other answer is a problem.
const DONE: &str = "done";

/// `evergate-kubernetes stop`: waits until the controller has made the member dispensable.
///
/// # Errors
/// If that failed. The kubelet then records an event, and stops the member all the same.
pub(crate) async fn request(directory: &RunDirectory) -> anyhow::Result<()> {
    let connected = UnixStream::connect(directory.controller_socket()).await;
    let mut answer = String::new();
    let mut stream = connected.context("the controller is not running")?;
    stream.read_to_string(&mut answer).await?;
    ensure!(!answer.is_empty(), "the controller ended meanwhile");
    ensure!(answer == DONE, "{answer}");
    Ok(())
}

/// The controller's end of [`request`].
pub(crate) struct Departure {
    listener: UnixListener,
    api: ApiServer,
    member: LocalMember,
    name: String,
    /// Whether peers reach the member through a Service.
    is_endpoint: bool,
    opening_permit: PathBuf,
    /// Whether a watch has shown the StatefulSet's deletion.
    is_uninstalled: AtomicBool,
}

impl Departure {
    pub(crate) fn listen(
        api: &ApiServer,
        member: &LocalMember,
        pod: &Pod,
        directory: &RunDirectory,
        is_endpoint: bool,
    ) -> anyhow::Result<Self> {
        let path = directory.controller_socket();
        // The socket of an earlier run of this container.
        let _ = fs::remove_file(&path);
        let listener = UnixListener::bind(&path);
        Ok(Self {
            listener: listener.with_context(|| format!("cannot listen on {}", path.display()))?,
            api: api.clone(),
            member: member.clone(),
            name: pod.name.clone(),
            is_endpoint,
            opening_permit: directory.opening_permit(),
            is_uninstalled: AtomicBool::new(false),
        })
    }

    /// Answers requests one by one, until the socket fails.
    pub(crate) async fn serve(self) {
        tokio::select! {
            () = self.answer() => {}
            () = self.api.watch_deletion(&self.is_uninstalled) => {}
        }
    }

    async fn answer(&self) {
        while let Ok((mut stream, _)) = self.listener.accept().await {
            let answer = match self.depart().await {
                Ok(()) => DONE.to_owned(),
                Err(error) => {
                    log!(PreStopFailed, "{error:#}");
                    format!("{error:#}")
                }
            };
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    }

    async fn depart(&self) -> anyhow::Result<()> {
        // The member's container may have stopped before, in this pod.
        let _ = fs::remove_file(&self.opening_permit);
        let release = &self.api.release;
        let replicas = |set: StatefulSet| u32::try_from(set.spec?.replicas?).ok();
        match self.api.stateful_set().await.map(|set| set.map(replicas)) {
            Ok(None) => self.open_node(),
            // Helm removes the pod's rights right after the StatefulSet, before the pod stops.
            Err(_) if self.is_uninstalled.load(Ordering::Relaxed) => self.open_node(),
            // All members stop, so none could take the gateways.
            Ok(Some(None | Some(0))) => Ok(()),
            Ok(Some(Some(replicas))) if release.is_surplus(&self.name, replicas) => {
                self.leave(replicas).await?;
                self.open_node()
            }
            // Staying a member is the safe guess without the API: the leader can still remove it.
            _ => self.drain().await,
        }
    }

    /// Lets the member remove its protection when it stops, since no successor will come.
    fn open_node(&self) -> anyhow::Result<()> {
        write_private(&self.opening_permit, &[])
    }

    /// Leaves the cluster. The pod keeps voting until then, so any number of pods can stop at once.
    async fn leave(&self, replicas: u32) -> anyhow::Result<()> {
        let mut refusal = String::new();
        let attempts = async {
            while self.is_member().await {
                match self.try_to_leave(replicas).await {
                    Ok(()) => return,
                    Err(status) if status.code() == Code::NotFound => return,
                    Err(status) => status.message().clone_into(&mut refusal),
                }
                sleep(RETRY).await;
            }
        };
        let left = timeout(LEAVE_DEADLINE, attempts).await;
        ensure!(left.is_ok(), "cannot leave the cluster: {refusal}");
        log!(PreStop, "{} has left the cluster", self.name);
        Ok(())
    }

    /// Has a surplus arbiter removed, and then this member. In the other order, the last member
    /// would lose its majority with the arbiter's pod.
    async fn try_to_leave(&self, replicas: u32) -> Result<(), Status> {
        let release = &self.api.release;
        let members = self.member.members().await?;
        let arbiter = release.arbiter();
        if release.is_surplus(&arbiter, replicas)
            && members.iter().any(|member| member.name == arbiter)
            && let Err(status) = remove(&self.member, &arbiter).await
            && status.code() != Code::NotFound
        {
            return Err(status);
        }
        remove(&self.member, &self.name).await
    }

    /// Whether the member runs, and the cluster has not decided on its removal.
    async fn is_member(&self) -> bool {
        match self.member.members().await {
            Ok(members) => members
                .iter()
                .any(|member| member.name == self.name && member.stage() != MemberStage::Leaving),
            // A member that is only slow still votes.
            Err(status) => matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded),
        }
    }

    /// Whether the cluster has a majority now, and would have none without this member.
    async fn is_indispensable(&self) -> Result<bool, Status> {
        let members = self.member.members().await?;
        let request = within(DRAIN_DEADLINE, DiagnoseRequest {});
        let diagnosis = self.member.admin().diagnose(request).await?.into_inner();
        let answers = |voter: &&Member| match voter.arbiter {
            // An arbiter is not examined, but has a finding if its vote is missing.
            true => {
                let mut findings = diagnosis.findings.iter();
                !findings.any(|found| found.member == voter.name && found.subject == "quorum")
            }
            false => diagnosis.members.contains(&voter.name),
        };
        let voters = || members.iter().filter(|member| member.voter);
        let live = voters().filter(answers);
        let votes = voters().any(|voter| voter.name == self.name);
        Ok(votes && voters().count() > 2 && live.count() == voters().count() / 2 + 1)
    }

    /// Hands the gateways over. A rolling update may stop this pod while another is down, and then
    /// that one gets time to return first.
    async fn drain(&self) -> anyhow::Result<()> {
        let is_other = |m: &Member| m.name != self.name && m.stage() != MemberStage::Invited;
        let members = self.member.members().await;
        if members.is_ok_and(|all| !all.iter().any(is_other)) {
            return Ok(());
        }
        let started = Instant::now();
        let mut said = false;
        while started.elapsed() < LEAVE_DEADLINE && self.is_indispensable().await.unwrap_or(false) {
            if !std::mem::replace(&mut said, true) {
                log!(
                    PreStopWaiting,
                    "the other members have no majority without this pod; waiting for them"
                );
            }
            sleep(RETRY).await;
        }
        let request = DrainMemberRequest {
            member: self.name.clone(),
            until_restart: true,
            ..DrainMemberRequest::default()
        };
        let request = within(DRAIN_DEADLINE, request);
        let drained = self.member.admin().drain_member(request).await;
        let drained = drained.map_err(|s| anyhow::anyhow!("cannot drain: {}", s.message()))?;
        let moved = drained.into_inner().moved;
        log!(PreStop, "{moved} gateways were handed over");
        if self.is_endpoint && moved > 0 {
            sleep(LINGER).await;
        }
        Ok(())
    }
}
