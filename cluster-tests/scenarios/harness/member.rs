//! One member: its process, its log and its API.

use super::{
    Caller, Result,
    api::{Client, UNGUARDED},
    now, secs, until,
};
use anyhow::{Context, ensure};
use evergate_ike::policy::Policy;
use evergate_proto::admin::{
    self, DiagnoseRequest, Finding, GetStatusRequest, GetStatusResponse, IkeSa, ListMembersRequest,
    ListSasRequest, MemberStage, Severity,
};
use evergate_simulation::directed::SimulatedHost;
use std::{ops::Deref, time::Duration};
use tonic::{Response, Status, Streaming};

/// A member, or the peer, which is a standalone member. Its faults are methods of
/// [`SimulatedHost`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Member(pub(super) SimulatedHost);

impl Deref for Member {
    type Target = SimulatedHost;

    fn deref(&self) -> &SimulatedHost {
        &self.0
    }
}

impl Member {
    /// Replaces a part of the configuration file, for the next start.
    pub(crate) fn reconfigure(self, old: &str, new: &str) -> Result<()> {
        let text = self.configuration();
        ensure!(text.contains(old), "{old:?} is not in {text}");
        self.configure(text.replace(old, new));
        Ok(())
    }

    /// Starts the member, and waits until it has started.
    pub(crate) fn start(self) -> Result<()> {
        self.spawn();
        self.await_start()
    }

    /// Waits until a process that was spawned has started.
    pub(crate) fn await_start(self) -> Result<()> {
        until(secs(60), "the member has started", || {
            ensure!(self.has_started(), "{} has not", self.name());
            Ok(())
        })
    }

    /// Restarts the member, and has it commit policies that no guard has seen, as an earlier
    /// release would have.
    pub(crate) fn store_unguarded(self, versions: Vec<Policy>) -> Result<()> {
        let last = self.status()?.policy_version + versions.len() as u64;
        self.stop()?;
        *UNGUARDED.lock() = versions;
        self.start()?;
        until(secs(30), "the versions are stored", || {
            ensure!(self.has_api() && self.status()?.policy_version == last);
            Ok(())
        })
    }

    /// Starts the member, and checks that its process ends with this reason.
    pub(crate) fn fails_to_start(self, why: &str) -> Result<()> {
        let spawned = now();
        self.spawn();
        self.await_end()?;
        self.logs(why, spawned).map(drop)
    }

    /// Stops the member cleanly, and waits for the end of its process.
    pub(crate) fn stop(self) -> Result<()> {
        self.ask_to_stop();
        self.await_end()
    }

    fn await_end(self) -> Result<()> {
        until(secs(30), "the process ends", || {
            ensure!(!self.has_process(), "{} runs", self.name());
            Ok(())
        })
    }

    /// All that the member's processes have logged.
    pub(crate) fn log(self) -> String {
        let lines = self.log_lines().into_iter();
        lines.map(|(_, line)| line + "\n").collect()
    }

    /// Waits for a line with this text that is not older than `since`, and returns its time.
    pub(crate) fn logs(self, text: &str, since: Duration) -> Result<Duration> {
        until(secs(30), "the member logs it", || {
            let mut lines = self.log_lines().into_iter();
            let found = lines.find(|(at, line)| *at >= since && line.contains(text));
            let (at, _) = found.with_context(|| format!("no {text:?} at {}", self.name()))?;
            Ok(at)
        })
    }

    /// The holder of an API token, who calls this member.
    pub(crate) fn bearer(self, token: &str) -> Caller {
        Caller {
            host: self.0,
            token: Some(token.to_owned()),
        }
    }

    fn administrator(self) -> Caller {
        Caller {
            host: self.0,
            token: None,
        }
    }

    /// [`Caller::call`] as the local administrator.
    pub(crate) fn call<T>(
        self,
        call: impl AsyncFnOnce(&mut Client) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        self.administrator().call(call)
    }

    /// [`Caller::list`] as the local administrator.
    pub(crate) fn list<T>(
        self,
        call: impl AsyncFnOnce(&mut Client) -> Result<Response<Streaming<T>>, Status>,
    ) -> Result<Vec<T>, Status> {
        self.administrator().list(call)
    }

    /// The member's status.
    pub(crate) fn status(self) -> Result<GetStatusResponse> {
        Ok(self.call(async |api| api.get_status(GetStatusRequest {}).await)?)
    }

    /// Whether the member says that it serves a gateway.
    pub(crate) fn serves(self, gateway: &str) -> Result<bool> {
        let gateways = self.status()?.gateways;
        Ok(gateways.iter().any(|g| g.name == gateway && g.active))
    }

    /// The IKE SAs that the member knows, with their owners' counters.
    pub(crate) fn sas(self) -> Result<Vec<IkeSa>> {
        let request = ListSasRequest {
            count_everywhere: true,
            ..ListSasRequest::default()
        };
        Ok(self.list(async |api| api.list_sas(request).await)?)
    }

    fn members(self) -> Result<Vec<admin::Member>> {
        let listed = self.call(async |api| api.list_members(ListMembersRequest {}).await)?;
        Ok(listed.members)
    }

    /// Another member, as this one sees it.
    pub(crate) fn view_of(self, other: Self) -> Result<admin::Member> {
        let found = self.members()?.into_iter().find(|m| m.name == other.name());
        found.with_context(|| format!("{} is not listed", other.name()))
    }

    /// Waits until the member sees exactly these members, all voters and none joining or leaving.
    pub(crate) fn has_voters(self, voters: &[Self]) -> Result<()> {
        let wanted: Vec<String> = voters.iter().map(|voter| voter.name()).collect();
        until(secs(30), "the members are as wanted", || {
            let all = self.members()?;
            let is_in = |m: &admin::Member| m.voter && m.stage() == MemberStage::Unspecified;
            let names = all.iter().map(|m| &m.name);
            ensure!(names.eq(&wanted) && all.iter().all(is_in), "{all:?}");
            Ok(())
        })
    }

    /// The doctor's findings, in the lines of `ctl doctor`: "error: m1: quorum: the text". They
    /// begin with "nothing is wrong" if there is no warning and no error.
    pub(crate) fn doctor(self) -> Result<String> {
        let told = self.call(async |api| api.diagnose(DiagnoseRequest {}).await)?;
        let is_well = told.findings.iter().all(|f| f.severity() == Severity::Info);
        let verdict = is_well.then(|| "nothing is wrong\n".to_owned());
        let findings = told.findings.iter().map(line);
        Ok(verdict.into_iter().chain(findings).collect())
    }

    /// Waits until the doctor says all of this.
    pub(crate) fn doctor_says(self, parts: &[&str]) -> Result<()> {
        until(secs(30), "the doctor says it", || {
            let said = self.doctor()?;
            let is_said = parts.iter().all(|part| said.contains(part));
            ensure!(is_said, "{parts:?} is not in:\n{said}");
            Ok(())
        })
    }
}

fn line(finding: &Finding) -> String {
    let severity = format!("{:?}", finding.severity()).to_lowercase();
    let who = match finding.member.as_str() {
        "" => "cluster",
        member => member,
    };
    format!("{severity}: {who}: {}: {}\n", finding.subject, finding.text)
}
