//! Traps without a named peer: traffic to a host sets up a Child SA with that host.
//!
//! Nothing is retried here. Further traffic triggers a new attempt.

use crate::{
    initiator::down::Target,
    operations::is_usable,
    service::{GatewayService, mailbox::WorkerMessage, outer},
};
use evergate_ike::{
    policy::{Connection, Policy},
    record::{Phase, Record},
    sa::{SaCommand, TriggerFlow},
};
use evergate_model::SaId;
use evergate_tasks::Task;
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::oneshot, task::JoinSet};

/// Time between two attempts for one host.
const REST: Duration = Duration::from_secs(5);
evergate_catalog::limits! {
    /// Hosts of a mesh to which IKE SAs are initiated within 5 s, and unanswered attempts of a
    /// connection. A scan of the network must not fill the log of the cluster.
    const MAX_CALLS: usize = 256;
}

/// The hosts to which an IKE SA was initiated recently, by connection.
#[derive(Default)]
pub(super) struct MeshInitiator {
    called: HashMap<(String, IpAddr), Instant>,
    calls: JoinSet<()>,
}

/// The SA that must be set up for a packet to a host.
enum Need {
    /// Nothing: a Child SA carries the packet, or an IKE SA is being set up.
    Nothing,
    /// A Child SA in this IKE SA.
    Child(SaId),
    /// An IKE SA.
    Ike,
}

impl MeshInitiator {
    /// Initiates SAs to the destinations of the packets that match such traps.
    pub(super) fn call_hosts(
        &mut self,
        service: &Arc<GatewayService>,
        policy: &Policy,
        traffic: &HashMap<Target, Vec<TriggerFlow>>,
    ) {
        let now = Instant::now();
        while self.calls.try_join_next().is_some() {}
        self.called.retain(|_, at| now < *at + REST);
        for ((connection, child), flows) in traffic {
            let is_mesh = |c: &&Connection| c.child(child).is_some_and(|child| c.is_mesh(child));
            let Some(config) = policy.connection(connection).filter(is_mesh) else {
                continue;
            };
            for flow in flows {
                let key = (connection.clone(), flow.remote.start);
                if self.called.len() >= MAX_CALLS || self.called.contains_key(&key) {
                    continue;
                }
                match need(service, connection, flow) {
                    Need::Nothing => continue,
                    Need::Ike => self.initiate(service, config, child, flow),
                    Need::Child(sa) => {
                        let command = SaCommand::CreateChildFor(child.clone(), *flow);
                        Task::contained("mesh-call")
                            .spawn_in(&mut self.calls, service.workers.command(sa, command));
                    }
                }
                self.called.insert(key, now);
            }
        }
    }

    fn initiate(
        &mut self,
        service: &Arc<GatewayService>,
        connection: &Connection,
        child: &str,
        flow: &TriggerFlow,
    ) {
        let mut pairs = outer::with_sources(service, Some(connection), vec![flow.remote.start]);
        pairs.retain(|(local, host)| connection.covers(*local, *host));
        let message = WorkerMessage::Initiate {
            connection: connection.name.clone(),
            child: child.to_owned(),
            pairs,
            watcher: None,
            // The worker logs a failure.
            reply: oneshot::channel().0,
        };
        let service = Arc::clone(service);
        let name = connection.name.clone();
        Task::contained("mesh-call").spawn_in(&mut self.calls, async move {
            if let Some(worker) = service.workers.of_connection(&name) {
                let _ = worker.send(message).await;
            }
        });
    }
}

fn need(service: &GatewayService, connection: &str, flow: &TriggerFlow) -> Need {
    let is_call = |record: &Record| {
        matches!(
            record.phase,
            Phase::InitSent(_) | Phase::Intermediate(_) | Phase::AuthSent(_)
        )
    };
    service.parts.log.read(|state| {
        let mut need = Need::Ike;
        let mut calls = 0;
        for record in state.sas_for(connection) {
            calls += usize::from(is_call(record));
            if record.path.remote.ip() != flow.remote.start {
                continue;
            }
            if is_call(record) || record.children().iter().any(|c| flow.is_carried_by(c)) {
                return Need::Nothing;
            }
            if is_usable(record) {
                need = Need::Child(record.id);
            }
        }
        match need {
            Need::Ike if calls >= MAX_CALLS => Need::Nothing,
            need => need,
        }
    })
}
