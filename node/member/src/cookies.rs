//! The secrets of stateless cookies (RFC 7296 §2.6), which all members have in common.

use crate::{cluster::MemberContext, registration::commit};
use evergate_cluster::Replica;
use evergate_gateway::clock::SystemEntropy;
use evergate_ike::{env::Entropy, sa::CookieSecrets};
use evergate_model::Secret;
use evergate_state::Command;
use std::{sync::Arc, time::Duration};
use tokio::time::interval;
use tokio_util::sync::CancellationToken;

/// Cookie secrets are changed this often (RFC 7296 §2.6).
const COOKIE_LIFE: Duration = Duration::from_secs(600);

/// Length of a cookie secret in bytes.
const COOKIE_SECRET: usize = 32;

/// Returns the cookie secrets at startup: the existing ones, since peers may hold cookies, or else
/// fresh ones.
pub(crate) async fn at_start(replica: &Replica) -> anyhow::Result<CookieSecrets> {
    if let Some(there) = replica.read(|s| s.cookie_secrets().cloned()) {
        return Ok(there);
    }
    let fresh = fresh(None);
    commit(replica, Command::SetCookieSecrets(fresh.clone())).await?;
    Ok(fresh)
}

/// Generates new cookie secrets. Cookies issued under the previous secret stay valid for a while.
pub(crate) fn fresh(before: Option<&CookieSecrets>) -> CookieSecrets {
    let draw = || {
        let mut bytes = vec![0; COOKIE_SECRET];
        SystemEntropy.fill(&mut bytes);
        Secret::new(bytes)
    };
    CookieSecrets {
        current: draw(),
        previous: before.map_or_else(draw, |b| b.current.clone()),
    }
}

/// Rotates the cookie secrets periodically. In a cluster, only the leader does.
pub(crate) async fn change(context: MemberContext, stop: CancellationToken) {
    let parts = &context.gateways.parts;
    let in_use = &parts.admission.cookies;
    let mut period = interval(COOKIE_LIFE);
    period.tick().await; // the first comes at once, and the secrets are new
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = context.health.failed() => return,
            _ = period.tick() => {}
        }
        if !context.coordinator.leads() {
            continue;
        }
        let fresh = fresh(Some(&in_use.load()));
        let proposed = parts.log.propose(Command::SetCookieSecrets(fresh.clone()));
        // Without a majority the proposal would block shutdown.
        let Some(proposed) = stop.run_until_cancelled(proposed).await else {
            return;
        };
        match proposed {
            Ok(_) => in_use.store(Arc::new(fresh)),
            Err(e) => return context.health.fail(&e),
        }
    }
}
