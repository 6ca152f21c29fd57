//! Initiates IKE SAs on behalf of an operator or the configuration.

use crate::{
    events::OutcomeWatcher,
    service::{GatewayService, mailbox::WorkerMessage, outer},
};
use evergate_ike::sa::Failure;
use evergate_model::SaId;
use std::{net::IpAddr, sync::Arc};
use tokio::sync::oneshot;

/// Sets up an IKE SA with a Child SA: selects the addresses, then has a worker initiate. Returns
/// the SA's ID once its first message is committed, or `None` if the member is stopping.
pub(crate) async fn begin(
    service: &Arc<GatewayService>,
    connection: &str,
    child: &str,
    watcher: Option<OutcomeWatcher>,
) -> Option<Result<SaId, Failure>> {
    let policy = service.parts.policy.load_full();
    let Some(config) = policy.connection(connection) else {
        return Some(Err(Failure::Unconfigured(connection.to_owned())));
    };
    if config.disabled {
        return Some(Err(Failure::Disabled(connection.to_owned())));
    }
    let (mut pairs, unknown) = outer::pairs(service, config).await;
    let doubted = doubted_peers(service, connection);
    pairs.sort_by_key(|(_, remote)| doubted.contains(remote));
    let (reply, answer) = oneshot::channel();
    let message = WorkerMessage::Initiate {
        connection: connection.to_owned(),
        child: child.to_owned(),
        pairs,
        watcher,
        reply,
    };
    let worker = service.workers.of_connection(connection)?;
    worker.send(message).await.ok()?;
    let answer = answer.await.ok()?;
    match (&answer, &unknown) {
        (Err(_), Some(why)) => service.initiator.down.failed(connection, why),
        (Err(failure), None) => service.initiator.down.failed(connection, failure),
        (Ok(_), _) => {}
    }
    Some(answer)
}

/// The addresses at which a connection has IKE SAs whose peers do not answer.
pub(crate) fn doubted_peers(service: &GatewayService, connection: &str) -> Vec<IpAddr> {
    service.parts.log.read(|state| {
        let sas = state.sas_for(connection);
        let doubted = sas.filter(|record| service.initiator.doubts(record.id));
        doubted.map(|record| record.path.remote.ip()).collect()
    })
}
