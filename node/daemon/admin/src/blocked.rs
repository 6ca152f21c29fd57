//! Sources that have too many half-open or failed IKE SAs. Each member counts for itself. Login
//! delays apply to the whole cluster.

use crate::{cluster::count, forward::ask_others, sas::network};
use evergate_api::AdminError;
use evergate_ike::policy::local_user;
use evergate_member::cluster::MemberContext;
use evergate_proto::{
    admin::{
        BlockedLogin, BlockedSource, ListBlockedRequest, ListBlockedResponse, UnblockRequest,
        UnblockResponse,
    },
    forward::{call_reply::Result as Answer, call_request::Call},
};
use evergate_state::{Command, LoginScope};
use std::time::Duration;
use tokio::time::timeout;

/// Sources that one member lists.
const MAX_LISTED: usize = 1000;

/// Time to wait for the cluster to forget failed logins.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn list_here(node: &MemberContext) -> ListBlockedResponse {
    let blocked = node.gateways.parts.admission.blocked().into_iter();
    let sources = blocked
        .take(MAX_LISTED)
        .map(|(network, sas)| BlockedSource {
            member: node.name.clone(),
            network: network.to_string(),
            ike_sas: count(sas),
        });
    ListBlockedResponse {
        sources: sources.collect(),
        ..Default::default()
    }
}

fn blocked_login((scope, wait): (&LoginScope, Duration)) -> BlockedLogin {
    BlockedLogin {
        user: scope.user.clone().unwrap_or_default(),
        network: scope.source.map(|net| net.to_string()).unwrap_or_default(),
        wait_ms: wait.as_millis().try_into().unwrap_or(u64::MAX),
    }
}

/// Ends the login delays of a name and of a network, and returns their number.
async fn unblock_logins(node: &MemberContext, of: LoginScope) -> Result<usize, AdminError> {
    let parts = &node.gateways.parts;
    let now = parts.local.clock.now();
    let waits = parts.log.read(|state| {
        let account = of.user.as_ref().and_then(|user| state.account(user));
        let codes = account.is_some_and(|account| !account.codes_wait(now).is_zero());
        let logins = state.throttled(now).filter(|(scope, _)| of.covers(scope));
        logins.count() + usize::from(codes)
    });
    if waits > 0 {
        let proposed = parts.log.propose(Command::ForgetLoginFailures(of));
        let late = |_| {
            AdminError::TimedOut("no quorum: the change takes effect if the quorum returns".into())
        };
        let outcome = timeout(COMMIT_TIMEOUT, proposed).await.map_err(late)?;
        outcome.map_err(|failed| AdminError::Unavailable(failed.to_string()))?;
    }
    Ok(waits)
}

pub(crate) async fn list(node: &MemberContext) -> ListBlockedResponse {
    let mut all = list_here(node);
    let parts = &node.gateways.parts;
    let now = parts.local.clock.now();
    all.logins = parts.log.read(|state| {
        state
            .throttled(now)
            .take(MAX_LISTED)
            .map(blocked_login)
            .collect()
    });
    for (member, answer) in ask_others(node, &Call::Blocked(ListBlockedRequest {})).await {
        match answer {
            Some(Answer::Blocked(there)) => all.sources.extend(there.sources),
            _ => all.silent.push(member),
        }
    }
    all
}

pub(crate) fn unblock_here(
    node: &MemberContext,
    request: &UnblockRequest,
) -> Result<UnblockResponse, AdminError> {
    let source = network("address", &request.address)?;
    Ok(UnblockResponse {
        count: count(node.gateways.parts.admission.unblock(source)),
        ..Default::default()
    })
}

pub(crate) async fn unblock(
    node: &MemberContext,
    request: UnblockRequest,
) -> Result<UnblockResponse, AdminError> {
    let user = (!request.user.is_empty()).then(|| local_user(&request.user));
    let has_source = user.is_none() || !request.address.is_empty();
    let source = has_source
        .then(|| network("address", &request.address))
        .transpose()?;
    let logins = count(unblock_logins(node, LoginScope { user, source }).await?);
    if !has_source {
        return Ok(UnblockResponse {
            logins,
            ..Default::default()
        });
    }
    let mut all = UnblockResponse {
        logins,
        ..unblock_here(node, &request)?
    };
    for (member, answer) in ask_others(node, &Call::Unblock(request)).await {
        match answer {
            Some(Answer::Unblock(there)) => all.count = all.count.saturating_add(there.count),
            _ => all.silent.push(member),
        }
    }
    Ok(all)
}
