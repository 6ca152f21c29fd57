//! What all members [observe](evergate_monitor), as one story for the doctor, alerts and lists. Any
//! member can collect it, with or without a majority.

use crate::forward;
use evergate_api::AdminError;
use evergate_member::cluster::MemberContext;
use evergate_monitor::{AlertKind, Monitor, trace::packet_of};
use evergate_proto::{
    admin::{Observation, TracePacketRequest, TracePacketResponse, TrafficState, TrafficSummary},
    forward::{
        Condition, ObserveRequest, Observed, call_reply::Result as Answer, call_request::Call,
    },
};
use futures::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A split looks like the owner's death, but a restart would end its holdover.
const MAY_FORWARD: &str =
    "; if it runs, it may still forward in holdover, so ask its doctor before you restart it";

/// The observations of the members that have answered.
pub(crate) struct ClusterView {
    pub(crate) members: BTreeMap<String, Observed>,
    /// The members that have not.
    silent: BTreeSet<String>,
    /// The conditions that only a comparison of the answers shows.
    shared: Vec<Condition>,
}

impl ClusterView {
    /// Asks all members for their conditions and counts.
    pub(crate) async fn gather(node: &MemberContext, monitor: &Monitor) -> Self {
        let mut view = Self::details(
            node,
            monitor,
            ObserveRequest::default(),
            &mut BTreeSet::new(),
        )
        .await;
        view.shared = view.unserved(node);
        if let Some(time) = node.coordinator.quorum.lost_for() {
            let text = format!("{} reaches no majority of the members", node.name);
            view.shared
                .push(AlertKind::NoMajority.of(&node.name, text).after(time));
        }
        view
    }

    /// Asks about some SAs or connections. The `silent` members are not asked, and those that do
    /// not answer are added to them.
    pub(crate) async fn details(
        node: &MemberContext,
        monitor: &Monitor,
        request: ObserveRequest,
        silent: &mut BTreeSet<String>,
    ) -> Self {
        let mut members = BTreeMap::from([(node.name.clone(), monitor.observed(node, &request))]);
        let mut others = BTreeSet::from_iter(
            node.replica
                .cluster()
                .serving_members()
                .into_iter()
                .map(|m| m.name),
        );
        others.retain(|name| *name != node.name && !silent.contains(name));
        let calls = others
            .iter()
            .map(|name| forward::probe(node, name, Call::Observe(request.clone())));
        let answers = join_all(calls).await;
        for (name, answer) in others.into_iter().zip(answers) {
            match answer {
                Ok(Some(Answer::Observe(observed))) => _ = members.insert(name, observed),
                _ => _ = silent.insert(name),
            }
        }
        Self {
            members,
            silent: silent.clone(),
            shared: Vec::new(),
        }
    }

    fn unserved(&self, node: &MemberContext) -> Vec<Condition> {
        let policy = node.gateways.parts.policy.load();
        let served = BTreeSet::from_iter(
            self.members
                .values()
                .flat_map(|member| &member.gateways)
                .map(String::as_str),
        );
        let who = match self.silent.is_empty() {
            true => "no member".to_owned(),
            false => format!("no member that {} reaches", node.name),
        };
        let unserved = policy.gateway_ids().into_iter().filter_map(|id| {
            let name = Some(policy.gateway_name(id)).filter(|name| !served.contains(name))?;
            let owner = node
                .replica
                .read(|state| Some(state.gateway(id)?.owner.as_ref()?.member.clone()));
            let mut text = format!("{who} serves gateway {name}");
            match owner.filter(|owner| self.silent.contains(owner)) {
                // The owner is busy, or of a release that observes nothing.
                Some(owner) if !forward::is_unreachable(node, &owner) => return None,
                Some(owner) => {
                    text += &format!(", and its owner {owner} does not answer{MAY_FORWARD}")
                }
                None => {}
            }
            let age = node.coordinator.quorum.lost_for().unwrap_or_default();
            Some(AlertKind::GatewayUnowned.of(name, text).after(age))
        });
        unserved.collect()
    }

    pub(crate) fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.shared
            .iter()
            .chain(self.members.values().flat_map(|member| &member.conditions))
    }

    /// What the member that serves an SA observes of it.
    pub(crate) fn sa(&self, id: u64) -> Observation {
        let found = self.members.values().find_map(|member| member.sas.get(&id));
        found.cloned().unwrap_or_else(unobserved)
    }

    /// A connection's outage at any member, or else its best state.
    pub(crate) fn connection(&self, name: &str) -> Observation {
        let all = self
            .members
            .values()
            .filter_map(|member| member.connections.get(name));
        let chosen = all.max_by_key(|seen| (seen.outage, seen.state() == TrafficState::Carrying));
        chosen.cloned().unwrap_or_else(unobserved)
    }

    pub(crate) fn unexamined(&self) -> Vec<String> {
        let silent = self
            .silent
            .iter()
            .map(|name| format!("{name}: its traffic, since it sends no observations"));
        let reported = self.members.iter().flat_map(|(name, member)| {
            member
                .unexamined
                .iter()
                .map(move |what| format!("{name}: {what}"))
        });
        silent.chain(reported).collect()
    }

    /// Answers whether traffic is passing.
    pub(crate) fn summary(&self) -> TrafficSummary {
        let mut counts = BTreeMap::<TrafficState, u32>::new();
        for (state, count) in self.members.values().flat_map(|member| &member.tunnels) {
            *counts
                .entry((*state).try_into().unwrap_or_default())
                .or_default() += count;
        }
        let carries = counts.contains_key(&TrafficState::Carrying);
        let is_partial = counts.contains_key(&TrafficState::Partial);
        let outage = self
            .conditions()
            .find(|condition| condition.outage)
            .and_then(|condition| condition.alert.as_ref());
        let (passing, mut text) = match (outage, carries) {
            (Some(first), _) if carries || is_partial => (
                Some(false),
                format!("some traffic is NOT passing: {}", first.text),
            ),
            (Some(first), _) => (
                Some(false),
                format!("traffic is NOT passing: {}", first.text),
            ),
            (None, true) => (Some(true), "traffic is passing".to_owned()),
            (None, false) if counts.is_empty() => {
                (None, "no traffic is seen: no tunnel is observed".to_owned())
            }
            (None, false) => (None, "no two-way traffic is seen".to_owned()),
        };
        if !counts.is_empty() {
            let each = counts
                .iter()
                .map(|(state, count)| format!("{count} {}", state.label()));
            text += &format!(" (tunnels: {})", Vec::from_iter(each).join(", "));
        }
        TrafficSummary { passing, text }
    }
}

fn unobserved() -> Observation {
    Observation {
        text: "no member that answers observes a tunnel".into(),
        ..Observation::default()
    }
}

/// Traces a packet at the member that serves its tunnel.
pub(crate) async fn trace(
    node: &Arc<MemberContext>,
    monitor: &Arc<Monitor>,
    request: TracePacketRequest,
) -> Result<TracePacketResponse, AdminError> {
    let packet = packet_of(&request).map_err(|(field, why)| AdminError::field(field, why))?;
    let member = Arc::clone(node);
    let own = Arc::clone(monitor);
    if let Some(gateway) = evergate_api::blocking(move || own.gateway_for(&member, packet)).await?
        && let Some(traced) = forward::trace(node, gateway, &request).await?
    {
        return Ok(traced);
    }
    trace_here(node, monitor, &request).await
}

/// Traces a packet through this member.
pub(crate) async fn trace_here(
    node: &Arc<MemberContext>,
    monitor: &Arc<Monitor>,
    request: &TracePacketRequest,
) -> Result<TracePacketResponse, AdminError> {
    let packet = packet_of(request).map_err(|(field, why)| AdminError::field(field, why))?;
    let node = Arc::clone(node);
    let monitor = Arc::clone(monitor);
    let traced = evergate_api::blocking(move || monitor.trace(&node, packet)).await?;
    traced.ok_or_else(|| AdminError::Unsupported("this member has no host to examine".into()))
}
