//! The questions and answers of a survey, on the links of a real host.

use super::Surveyor;
use evergate_host::{
    AssignedAddress, Resolution, ResolutionSocket,
    uplink::{Neighbour, UplinkProbe},
};
use evergate_ownership::survey::{LinkView, Neighbours, Role};
use ipnet::IpNet;
use nix::net::if_::if_nametoindex;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    iter,
    net::IpAddr,
};

evergate_catalog::limits! {
    /// Neighbours that a round of a survey asks for, for each address of a gateway. Switches limit
    /// the rate of ARP on a port.
    const ASKED: usize = 2;

    /// Packets that a round of a survey reads, for each address of a gateway. Any host on the link
    /// can send them.
    const READ: usize = 1024;
}

/// How this host would serve one address of a gateway.
pub(super) struct Attachment {
    pub(super) address: IpNet,
    pub(super) is_outer: bool,
    /// The name of the link, if there is one with a carrier.
    pub(super) link: Option<String>,
    /// This host's own address in the same network.
    pub(super) own: Option<IpAddr>,
    /// Whether the link, a route and its router work for any peer; `None` if there is no peer.
    pub(super) works: Option<bool>,
    /// The next hops of the peers or of `inner_probes`, those that answer first.
    hops: Vec<Neighbour>,
}

impl Attachment {
    /// An address without a link.
    pub(super) fn new(address: IpNet, is_outer: bool) -> Self {
        Self {
            address,
            is_outer,
            link: None,
            own: None,
            works: Some(false),
            hops: Vec::new(),
        }
    }

    pub(super) fn add_hop(&mut self, hop: Neighbour, answers: bool) {
        if !self.hops.contains(&hop) {
            self.hops
                .insert(if answers { 0 } else { self.hops.len() }, hop);
        }
    }

    fn has_lost_routes(&self) -> bool {
        self.works == Some(false) && self.hops.is_empty()
    }

    /// Whether an address is that of a connected peer on the outer link.
    fn has_peer(&self, address: IpAddr, surveyor: &Surveyor) -> bool {
        self.is_outer && surveyor.peers.contains(&address) && self.is_neighbour(address, surveyor)
    }

    fn is_neighbour(&self, address: IpAddr, surveyor: &Surveyor) -> bool {
        self.address.contains(&address) && !surveyor.cluster.contains(&address)
    }
}

/// The sockets of one gateway's survey, by the gateway's address.
#[derive(Default)]
pub(super) struct Inquiry(BTreeMap<IpNet, Listener>);

impl Inquiry {
    /// Sends a round's questions for one address, if its link resolves addresses.
    pub(super) fn ask(
        &mut self,
        attachment: &Attachment,
        probe: &mut UplinkProbe,
        surveyor: &Surveyor,
        for_rival: bool,
    ) {
        let Some(place) = own_place(attachment) else {
            return;
        };
        let listener = match self.0.entry(attachment.address) {
            Entry::Occupied(open) if open.get().place == place => open.into_mut(),
            entry => match Listener::open(place) {
                Some(listener) => entry.insert_entry(listener).into_mut(),
                None => return,
            },
        };
        let rival = for_rival.then_some(attachment.address.addr());
        for address in rival
            .into_iter()
            .chain(listener.choose(attachment, probe, surveyor))
        {
            // A question that cannot be sent gets no answer, which is the right result.
            let _ = listener.socket.ask(address);
        }
    }

    /// Returns a view for each address. It shows all that is known of the address's link.
    pub(super) fn answers(
        &mut self,
        attachments: &[Attachment],
        surveyor: &Surveyor,
    ) -> Vec<LinkView> {
        let read = |a: &Attachment| Some(self.0.get_mut(&a.address)?.read(a, surveyor));
        let mut heard: Vec<Option<Heard>> = attachments.iter().map(read).collect();
        // A standby on the same isolated switch as the successor would do no better than that.
        if heard.iter().flatten().any(|link| link.has_former_owner) {
            for link in heard.iter_mut().flatten() {
                link.has_rival = link.has_former_owner;
            }
        }
        let view = |own: &Attachment| {
            let all = attachments.iter().zip(&heard);
            let same =
                all.filter(|(other, _)| (other.is_outer, &other.link) == (own.is_outer, &own.link));
            let same: Vec<Heard> = same.filter_map(|(_, view)| *view).collect();
            let shows = |wanted| same.iter().any(|view| view.neighbours == wanted);
            // A link on which nobody can be asked keeps no member with a lease from serving.
            let is_trusted = same.is_empty() && surveyor.role != Role::FormerOwner;
            let neighbours = match own.link {
                None => Neighbours::NoLink,
                Some(_) if is_trusted || shows(Neighbours::Present) => Neighbours::Present,
                Some(_) if shows(Neighbours::Lost) => Neighbours::Lost,
                Some(_) => Neighbours::Unknown,
            };
            LinkView {
                is_outer: own.is_outer,
                neighbours,
                has_rival: same.iter().any(|view| view.has_rival),
            }
        };
        attachments.iter().map(view).collect()
    }
}

/// The address and the interface from which this host asks.
fn own_place(attachment: &Attachment) -> Option<AssignedAddress> {
    Some(AssignedAddress {
        address: IpNet::new(attachment.own?, attachment.address.prefix_len()).ok()?,
        device: if_nametoindex(attachment.link.as_deref()?).ok()?,
    })
}

/// What a [`Listener`] has heard in one round.
#[derive(Clone, Copy)]
struct Heard {
    neighbours: Neighbours,
    /// Whether another host uses the gateway's address.
    has_rival: bool,
    /// Whether a former owner has asked for that address.
    has_former_owner: bool,
}

/// Asks and listens beside one address of a gateway.
struct Listener {
    place: AssignedAddress,
    socket: ResolutionSocket,
    /// The next hops on this link.
    hops: Vec<IpAddr>,
    /// Whether one of the hops has ever answered this member.
    knows_hop: bool,
    /// The neighbour that was heard last, and whether that was in the last round.
    witness: Option<(IpAddr, bool)>,
    /// The number of candidates that were asked so far.
    tried: usize,
}

impl Listener {
    fn open(place: AssignedAddress) -> Option<Self> {
        let socket = ResolutionSocket::open(&place);
        let socket = socket.inspect_err(|error| tracing::debug!(%error, "cannot survey a link"));
        Some(Self {
            socket: socket.ok()??,
            place,
            hops: Vec::new(),
            knows_hop: false,
            witness: None,
            tried: 0,
        })
    }

    /// Whether any neighbour counts, and not only the next hops. A member that has served stops or
    /// stays silent only if nobody at all answers.
    fn takes_anybody(&self, surveyor: &Surveyor) -> bool {
        self.hops.is_empty() || surveyor.role != Role::Standby
    }

    /// The neighbours to ask in this round: the one that has just answered, or else the likeliest
    /// and the others in turn.
    fn choose(
        &mut self,
        attachment: &Attachment,
        probe: &mut UplinkProbe,
        surveyor: &Surveyor,
    ) -> Vec<IpAddr> {
        let hops = attachment
            .hops
            .iter()
            .filter(|hop| hop.device == self.place.device);
        self.knows_hop = hops.clone().any(|hop| probe.has_answered(*hop));
        self.hops = hops.map(|hop| hop.address).collect();
        if let Some((witness, true)) = self.witness {
            return vec![witness];
        }
        let mut candidates = self.hops.clone();
        candidates.extend(self.witness.map(|(witness, _)| witness));
        candidates.extend(
            surveyor
                .peers
                .iter()
                .filter(|peer| attachment.has_peer(**peer, surveyor)),
        );
        if self.takes_anybody(surveyor) {
            let cached = probe.cached_neighbours(self.place.device).into_iter();
            candidates.extend(cached.filter(|address| attachment.is_neighbour(*address, surveyor)));
        }
        let Some(&likeliest) = candidates.first() else {
            return Vec::new();
        };
        candidates.retain(|other| *other != likeliest);
        let first = self.tried.checked_rem(candidates.len()).unwrap_or(0);
        candidates.rotate_left(first);
        self.tried += ASKED - 1;
        iter::once(likeliest)
            .chain(candidates)
            .take(ASKED)
            .collect()
    }

    fn read(&mut self, attachment: &Attachment, surveyor: &Surveyor) -> Heard {
        let gateway = attachment.address.addr();
        let before = self.witness.map(|(witness, _)| witness);
        let mut heard = None;
        let mut has_rival = false;
        let mut has_former_owner = false;
        let packets = iter::from_fn(|| self.socket.receive().ok()).take(READ);
        for Resolution { sender, asks_for } in packets.flatten() {
            let seeks_gateway = asks_for == Some(gateway);
            has_rival |= sender == gateway;
            has_former_owner |= seeks_gateway && surveyor.former_owners.contains(&sender);
            // Only some of the peers are among the hops.
            let is_peer = attachment.is_outer && (seeks_gateway || before == Some(sender));
            let counts = (is_peer || self.takes_anybody(surveyor))
                && attachment.is_neighbour(sender, surveyor);
            if counts || self.hops.contains(&sender) || attachment.has_peer(sender, surveyor) {
                heard.get_or_insert(sender);
                self.tried = 0;
            }
        }
        self.witness = heard.or(before).map(|witness| (witness, heard.is_some()));
        let neighbours = match heard {
            Some(sender) if attachment.has_peer(sender, surveyor) => Neighbours::Present,
            _ if attachment.has_lost_routes() && surveyor.role == Role::Standby => Neighbours::Lost,
            Some(_) => Neighbours::Present,
            None if self.knows_hop => Neighbours::Lost,
            None => Neighbours::Unknown,
        };
        Heard {
            has_former_owner,
            neighbours,
            has_rival,
        }
    }
}
