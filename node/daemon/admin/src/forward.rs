//! Routes an operator's request to the member that serves the SA, or the gateway the SA will belong
//! to. Requests are forwarded at most once: a request from another member is handled here or fails.

use super::operations;
use crate::{
    capture::{self, CaptureStream},
    lookup,
};
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_cluster::raft::ClusterError;
use evergate_gateway::operations::OPERATION_TIMEOUT;
use evergate_ike::record::Record;
use evergate_member::cluster::MemberContext;
use evergate_model::{GatewayId, SaId};
use evergate_ownership::paths::PathStatus;
use evergate_proto::{
    admin::{
        CaptureRequest, ChildStats, InitiateRequest, InitiateResponse, RekeyRequest, RekeyResponse,
        TracePacketRequest, TracePacketResponse, rekey_request,
    },
    forward::{
        CallRequest, CountRequest, RedirectPeer, Refusal, call_reply::Result as Answer,
        call_request::Call,
    },
};
use futures::{StreamExt, TryStreamExt, future::join_all};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::time::timeout;

/// Timeout for a forwarded request. Slightly longer than the other member's own, so that its error
/// gets through.
const REPLY_TIMEOUT: Duration = OPERATION_TIMEOUT.saturating_add(Duration::from_secs(5));
evergate_catalog::limits! {
    /// Wait for another member's counters. A listing must not hang.
    const COUNTERS_TIMEOUT: Duration = Duration::from_secs(1);

    /// Silence on all paths to a member after which a listing does not wait for the member. The
    /// member is still asked, because it may just have returned.
    const UNREACHABLE_AFTER: Duration = Duration::from_millis(500);
}

/// Interval at which a listing that waits for a member looks at the paths to the member.
const PATIENCE: Duration = Duration::from_millis(50);

/// The member that serves a gateway.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ServedBy {
    Here,
    /// Another member.
    At(String),
}

/// Sets up a Child SA, here or at the member that serves its gateway.
pub(super) async fn initiate(
    node: &Arc<MemberContext>,
    request: InitiateRequest,
) -> Result<InitiateResponse, AdminError> {
    let gateway = operations::gateway_of_initiation(node, &request)?;
    match served_by(node, gateway)? {
        ServedBy::Here => operations::initiate(node, request).await,
        ServedBy::At(member) => match ask(node, gateway, &member, Call::Initiate(request)).await? {
            Answer::Initiate(done) => Ok(done),
            _ => Err(unexpected_reply(&member)),
        },
    }
}

/// Rekeys an SA, here or at the member that serves it.
pub(super) async fn rekey(
    node: &Arc<MemberContext>,
    request: RekeyRequest,
) -> Result<RekeyResponse, AdminError> {
    let sa = match request.target {
        Some(rekey_request::Target::Ike(id)) => SaId(id),
        Some(rekey_request::Target::Child(spi)) => lookup::owner(node, spi)?,
        None => return operations::rekey(node, request).await,
    };
    let gateway = lookup::gateway_of_sa(node, sa)?;
    match served_by(node, gateway)? {
        ServedBy::Here => operations::rekey(node, request).await,
        ServedBy::At(member) => match ask(node, gateway, &member, Call::Rekey(request)).await? {
            Answer::Rekey(done) => Ok(done),
            _ => Err(unexpected_reply(&member)),
        },
    }
}

/// Redirects a peer, here or at the member that serves it.
pub(super) async fn redirect(
    node: &MemberContext,
    request: RedirectPeer,
) -> Result<(), AdminError> {
    let gateway = lookup::gateway_of_sa(node, SaId(request.ike))?;
    match served_by(node, gateway)? {
        ServedBy::Here => operations::redirect(node, request).await,
        ServedBy::At(member) => match ask(node, gateway, &member, Call::Redirect(request)).await? {
            Answer::Redirect(_) => Ok(()),
            _ => Err(unexpected_reply(&member)),
        },
    }
}

/// Has the owner of a gateway trace a packet, if that is another member.
pub(super) async fn trace(
    node: &MemberContext,
    gateway: GatewayId,
    request: &TracePacketRequest,
) -> Result<Option<TracePacketResponse>, AdminError> {
    let Ok(ServedBy::At(member)) = served_by(node, gateway) else {
        return Ok(None);
    };
    match ask(node, gateway, &member, Call::TracePacket(request.clone())).await? {
        Answer::TracePacket(traced) => Ok(Some(traced)),
        _ => Err(unexpected_reply(&member)),
    }
}

/// Starts a capture, here or at the member that serves the SA.
pub(super) async fn capture(
    node: &Arc<MemberContext>,
    request: CaptureRequest,
) -> Result<CaptureStream, AdminError> {
    let ServedBy::At(member) = served_by(node, capture::gateway(node, &request)?)? else {
        return capture::begin(node, &request);
    };
    let cluster = node.replica.cluster();
    let begun = cluster
        .forward_capture(&member, request, REPLY_TIMEOUT)
        .await;
    let begun = begun.map_err(|error| AdminError::Unavailable(error.to_string()))?;
    let failed = move |refusal: Refusal| capture_error(&member, refusal);
    match begun {
        Ok(chunks) => Ok(chunks.map_err(failed).boxed()),
        Err(refusal) => Err(failed(refusal)),
    }
}

/// The error of a forwarded capture. A broken connection has one of several codes.
fn capture_error(member: &str, refusal: Refusal) -> AdminError {
    match AdminError::from(refusal) {
        AdminError::Unsupported(_) => AdminError::Refused(format!(
            "member {member} serves this SA: run the capture there"
        )),
        AdminError::Unavailable(why) | AdminError::TimedOut(why) | AdminError::Internal(why) => {
            AdminError::Unavailable(format!("the capture at member {member} failed: {why}"))
        }
        refused => refused,
    }
}

/// Fetches other members' data plane counters for the Child SAs of these records, by SPI. A member
/// that does not answer is added to `silent`, and members in that list are not asked.
pub(super) async fn counters(
    node: &MemberContext,
    records: &[Arc<Record>],
    silent: &mut BTreeSet<String>,
) -> HashMap<u32, ChildStats> {
    let mut wanted: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for record in records.iter().filter(|r| !r.children().is_empty()) {
        if let Ok(ServedBy::At(member)) = served_by(node, record.gateway)
            && !silent.contains(&member)
        {
            let spis = record.children().iter().map(|child| child.spi_in);
            wanted.entry(member).or_default().extend(spis);
        }
    }
    let calls = wanted.into_iter().map(|(member, children)| async move {
        let reply = ask_briefly(node, &member, Call::Count(CountRequest { children })).await;
        (member, reply)
    });
    let mut all = HashMap::new();
    for (member, reply) in join_all(calls).await {
        match reply {
            Some(Answer::Count(counters)) => all.extend(counters.children),
            _ => drop(silent.insert(member)),
        }
    }
    all
}

/// The answers of all other members, by name.
pub(super) async fn ask_others(node: &MemberContext, call: &Call) -> Vec<(String, Option<Answer>)> {
    let members = node.replica.cluster().serving_members().into_iter();
    let asked = members
        .filter(|m| m.name != node.name)
        .map(|member| async move {
            let answer = ask_briefly(node, &member.name, call.clone()).await;
            (member.name, answer)
        });
    join_all(asked).await
}

/// Asks another member for something that it knows at once. `None` if it does not answer in time.
pub(super) async fn ask_briefly(node: &MemberContext, member: &str, call: Call) -> Option<Answer> {
    let failed =
        |error: &_| log!(ForwardFailed, member, %error, "cannot fetch another member's counters");
    probe(node, member, call).await.inspect_err(failed).ok()?
}

/// Like [`ask_briefly`], for callers to whom a member that is down is no reason for a warning.
pub(super) async fn probe(
    node: &MemberContext,
    member: &str,
    call: Call,
) -> Result<Option<Answer>, ClusterError> {
    let request = CallRequest { call: Some(call) };
    let cluster = node.replica.cluster();
    let mut reply = pin!(cluster.forward(member, request, COUNTERS_TIMEOUT));
    loop {
        if let Ok(reply) = timeout(PATIENCE, &mut reply).await {
            return Ok(reply?.result);
        }
        if is_unreachable(node, member) {
            return Err(ClusterError::Failed("no path to the member works".into()));
        }
    }
}

/// Whether a path has been silent for so long that listings do not wait for it.
pub(super) fn is_silent(path: &PathStatus) -> bool {
    path.down_for.is_some_and(|time| time >= UNREACHABLE_AFTER)
}

/// Whether all paths to a member are silent.
pub(super) fn is_unreachable(node: &MemberContext, member: &str) -> bool {
    let paths = node.replica.cluster().paths();
    paths
        .get(member)
        .is_some_and(|all| all.iter().all(is_silent))
}

/// Returns the member that serves a gateway, or an error if there is none.
fn served_by(node: &MemberContext, gateway: GatewayId) -> Result<ServedBy, AdminError> {
    if node.gateways.get(gateway).is_some() {
        return Ok(ServedBy::Here);
    }
    let owner = node
        .replica
        .read(|s| Some(s.gateway(gateway)?.owner.as_ref()?.member.clone()));
    owner
        .filter(|member| *member != node.name)
        .map(ServedBy::At)
        .ok_or_else(|| lookup::not_served(node, gateway))
}

/// Forwards a call for a gateway to another member.
async fn ask(
    node: &MemberContext,
    gateway: GatewayId,
    member: &str,
    call: Call,
) -> Result<Answer, AdminError> {
    let name = lookup::name_of(node, gateway);
    let silent = |why: &dyn std::fmt::Display| {
        AdminError::Unavailable(format!(
            "gateway {name:?} is served by {member}, which does not answer: {why}"
        ))
    };
    let request = CallRequest { call: Some(call) };
    let cluster = node.replica.cluster();
    let reply = cluster.forward(member, request, REPLY_TIMEOUT).await;
    match reply.map_err(|e| silent(&e))?.result {
        Some(Answer::Refusal(refusal)) => Err(refusal.into()),
        Some(answer) => Ok(answer),
        None => Err(unexpected_reply(member)),
    }
}

pub(super) fn unexpected_reply(member: &str) -> AdminError {
    AdminError::Internal(format!("{member} sent an unexpected response type"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    #[test]
    fn a_member_that_takes_no_forwarded_capture_is_named() {
        let error = |code: Code| {
            let code = code.into();
            let message = "why".to_owned();
            capture_error("m2", Refusal { code, message })
        };
        let there = "member m2 serves this SA: run the capture there";
        assert_eq!(
            error(Code::Unimplemented),
            AdminError::Refused(there.into())
        );
        assert_eq!(error(Code::Unknown).code(), Code::Unavailable);
        assert_eq!(
            error(Code::ResourceExhausted).code(),
            Code::ResourceExhausted
        );
    }
}
