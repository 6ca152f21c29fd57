//! Answers ARP and neighbour discovery for the peers of pools with `proxy_arp`, and announces them
//! whenever they come to this member: by a login, a takeover, or a restored lease.

use super::receiver;
use crate::gateways::Gateways;
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_host::{
    ANNOUNCEMENTS,
    proxy::{Attachment, NeighbourProxy, NeighbourQuery, SolicitedGroups, attachments},
};
use evergate_ike::{
    policy::{GatewayConfig, Policy, PoolClient},
    record::Record,
};
use evergate_model::SaId;
use evergate_state::Topic;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    os::fd::AsFd,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::Interest,
    net::UdpSocket,
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};

/// Interval at which this host's links and the policy are read again.
const REFRESH: Duration = Duration::from_secs(1);

/// Addresses that are announced at once, and the pause after them. Switches and neighbours drop
/// longer bursts of broadcasts.
const BURST: usize = 128;
const PAUSE: Duration = Duration::from_millis(5);

/// The socket of one family.
struct Listener {
    proxy: NeighbourProxy,
    /// The same socket, for the runtime to wait on. The runtime accepts any datagram socket as a
    /// UDP socket.
    readable: UdpSocket,
}

impl Listener {
    fn open(v4: bool) -> anyhow::Result<Self> {
        let proxy = NeighbourProxy::open(v4)?;
        let readable = UdpSocket::from_std(proxy.as_fd().try_clone_to_owned()?.into())?;
        Ok(Self { proxy, readable })
    }

    async fn next(&self) -> io::Result<Option<NeighbourQuery>> {
        let receive = || self.proxy.receive();
        self.readable.async_io(Interest::READABLE, receive).await
    }
}

/// The peers for which this member answers ARP and neighbour discovery.
struct Neighbours<'a> {
    gateways: &'a Gateways,
    /// For IPv4 and IPv6.
    sockets: [Listener; 2],
    groups: SolicitedGroups,
    links: Vec<Attachment>,
    policy: Arc<Policy>,
    /// The number of changes of IKE SAs that were processed.
    seen: u64,
    /// The addresses of each SA, with their interfaces.
    proxied: BTreeMap<SaId, Vec<(IpAddr, u32)>>,
    /// Announcements to come, each with its place in [`ANNOUNCEMENTS`].
    due: BTreeMap<(Instant, IpAddr), usize>,
    paused_until: Instant,
}

/// Answers for the peers until the future is dropped, or a socket fails.
pub(super) async fn run(gateways: &Gateways, replica: &Replica) -> anyhow::Result<!> {
    let mut this = Neighbours {
        gateways,
        sockets: [Listener::open(true)?, Listener::open(false)?],
        groups: SolicitedGroups::default(),
        links: Vec::new(),
        policy: gateways.parts.policy.load_full(),
        seen: 0,
        proxied: BTreeMap::new(),
        due: BTreeMap::new(),
        paused_until: Instant::now(),
    };
    let mut applied = replica.follow(Topic::Sas);
    let mut served = gateways.served();
    let mut refresh = interval(REFRESH);
    refresh.set_missed_tick_behavior(MissedTickBehavior::Delay);
    this.start_over();
    loop {
        let next = this.due.keys().next().map(|(at, _)| *at);
        let at = next.map_or(this.paused_until, |at| at.max(this.paused_until));
        tokio::select! {
            query = this.sockets[0].next() => this.answer(query?),
            query = this.sockets[1].next() => this.answer(query?),
            Ok(()) = applied.changed() => this.follow(),
            Ok(()) = served.changed() => this.start_over(),
            () = sleep_until(at), if next.is_some() => this.announce(),
            _ = refresh.tick() => this.refresh(),
        }
    }
}

impl Neighbours<'_> {
    /// The attachment by which a peer's address is reached, if its pool has `proxy_arp`. In a
    /// cluster the attachment is an address of the peer's gateway, so that the dead-man switch
    /// applies.
    fn via(&self, record: &Record, address: IpAddr) -> Option<&Attachment> {
        let home = PoolClient::of(&self.policy, record).and_then(|client| client.home_of(address));
        home.filter(|pool| pool.proxy_arp)?;
        let gateway = self.policy.gateway(record.gateway);
        let is_guarded = |link: &Attachment| {
            let has =
                |g: &GatewayConfig| g.inner.iter().chain(&g.outer).any(|a| *a == link.address);
            gateway.is_none_or(has)
        };
        let beside = self
            .links
            .iter()
            .filter(|link| link.address.contains(&address));
        beside
            .filter(|link| is_guarded(link))
            .max_by_key(|link| link.address.prefix_len())
    }

    /// The socket and the attachment for an address, if this member may answer for that address
    /// now.
    fn voice(&self, address: IpAddr) -> Option<(&NeighbourProxy, &Attachment)> {
        let record = receiver(self.gateways, address)?;
        let socket = &self.sockets[usize::from(address.is_ipv6())].proxy;
        Some((socket, self.via(&record, address)?))
    }

    fn answer(&self, query: Option<NeighbourQuery>) {
        if let Some(query) = query
            && let Some((socket, via)) = self.voice(query.target)
            && via.device == query.device
            && let Err(e) = socket.answer(&query, via)
        {
            log!(NeighbourDiscoveryFailed, address = %query.target, "cannot answer ARP or neighbour discovery for a peer's address: {e}");
        }
    }

    /// Sends the announcements that are due, up to a burst.
    fn announce(&mut self) {
        let now = Instant::now();
        self.paused_until = now + PAUSE;
        for _ in 0..BURST {
            let Some(first) = self.due.first_entry().filter(|first| first.key().0 <= now) else {
                return;
            };
            let ((_, address), round) = first.remove_entry();
            let Some((socket, via)) = self.voice(address) else {
                continue;
            };
            if let Err(e) = socket.announce(address, via) {
                log!(NeighbourDiscoveryFailed, %address, "cannot announce a peer: {e}");
            }
            if let Some(next) = ANNOUNCEMENTS.get(round + 1) {
                let at = now + next.saturating_sub(ANNOUNCEMENTS[round]);
                self.due.insert((at, address), round + 1);
            }
        }
    }

    /// Notices changes of the links and of the policy.
    fn refresh(&mut self) {
        let parts = &self.gateways.parts;
        let before = std::mem::replace(&mut self.policy, parts.policy.load_full());
        let changed = match Arc::ptr_eq(&before, &self.policy) {
            true => Some(BTreeSet::new()),
            false => parts
                .log
                .read(|s| s.sas_reconfigured(&before, &self.policy)),
        };
        match changed.filter(|_| attachments() == self.links) {
            Some(changed) => changed.into_iter().for_each(|sa| self.update(sa)),
            None => self.start_over(),
        }
    }

    /// Announces all peers anew: another member may have answered for them meanwhile.
    fn start_over(&mut self) {
        self.policy = self.gateways.parts.policy.load_full();
        self.links = attachments();
        self.follow_all();
        let now = Instant::now();
        let all = self.proxied.values().flatten();
        self.due = all.map(|(address, _)| ((now, *address), 0)).collect();
    }

    /// Processes the SAs that have changed.
    fn follow(&mut self) {
        let (seen, changed) = self.gateways.parts.log.read(|state| {
            let changed = state.changed_since(self.seen).map(BTreeSet::from_iter);
            (state.changes(), changed)
        });
        self.seen = seen;
        match changed {
            Some(changed) => changed.into_iter().for_each(|sa| self.update(sa)),
            None => self.follow_all(),
        }
    }

    fn follow_all(&mut self) {
        let mut all: BTreeSet<SaId> = self.proxied.keys().copied().collect();
        let services = self.gateways.all();
        self.seen = self.gateways.parts.log.read(|state| {
            let own = services.iter().flat_map(|s| state.sas_of(s.gateway));
            all.extend(own.map(|record| record.id));
            state.changes()
        });
        all.into_iter().for_each(|sa| self.update(sa));
    }

    /// Brings multicast groups and announcements in line with an SA's record.
    fn update(&mut self, sa: SaId) {
        let record = self.gateways.parts.log.read(|state| state.sa(sa).cloned());
        let mut now = Vec::new();
        if let Some(record) = record.filter(|r| self.gateways.get(r.gateway).is_some()) {
            let place = |a: &IpAddr| Some((*a, self.via(&record, *a)?.device));
            now.extend(record.peer_vips().iter().filter_map(place));
        }
        let before = self.proxied.remove(&sa).unwrap_or_default();
        for &(address, device) in now.iter().filter(|one| !before.contains(one)) {
            self.due.insert((Instant::now(), address), 0);
            if let IpAddr::V6(address) = address
                && let Err(e) = self.groups.join(device, address)
            {
                log!(NeighbourDiscoveryFailed, %address, "cannot listen for neighbour discovery of a peer's address: {e}");
            }
        }
        for &(address, device) in before.iter().filter(|one| !now.contains(one)) {
            if let IpAddr::V6(address) = address {
                self.groups.leave(device, address);
            }
        }
        if !now.is_empty() {
            self.proxied.insert(sa, now);
        }
    }
}
