//! Operator requests that redirect peers (RFC 5685).
//!
//! The member that is called selects the peers, sets the pace, and reads the outcomes from the
//! replicated state. Only the request to each peer goes to the member that serves it, so a takeover
//! does not disturb the operation.

mod departure;

use crate::{
    cluster::no_member,
    lookup::{self, all_gateways, gateway_named, redirect_target},
};
use departure::Departure;
use evergate_api::AdminError;
use evergate_catalog::log;
use evergate_gateway::operations::is_usable;
use evergate_ike::{identity::IdPattern, policy::RedirectPolicy, record::Record};
use evergate_member::cluster::MemberContext;
use evergate_model::{GatewayId, SaId};
use evergate_proto::admin::{
    DrainGatewaysRequest, DrainGatewaysResponse, RedirectRequest, RedirectedPeer,
};
use evergate_state::{ApiRole, Command};
use futures::{Stream, StreamExt, stream};
use std::{collections::HashMap, num::NonZeroU32, sync::Arc, time::Duration};
use tokio::time::{MissedTickBehavior, interval};
use tokio_stream::wrappers::IntervalStream;

/// Default and maximum number of peers asked per second. Each costs the other gateway a handshake.
const DEFAULT_RATE: u32 = 50;
const MAX_RATE: u32 = 10_000;

/// Default number of seconds to wait for a peer to leave.
const DEFAULT_WAIT: u32 = 30;

evergate_catalog::limits! {
    /// Peers that `ctl redirect` awaits at once. A destination that cannot keep up slows the
    /// operation down.
    const MAX_DEPARTURES: usize = 1024;
}

/// Redirects the selected peers as the returned stream is read.
pub(crate) fn peers(
    node: &Arc<MemberContext>,
    request: RedirectRequest,
    role: ApiRole,
) -> Result<impl Stream<Item = RedirectedPeer> + use<>, AdminError> {
    permitted_target(node, request.to.as_deref(), role)?;
    let selected = share(node, select(node, &request)?, request.percent)?;
    let or = |given, default| NonZeroU32::new(given).map_or(default, NonZeroU32::get);
    let wait = Duration::from_secs(or(request.wait, DEFAULT_WAIT).into());
    let mut pace = interval(Duration::from_secs(1) / or(request.rate, DEFAULT_RATE).min(MAX_RATE));
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let node = Arc::clone(node);
    let paced = stream::iter(selected).zip(IntervalStream::new(pace));
    let departures = paced.map(move |(record, _)| {
        Departure::new(Arc::clone(&node), record).run(request.to.clone(), wait)
    });
    Ok(departures.buffer_unordered(MAX_DEPARTURES))
}

/// The established SAs that match the request.
fn select(node: &MemberContext, request: &RedirectRequest) -> Result<Vec<Arc<Record>>, AdminError> {
    let gateways = gateways_named(node, &request.gateways)?;
    for ike in &request.ikes {
        lookup::gateway_of_sa(node, SaId(*ike))?;
    }
    if let Some(name) = &request.connection {
        lookup::connection(&node.gateways.parts.policy.load(), name)?;
    }
    let identity = request
        .identity
        .as_deref()
        .map_or(Ok(IdPattern::Any), str::parse);
    let identity = identity.map_err(|e| AdminError::Invalid(e.to_string()))?;
    // Matching names takes too long to do while the state is locked.
    let mut all: Vec<_> = node
        .replica
        .read(|s| s.sas().filter(|r| is_usable(r)).cloned().collect());
    all.retain(|r| {
        (gateways.is_empty() || gateways.contains(&r.gateway))
            && (request.ikes.is_empty() || request.ikes.contains(&r.id.0))
            && request.connection.iter().all(|name| *name == r.connection)
            && r.identities().is_some_and(|(_, id)| identity.matches(id))
    });
    Ok(all)
}

/// A percentage of the SAs, preferring the SAs that can be redirected.
fn share(
    node: &MemberContext,
    mut all: Vec<Arc<Record>>,
    percent: Option<u32>,
) -> Result<Vec<Arc<Record>>, AdminError> {
    let Ok(percent @ 1..=100) = usize::try_from(percent.unwrap_or(100)) else {
        return Err(AdminError::Invalid("a share is 1 to 100 percent".into()));
    };
    let now = node.clock.now();
    all.sort_by_key(|record| record.check_redirectable(now).is_err());
    all.truncate((all.len() * percent).div_ceil(100));
    Ok(all)
}

/// Makes gateways redirect all new peers, or undoes that.
pub(crate) async fn drain(
    node: &MemberContext,
    request: DrainGatewaysRequest,
    role: ApiRole,
) -> Result<DrainGatewaysResponse, AdminError> {
    let mut gateways = gateways_named(node, &request.gateways)?;
    match &request.member {
        Some(member) => gateways.extend(gateways_of(node, member)?),
        None if gateways.is_empty() => gateways = all_gateways(node),
        None => {}
    }
    let to = match request.undo {
        true => RedirectPolicy::No,
        false => permitted_target(node, request.to.as_deref(), role)?,
    };
    check_way_out(node, &gateways, &to)?;
    let names: Vec<_> = gateways.iter().map(|g| lookup::name_of(node, *g)).collect();
    let said = format!(
        "new peers of {} go to {}",
        names.join(", "),
        describe(node, &to)
    );
    let committed = node.log.propose(Command::Evacuate { gateways, to }).await;
    committed.map_err(|failed| AdminError::Unavailable(failed.to_string()))?;
    log!(GatewaysDrained, undo = request.undo, "{said}");
    Ok(DrainGatewaysResponse { gateways: names })
}

/// Refuses a drain whose peers could only go to drained gateways or their siblings.
fn check_way_out(
    node: &MemberContext,
    leaving: &[GatewayId],
    to: &RedirectPolicy,
) -> Result<(), AdminError> {
    let targets = match to {
        RedirectPolicy::No | RedirectPolicy::Outside(_) => return Ok(()),
        RedirectPolicy::Load => all_gateways(node),
        RedirectPolicy::Gateway(gateway) => vec![*gateway],
    };
    let policy = node.gateways.parts.policy.load();
    let is_left = |g| leaving.iter().any(|left| policy.are_siblings(*left, g));
    let stays = |g| !is_left(g) && node.replica.read(|s| s.evacuation(g).is_none());
    if targets.into_iter().any(stays) {
        return Ok(());
    }
    let why = "the peers would have nowhere to go: name a destination that is not drained, and has another outer address";
    Err(AdminError::Refused(why.into()))
}

/// The drained gateways, and where they send new peers.
pub(crate) fn drained(node: &MemberContext) -> HashMap<String, String> {
    let entry = |gateway| {
        let to = node.replica.read(|s| s.evacuation(gateway).cloned())?;
        Some((lookup::name_of(node, gateway), describe(node, &to)))
    };
    all_gateways(node).into_iter().filter_map(entry).collect()
}

fn describe(node: &MemberContext, to: &RedirectPolicy) -> String {
    match to {
        RedirectPolicy::No => "where their connections say".to_owned(),
        RedirectPolicy::Load => "the other gateways".to_owned(),
        RedirectPolicy::Gateway(gateway) => lookup::name_of(node, *gateway),
        RedirectPolicy::Outside(identity) => identity.to_string(),
    }
}

/// Reads a destination that a caller with this role may name. Peers authenticate there, so an
/// outside host that the policy does not name is for administrators.
fn permitted_target(
    node: &MemberContext,
    to: Option<&str>,
    role: ApiRole,
) -> Result<RedirectPolicy, AdminError> {
    let to = redirect_target(node, to)?;
    let policy = node.policy();
    let RedirectPolicy::Outside(host) = &to else {
        return Ok(to);
    };
    let mut outer = policy.gateways.iter().flat_map(|g| &g.outer);
    let is_named = policy.connections.iter().any(|c| c.redirect == to)
        || outer.any(|net| net.addr().to_string() == host.to_string());
    if role < ApiRole::Administrator && !is_named {
        return Err(AdminError::Denied(format!(
            "a redirect to {host}, which the policy does not name, needs the role administrator"
        )));
    }
    Ok(to)
}

fn gateways_named(node: &MemberContext, names: &[String]) -> Result<Vec<GatewayId>, AdminError> {
    names.iter().map(|name| gateway_named(node, name)).collect()
}

/// The gateways that a member owns; at least one.
fn gateways_of(node: &MemberContext, member: &str) -> Result<Vec<GatewayId>, AdminError> {
    node.replica.read(|state| {
        state.member(member).ok_or_else(|| no_member(member))?;
        let owned = state.owned_by(member);
        match owned.is_empty() {
            true => Err(AdminError::Refused(format!("{member} has no gateways"))),
            false => Ok(owned),
        }
    })
}
