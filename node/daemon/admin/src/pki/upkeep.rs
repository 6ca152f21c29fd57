//! Renews the certificates that the cluster issues to itself.

use super::{
    commit, current, date,
    policy::{follow, host_names, is_due},
};
use evergate_api::{AdminError, blocking, changes::admit};
use evergate_catalog::log;
use evergate_changes::{Change, Origin};
use evergate_config::https_origin;
use evergate_host::until_tick;
use evergate_ike::certificate::{Certificate, KnownCrls};
use evergate_member::{cluster::MemberContext, policy::apply};
use evergate_model::{Secret, UnixMillis};
use evergate_monitor::PERIOD;
use evergate_provision::authority::HolderKey;
use evergate_state::{CertifiedKey, PkiChange};
use std::sync::Arc;

/// The author of the versions of the policy that are made here.
const AUTHOR: &str = "the users' CA";

/// Tries at a change of the policy, since others may change it meanwhile.
const TRIES: usize = 4;

const HOUR_MS: u64 = 3_600_000;

/// What an update does about a version of the policy that is on trial.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trial {
    /// The update is made, and confirms that version.
    Confirm,
    /// The update fails.
    Respect,
}

/// Does what is due while this member leads: after each change of the policy or of the CA, and each
/// hour. A trial of the policy is waited for, since a new version would confirm it.
pub(crate) async fn keep(node: Arc<MemberContext>) {
    let mut done = None;
    let mut last_error = None;
    loop {
        tokio::time::sleep(until_tick(PERIOD)).await;
        let hour = node.clock.calendar().0 / HOUR_MS;
        let wanted = node.replica.read(|state| {
            let has_work =
                !state.pki().issuers.is_empty() || state.policy().access.portal.is_some();
            (has_work && state.policy_trial().is_none()).then_some((
                state.policy_version(),
                state.pki().revision,
                hour,
            ))
        });
        if wanted.is_none() || wanted == done || !node.coordinator.leads() {
            continue;
        }
        let error = renew(&node).await.err().map(|error| error.to_string());
        match &error {
            None => done = wanted,
            Some(why) if error != last_error => log!(
                RenewalFailed,
                "cannot keep the cluster's own certificates up to date: {why}"
            ),
            Some(_) => {}
        }
        last_error = error;
    }
}

async fn renew(node: &MemberContext) -> Result<(), AdminError> {
    let now = date(node).await;
    update_policy(node, now.as_ref().ok().copied(), Trial::Respect).await?;
    renew_portal(node, now?).await
}

/// Makes the policy [`follow`] the CA.
pub(super) async fn update_policy(
    node: &MemberContext,
    now: Option<UnixMillis>,
    trial: Trial,
) -> Result<(), AdminError> {
    for _ in 0..TRIES {
        let (version, present) = node.versioned_policy();
        let before = (version, Arc::clone(&present));
        let pki = current(node);
        let changed = move || {
            follow(&present, &pki, now).map(|policy| (policy != *present).then_some(policy))
        };
        let Some(policy) = blocking(changed).await?? else {
            return Ok(());
        };
        if trial == Trial::Respect && node.replica.read(|state| state.policy_trial().is_some()) {
            break;
        }
        let change = Change::whole(before, policy, Origin::Upkeep, AUTHOR);
        let applied = match admit(&node.replica, change, KnownCrls::default()).await {
            Ok(admitted) if admitted.review().changes.is_empty() => return Ok(()),
            Ok(admitted) => apply(node, &admitted).await,
            Err(refused) => Err(refused),
        };
        match applied.map_err(AdminError::from) {
            Err(AdminError::Superseded(_)) => {}
            other => return other.map(drop),
        }
    }
    Err(AdminError::Superseded(
        "the policy keeps changing, and does not follow the users' CA yet".into(),
    ))
}

/// Gives all portals one self-signed certificate, so that a browser's exception survives a
/// takeover.
async fn renew_portal(node: &MemberContext, now: UnixMillis) -> Result<(), AdminError> {
    let policy = node.policy();
    let Some((_, host)) = policy
        .access
        .portal
        .as_ref()
        .and_then(|portal| https_origin(&portal.url))
    else {
        return Ok(());
    };
    let host = host.trim_matches(['[', ']']).to_owned();
    let pki = current(node);
    let present = pki
        .portal
        .as_ref()
        .and_then(|own| Certificate::parse(&own.certificate).ok());
    if present.is_some_and(|own| host_names(&own).contains(&host) && !is_due(&own, now)) {
        return Ok(());
    }
    let key = blocking(HolderKey::generate).await??;
    let certified = CertifiedKey {
        certificate: key.self_signed(&host)?,
        key: Secret::new(key.pkcs8().to_vec()),
    };
    commit(node, pki.revision, PkiChange::SetPortal(certified)).await
}
