//! The configured connections and children, with their state in the cluster.

use crate::{
    config::sites, events, failures::ClusterFailures, lookup::candidates, observed::ClusterView,
};
use evergate_api::{AdminError, walk};
use evergate_config::{changes::flatten, export_connection, schema::Defaults};
use evergate_ike::{
    policy,
    record::{AnyPhase, ChildState},
};
use evergate_member::cluster::MemberContext;
use evergate_model::selector::TrafficSelector;
use evergate_monitor::Monitor;
use evergate_proto::{
    admin::{Connection, ConnectionChild, ListConnectionsRequest, TunnelState},
    forward::ObserveRequest,
};
use evergate_state::{ConnectionCounts, Event, EventKind, PackedEvent, State};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

/// The activity of one connection, as recorded in the state.
struct Activity {
    /// The connection's position in the policy.
    position: usize,
    counts: ConnectionCounts,
}

impl Activity {
    fn state(&self, sas: u32, unresponsive: u32) -> TunnelState {
        match (sas, self.counts.sas.connecting > 0) {
            (1.., _) if sas <= unresponsive => TunnelState::Unresponsive,
            (1.., _) => TunnelState::Up,
            (0, true) => TunnelState::Connecting,
            (0, false) => TunnelState::Down,
        }
    }

    /// The state of the connection as a whole.
    fn overall(&self, name: &str, reported: &ClusterFailures) -> TunnelState {
        let silent = reported.unresponsive.get(name);
        self.state(
            self.counts.sas.established,
            silent.map_or(0, |sas| sas.ike_sas),
        )
    }
}

/// The connections that a request asks for.
pub(crate) async fn list(
    node: &Arc<MemberContext>,
    monitor: &Monitor,
    request: ListConnectionsRequest,
) -> Result<BoxStream<'static, Connection>, AdminError> {
    let wanted = TunnelState::try_from(request.state);
    let wanted = wanted.map_err(|error| AdminError::field("state", error))?;
    let policy = node.replica.read(|state| Arc::clone(state.policy()));
    let positions = candidates(&policy, &request)?;
    let reported = ClusterFailures::gather(node, &request).await;
    let mut outages = BTreeSet::new();
    if request.not_working {
        let view = ClusterView::gather(node, monitor).await;
        let alerts = view.conditions().filter(|condition| condition.outage);
        outages.extend(alerts.filter_map(|outage| Some(outage.alert.as_ref()?.subject.clone())));
    }
    let mut page = Vec::new();
    let size = walk::page(request.page_size);
    for piece in positions.chunks(walk::PIECE) {
        let piece = piece.to_vec();
        let known = Arc::clone(&policy);
        let read = move |state: &State| activities(state, &known, &piece);
        for activity in walk::piece(&node.replica, read).await {
            let name = &policy.connections[activity.position].name;
            let state = activity.overall(name, &reported);
            let has_child = activity.counts.live_children.values().any(|live| *live > 0);
            let works = state == TunnelState::Up && has_child && !outages.contains(name);
            if [TunnelState::Unspecified, state].contains(&wanted)
                && !(request.not_working && works)
            {
                page.push(activity);
            }
        }
        if page.len() >= size {
            break;
        }
    }
    page.truncate(size);
    let mut observed = Vec::new();
    let mut silent = Default::default();
    for piece in page.chunks(walk::PIECE) {
        let names = || {
            piece
                .iter()
                .map(|activity| &policy.connections[activity.position].name)
        };
        let request = ObserveRequest {
            sas: Vec::new(),
            connections: names().cloned().collect(),
        };
        let view = ClusterView::details(node, monitor, request, &mut silent).await;
        observed.extend(names().map(|name| view.connection(name)));
    }
    let failures = last_failures(node);
    let node = Arc::clone(node);
    let described = page
        .into_iter()
        .zip(observed)
        .map(move |(activity, observed)| {
            let connection = &policy.connections[activity.position];
            let failure = failures.get(&connection.name);
            let mut site = sites::describe(&policy, connection);
            if let Some(site) = site
                .as_mut()
                .filter(|_| activity.counts.sas.established > 0)
            {
                let live = node
                    .replica
                    .read(|state| selectors(state, &connection.name));
                site.uncarried_networks = sites::uncarried(site, live);
            }
            Connection {
                site,
                observed: Some(observed),
                last_failure: failure
                    .map(|(number, event)| events::to_proto(&node, *number, event)),
                ..describe(&policy, connection, &activity, &reported)
            }
        });
    Ok(stream::iter(described).boxed())
}

/// The local and the remote selectors of a site's live Child SAs. A site has one peer, and so few
/// IKE SAs.
fn selectors(state: &State, name: &str) -> [Vec<TrafficSelector>; 2] {
    let sas = state.sas_for_after(name, None).take(walk::PIECE);
    let children = sas
        .filter_map(|sa| sa.phase.established())
        .flat_map(|sa| &sa.children);
    let [mut local, mut remote] = [Vec::new(), Vec::new()];
    for child in children.filter(|child| child.state == ChildState::Live) {
        local.extend(child.local_ts.iter());
        remote.extend(child.aliases.translate_selectors(&child.remote_ts));
    }
    [local, remote]
}

fn activities(state: &State, policy: &policy::Policy, positions: &[usize]) -> Vec<Activity> {
    let all = positions.iter().map(|&position| {
        let counts = state.sa_counts_for(&policy.connections[position].name);
        let counts = counts.cloned().unwrap_or_default();
        Activity { position, counts }
    });
    all.collect()
}

/// The latest failure among the kept events, with its number, by connection. A failure after which
/// an IKE SA has come up explains nothing any more.
fn last_failures(node: &MemberContext) -> HashMap<String, (u64, Event)> {
    let failures: Vec<(u64, PackedEvent)> = node.replica.read_piece(|state| {
        let is_outcome = |kind| {
            matches!(
                kind,
                EventKind::IkeFailed | EventKind::AuthenticationRefused | EventKind::IkeUp
            )
        };
        let failures = state
            .events_after(0)
            .filter(|(_, event)| is_outcome(event.kind()));
        failures
            .map(|(number, event)| (number, event.clone()))
            .collect()
    });
    let keyed = failures.into_iter().filter_map(|(number, event)| {
        let event = event.unpack();
        let connection = event.sa.as_ref()?.connection.clone();
        Some((connection, (number, event)))
    });
    let mut latest = HashMap::from_iter(keyed);
    latest.retain(|_, (_, event)| event.kind != EventKind::IkeUp);
    latest
}

fn describe(
    policy: &policy::Policy,
    connection: &policy::Connection,
    activity: &Activity,
    reported: &ClusterFailures,
) -> Connection {
    let mut settings = export_connection(policy, connection, Defaults::Included);
    let of_children = settings.remove("children");
    let silent = reported.unresponsive.get(&connection.name);
    let child = |child: &policy::ChildConfig| {
        let silent = silent.and_then(|sas| sas.child_sas.get(&child.name));
        let live = activity.counts.live_children.get(&child.name);
        let child_sas = live.copied().unwrap_or(0);
        let target = (connection.name.clone(), child.name.clone());
        let attempts = reported.missing.get(&target).filter(|_| child_sas == 0);
        let starts = child.start_action == policy::StartAction::Start;
        let own = of_children
            .as_ref()
            .and_then(|all| all.get(&child.name)?.as_table());
        ConnectionChild {
            wanted: attempts.is_some()
                || (connection.always_up && !connection.disabled)
                || (starts && (child_sas > 0 || reported.is_incomplete)),
            attempts: attempts.cloned(),
            name: child.name.clone(),
            state: activity
                .state(child_sas, silent.copied().unwrap_or(0))
                .into(),
            child_sas,
            settings: own.map(in_words).unwrap_or_default(),
        }
    };
    Connection {
        name: connection.name.clone(),
        state: activity.overall(&connection.name, reported).into(),
        ike_sas: activity.counts.sas.established,
        settings: in_words(&settings),
        children: connection.children.iter().map(child).collect(),
        explanation: reported.failures.get(&connection.name).cloned(),
        last_failure: None,
        observed: None,
        remote_access: connection.is_remote_access(),
        site: None,
    }
}

/// Settings by their dotted keys, as text without quotes and brackets.
fn in_words(settings: &toml::Table) -> HashMap<String, String> {
    fn text(value: &toml::Value) -> String {
        match value {
            toml::Value::String(text) => text.clone(),
            toml::Value::Array(items) => Vec::from_iter(items.iter().map(text)).join(", "),
            other => other.to_string(),
        }
    }
    let all = flatten(settings).into_iter();
    all.map(|(key, value)| (key, text(&value))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::samples;

    #[test]
    fn a_page_is_cut_from_the_policy_unless_the_state_decides() {
        let connections = ["a1", "b", "a2", "a3"].map(|name| policy::Connection {
            name: name.into(),
            ..samples::connection()
        });
        let policy = policy::Policy {
            connections: connections.into_iter().collect(),
            ..policy::Policy::default()
        };
        let mut request = ListConnectionsRequest {
            search: "A".into(),
            page_size: 1,
            after: Some("a1".into()),
            ..ListConnectionsRequest::default()
        };
        assert_eq!(candidates(&policy, &request), Ok(vec![2]));
        request.set_state(TunnelState::Down);
        assert_eq!(candidates(&policy, &request), Ok(vec![2, 3]));
        request.name = Some("c".into());
        assert!(candidates(&policy, &request).is_err());
    }
}
