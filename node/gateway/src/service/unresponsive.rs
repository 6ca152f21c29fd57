//! The established peers that do not answer. Only the workers have this information, and they are
//! queried on demand.

use crate::service::{
    GatewayService,
    mailbox::{UnresponsivePeer, WorkerMessage},
};
use std::time::Duration;
use tokio::{sync::oneshot, time::timeout};

/// The time that the workers have to answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

impl GatewayService {
    /// Lists this gateway's unresponsive peers, without those of workers that are too busy to
    /// reply.
    pub async fn unresponsive_peers(&self) -> Vec<UnresponsivePeer> {
        let mut all = Vec::new();
        let ask = async {
            for worker in self.workers.all() {
                let (reply, answer) = oneshot::channel();
                let _ = worker.send(WorkerMessage::Unresponsive(reply)).await;
                all.extend(answer.await.unwrap_or_default());
            }
        };
        let _ = timeout(REPLY_TIMEOUT, ask).await;
        all
    }
}
