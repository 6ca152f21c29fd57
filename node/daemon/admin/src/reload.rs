//! `ctl reload` and SIGHUP: the member reads its files again.

use crate::{HostEnvironment, doctor::Doctor};
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_config::Config;
use evergate_member::{policy_file, running::RunningMember};
use std::sync::Arc;
use tokio::sync::{Mutex, Notify};

/// The two ends of a reload that lie outside of the API.
pub struct ReloadSignals {
    /// Notified by SIGHUP.
    pub hangup: Arc<Notify>,
    /// Makes the member read its cluster keys and its credentials.
    pub credentials: Arc<Notify>,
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
                log!(ReloadFailed, "{error}");
            }
        }
    }

    /// Reloads everything that can be reloaded, and returns a sentence about the policy.
    pub(crate) async fn reload(&self, force: bool) -> Result<String, AdminError> {
        let _turn = self.turn.lock().await;
        self.signals.credentials.notify_one();
        self.node.credentials.refresh_revocations().await;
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

    async fn follow_file(&self, force: bool) -> Result<String, AdminError> {
        let kept = |why: &str| AdminError::Refused(format!("the policy stays as it was: {why}"));
        let config = own_file(self.doctor.environment.as_ref()).await;
        let config = config.map_err(|why| kept(&why))?;
        let reloaded = policy_file::reload(&self.node, &config, force).await;
        reloaded.map_err(|error| kept(&format!("{error:#}")))
    }
}

/// The member's configuration file as it is now. The error quotes nothing of the file, because it
/// goes into the audit log.
async fn own_file(here: Option<&HostEnvironment>) -> Result<Config, String> {
    let file = here.and_then(|here| here.file.clone());
    let file = file.ok_or("the member has no configuration file")?;
    let loaded = evergate_api::blocking(move || file.load()).await;
    loaded.map_err(|error| error.to_string())?.map_err(|invalid| {
        format!(
            "the member cannot use its configuration file, because of {}; `evergate check` tells why",
            invalid.place
        )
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
