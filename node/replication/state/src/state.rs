//! The replicated state and its accessors.

use crate::{
    acme::Acme,
    api_tokens::{ApiToken, CertificateTag},
    audit::AuditLog,
    capabilities::MemberCapabilities,
    changes::ChangeJournal,
    command::Refusal,
    endings::SaKey,
    enrolment::Enrolments,
    events::{Alert, EventLog},
    format_version::FormatVersion,
    index::SaIndex,
    keys::ClusterKeyState,
    lease::{AddressLease, AddressLeases},
    lease_terms::LeaseTerms,
    load::MemberLoad,
    logins::LoginLimits,
    moves::Moves,
    reservation::Reservation,
    revisions::Revisions,
    secrets::ClusterSecrets,
    sessions::Sessions,
    tickets::SuspendedTickets,
    topics::TopicCounts,
    usage::{IkeSaUsage, Usage},
    users::Bars,
};
use evergate_ike::{
    policy::{ChunkedMap, RedirectPolicy, User},
    record::{Deadline, Record},
};
use evergate_model::{GatewayId, SaId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
    ops::{Bound, Range},
    sync::Arc,
};

/// The owner and epoch of a virtual gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayOwnership {
    /// Grows by one with every assignment; the first is 1.
    pub epoch: u32,
    /// The process to which the gateway was last assigned, unless that process has released it.
    pub owner: Option<Owner>,
    /// The time when the gateway was last taken over from a process that had not released it, and
    /// so had not reported its final replay edges.
    pub taken_over: Option<UnixMillis>,
    /// Whether the current epoch began with such a takeover.
    pub by_takeover: bool,
    /// The lease terms that the gateway's owner has declared.
    pub(crate) terms: LeaseTerms,
}

/// One process of one member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Owner {
    /// The member's name.
    pub member: String,
    /// The incarnation of the member's process.
    pub incarnation: u128,
}

/// A registered member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisteredMember {
    /// The member's latest process.
    pub incarnation: u128,
    /// Earlier processes, oldest first, kept so that a late duplicate registration cannot revive
    /// them.
    pub(crate) former: Vec<u128>,
    /// Whether the member should have no virtual gateways.
    pub draining: bool,
    /// The capabilities of the member's data plane.
    pub capabilities: MemberCapabilities,
    /// The highest format version that the member's process supports.
    pub format_version: FormatVersion,
    /// The load that the member's process last reported.
    pub(crate) load: MemberLoad,
    /// The RADIUS servers that do not answer the member.
    pub silent_servers: Vec<String>,
    /// The addresses of the member's host, without those of virtual gateways.
    pub addresses: BTreeSet<IpAddr>,
    /// The ports at which the member listens on these addresses.
    pub ports: crate::MemberPorts,
    /// The lease terms that the member's process has declared.
    pub(crate) terms: LeaseTerms,
}

/// The replicated state. Members that applied the same entries have equal states, and equal
/// snapshots byte by byte.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct State {
    pub(crate) body: Body,
    /// The owning SA of each of our SPIs, for Child SAs and pending offers. Derived from the
    /// records.
    pub(crate) spis: BTreeMap<u32, SaId>,
    /// SA indexes. Derived from the records.
    pub(crate) index: SaIndex,
    /// Recently changed records.
    pub(crate) changes: ChangeJournal<SaId>,
    /// The users whose access has changed recently.
    pub(crate) access_changes: ChangeJournal<String>,
    /// The commands of each topic so far.
    pub(crate) topics: TopicCounts,
}

/// The part of the state stored in snapshots.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Body {
    pub(crate) clock: UnixMillis,
    pub(crate) members: BTreeMap<String, RegisteredMember>,
    pub(crate) gateways: BTreeMap<GatewayId, GatewayOwnership>,
    /// The gateways that are being emptied, and where their new peers go.
    pub(crate) evacuations: BTreeMap<GatewayId, RedirectPolicy>,
    pub(crate) sas: ChunkedMap<SaId, Arc<Record>>,
    pub(crate) reservations: ChunkedMap<u32, Reservation>,
    /// The highest sequence numbers that were received, by our inbound SPIs; for Child SAs that
    /// have a reservation.
    pub(crate) replay_edges: ChunkedMap<u32, u64>,
    /// Child SA usage, keyed likewise.
    pub(crate) usage: ChunkedMap<u32, Usage>,
    /// Total usage of each IKE SA that is established and not replaced.
    pub(crate) ike_usage: ChunkedMap<SaId, IkeSaUsage>,
    /// The open SAs that must end, and when.
    pub(crate) endings: BTreeMap<SaKey, Deadline>,
    pub(crate) leases: AddressLeases,
    pub(crate) tickets: SuspendedTickets,
    pub(crate) sessions: Sessions,
    pub(crate) revisions: Revisions,
    pub(crate) secrets: ClusterSecrets,
    /// Stored in the header of a snapshot.
    pub(crate) format_version: FormatVersion,
    pub(crate) keys: ClusterKeyState,
    pub(crate) enrolments: Enrolments,
    pub(crate) events: EventLog,
    pub(crate) alerts: Vec<Alert>,
    pub(crate) audit: AuditLog,
    pub(crate) api_tokens: BTreeMap<String, ApiToken>,
    pub(crate) api_revocations: Arc<BTreeSet<CertificateTag>>,
    pub(crate) users: ChunkedMap<String, User>,
    /// Number of times that one of these users was added, changed or removed.
    pub(crate) user_changes: u64,
    pub(crate) bars: Bars,
    pub(crate) logins: LoginLimits,
    pub(crate) acme: Arc<Acme>,
    pub(crate) moves: Moves,
    pub(crate) console: crate::ConsoleSessions,
    pub(crate) people: crate::people::People,
    pub(crate) host_keys: crate::host_keys::HostKeys,
    /// The end of each former owner's holdover.
    pub(crate) former_owners: BTreeMap<crate::Tenure, UnixMillis>,
    pub(crate) pki: Arc<crate::Pki>,
    /// The cluster's time and the calendar time of the last backup.
    pub(crate) last_backup: Option<(UnixMillis, UnixMillis)>,
    pub(crate) exposure: Option<Arc<crate::Exposure>>,
    pub(crate) key_uses: crate::key_uses::KeyUses,
    pub(crate) statuses: evergate_ike::certificate::Statuses,
    pub(crate) crls: Arc<Vec<crate::CrlRecord>>,
    /// By the digests of the tokens that they have made.
    pub(crate) makers: BTreeMap<crate::TokenDigest, crate::Maker>,
    /// By the names of their connections.
    pub(crate) sites: ChunkedMap<String, crate::SiteRecord>,
}

impl State {
    /// The state before the first entry.
    pub fn new() -> Self {
        Self::default()
    }

    /// The time of the latest entry; it never goes back.
    pub fn clock(&self) -> UnixMillis {
        self.body.clock
    }

    /// A member, if one of its processes has registered.
    pub fn member(&self, name: &str) -> Option<&RegisteredMember> {
        self.body.members.get(name)
    }

    /// All members that ever registered, in the order of their names.
    pub fn members(&self) -> impl Iterator<Item = (&str, &RegisteredMember)> {
        self.body.members.iter().map(|(n, m)| (n.as_str(), m))
    }

    /// The epoch of a virtual gateway, as [`Command::AssignGateway`](crate::Command::AssignGateway)
    /// expects it: 0 if it was never assigned.
    pub fn epoch(&self, id: GatewayId) -> u32 {
        self.gateway(id).map_or(0, |g| g.epoch)
    }

    /// The epoch in which a process has a virtual gateway; `None` if it does not have it.
    pub fn epoch_of(&self, id: GatewayId, owner: &Owner) -> Option<u32> {
        let gateway = self.gateway(id)?;
        (gateway.owner.as_ref() == Some(owner) && self.is_current(owner)).then_some(gateway.epoch)
    }

    /// Whether a process is the registered one of its member.
    pub fn is_current(&self, owner: &Owner) -> bool {
        self.member(&owner.member)
            .is_some_and(|m| m.incarnation == owner.incarnation)
    }

    /// A virtual gateway, if it was ever assigned.
    pub fn gateway(&self, id: GatewayId) -> Option<&GatewayOwnership> {
        self.body.gateways.get(&id)
    }

    /// All virtual gateways that were ever assigned.
    pub fn gateways(&self) -> impl Iterator<Item = (GatewayId, &GatewayOwnership)> {
        self.body.gateways.iter().map(|(id, g)| (*id, g))
    }

    /// The record of an IKE SA.
    pub fn sa(&self, id: SaId) -> Option<&Arc<Record>> {
        self.body.sas.get(&id)
    }

    /// All records, ordered by ID. For one gateway or connection, use [`State::sas_of`] or
    /// [`State::sas_for`].
    pub fn sas(&self) -> impl ExactSizeIterator<Item = &Arc<Record>> {
        self.body.sas.values()
    }

    /// The records after an ID, or all, ordered by ID. This lets a reader continue where it
    /// stopped.
    pub fn sas_after(&self, id: Option<SaId>) -> impl Iterator<Item = &Arc<Record>> {
        let start = id.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.body.sas.range((start, Bound::Unbounded));
        rest.map(|(_, record)| record)
    }

    /// The outbound sequence numbers of a Child SA (by our inbound SPI) that the current epoch may
    /// use. Callers that may have lost the gateway must use [`State::reservation_in`] instead.
    pub fn reservation(&self, spi_in: u32) -> Option<Range<u64>> {
        self.body.reservations.get(&spi_in).map(Reservation::range)
    }

    /// The outbound sequence numbers of a Child SA that this epoch may use; `None` if the
    /// reservation belongs to another epoch.
    pub fn reservation_in(&self, spi_in: u32, epoch: u32) -> Option<Range<u64>> {
        let reservation = self.body.reservations.get(&spi_in)?;
        (reservation.epoch() == epoch).then(|| reservation.range())
    }

    /// Returns the count of a Child SA's outbound sequence numbers that can still be reserved.
    pub fn unreserved(&self, spi_in: u32) -> Option<u64> {
        self.body
            .reservations
            .get(&spi_in)
            .map(Reservation::unreserved)
    }

    /// The reported usage of a Child SA.
    pub fn usage(&self, spi_in: u32) -> Usage {
        self.body.usage.get(&spi_in).copied().unwrap_or_default()
    }

    /// The reported total usage of an IKE SA's Child SAs.
    pub fn ike_usage(&self, sa: SaId) -> IkeSaUsage {
        let known = self.body.ike_usage.get(&sa);
        known.copied().unwrap_or_default()
    }

    /// The highest sequence number that is known to have been received on a Child SA.
    pub fn replay_edge(&self, spi_in: u32) -> Option<u64> {
        self.body.replay_edges.get(&spi_in).copied()
    }

    /// All reservations, by our inbound SPIs.
    pub fn reservations(&self) -> impl Iterator<Item = (u32, &Reservation)> {
        self.body.reservations.iter().map(|(spi, r)| (*spi, r))
    }

    /// All leased addresses, in order, those that no record holds yet included.
    pub fn leases(&self) -> impl ExactSizeIterator<Item = (IpAddr, &AddressLease)> {
        self.body.leases.iter()
    }

    /// The leased addresses after this address, or all, in order: IPv4 before IPv6.
    pub fn leases_after(
        &self,
        address: Option<IpAddr>,
    ) -> impl Iterator<Item = (IpAddr, &AddressLease)> {
        self.body.leases.after(address)
    }

    /// The lease of an address, if it is leased.
    pub fn lease_of(&self, address: IpAddr) -> Option<&AddressLease> {
        self.body.leases.of(address)
    }

    /// Whether one of our SPIs belongs to a Child SA or a pending offer.
    pub fn spi_in_use(&self, spi: u32) -> bool {
        self.spis.contains_key(&spi)
    }

    /// The IKE SA that uses this SPI of ours, for a Child SA or a pending offer.
    pub fn spi_owner(&self, spi: u32) -> Option<SaId> {
        self.spis.get(&spi).copied()
    }

    /// Refuses an epoch that is not the gateway's current one, or that no longer has an owner.
    pub(crate) fn check_epoch(&self, gateway: GatewayId, given: u32) -> Result<(), Refusal> {
        let current = self.epoch(gateway);
        if current != given || current == 0 {
            return Err(Refusal::StaleEpoch {
                gateway,
                given,
                current,
            });
        }
        let owner = self.gateway(gateway).and_then(|g| g.owner.as_ref());
        if owner.is_some_and(|o| self.is_current(o)) {
            return Ok(());
        }
        Err(Refusal::NotOwned {
            gateway,
            epoch: given,
        })
    }
}

impl fmt::Debug for State {
    /// Counts only: the records are many, and some of what they hold is secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State")
            .field("clock", &self.body.clock)
            .field("members", &self.body.members)
            .field("gateways", &self.body.gateways)
            .field("sas", &self.body.sas.len())
            .field("reservations", &self.body.reservations.len())
            .field("policy_version", &self.policy_version())
            .finish_non_exhaustive()
    }
}
