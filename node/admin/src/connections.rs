//! The configured connections and children, with their state in the cluster.

use crate::{AdminError, events, failures::ClusterFailures, listing, walk};
use evergate_config::{changes::flatten, export_connection, schema::Defaults};
use evergate_ike::{policy, record::ChildState};
use evergate_member::running::RunningMember;
use evergate_proto::admin::{
    Connection, ConnectionChild, IkePhase, ListConnectionsRequest, TunnelState,
};
use evergate_state::{Event, EventKind};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use std::{collections::HashMap, sync::Arc};

/// The activity of one connection, as recorded in the state.
#[derive(Default)]
struct Activity {
    established: u32,
    connecting: bool,
    /// Live Child SAs, by name.
    children: HashMap<String, u32>,
    last_failure: Option<(u64, Event)>,
}

impl Activity {
    fn state(&self, sas: u32, unresponsive: u32) -> TunnelState {
        match (sas, self.connecting) {
            (1.., _) if sas <= unresponsive => TunnelState::Unresponsive,
            (1.., _) => TunnelState::Up,
            (0, true) => TunnelState::Connecting,
            (0, false) => TunnelState::Down,
        }
    }
}

/// The connections that a request asks for.
pub(crate) async fn list(
    node: &Arc<RunningMember>,
    request: ListConnectionsRequest,
) -> Result<BoxStream<'static, Connection>, AdminError> {
    let policy = node.replica.read(|state| Arc::clone(state.policy()));
    if let Some(name) = &request.name
        && policy.connection(name).is_none()
    {
        return Err(AdminError::NotFound(format!(
            "there is no connection {name:?}"
        )));
    }
    let names = policy.connections.iter().map(|c| &c.name);
    let names = names.filter(|name| request.name.as_ref().is_none_or(|only| only == *name));
    let mut all: HashMap<_, _> = names
        .map(|name| (name.clone(), Activity::default()))
        .collect();
    count(node, &mut all).await;
    let reported = ClusterFailures::gather(node, &request).await;
    let node = Arc::clone(node);
    let described = (0..policy.connections.len()).filter_map(move |at| {
        let connection = &policy.connections[at];
        let activity = all.remove(&connection.name)?;
        Some(describe(&node, &policy, connection, &activity, &reported))
    });
    Ok(stream::iter(described).boxed())
}

async fn count(node: &RunningMember, all: &mut HashMap<String, Activity>) {
    walk::each_sa(node, |record| {
        let Some(activity) = all.get_mut(&record.connection) else {
            return;
        };
        match listing::phase(record) {
            IkePhase::Established => activity.established += 1,
            IkePhase::Connecting => activity.connecting = true,
            _ => {}
        }
        for child in record
            .children()
            .iter()
            .filter(|c| c.state == ChildState::Live)
        {
            *activity.children.entry(child.name.clone()).or_default() += 1;
        }
    })
    .await;
    let failures: Vec<_> = node.replica.read_piece(|state| {
        let failed = |kind| {
            matches!(
                kind,
                EventKind::IkeFailed | EventKind::AuthenticationRefused
            )
        };
        let failures = state
            .events_after(0)
            .filter(|(_, event)| failed(event.kind()));
        failures
            .map(|(number, event)| (number, event.clone()))
            .collect()
    });
    for (number, event) in failures {
        let event = event.unpack();
        if let Some(activity) = event.sa.as_ref().and_then(|sa| all.get_mut(&sa.connection)) {
            activity.last_failure = Some((number, event));
        }
    }
}

fn describe(
    node: &RunningMember,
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
        let child_sas = activity.children.get(&child.name).copied().unwrap_or(0);
        let target = (connection.name.clone(), child.name.clone());
        let attempts = reported.missing.get(&target).filter(|_| child_sas == 0);
        let starts = child.start_action == policy::StartAction::Start;
        let own = of_children
            .as_ref()
            .and_then(|all| all.get(&child.name)?.as_table());
        ConnectionChild {
            wanted: attempts.is_some() || (starts && (child_sas > 0 || reported.is_incomplete)),
            attempts: attempts.cloned(),
            name: child.name.clone(),
            state: activity
                .state(child_sas, silent.copied().unwrap_or(0))
                .into(),
            child_sas,
            settings: own.map(in_words).unwrap_or_default(),
        }
    };
    let failure = activity.last_failure.as_ref();
    Connection {
        name: connection.name.clone(),
        state: activity
            .state(activity.established, silent.map_or(0, |sas| sas.ike_sas))
            .into(),
        ike_sas: activity.established,
        settings: in_words(&settings),
        children: connection.children.iter().map(child).collect(),
        explanation: reported.failures.get(&connection.name).cloned(),
        last_failure: failure.map(|(number, event)| events::to_proto(node, *number, event)),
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
