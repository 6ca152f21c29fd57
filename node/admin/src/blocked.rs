//! Sources that have too many half-open or failed IKE SAs. Each member counts for itself.

use crate::{AdminError, cluster::count, forward::ask_briefly, sas::network};
use evergate_member::running::RunningMember;
use evergate_proto::{
    admin::{
        BlockedSource, ListBlockedRequest, ListBlockedResponse, UnblockRequest, UnblockResponse,
    },
    forward::{call_reply::Result as Answer, call_request::Call},
};
use futures::future::join_all;

/// Sources that one member lists.
const MAX_LISTED: usize = 1000;

/// The answers of all other members, by name.
async fn ask_others(node: &RunningMember, call: &Call) -> Vec<(String, Option<Answer>)> {
    let members = node.replica.cluster().members().into_iter();
    let asked = members
        .filter(|m| m.name != node.name)
        .map(|member| async move {
            let answer = ask_briefly(node, &member.name, call.clone()).await;
            (member.name, answer)
        });
    join_all(asked).await
}

pub(crate) fn list_here(node: &RunningMember) -> ListBlockedResponse {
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
        silent: Vec::new(),
    }
}

pub(crate) async fn list(node: &RunningMember) -> ListBlockedResponse {
    let mut all = list_here(node);
    for (member, answer) in ask_others(node, &Call::Blocked(ListBlockedRequest {})).await {
        match answer {
            Some(Answer::Blocked(there)) => all.sources.extend(there.sources),
            _ => all.silent.push(member),
        }
    }
    all
}

pub(crate) fn unblock_here(
    node: &RunningMember,
    request: &UnblockRequest,
) -> Result<UnblockResponse, AdminError> {
    let source = network("address", &request.address)?;
    Ok(UnblockResponse {
        count: count(node.gateways.parts.admission.unblock(source)),
        silent: Vec::new(),
    })
}

pub(crate) async fn unblock(
    node: &RunningMember,
    request: UnblockRequest,
) -> Result<UnblockResponse, AdminError> {
    let mut all = unblock_here(node, &request)?;
    for (member, answer) in ask_others(node, &Call::Unblock(request)).await {
        match answer {
            Some(Answer::Unblock(there)) => all.count = all.count.saturating_add(there.count),
            _ => all.silent.push(member),
        }
    }
    Ok(all)
}
