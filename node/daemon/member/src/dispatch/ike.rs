//! Finds the virtual gateway of an IKE message: by the address, and if that is shared or another
//! member's, by our SPI.

use super::Dispatcher;
use crate::relay::Stage;
use evergate_gateway::{
    admission::counters::IkeDrop,
    routing::{self, IkeSubject},
};
use evergate_limiter::RateLimit;
use evergate_model::{Endpoints, GatewayId, SaId};
use std::{
    collections::VecDeque,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    time::Duration,
};
use tokio::time::Instant;

evergate_catalog::limits! {
    /// IKE messages with unknown SPIs that wait for this member to learn of their SA. A flood fills
    /// this buffer, and never reaches another member.
    const MAX_STRAY_MESSAGES: usize = 256;
    /// Time that such a message waits. A member normally lags behind the log by milliseconds.
    const STRAY_MESSAGE_WAIT: Duration = Duration::from_millis(200);
    /// IKE messages without an SA that a member relays in a second for one group of source
    /// addresses, if it serves no gateway at their destination. Anybody can send them.
    const FIRST_MESSAGES: u32 = 100;
    /// Groups of source addresses for that limit. A flood from one address delays only the new
    /// peers of its group.
    const SOURCE_GROUPS: u64 = 256;
}

/// The dispatcher's state for messages that may be for other members.
pub(crate) struct ForeignMessages {
    /// The messages that wait for their SA, with the ends of their waits.
    strays: VecDeque<(Instant, Endpoints, Vec<u8>)>,
    first: Vec<RateLimit>,
    groups: RandomState,
}

impl Default for ForeignMessages {
    fn default() -> Self {
        Self {
            strays: VecDeque::new(),
            first: (0..SOURCE_GROUPS)
                .map(|_| RateLimit::per_second(FIRST_MESSAGES))
                .collect(),
            groups: RandomState::new(),
        }
    }
}

impl ForeignMessages {
    /// Whether a message without an SA may be relayed now.
    fn admits(&self, source: IpAddr) -> bool {
        // A host has all addresses of its /64.
        let host = match source {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits() >> 64,
        };
        let group = usize::try_from(self.groups.hash_one(host) % SOURCE_GROUPS).unwrap_or(0);
        self.first[group].pass(std::time::Instant::now()).is_some()
    }

    /// The end of the oldest message's wait.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.strays.front().map(|(until, ..)| *until)
    }
}

/// The outcome of looking for a message's gateway.
enum Choice {
    Gateway(GatewayId),
    /// The state may not have the SA yet.
    Later,
    /// The source has sent too many messages that belong to no SA.
    TooMany,
    None,
}

impl Dispatcher {
    /// Gives a message to its gateway, here or on another member.
    pub(super) fn message(&mut self, ends: Endpoints, bytes: Vec<u8>) {
        self.dispatch(Instant::now() + STRAY_MESSAGE_WAIT, ends, bytes);
    }

    /// Looks at the waiting messages again.
    pub(super) fn retry_strays(&mut self) {
        for (until, ends, bytes) in std::mem::take(&mut self.foreign.strays) {
            self.dispatch(until, ends, bytes);
        }
    }

    fn dispatch(&mut self, until: Instant, ends: Endpoints, bytes: Vec<u8>) {
        let may_wait = self.foreign.strays.len() < MAX_STRAY_MESSAGES && Instant::now() < until;
        let gateways = &self.gateways;
        let not_served = || {
            let admission = &gateways.parts.admission;
            let why = "this process does not serve it";
            admission.dropped(IkeDrop::NotServed, ends.local, ends.remote, &why);
        };
        let gateway = match self.choose(ends, &bytes, may_wait) {
            Choice::Gateway(gateway) => gateway,
            Choice::Later => return self.foreign.strays.push_back((until, ends, bytes)),
            Choice::TooMany => {
                let reason = IkeDrop::UnauthenticatedBusy;
                let why = "too many to relay";
                return gateways
                    .parts
                    .admission
                    .dropped(reason, ends.local, ends.remote, &why);
            }
            Choice::None => return not_served(),
        };
        if let Some(bytes) = gateways.relays.hold_back(gateway, ends, bytes) {
            match gateways.get(gateway) {
                Some(service) => routing::route(&service, &self.init_responder, ends, bytes),
                None => not_served(),
            }
        }
    }

    fn choose(&self, ends: Endpoints, bytes: &[u8], may_wait: bool) -> Choice {
        let policy = self.gateways.parts.policy.load();
        let relays = &self.gateways.relays;
        let all = self.gateways.at(ends.local.ip());
        match all[..] {
            [only] if relays.stage(only) != Stage::Elsewhere => return Choice::Gateway(only),
            // Without configured gateways, the owner does not have this host's addresses.
            _ if all.is_empty() || policy.gateways.is_empty() => return Choice::None,
            _ => {}
        }
        let mut served = all.clone();
        served.retain(|gateway| relays.stage(*gateway) == Stage::Served);
        // A retransmission must meet the same gateway.
        let pick = |among: &[GatewayId], spi: u64| {
            let index = usize::try_from(spi.checked_rem(among.len() as u64)?).ok()?;
            among.get(index).copied()
        };
        let chosen = match routing::subject(bytes) {
            IkeSubject::Sa(sa) => match self.gateway_of(sa) {
                (Some(gateway), true) => all.contains(&gateway).then_some(gateway),
                _ if may_wait => return Choice::Later,
                // A local gateway tells the peer if its SA is gone.
                (gateway, _) => gateway.filter(|g| all.contains(g)).or(pick(&served, 0)),
            },
            IkeSubject::NoSa(spi) if !served.is_empty() => pick(&served, spi),
            IkeSubject::NoSa(spi) if self.foreign.admits(ends.remote.ip()) => pick(&all, spi),
            IkeSubject::NoSa(_) => return Choice::TooMany,
            IkeSubject::Invalid => pick(&served, 0),
        };
        chosen.map_or(Choice::None, Choice::Gateway)
    }

    /// Returns the gateway of an SA, and whether this process has carried out all moves of SAs.
    fn gateway_of(&self, sa: SaId) -> (Option<GatewayId>, bool) {
        let followed = *self.gateways.relays.followed().borrow();
        self.gateways.parts.log.read(|state| {
            let gateway = state.sa(sa).map(|record| record.gateway);
            (gateway, state.moves() == followed)
        })
    }
}
