//! Ends the BGP sessions that a move has broken, at both of their ends.
//!
//! Until a hold timer expires, each end would take its session for alive, and refuse a new one.
//! Afterwards it would shut its neighbour out for a while.

use super::{Key, RouteTables, SESSIONS, tunnels::Tunnels};
use evergate_catalog::log;
use evergate_host::bgp::{BgpSockets, provoke_reset};
use evergate_model::GatewayId;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Attempts to make a far router reset its BGP session with a gateway's former owner. One
    /// may be lost, or exceed the router's rate of challenge ACKs.
    const RESETS: u32 = 5;
    /// Time between two looks at the BGP sessions in a gateway's tunnels, which the kernel does not
    /// report. A successor may not know of a younger session.
    const LOOK: Duration = Duration::from_secs(1);
}

/// The time after the first attempt, doubled each time. Linux sends one challenge ACK in 500 ms.
const FIRST_PAUSE: Duration = Duration::from_millis(600);

/// The local and the remote end of a session.
pub(super) type Session = (SocketAddr, SocketAddr);

/// The sessions of a gateway that this process owns.
#[derive(Default)]
struct Owned {
    own: BTreeSet<Session>,
    /// Those of former owners, which far routers may still have.
    dead: BTreeSet<Session>,
    attempts: u32,
    /// `None` while the gateway does not send yet, and after the last attempt.
    next_attempt: Option<Instant>,
}

/// The BGP sessions on the addresses of tunnel interfaces.
#[derive(Default)]
pub(super) struct Sessions {
    sockets: Option<BgpSockets>,
    owned: BTreeMap<GatewayId, Owned>,
    /// For each gateway, the last epoch that this process has owned or cleaned up for.
    epochs: BTreeMap<GatewayId, u32>,
    next_look: Option<Instant>,
    /// Why the last look has failed.
    pub(super) error: Option<io::Error>,
}

impl Sessions {
    /// Takes over a gateway, whose table has the sessions of its former owners.
    pub(super) fn acquire(&mut self, gateway: GatewayId, tables: &RouteTables) {
        let mut owned = Owned::default();
        if let Some(table) = tables.get(&gateway) {
            self.epochs.insert(gateway, table.epoch);
            let sessions = table.iter().filter_map(|(key, _)| match key {
                Key::Session(session) => Some(*session),
                Key::Route(_) => None,
            });
            owned.dead = sessions.collect();
        }
        self.owned.insert(gateway, owned);
    }

    pub(super) fn serve(&mut self, gateway: GatewayId, now: Instant) {
        if let Some(owned) = self.owned.get_mut(&gateway) {
            (owned.next_attempt, self.next_look) = (Some(now), Some(now));
        }
    }

    /// Gives up a gateway. Its sessions stay until another owner is heard of: this process may get
    /// the gateway back.
    pub(super) fn release(&mut self, gateway: GatewayId) {
        self.owned.remove(&gateway);
    }

    /// The sessions that a successor must have reset.
    pub(super) fn of(&self, gateway: GatewayId) -> impl Iterator<Item = Session> {
        let owned = self.owned.get(&gateway).into_iter();
        let all = owned.flat_map(|owned| owned.own.iter().chain(&owned.dead));
        all.copied().take(SESSIONS)
    }

    /// Has the next [`Self::work`] look at the sessions.
    pub(super) fn look_soon(&mut self) {
        self.next_look = None;
    }

    /// The time at which more work is due.
    pub(super) fn due(&self) -> Option<Instant> {
        let attempts = self.owned.values().filter_map(|owned| owned.next_attempt);
        attempts.chain(self.next_look).min()
    }

    /// Does what is due, and returns whether the sessions of an owned gateway have changed.
    /// `moved` has the gateways that other members own, with their epochs.
    pub(super) fn work(
        &mut self,
        now: Instant,
        mut moved: BTreeMap<GatewayId, u32>,
        tunnels: &Tunnels,
    ) -> bool {
        moved.retain(|gateway, epoch| self.epochs.get(gateway) != Some(&*epoch));
        let is_watching = tunnels.bgp_gateways().any(|g| self.owned.contains_key(&g));
        let is_due = is_watching && self.next_look.is_none_or(|at| at <= now);
        let mut changed = false;
        if is_due || (!moved.is_empty() && !tunnels.is_empty()) {
            let looked = self.look(&moved, tunnels);
            changed = looked.as_ref().is_ok_and(|changed| *changed);
            self.error = looked.err();
            self.epochs.extend(moved);
            self.next_look = Some(now + LOOK);
        }
        self.next_look = self.next_look.filter(|_| is_watching);
        for owned in self.owned.values_mut() {
            if owned.next_attempt.is_some_and(|at| at <= now) {
                changed |= owned.reset_dead(now, tunnels);
            }
        }
        changed
    }

    /// Notes the sessions of owned gateways, and aborts those of the gateways that have `moved`.
    fn look(&mut self, moved: &BTreeMap<GatewayId, u32>, tunnels: &Tunnels) -> io::Result<bool> {
        let sockets = match &mut self.sockets {
            Some(sockets) => sockets,
            none => none.insert(BgpSockets::open()?),
        };
        let mut found = BTreeMap::<GatewayId, BTreeSet<Session>>::new();
        for socket in sockets.list()? {
            let Some(tunnel) = tunnels.with_address(socket.local.ip()) else {
                continue;
            };
            let interface = tunnel.name.as_str();
            let neighbour = socket.remote.ip();
            if !moved.contains_key(&tunnel.gateway) {
                let sessions = found.entry(tunnel.gateway).or_default();
                sessions.insert((socket.local, socket.remote));
            } else if let Err(error) = sockets.abort(&socket) {
                log!(
                    BgpSessionKept,
                    interface,
                    "cannot end this host's BGP session with {neighbour}: {error}"
                );
            } else {
                log!(
                    BgpSessionEnded,
                    interface,
                    "ended this host's BGP session with {neighbour}: another member has the tunnel"
                );
            }
        }
        let mut changed = false;
        for (gateway, owned) in &mut self.owned {
            let own = found.remove(gateway).unwrap_or_default();
            changed |= own != owned.own;
            owned.dead.retain(|session| !own.contains(session));
            owned.own = own;
        }
        Ok(changed)
    }
}

impl Owned {
    /// Makes an attempt. Returns whether it was the last, after which the sessions are forgotten.
    fn reset_dead(&mut self, now: Instant, tunnels: &Tunnels) -> bool {
        for (local, remote) in &self.dead {
            if let Some(tunnel) = tunnels.with_address(local.ip())
                && let Err(error) = provoke_reset(&tunnel.name, *local, *remote)
            {
                tracing::debug!(%remote, %error, "cannot have a former BGP session reset");
            }
        }
        self.next_attempt = Some(now + FIRST_PAUSE * (1_u32 << self.attempts));
        self.attempts += 1;
        let is_last = self.attempts >= RESETS || self.dead.is_empty();
        if is_last {
            self.dead.clear();
            self.next_attempt = None;
        }
        is_last
    }
}
