//! Connection failures: their causes and the recovery in progress. Only the member that serves a
//! connection knows its failures, so the other members are queried.

use crate::{forward::ask_others, lookup};
use evergate_gateway::clock::calendar;
use evergate_ike::record::ChildState;
use evergate_member::cluster::MemberContext;
use evergate_proto::{
    admin::{Attempts, ExplainedFailure, ListConnectionsRequest},
    forward::{
        ConnectionFailures, MissingChild, UnresponsiveSas, call_reply::Result as Answer,
        call_request::Call,
    },
};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

evergate_catalog::limits! {
    /// Failures, and missing children, that a member explains in one list. Name a connection to see
    /// another.
    const MAX_EXPLAINED: usize = 1000;
}

/// The connection failures of all members.
#[derive(Default)]
pub(crate) struct ClusterFailures {
    /// By connection.
    pub(crate) failures: HashMap<String, ExplainedFailure>,
    /// By connection and child.
    pub(crate) missing: HashMap<(String, String), Attempts>,
    /// By connection.
    pub(crate) unresponsive: HashMap<String, UnresponsiveSas>,
    /// Whether a child that is down and not among the missing may still be wanted.
    pub(crate) is_incomplete: bool,
}

impl ClusterFailures {
    /// Asks all members about the connections that a request names.
    pub(crate) async fn gather(node: &MemberContext, request: &ListConnectionsRequest) -> Self {
        let mut all = Self::default();
        all.add(here(node, request).await);
        for (_, answer) in ask_others(node, &Call::ConnectionFailures(request.clone())).await {
            match answer {
                Some(Answer::ConnectionFailures(there)) => all.add(there),
                _ => all.is_incomplete = true,
            }
        }
        all
    }

    fn add(&mut self, reported: ConnectionFailures) {
        self.is_incomplete |= reported.missing.len() == MAX_EXPLAINED;
        for (connection, failure) in reported.failures {
            let known = self.failures.entry(connection).or_default();
            if known.time_ms < failure.time_ms {
                *known = failure;
            }
        }
        for (connection, there) in reported.unresponsive {
            let sum = self.unresponsive.entry(connection).or_default();
            sum.ike_sas += there.ike_sas;
            for (child, count) in there.child_sas {
                *sum.child_sas.entry(child).or_default() += count;
            }
        }
        let missing = reported.missing.into_iter();
        let keyed = missing.filter_map(|m| Some(((m.connection, m.child), m.attempts?)));
        self.missing.extend(keyed);
    }
}

/// The failures of the connections that this member serves.
pub(crate) async fn here(
    node: &MemberContext,
    request: &ListConnectionsRequest,
) -> ConnectionFailures {
    let unresponsive = unresponsive(node).await;
    let parts = &node.gateways.parts;
    let services = node.gateways.all();
    let policy = node.replica.read(|state| Arc::clone(state.policy()));
    let asked = lookup::candidates(&policy, request).unwrap_or_default();
    let asked = asked
        .into_iter()
        .map(|at| policy.connections[at].name.as_str());
    let asked: HashSet<&str> = asked.collect();
    let is_asked = |name: &str| asked.contains(name);
    let failures = parts.events.failures.connections.all().into_iter();
    let failures = failures.filter(|(name, _)| is_asked(name) && !services.is_empty());
    let failures = failures.take(MAX_EXPLAINED).map(|(name, last)| {
        let failure = ExplainedFailure {
            time_ms: unix_ms(last.at),
            remote: last.peer.to_string(),
            reason: last.reason.label().to_owned(),
            text: last.text,
        };
        (name, failure)
    });
    let missing = services
        .iter()
        .flat_map(|service| service.initiator.down.all());
    let missing = missing.filter(|m| is_asked(&m.target.0));
    let missing = missing.take(MAX_EXPLAINED).map(|m| MissingChild {
        connection: m.target.0,
        child: m.target.1,
        attempts: Some(Attempts {
            down_since_ms: unix_ms(m.since),
            count: m.retries.made,
            next_ms: m.retries.next.map(unix_ms),
            gave_up: m.retries.gave_up,
            failure: m.why.unwrap_or_default(),
        }),
    });
    ConnectionFailures {
        failures: failures.collect(),
        missing: missing.collect(),
        unresponsive,
    }
}

/// Counts the SAs whose peers do not answer this member, by connection.
async fn unresponsive(node: &MemberContext) -> HashMap<String, UnresponsiveSas> {
    let mut all: HashMap<String, UnresponsiveSas> = HashMap::new();
    for service in node.gateways.all() {
        for peer in service.unresponsive_peers().await {
            let sum = all.entry(peer.record.connection.clone()).or_default();
            sum.ike_sas += 1;
            let children = peer.record.children().iter();
            for child in children.filter(|c| c.state == ChildState::Live) {
                *sum.child_sas.entry(child.name.clone()).or_default() += 1;
            }
        }
    }
    all
}

/// Converts an instant of this process to Unix milliseconds.
fn unix_ms(at: Instant) -> u64 {
    let now = Instant::now();
    let [ahead, ago] = [at.duration_since(now), now.duration_since(at)]
        .map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    calendar().0.saturating_add(ahead).saturating_sub(ago)
}
