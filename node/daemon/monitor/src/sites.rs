//! Finds the connections that are wanted, but lack a Child SA.

use evergate_ike::{
    policy::{Connection, Policy},
    sa::FailureReason,
};
use evergate_member::cluster::MemberContext;
use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Time that a wanted tunnel has to come up before it is an outage. A restart of the peer takes
    /// some seconds.
    pub(crate) const DOWN_FOR: Duration = Duration::from_secs(10);
}

/// The time for which a failed attempt shows that a tunnel on demand is wanted, and for which such
/// attempts must go on.
const ATTEMPTS: Duration = Duration::from_secs(20);

/// The failures of peers that have not named the identity of a site.
const OF_STRANGERS: [FailureReason; 4] = [
    FailureReason::Version,
    FailureReason::NoIkeProposal,
    FailureReason::UnknownIdentity,
    FailureReason::InvalidMessage,
];

/// A connection that is down although it is wanted.
pub(crate) struct DownConnection<'p> {
    pub(crate) connection: &'p Connection,
    pub(crate) text: String,
    /// Whether the connection has had its time to come up.
    pub(crate) is_overdue: bool,
    /// Whether the peer answers, and the two ends do not agree.
    pub(crate) is_refused: bool,
}

/// The time since which each such connection is down.
#[derive(Default)]
pub(crate) struct DownTimes(HashMap<String, Instant>);

impl DownTimes {
    pub(crate) fn update<'p>(
        &mut self,
        node: &MemberContext,
        policy: &'p Policy,
    ) -> Vec<DownConnection<'p>> {
        let before = std::mem::take(&mut self.0);
        let services = node.gateways.all();
        if services.is_empty() {
            return Vec::new();
        }
        let called = services
            .iter()
            .flat_map(|service| service.initiator.down.all());
        let called = BTreeMap::from_iter(called.map(|child| (child.target.0.clone(), child)));
        let failures = BTreeMap::from_iter(node.gateways.parts.events.failures.connections.all());
        let down = |connection: &'p Connection| {
            let name = &connection.name;
            let call = called.get(name);
            // Anybody can fail at a connection that is open to all addresses.
            let is_open = connection.remote_addrs.is_empty() && connection.remote_names.is_empty();
            let failure = failures
                .get(name)
                .filter(|last| !(is_open && OF_STRANGERS.contains(&last.reason)));
            let child = match call {
                Some(call) => &call.target.1,
                None => missing_child(
                    node,
                    connection,
                    failure.is_some_and(|last| last.at.elapsed() < ATTEMPTS),
                )
                .filter(|_| node.gateways.get(policy.gateway_of(connection)).is_some())?,
            };
            let since = before
                .get(name)
                .copied()
                .or(call.map(|call| call.since))
                .unwrap_or_else(Instant::now);
            self.0.insert(name.clone(), since);
            // The connection's last failure has the details, if it is that of our last attempt or
            // the cause of it.
            let attempt = call.and_then(|call| call.why.as_deref());
            let explaining = failure.filter(|last| {
                last.is_about_credentials() || last.text.starts_with(attempt.unwrap_or_default())
            });
            let explained = explaining.map(|last| &last.text[..]);
            let otherwise = if connection.can_call_peer() {
                "the peer has not answered yet"
            } else {
                "the peer has not called"
            };
            let why = explained.or(attempt).unwrap_or(otherwise);
            let limit = if connection.always_up || call.is_some() {
                DOWN_FOR
            } else {
                ATTEMPTS
            };
            Some(DownConnection {
                connection,
                text: format!(
                    "child {child:?} of connection {name:?} should be up, but is down: {why}"
                ),
                is_overdue: since.elapsed() >= limit,
                is_refused: explaining.is_some_and(|last| last.reason != FailureReason::PeerSilent),
            })
        };
        policy
            .connections
            .iter()
            .filter(|c| {
                !c.disabled && (c.always_up || c.can_call_peer() || called.contains_key(&c.name))
            })
            .filter_map(down)
            .collect()
    }
}

/// A child without a Child SA that is always wanted, or for which one end is trying.
fn missing_child<'c>(
    node: &MemberContext,
    connection: &'c Connection,
    has_failed: bool,
) -> Option<&'c String> {
    node.replica.read(|state| {
        let counts = state.sa_counts_for(&connection.name);
        let is_up = |name: &String| {
            counts.is_some_and(|counts| counts.live_children.get(name).is_some_and(|n| *n > 0))
        };
        // Children without remote selectors are exceptions from the tunnels.
        let children = connection
            .children
            .iter()
            .filter(|child| !child.is_pass() && !connection.is_mesh(child));
        let mut names = children.map(|child| &child.name);
        let is_tried = connection.can_call_peer()
            && (has_failed || counts.is_some_and(|counts| counts.sas.connecting > 0));
        let is_wanted = connection.always_up || (is_tried && !names.clone().any(is_up));
        names.find(|name| is_wanted && !is_up(name))
    })
}
