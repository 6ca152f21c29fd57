//! Whether the established peers answer. Only the workers have this information, and they are
//! queried on demand.

use crate::service::{
    GatewayService,
    mailbox::{UnresponsivePeer, WorkerMessage, worker_of},
};
use evergate_ike::sa::Contact;
use evergate_model::SaId;
use std::{collections::HashMap, time::Duration};
use tokio::{sync::oneshot, time::timeout};

/// The time that the workers have to answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

impl GatewayService {
    /// Returns the contacts of these SAs, without those of workers that are too busy to reply.
    pub async fn contacts(&self, sas: &[SaId]) -> HashMap<SaId, Contact> {
        let mut all = HashMap::new();
        let ask = async {
            for (index, worker) in self.workers.all().iter().enumerate() {
                let mut own = sas.to_vec();
                own.retain(|sa| worker_of(*sa, self.workers.count()) == index);
                if !own.is_empty() {
                    let (reply, answer) = oneshot::channel();
                    let _ = worker.send(WorkerMessage::Contacts(own, reply)).await;
                    all.extend(answer.await.unwrap_or_default());
                }
            }
        };
        let _ = timeout(REPLY_TIMEOUT, ask).await;
        all
    }

    /// [Probes](evergate_ike::sa::IkeSa::probe) the peer of an SA, unless its worker is busy.
    pub fn probe(&self, sa: SaId) {
        if let Some(worker) = self.workers.of(sa) {
            let _ = worker.try_send(WorkerMessage::Probe(sa));
        }
    }

    /// Has the gateway go around the silent peer of an SA until that answers again, unless its
    /// worker is busy. The Child SAs with the `relieved` inbound SPIs leave sending to a standby.
    pub fn go_around(&self, sa: SaId, relieved: Vec<u32>) {
        if let Some(worker) = self.workers.of(sa) {
            let _ = worker.try_send(WorkerMessage::Silent { sa, relieved });
        }
    }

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
