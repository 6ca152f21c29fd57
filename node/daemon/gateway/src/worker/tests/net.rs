//! An in-memory network for IKE messages.

use evergate_dataplane::PlaneEvent;
use evergate_ike::wire::Header;
use evergate_model::Endpoints;
use evergate_sync::Mutex;
use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
};
use tokio::sync::mpsc;

type Check = Box<dyn Fn(&[u8]) + Send + Sync>;
type Filter = Box<dyn Fn(Header) -> bool + Send>;

/// A network between members.
#[derive(Default)]
pub(super) struct Net {
    pub(super) ends: Mutex<HashMap<IpAddr, mpsc::Sender<PlaneEvent>>>,
    /// All sent messages: source, destination and bytes.
    pub(super) sent: Mutex<Vec<Message>>,
    /// Callbacks that inspect a member's messages as they are sent.
    checks: Mutex<HashMap<IpAddr, Check>>,
    /// Chooses the messages that are lost.
    lost: Mutex<Option<Filter>>,
    /// Port offsets of the hosts behind a NAT.
    translated: Mutex<HashMap<IpAddr, u16>>,
    /// Hosts whose next two messages are swapped, with the delayed message.
    swaps: Mutex<HashMap<IpAddr, Option<Message>>>,
}

/// Source, destination and bytes.
type Message = (SocketAddr, SocketAddr, Vec<u8>);

impl Net {
    pub(super) fn check(&self, from: &str, check: impl Fn(&[u8]) + Send + Sync + 'static) {
        self.checks
            .lock()
            .insert(from.parse().unwrap(), Box::new(check));
    }

    pub(super) fn sent_by(&self, from: &str) -> Vec<Vec<u8>> {
        let from: IpAddr = from.parse().unwrap();
        self.sent
            .lock()
            .iter()
            .filter(|(f, ..)| f.ip() == from)
            .map(|(_, _, m)| m.clone())
            .collect()
    }

    /// Puts a message on the wire.
    pub(super) fn send(&self, local: SocketAddr, remote: SocketAddr, message: &[u8]) {
        if let Some(check) = self.checks.lock().get(&local.ip()) {
            check(message);
        }
        self.sent.lock().push((local, remote, message.to_vec()));
        let mut swaps = self.swaps.lock();
        let first = match swaps.get_mut(&local.ip()) {
            Some(swap @ None) => {
                *swap = Some((local, remote, message.to_vec()));
                return;
            }
            Some(_) => swaps.remove(&local.ip()).flatten(),
            None => None,
        };
        self.deliver(local, remote, message);
        if let Some((local, remote, message)) = first {
            self.deliver(local, remote, &message);
        }
    }

    /// Loses the chosen messages from now on.
    pub(super) fn lose(&self, chosen: impl Fn(Header) -> bool + Send + 'static) {
        *self.lost.lock() = Some(Box::new(chosen));
    }

    /// Swaps this member's next two messages.
    pub(super) fn swap_next(&self, from: &str) {
        let mut swaps = self.swaps.lock();
        swaps.insert(from.parse().unwrap(), None);
    }

    /// Puts a host behind a NAT that changes only its ports.
    pub(super) fn translate(&self, host: &str, by: u16) {
        let mut translated = self.translated.lock();
        translated.insert(host.parse().unwrap(), by);
    }

    fn deliver(&self, mut local: SocketAddr, mut remote: SocketAddr, message: &[u8]) {
        if let Some(is_lost) = &*self.lost.lock()
            && Header::parse(message).is_ok_and(is_lost)
        {
            return;
        }
        let by = |ip| self.translated.lock().get(&ip).copied();
        if let Some(by) = by(local.ip()) {
            local.set_port(local.port() + by);
        }
        if let Some(by) = by(remote.ip()) {
            remote.set_port(remote.port().saturating_sub(by));
        }
        if let Some(end) = self.ends.lock().get(&remote.ip()) {
            let _ = end.try_send(PlaneEvent::Ike {
                ends: Endpoints::udp(remote, local),
                bytes: message.to_vec(),
            });
        }
    }
}
