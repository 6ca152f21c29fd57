//! Dispatches data plane events: routes IKE messages to their gateway and handles the data plane's
//! own requests.

mod ike;

pub(crate) use ike::ForeignMessages;

use crate::{gateways::Gateways, health::Health};
use evergate_catalog::log;
use evergate_dataplane::PlaneEvent;
use evergate_gateway::{children::reservations, responder::InitResponder};
use evergate_model::Transport;
use evergate_tasks::{Task, contain};
use std::{net::SocketAddr, sync::Arc};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

/// Reads the data plane's events until it ends.
pub(crate) struct Dispatcher {
    /// The gateways that receive the messages.
    pub(crate) gateways: Arc<Gateways>,
    /// Serves peers that have not authenticated.
    pub(crate) init_responder: InitResponder,
    /// The member's health. The dispatcher stops when all serving does.
    pub(crate) health: Health,
    /// IKE messages that may be for other members.
    pub(crate) foreign: ForeignMessages,
}

impl Dispatcher {
    /// Serves events until the plane ends or the member stops.
    pub(crate) async fn run(
        mut self,
        mut events: mpsc::Receiver<PlaneEvent>,
        stop: CancellationToken,
    ) {
        let mut followed = self.gateways.relays.followed();
        loop {
            let deadline = self.foreign.deadline();
            let retry = async {
                let due = deadline.unwrap_or_else(Instant::now);
                tokio::select! {
                    _ = followed.changed() => {}
                    () = sleep_until(due) => {}
                }
            };
            let event = tokio::select! {
                () = stop.cancelled() => return,
                () = self.health.halted().cancelled() => return,
                event = events.recv() => event,
                () = retry, if deadline.is_some() => {
                    contain("plane-event", || self.retry_strays());
                    continue;
                }
            };
            match event {
                Some(event) => _ = contain("plane-event", || self.event(event)),
                None => return self.health.fail(&"the data plane ended"),
            }
        }
    }

    fn event(&mut self, event: PlaneEvent) {
        match event {
            PlaneEvent::Ike { ends, bytes } => self.message(ends, bytes),
            PlaneEvent::LowReservation {
                spi_in,
                remaining,
                rate,
            } => {
                log!(
                    ReservationLow,
                    spi_in = format_args!("{spi_in:08x}"),
                    remaining,
                    rate,
                    "extending a reservation"
                );
                if let Some(service) = self.gateways.of_child(spi_in) {
                    Task::essential("reservation")
                        .spawn(reservations::extend(service, spi_in, rate));
                }
            }
            PlaneEvent::Connected { local, remote } => self.connected(local, remote),
            PlaneEvent::PeerMoved {
                spi_in,
                remote,
                transport,
            } => {
                log!(EspSourceChanged, spi_in = format_args!("{spi_in:08x}"), peer = %remote, "ESP came from another address");
                self.esp_from(spi_in, remote, transport);
            }
            PlaneEvent::UnknownSpi { spi, local, remote } => {
                log!(EspUnknownSpi, spi = format_args!("{spi:08x}"), %local, peer = %remote, "ESP with an unknown SPI");
                if let Some(service) = self.gateways.services_at(local.ip()).next() {
                    service.unknown_esp_spi(spi, local, remote);
                }
            }
            PlaneEvent::NoChild { src, dst, .. } => {
                log!(NoChild, %src, %dst, "a protected packet had no Child SA and was dropped");
                // The routing daemon of a standby needs no tunnel.
                let policy = self.gateways.parts.policy.load();
                let mut own = policy.interfaces.iter().flat_map(|i| &i.addresses);
                if let Some(gateway) = self.gateways.acquire(&event)
                    && own.all(|net| net.addr() != src)
                {
                    self.gateways.relay_event(gateway, event);
                }
            }
            // The error quotes too little to name an SA, so every sibling gets it.
            PlaneEvent::TooBig { local, .. } => {
                for gateway in self.gateways.at(local) {
                    self.gateways.relay_event(gateway, event.clone());
                }
            }
        }
    }

    fn esp_from(&self, spi_in: u32, remote: SocketAddr, transport: Transport) {
        let log = &self.gateways.parts.log;
        let Some(sa) = log.read(|state| state.spi_owner(spi_in)) else {
            return;
        };
        if let Some(service) = self.gateways.of_child(spi_in) {
            service.esp_from(sa, remote, transport);
        }
    }

    fn connected(&self, local: SocketAddr, remote: SocketAddr) {
        for service in self.gateways.services_at(local.ip()) {
            service.connected(local, remote);
        }
    }
}
