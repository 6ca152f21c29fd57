//! Relays EAP between a peer and a RADIUS server (RFC 3579).

use super::{Group, Radius, grant, nas::NasPort};
use evergate_ike::{
    eap::{RelayAnswer, RelayRequest},
    policy::{Policy, RadiusGroup, name_from_bytes},
};
use evergate_model::SaId;
use evergate_radius::{Answer, Attribute, Code, ExchangeError, MAX_VALUE, ServerAddress};
use futures::{FutureExt, future::BoxFuture};
use serde::{Deserialize, Serialize};
use std::{net::IpAddr, sync::Arc};

/// The size of EAP packets that servers are asked to keep to, in bytes (RFC 3579 §2.4). With it an
/// IKE message needs no fragments.
const EAP_MTU: u32 = 1100;

/// State from the last Access-Challenge, needed for the next request. It is kept in the IKE SA's
/// record.
#[derive(Serialize, Deserialize)]
struct Conversation {
    host: String,
    address: IpAddr,
    /// The State attribute.
    state: Vec<u8>,
    /// The process that received the challenge.
    incarnation: u128,
}

/// The reason why an Access-Accept is not honoured.
#[derive(Debug, thiserror::Error)]
enum BadAccept {
    #[error(transparent)]
    Malformed(#[from] grant::Malformed),
    #[error("has no MPPE keys, which the EAP method must derive")]
    NoKey,
    #[error("names two different users")]
    TwoUsers,
}

impl Radius {
    /// Forwards one EAP response to the servers.
    pub(crate) fn relay(
        &self,
        policy: Arc<Policy>,
        request: RelayRequest,
    ) -> BoxFuture<'static, RelayAnswer> {
        let Some(group) = policy
            .radius_group(&request.group)
            .map(|g| self.group(g, &policy))
        else {
            return std::future::ready(RelayAnswer::Silence).boxed();
        };
        let incarnation = self.me.incarnation;
        async move { exchange(&group, &request, incarnation).await }.boxed()
    }
}

async fn exchange(group: &Group, request: &RelayRequest, incarnation: u128) -> RelayAnswer {
    // The server would accept the part of the name that fits, while we would accept the whole name.
    if request.user.len().max(request.user_name.len()) > MAX_VALUE {
        return RelayAnswer::Reject;
    }
    let before: Option<Conversation> = postcard::from_bytes(&request.state).ok();
    let answer = match ask(group, request, before.as_ref()).await {
        Ok(answer) => answer,
        Err(ExchangeError::Request(_)) => return RelayAnswer::Reject,
        Err(ExchangeError::Undecided) => return RelayAnswer::Undecided,
        Err(_) if before.is_some() => return RelayAnswer::Restart,
        Err(_) => return RelayAnswer::Silence,
    };
    match answer.packet.code() {
        Code::AccessChallenge => challenge(&answer, incarnation),
        Code::AccessAccept => accept(&answer, &group.config)
            .unwrap_or_else(|why| RelayAnswer::BadAccept(why.to_string())),
        // A predecessor may have sent this very response before it died. A server accepts each
        // State only once, so its Reject does not mean that the user's credentials are wrong.
        _ if before.is_some_and(|before| before.incarnation != incarnation) => RelayAnswer::Restart,
        _ => RelayAnswer::Reject,
    }
}

async fn ask(
    group: &Group,
    request: &RelayRequest,
    before: Option<&Conversation>,
) -> Result<Answer, ExchangeError> {
    let port = NasPort {
        id: SaId(request.session),
        user: &request.user_name,
        connection: &request.connection,
        local: request.local.ip(),
        remote: request.remote.ip(),
    };
    let mut attributes = port.attributes(&group.config);
    attributes.push_integer(Attribute::FRAMED_MTU, EAP_MTU);
    attributes.push_eap(request.packet.expose());
    let Some(before) = before else {
        return group.auth.ask(Code::AccessRequest, &attributes).await;
    };
    attributes.push(Attribute::STATE, &before.state);
    let server = ServerAddress {
        host: before.host.clone(),
        address: before.address,
    };
    let answer = group
        .auth
        .ask_again(&server, Code::AccessRequest, &attributes);
    answer.await
}

/// Only EAP and State are taken from a challenge: servers repeat attributes in a challenge that
/// they may never grant. A challenge without EAP cannot be answered, and counts as a Reject
/// (RFC 2865 §4.4).
fn challenge(answer: &Answer, incarnation: u128) -> RelayAnswer {
    let attributes = answer.packet.attributes();
    let state = attributes.first(Attribute::STATE).unwrap_or_default();
    let conversation = Conversation {
        host: answer.from.host.clone(),
        address: answer.from.address,
        state: state.to_vec(),
        incarnation,
    };
    match (attributes.eap(), postcard::to_vec(&conversation)) {
        (packet, Ok(state)) if !packet.is_empty() => RelayAnswer::Challenge {
            packet: packet.into(),
            state,
        },
        _ => RelayAnswer::Reject,
    }
}

fn accept(answer: &Answer, group: &RadiusGroup) -> Result<RelayAnswer, BadAccept> {
    let attributes = answer.packet.attributes();
    let user = attributes.first(Attribute::USER_NAME);
    // One of the user names would be the outer identity.
    if attributes
        .all(Attribute::USER_NAME)
        .any(|other| Some(other) != user)
    {
        return Err(BadAccept::TwoUsers);
    }
    Ok(RelayAnswer::Accept {
        msk: answer.msk.clone().ok_or(BadAccept::NoKey)?,
        user: user.map(name_from_bytes),
        grant: grant::read(attributes, &group.group_attributes)?,
    })
}
