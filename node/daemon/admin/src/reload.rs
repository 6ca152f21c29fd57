//! `ctl reload` and SIGHUP: the member reads its files again.

use crate::{HostEnvironment, doctor::Doctor};
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_config::Config;
use evergate_member::{policy_file, running::RunningMember};
use std::sync::Arc;
use tokio::sync::{Mutex, Notify};
use tonic::Status;

/// The two ends of a reload that lie outside of the API.
pub struct ReloadSignals {
    /// Notified by SIGHUP.
    pub hangup: Arc<Notify>,
    /// Makes the member read its cluster keys and its credentials.
    pub credentials: Arc<Notify>,
}

/// The failure of a reload.
pub(crate) struct ReloadError {
    /// What goes into the logs. It quotes nothing of the file.
    pub(crate) logged: AdminError,
    /// The first error of the file, which only the caller learns.
    cause: Option<String>,
}

impl ReloadError {
    fn policy_kept(why: &str, cause: Option<String>) -> Self {
        let logged = AdminError::Refused(format!("the policy stays as it was: {why}"));
        Self { logged, cause }
    }
}

impl From<AdminError> for ReloadError {
    fn from(logged: AdminError) -> Self {
        Self {
            logged,
            cause: None,
        }
    }
}

impl From<ReloadError> for Status {
    fn from(error: ReloadError) -> Self {
        match error.cause {
            Some(cause) => ReloadError::policy_kept(&cause, None).logged.into(),
            None => error.logged.into(),
        }
    }
}

/// Carries out reloads, one at a time.
pub(crate) struct Reloader {
    node: Arc<RunningMember>,
    doctor: Arc<Doctor>,
    signals: ReloadSignals,
    turn: Mutex<()>,
}

impl Reloader {
    pub(crate) fn new(
        node: Arc<RunningMember>,
        doctor: Arc<Doctor>,
        signals: ReloadSignals,
    ) -> Self {
        Self {
            node,
            doctor,
            signals,
            turn: Mutex::new(()),
        }
    }

    /// Reloads at every SIGHUP. Its sender would not learn of a refusal, and would take a peer that
    /// was removed from the file for gone, so the file is forced as at a start.
    pub(crate) async fn on_hangup(self: Arc<Self>) {
        loop {
            self.signals.hangup.notified().await;
            if let Err(error) = self.reload(true).await {
                log!(ReloadFailed, "{}", error.logged);
            }
        }
    }

    /// Reloads everything that can be reloaded, and returns a sentence about the policy.
    pub(crate) async fn reload(&self, force: bool) -> Result<String, ReloadError> {
        let _turn = self.turn.lock().await;
        self.signals.credentials.notify_one();
        let now = self.node.clock.calendar();
        self.node.credentials.refresh_revocations(now).await;
        let mut reloaded = Ok(());
        if let Some(tls) = &self.doctor.tls {
            reloaded = tls.reload();
            tls.share_revocations(&self.node);
        }
        let said = self.follow_file(force).await?;
        reloaded.map_err(|e| {
            AdminError::Refused(format!(
                "{said}, but the TLS files of the API stay as they were: {e:#}"
            ))
        })?;
        Ok(said)
    }

    async fn follow_file(&self, force: bool) -> Result<String, ReloadError> {
        let config = own_file(self.doctor.environment.as_ref()).await?;
        let reloaded = policy_file::reload(&self.node, &config, force).await;
        reloaded.map_err(|error| ReloadError::policy_kept(&format!("{error:#}"), None))
    }
}

/// The member's configuration file as it is now.
async fn own_file(here: Option<&HostEnvironment>) -> Result<Config, ReloadError> {
    let file = here
        .and_then(|here| here.file.clone())
        .ok_or_else(|| ReloadError::policy_kept("the member has no configuration file", None))?;
    let loaded = evergate_api::blocking(move || file.load()).await?;
    loaded.map_err(|invalid| {
        let why = format!(
            "the member cannot use its configuration file, because of {}; `evergate check` tells why",
            invalid.place
        );
        ReloadError::policy_kept(&why, Some(invalid.error))
    })
}

/// Keeps the next start of a standalone member from undoing a change that an operator has just
/// made, by a file that was edited before it.
pub(crate) async fn outdate_file(node: &RunningMember, here: Option<&HostEnvironment>) {
    let file = here.and_then(|here| Some(here.file.as_ref()?.path.as_path()));
    let is_noted = |file| policy_file::is_noted_as_it_is(file, &node.state_dir);
    if !node.policy().gateways.is_empty() || file.is_none_or(is_noted) {
        return;
    }
    if let Ok(config) = own_file(here).await
        && let Some(member) = &config.member
        && let Err(error) = policy_file::note(&config, member)
    {
        log!(
            ReloadFailed,
            "the next start may apply the configuration file again: {error:#}"
        );
    }
}
