//! The replicated policy follows ConfigMaps and custom resources.
//!
//! The leader's controller reads the [sources](source) and their [Secrets](secrets), adds the
//! gateways' [siblings], and [merges](merge) all into one [document]. Once it has
//! [settled](mod@settle) that with the member, it counts the [tunnels] of each object, and writes
//! its [status].

mod document;
mod fallback;
mod files;
mod fragment;
mod in_force;
mod merge;
mod offer;
mod secrets;
mod setbacks;
mod settle;
mod siblings;
#[cfg(test)]
mod side_by_side;
mod source;
mod status;
#[cfg(test)]
mod tests;
mod tunnels;
mod users;
mod verdict;

use crate::{
    api::{ApiError, ApiServer},
    files::RunDirectory,
    member::{LocalMember, leads, within},
    resources::{VpnAuthority, VpnConnection, VpnPool, VpnUser},
};
use evergate_catalog::log;
use evergate_proto::admin::{ApplyConfigRequest, ApplyConfigResponse, GetStatusResponse};
use futures::FutureExt;
use in_force::InForce;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::runtime::watcher;
use merge::{Inputs, Merged, Rejection, ValidationContext};
use prometheus_client::metrics::gauge::Gauge;
use secrets::Secrets;
use settle::{Applier, settle};
use source::{Kind, Source};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use tonic::Code;
use tunnels::Tunnels;
use verdict::Verdict;

/// The pause between rounds. Changes that come together are applied together.
const INTERVAL: Duration = Duration::from_millis(500);

/// The interval at which objects are read even though no watch reports a change.
const RESYNC: Duration = Duration::from_secs(60);

/// The shortest interval between listings of the SAs.
const SURVEY: Duration = Duration::from_secs(3);

/// The pause after a listing, as a multiple of its duration. It bounds the member's work for it.
const SURVEY_REST: u32 = 50;

/// The most statuses written in a round, so that a new policy does not wait behind thousands.
const WRITES_PER_ROUND: usize = 100;

/// The pause after reading all objects, as a multiple of its duration. Each status that is written
/// counts as a change, and thousands of objects must not be read again for every few of them.
const READ_REST: u32 = 4;

/// The pause before refused objects are tried again, as a multiple of the last attempt's duration.
const RETRY_REST: u32 = 50;

/// The deadline for applying a policy, and what each of its bytes adds: 10 s for each megabyte.
const APPLY_DEADLINE: Duration = Duration::from_secs(10);
const APPLY_DEADLINE_PER_BYTE: Duration = Duration::from_micros(10);

/// The outcome of merging and applying one revision of the sources.
struct Decision {
    /// The revisions of the sources and Secrets, and the number of pods with a sibling.
    inputs: Vec<String>,
    /// The version of the replicated policy afterwards. A different version means that another
    /// client has applied a policy.
    version: u64,
    /// The version of the replicated format. A later one lets the controller adopt its entries.
    format: u32,
    /// Whether a trial is pending. What it has removed is spoken for until it is confirmed.
    has_trial: bool,
    /// The name of each source's object.
    objects: Vec<String>,
    /// By the index of the source.
    verdicts: Vec<Verdict>,
    /// The time when refused objects are due again. The cause of a refusal may lie outside the
    /// policy, as with the name of a removed user that `ctl user forget` frees.
    retry_at: Option<Instant>,
}

impl Decision {
    fn is_about(&self, status: &GetStatusResponse) -> bool {
        (self.version, self.format) == (status.policy_version, status.format_version)
            && self.has_trial == status.confirm_by_ms.is_some()
    }

    fn holds(&self, inputs: &[String], status: &GetStatusResponse) -> bool {
        self.inputs == inputs
            && self.is_about(status)
            && self.retry_at.is_none_or(|time| Instant::now() < time)
    }
}

/// A controller's state while its member leads.
#[derive(Default)]
struct Term {
    sources: Vec<Source>,
    secrets: Secrets,
    /// The policy in force as it was last listed, with its version.
    in_force: Option<(u64, Arc<InForce>)>,
    /// The number of pods that the sources have siblings for; `None` if no gateway is shared.
    pods: Option<u32>,
    /// The time when the sources must be read again; `None` for at once.
    read_due: Option<Instant>,
    /// The time before which the sources of the decision are not read again.
    resting_until: Option<Instant>,
    decision: Option<Decision>,
    /// The time when the SAs must be listed again; `None` for at once.
    survey_due: Option<Instant>,
    tunnels: Tunnels,
    /// Whether the last round failed.
    failing: bool,
}

/// The task that keeps the policy.
pub(crate) struct PolicyReconciler {
    api: ApiServer,
    member: LocalMember,
    directory: PathBuf,
    valid: Gauge,
}

fn is_due(time: Option<Instant>) -> bool {
    time.is_none_or(|time| time <= Instant::now())
}

impl PolicyReconciler {
    pub(crate) fn new(
        api: &ApiServer,
        member: &LocalMember,
        directory: &RunDirectory,
        valid: Gauge,
    ) -> Self {
        Self {
            api: api.clone(),
            member: member.clone(),
            directory: directory.policy(),
            valid,
        }
    }

    /// Runs for ever.
    pub(crate) async fn run(self, custom_resources: bool) {
        let api = &self.api;
        let changed = &Notify::new();
        let ours = || watcher::Config::default().labels(&api.release.selector());
        let resources = async {
            if custom_resources {
                tokio::join!(
                    api.watch::<VpnConnection>(ours(), changed),
                    api.watch::<VpnAuthority>(ours(), changed),
                    api.watch::<VpnPool>(ours(), changed),
                    api.watch::<VpnUser>(ours(), changed),
                );
            }
        };
        tokio::join!(
            api.watch::<ConfigMap>(ours(), changed),
            api.watch::<Secret>(watcher::Config::default(), changed),
            resources,
            self.rounds(custom_resources, changed),
        );
    }

    async fn rounds(&self, custom_resources: bool, changed: &Notify) {
        let mut term = Term::default();
        loop {
            sleep(INTERVAL).await;
            let Some(status) = self.member.status().await.ok().filter(leads) else {
                term = Term::default();
                self.valid.set(1);
                continue;
            };
            let is_current = term.decision.as_ref().is_some_and(|d| d.is_about(&status));
            if changed.notified().now_or_never().is_some() || !is_current {
                term.read_due = None;
            }
            let outcome = self.round(&mut term, &status, custom_resources).await;
            self.conclude(&mut term, outcome);
        }
    }

    /// Makes the outcome of a round known, and has a failed one repeated.
    fn conclude(&self, term: &mut Term, outcome: anyhow::Result<()>) {
        if outcome.is_err() {
            term.read_due = None;
        }
        // A failure of the API server has its own line and metric.
        let failure = outcome.err().filter(|error| !error.is::<ApiError>());
        if let Some(error) = failure.as_ref().filter(|_| !term.failing) {
            log!(ObjectsPostponed, "cannot apply the objects: {error:#}");
        }
        term.failing = failure.is_some();
        let mut verdicts = term.decision.iter().flat_map(|d| &d.verdicts);
        let accepted = verdicts.all(|verdict| matches!(verdict, Verdict::Accepted(_)));
        self.valid.set((accepted && !term.failing).into());
    }

    async fn round(
        &self,
        term: &mut Term,
        status: &GetStatusResponse,
        resources: bool,
    ) -> anyhow::Result<()> {
        let release = &self.api.release;
        if let Some(pods) = term.pods
            && pods != siblings::pods(&self.member.members().await?, release)
        {
            term.read_due = None;
        }
        if is_due(term.read_due) && is_due(term.resting_until) {
            let started = Instant::now();
            term.sources = source::read(&self.api, resources).await?;
            let rest = started.elapsed() * READ_REST;
            if term.sources.is_empty() {
                return Ok(());
            }
            term.pods = siblings::share(&mut term.sources, &self.member, release).await?;
            self.decide(term, status).await?;
            term.read_due = Some(Instant::now() + RESYNC);
            term.resting_until = Some(Instant::now() + rest);
        }
        self.survey(term).await?;
        Ok(self.report(term).await?)
    }

    /// The policy in force, which is listed once for each version.
    async fn in_force(&self, term: &mut Term, version: u64) -> anyhow::Result<Arc<InForce>> {
        let known = term.in_force.take_if(|(listed, _)| *listed == version);
        let in_force = match known {
            Some((_, in_force)) => in_force,
            None => Arc::new(InForce::read(&self.member).await?),
        };
        term.in_force = Some((version, Arc::clone(&in_force)));
        Ok(in_force)
    }

    /// Applies the sources, unless the last decision still holds.
    async fn decide(&self, term: &mut Term, status: &GetStatusResponse) -> anyhow::Result<()> {
        let in_force = self.in_force(term, status.policy_version).await?;
        let followed = Vec::from_iter(in_force.followed_files());
        let fragments = term.sources.iter().flat_map(Source::fragments);
        let named = fragments.flat_map(|fragment| &fragment.files);
        let wanted = BTreeSet::from_iter(named.chain(&followed));
        term.secrets.refresh(&self.api, &wanted).await?;
        let revisions = term.sources.iter().map(Source::revision);
        let mut inputs: Vec<String> = revisions.chain(term.secrets.revisions()).collect();
        inputs.extend(term.pods.map(|pods| pods.to_string()));
        let holds = |last: &Decision| last.holds(&inputs, status);
        if term.decision.as_ref().is_some_and(holds) {
            return Ok(());
        }
        let started = Instant::now();
        let written = term.secrets.write(&self.api, &wanted, &self.directory)?;
        let api_addresses = self.api.addresses().await?;
        let offers: Vec<_> = term.sources.iter().map(|source| &source.offer).collect();
        let context = ValidationContext {
            directory: &written.directory,
            missing: &written.missing,
            api_addresses: &api_addresses,
        };
        let member = AtVersion {
            reconciler: self,
            version: status.policy_version,
        };
        let (merged, applied) = settle(&Inputs::new(&offers, context, &in_force), &member).await?;
        if applied.changed {
            let version = applied.version;
            let summary = status::summary(&applied);
            log!(ObjectsApplied, version, "{summary}");
            // The object may be gone, and several may have changed.
            let release = &term.sources[0].object;
            self.api
                .publish(release, true, "PolicyChanged", &summary)
                .await;
        }
        term.survey_due = None;
        let verdicts = verdict::of(&offers, &in_force, &merged, &applied.warnings);
        self.publish(term, &verdicts).await;
        let retry_at = Instant::now() + RESYNC.max(started.elapsed() * RETRY_REST);
        term.decision = Some(Decision {
            retry_at: (!merged.rejections.is_empty()).then_some(retry_at),
            inputs,
            version: applied.version,
            format: status.format_version,
            has_trial: applied.confirm_by_ms.is_some(),
            objects: offers.iter().map(|offer| offer.object.clone()).collect(),
            verdicts,
        });
        Ok(())
    }

    /// Makes new verdicts known to the log and to ConfigMaps.
    async fn publish(&self, term: &Term, verdicts: &[Verdict]) {
        let before = term
            .decision
            .iter()
            .flat_map(|d| d.objects.iter().zip(&d.verdicts));
        let before = BTreeMap::from_iter(before);
        let reasons = before.values().filter_map(|verdict| match verdict {
            Verdict::Rejected(rejection) => Some(&rejection.reason),
            Verdict::Accepted(_) => None,
        });
        let logged = BTreeSet::from_iter(reasons);
        for (source, verdict) in term.sources.iter().zip(verdicts) {
            if let Verdict::Rejected(Rejection { reason, .. }) = verdict
                && !logged.contains(reason)
            {
                let kind = source.object.kind.as_deref().unwrap_or_default();
                log!(ObjectRefused, "{kind} {}: {reason}", source.name());
            }
            if let Kind::ConfigMap(key) = &source.kind
                && before.get(&source.offer.object) != Some(&verdict)
            {
                status::announce(&self.api, source, key, verdict).await;
            }
        }
    }

    /// Lists the SAs if that is due and of use.
    async fn survey(&self, term: &mut Term) -> Result<(), tonic::Status> {
        let has_status = term.sources.iter().any(|source| source.resource.is_some());
        if !is_due(term.survey_due) || !has_status {
            return Ok(());
        }
        let started = Instant::now();
        let mut tunnels = Tunnels::read(&self.member).await?;
        // The outages take longest while a member does not answer, which is no time to rest.
        let rest = SURVEY.max(started.elapsed() * SURVEY_REST);
        tunnels.read_outages(&self.member).await?;
        term.tunnels = tunnels;
        term.survey_due = Some(Instant::now() + rest);
        Ok(())
    }

    /// Writes the statuses that are out of date.
    async fn report(&self, term: &mut Term) -> Result<(), ApiError> {
        let verdicts = term.decision.iter().flat_map(|d| &d.verdicts);
        let mut writes = 0;
        for (source, verdict) in term.sources.iter_mut().zip(verdicts) {
            if writes == WRITES_PER_ROUND {
                break;
            }
            let usage = term.tunnels.of(source);
            writes += usize::from(status::update(&self.api, source, verdict, usage).await?);
        }
        Ok(())
    }
}

/// The member with the version that was current before the sources were read, so that a leader
/// which was deposed meanwhile changes nothing.
struct AtVersion<'a> {
    reconciler: &'a PolicyReconciler,
    version: u64,
}

impl Applier for AtVersion<'_> {
    async fn apply(
        &self,
        merged: &Merged,
        is_dry_run: bool,
    ) -> anyhow::Result<Result<ApplyConfigResponse, String>> {
        use Code::{FailedPrecondition, InvalidArgument, OutOfRange};
        let request = ApplyConfigRequest {
            toml: merged.document.text.clone(),
            expected_version: Some(self.version),
            directory: self.reconciler.directory.display().to_string(),
            files: merged.files.clone(),
            managed: merged.managed.clone(),
            dry_run: is_dry_run,
            // The door asks each object for its own force. This has it tell what that does.
            force: true,
            ..ApplyConfigRequest::default()
        };
        let bytes = u32::try_from(request.toml.len()).unwrap_or(u32::MAX);
        let request = within(APPLY_DEADLINE + APPLY_DEADLINE_PER_BYTE * bytes, request);
        match self.reconciler.member.admin().apply_config(request).await {
            Ok(applied) => Ok(Ok(applied.into_inner())),
            Err(status) => match status.code() {
                InvalidArgument | FailedPrecondition | OutOfRange => {
                    Ok(Err(status.message().to_owned()))
                }
                _ => Err(status.into()),
            },
        }
    }
}
