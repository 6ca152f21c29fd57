//! Notifies peers that their SAs are gone: INVALID_IKE_SPI with QCD tokens for a request,
//! INVALID_SPI for an ESP packet (RFC 7296 §1.5, RFC 6290).
//!
//! A token lets anyone end its SA, so no token may be sent for an SA that any member has (RFC 6290
//! §9.2). An SPI of ours is random, and is committed before it first leaves the cluster. If the SPI
//! is missing from a state that is newer than the packet, its SA is therefore gone permanently. A
//! barrier provides that state, and one barrier serves a whole batch.

use crate::{
    admission::counters::IkeDrop,
    service::{GatewayService, mailbox::WorkerMessage},
};
use evergate_ike::{
    policy::CrashDetection,
    sa::{self, SaCommand, StrayRequest},
};
use evergate_model::{Endpoints, Secret};
use evergate_state::{Command, Outcome, SecretPurpose, State};
use evergate_sync::{Mutex, MutexGuard};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{sync::Notify, time::sleep};
use tokio_util::sync::CancellationToken;

evergate_catalog::limits! {
    /// Time between a gateway's batches of answers to unknown SPIs. Each costs a log entry.
    const BATCH_INTERVAL: Duration = Duration::from_millis(100);

    /// Answers to unknown SPIs in one batch. Enough to notify 10,000 peers in about ten seconds;
    /// ESP gets half.
    const MAX_BATCH: usize = 128;

    /// Answers to unknown SPIs in one batch to one address. The address may be spoofed for a
    /// reflection attack.
    const MAX_PER_ADDRESS: usize = 4;
}

/// The IKE port of a peer that sends ESP without UDP.
const IKE_PORT: u16 = 500;

/// A packet that belongs to no SA of this gateway.
#[derive(Clone, Copy, PartialEq)]
enum UnknownSpi {
    Request(StrayRequest),
    /// ESP with this SPI.
    Esp(u32),
}

impl UnknownSpi {
    /// Whether the packet names an SA of any gateway, with the SPIs in either order.
    fn is_known(self, state: &State) -> bool {
        match self {
            Self::Request(request) => request.spis().iter().any(|spi| state.ike_spi_in_use(*spi)),
            Self::Esp(spi) => state.spi_in_use(spi),
        }
    }
}

/// The packets that wait for the next barrier.
#[derive(Default)]
pub(crate) struct UnknownSpiQueue {
    waiting: Mutex<Vec<(UnknownSpi, Endpoints)>>,
    filled: Notify,
}

impl UnknownSpiQueue {
    /// Queues a packet if the limits allow. Otherwise the peer's next packet gets another chance.
    fn put(&self, packet: UnknownSpi, ends: Endpoints) {
        // ESP leaves room for the requests that its answers provoke.
        let divisor = if matches!(packet, UnknownSpi::Esp(_)) {
            2
        } else {
            1
        };
        let mut waiting = self.waiting();
        let same_address = waiting
            .iter()
            .filter(|(_, e)| e.remote.ip() == ends.remote.ip());
        if waiting.len() < MAX_BATCH / divisor
            && same_address.count() < MAX_PER_ADDRESS / divisor
            && !waiting.contains(&(packet, ends))
        {
            waiting.push((packet, ends));
            self.filled.notify_one();
        }
    }

    async fn next_batch(&self) -> Vec<(UnknownSpi, Endpoints)> {
        while self.waiting().is_empty() {
            self.filled.notified().await;
        }
        std::mem::take(&mut self.waiting())
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<(UnknownSpi, Endpoints)>> {
        self.waiting.lock()
    }
}

impl GatewayService {
    /// Handles an ESP packet with an unknown SPI. The ports are zero for ESP without UDP.
    pub fn unknown_esp_spi(&self, spi: u32, mut local: SocketAddr, mut remote: SocketAddr) {
        if local.port() == 0 {
            local.set_port(self.parts.local.ports.ike);
            remote.set_port(IKE_PORT);
        }
        if self.detects_crashes() {
            self.unknown_spis
                .put(UnknownSpi::Esp(spi), Endpoints::udp(local, remote));
        }
    }

    /// Handles an IKE message that no SA of this gateway takes, and returns why it is dropped.
    pub(crate) fn unknown_ike_spi(&self, bytes: &[u8], ends: Endpoints) -> IkeDrop {
        if let Some(packet) = StrayRequest::parse(bytes).map(UnknownSpi::Request) {
            if self.parts.log.read(|state| packet.is_known(state)) {
                return IkeDrop::Misdirected;
            }
            self.unknown_spis.put(packet, ends);
        }
        IkeDrop::UnknownSpi
    }

    /// Passes an unprotected INVALID_SPI to the SA that sends with this SPI to its source.
    pub(crate) fn invalid_spi_hint(&self, spi_out: u32, ends: Endpoints) {
        let sa = self.parts.log.read(|state| {
            let mut own = state
                .token_takers(spi_out)
                .filter(|r| r.gateway == self.gateway);
            own.find(|r| r.children_path().remote.ip() == ends.remote.ip())
                .map(|r| r.id)
        });
        let Some((sa, worker)) = sa.and_then(|sa| Some((sa, self.workers.of(sa)?))) else {
            let why = "INVALID_SPI matches no SA with a QCD token";
            return self.parts.admission.dropped(
                IkeDrop::UnknownSpi,
                ends.local,
                ends.remote,
                &why,
            );
        };
        let hint = WorkerMessage::Command {
            sa,
            command: SaCommand::InvalidSpiHint,
            watcher: None,
            reply: None,
        };
        if worker.try_send(hint).is_err() {
            self.parts.admission.drops.count(IkeDrop::WorkerBusy);
        }
    }

    fn detects_crashes(&self) -> bool {
        let policy = self.parts.policy.load();
        policy
            .connections
            .iter()
            .any(|c| c.crash_detection != CrashDetection::No)
    }
}

/// Answers packets with unknown SPIs until the member stops or the gateway is lost.
pub(crate) async fn run(service: Arc<GatewayService>, stop: CancellationToken) {
    let answering = async {
        loop {
            let batch = service.unknown_spis.next_batch().await;
            if service.may_send() && barrier(&service).await {
                answer(&service, batch);
            }
            sleep(BATCH_INTERVAL).await;
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = service.passive.cancelled() => {}
        () = answering => {}
    }
}

/// Waits until everything committed so far is applied locally, and returns whether the epoch is
/// still current. An empty command achieves both, also on a follower.
async fn barrier(service: &GatewayService) -> bool {
    let outcome = service.parts.log.propose(Command::Counters {
        gateway: service.gateway,
        epoch: service.epoch,
        counters: Vec::new(),
    });
    matches!(outcome.await, Ok(Outcome::Applied))
}

fn answer(service: &GatewayService, mut batch: Vec<(UnknownSpi, Endpoints)>) {
    let with_tokens = service.detects_crashes();
    let secrets: Vec<Secret> = service.parts.log.read(|state| {
        batch.retain(|(packet, _)| !packet.is_known(state));
        let secrets = state.secrets().of(SecretPurpose::QcdTokens).valid();
        secrets.filter(|_| with_tokens).cloned().collect()
    });
    for (packet, ends) in batch {
        let answer = match packet {
            UnknownSpi::Request(request) => request.answer(ends.local.ip(), &secrets),
            UnknownSpi::Esp(spi) => sa::invalid_spi(spi),
        };
        // The packet is already counted as dropped.
        let _ = service.send_ike(ends, &answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_bounded_for_each_address_and_in_total() {
        let queue = UnknownSpiQueue::default();
        let flood = |host: u8| {
            let address = SocketAddr::from(([192, 0, 2, host], 500));
            (0..10)
                .for_each(|spi| queue.put(UnknownSpi::Esp(spi), Endpoints::udp(address, address)));
        };
        flood(0);
        assert_eq!(queue.waiting().len(), MAX_PER_ADDRESS / 2);
        (1..=255).for_each(flood);
        assert_eq!(queue.waiting().len(), MAX_BATCH / 2);
    }
}
