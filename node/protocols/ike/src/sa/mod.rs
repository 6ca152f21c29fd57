//! The state machine of one IKE SA.
//!
//! [`IkeSa::step`] takes an input and returns a change and a list of effects. It neither sends nor
//! modifies the record: the caller commits the change, applies it with [`IkeSa::adopt`], and only
//! then carries out the effects (commit before reply). If the change is rejected, the effects are
//! dropped.
//!
//! Each exchange and each extension has a module of its own, and attaches at one of four places:
//!
//! - `init`: answers that leave no state (cookies, refused tickets).
//! - `auth`: IKE_AUTH, with one type per wait-state in `auth/pending.rs`, and EAP in `auth/eap`.
//! - `exchange`: dispatch of protected requests and responses.
//! - `agenda`: exchanges that this end starts by itself.
//!
//! `ending` comes before all of them: an SA that has reached its deadline takes no further input.

mod agenda;
mod aggfrag;
mod auth;
mod auth_client;
mod authorization;
mod child;
mod child_client;
mod childless;
mod configuration;
mod contact;
mod context;
mod coverage;
mod diagnosis;
mod ending;
mod established;
mod exchange;
mod failure;
mod flow;
mod follow_up;
mod forwarded;
mod fragments;
mod ike_rekey;
mod informational;
mod init;
mod init_client;
mod intermediate;
mod labels;
mod message_id_sync;
mod mobike;
mod nat;
mod next_address;
mod per_cpu;
mod pfs;
mod postponed;
mod qcd;
mod readdress;
mod reauthentication;
mod reauthorization;
mod recheck;
mod redirect;
mod refused;
mod replacement;
mod replay_sync;
mod request_window;
mod resumption;
mod retry;
mod runtime;
mod scope;
mod setup;
mod silence;
mod sparse;
mod tcp;
#[cfg(test)]
mod tests;
mod transport_mode;
mod unconfirmed;
mod undo_rekey;
mod uniqueness;
mod unknown_spi;
mod wesp;
mod windows_clients;

#[cfg(test)]
pub(crate) use tests::testing_policy;

pub use contact::Contact;
pub use coverage::{MissingPairs, SelectorPair};
pub use diagnosis::{Diagnosis, FailureReason, Mismatch};
pub use ending::Displaced;
pub use failure::Failure;
pub use flow::TriggerFlow;
pub use init::{CookieSecrets, InitAnswer, answer_init, screen_init};
pub use init_client::initiate;
pub use mobike::{PathCandidates, knows_our_addresses};
pub use reauthorization::{Judge, Loss, Users, Withdrawal};
pub use recheck::PublishedKey;
pub use redirect::{BadRedirect, NotRedirectable, RedirectPlace, gateway::redirect_init};
pub use resumption::{MemoryTickets, TicketError, TicketStore};
pub use runtime::{IkeSa, IvCounter, SILENCE};
pub use scope::{SaLabel, labels_affected, labels_revoked};
pub use silence::Hearing;
pub use uniqueness::PROOF_OF_LIFE;
pub use unknown_spi::{StrayRequest, answer_other_version, invalid_spi, reported_spi};

use crate::{
    certificate::{CertificateError, Revalidation, Verification, VerifiedIdentity},
    crypto::{BadPublicValue, Group},
    eap::{EapAnswer, EapQuestion},
    env::Entropy,
    identity::Identity,
    policy::Policy,
    record::{ChildRecord, CloseReason, Deadline, Path, Record, ReplayEdge},
    signature::Scheme,
    wire::GatewayIdentity,
};
use evergate_model::{Endpoints, SaId, Secret, Transport, UnixMillis};
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

/// The environment available to a step.
pub struct Env<'a> {
    /// The current time.
    pub now: UnixMillis,
    /// The IV counter of the current epoch.
    pub ivs: &'a IvCounter,
    /// The secret of our QCD tokens (RFC 6290 §5.1). Without one, we make none.
    pub qcd_secret: Option<&'a Secret>,
    /// The configuration.
    pub policy: &'a Policy,
    /// Randomness.
    pub rng: &'a mut dyn Entropy,
    /// Fresh SPIs.
    pub spis: &'a mut dyn SpiSource,
    /// Our port for UDP-encapsulated IKE and ESP (4500 by default).
    pub nat_port: u16,
    /// Our current outer addresses, which may be announced to peers (RFC 4555 §3.4).
    pub addresses: &'a [IpAddr],
    /// Whether an address belongs to a member, a virtual gateway, a pool or a lease. No peer but
    /// the lease holder may receive its traffic.
    pub taken: &'a dyn Fn(IpAddr) -> bool,
    /// Resumption tickets and their keys.
    pub tickets: &'a dyn TicketStore,
}

/// Allocates SPIs that are unique in the cluster.
pub trait SpiSource {
    /// A non-zero IKE SPI.
    fn ike(&mut self, rng: &mut dyn Entropy) -> SaId;
    /// An inbound ESP SPI, above 255 (RFC 4303 §2.1).
    fn child(&mut self, rng: &mut dyn Entropy) -> u32;
}

/// An input to the IKE SA state machine.
#[derive(Debug)]
pub enum Input<'a> {
    /// A received datagram, without the non-ESP marker.
    Datagram {
        /// The bytes.
        bytes: &'a [u8],
        /// The datagram's addresses and transport.
        ends: Endpoints,
    },
    /// The deadline from [`IkeSa::next_timeout`] has passed.
    Timeout,
    /// The change was rejected because the peer has this other IKE SA, which is kept if alive
    /// ([`Unique::Keep`](crate::policy::Unique)).
    NotUnique(SaId),
    /// The established record was refused, because its ticket was used or withdrawn meanwhile.
    TicketSpent,
    /// The answer to [`Question::Addresses`].
    Addresses(Result<Assignment, NoAddress>),
    /// The answer to [`Question::Verify`].
    Verified(Result<Box<VerifiedIdentity>, CertificateError>),
    /// The answer to [`Question::Revalidate`].
    Revalidated(Result<(), CertificateError>),
    /// The answer to [`Question::Sign`]: the signature (ASN.1 for ECDSA), or `None` if signing
    /// failed.
    Signed(Option<Vec<u8>>),
    /// The answer to [`Question::Eap`].
    Eap(Box<EapAnswer>),
    /// The answer to [`Question::Exists`], with the IKE SA that it is about.
    Exists(SaId, bool),
    /// The answer to [`Question::Replacement`]; `None` if that IKE SA is gone.
    Replacement(Option<Arc<Record>>),
    /// The answer to [`Question::KeyExchange`]: our public value and the shared secret; `None` if
    /// the caller was too busy.
    Exchanged(Option<Result<(Vec<u8>, Secret), BadPublicValue>>),
    /// The answer to [`Question::Place`]: another gateway, or `None` to serve the peer here.
    Placed(Option<GatewayIdentity>),
    /// The answer to [`Question::Locate`]: local and remote addresses, in the order to try them.
    Located(Vec<(IpAddr, IpAddr)>),
    /// The answer to [`Question::Recognize`]: the connection, if one has the address.
    Recognized(Option<String>),
    /// A command from an operator or the configuration.
    Command(SaCommand),
    /// Our addresses or routes may have changed, or [`Effect::FindPaths`] is answered.
    Roam(PathCandidates),
    /// The source of the peer's newest authentic ESP packet.
    EspFrom(SocketAddr, Transport),
    /// Our TCP connection between these addresses is (re)established, so pending requests are sent
    /// (RFC 9329 §6.2).
    Connected {
        /// Our address and port, as stored in the record.
        local: SocketAddr,
        /// The peer's address and port.
        remote: SocketAddr,
    },
}

/// The virtual addresses that are leased to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// At most one of each family.
    pub addresses: Vec<IpAddr>,
    /// Set if an address is from a DHCP server: the DNS servers that the DHCP server named. They
    /// are used if no others are configured.
    pub dhcp: Option<Vec<IpAddr>>,
}

impl From<Vec<IpAddr>> for Assignment {
    fn from(addresses: Vec<IpAddr>) -> Self {
        Self {
            addresses,
            dhcp: None,
        }
    }
}

/// No virtual address is available.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoAddress;

/// A command to an IKE SA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaCommand {
    /// Set up a Child SA, or the missing ones of a child that is partly established. An IKE SA that
    /// we are still setting up retransmits at once, and creates the child when it is established.
    CreateChild(String),
    /// Set up a Child SA for a triggering packet. An IKE SA still being set up for that child
    /// records the flow.
    CreateChildFor(String, TriggerFlow),
    /// Set up Child SAs for the [missing pairs](MissingPairs) of a child, if it has any.
    CompleteChild(String),
    /// Rekey a Child SA, by our inbound SPI.
    RekeyChild(u32),
    /// Rekey the IKE SA.
    RekeyIke,
    /// Rekey a Child SA (by inbound SPI) or the IKE SA (`None`) that reached its volume limit. Like
    /// a timed rekey, but with no grace period if the peer refuses.
    VolumeLimit(Option<u32>),
    /// Ask the peer to skip ESP sequence numbers, because a predecessor may have received packets
    /// beyond these edges (RFC 6311 §5.2).
    SyncReplayCounters(Vec<ReplayEdge>),
    /// Reauthenticate with a new IKE SA, or ask the peer to if it is the original initiator.
    Reauthenticate,
    /// Delete this SA because its reauthenticated replacement is complete.
    Retire,
    /// Ask the peer whether it still has this SA: an unprotected INVALID_SPI suggests otherwise.
    InvalidSpiHint,
    /// Ask the peer to go to another gateway (RFC 5685 §5).
    Redirect(GatewayIdentity),
    /// [`Self::EndChild`] with a Delete now.
    DeleteChild(u32),
    /// [`Self::End`] with a Delete now.
    Delete,
    /// End a Child SA, named by our inbound SPI, no later than this.
    EndChild(u32, Deadline),
    /// End the IKE SA, and any that replaces it, no later than this.
    End(Deadline),
    /// Check liveness because the peer has authenticated the given new IKE SA. If this SA is alive,
    /// it is kept and the new one rejected.
    CheckUniqueness(SaId),
    /// Check liveness at short notice, because the same user waits for this SA's virtual address.
    /// The SA ends unless its peer answers within [`PROOF_OF_LIFE`].
    ProveAlive,
    /// Send a liveness check now. The answer shows that the peer has our first Child SA, which then
    /// takes over sending from older Child SAs.
    ConfirmChild,
    /// Reject this new IKE SA because the existing one is alive.
    NotUnique,
}

/// The output of a step.
#[derive(Debug, Default)]
pub struct Step {
    /// The change to replicate.
    pub change: RecordChange,
    /// Effects to carry out, in order, once the change is committed.
    pub effects: Vec<Effect>,
}

/// A record change to replicate.
#[derive(Debug, Default)]
pub enum RecordChange {
    /// Nothing.
    #[default]
    None,
    /// The SA's new record, adopted immediately and replicated later. Used for exchanges without
    /// side effects and for extending a half-open SA's timeout.
    Lazy(Box<Record>),
    /// Records to commit atomically before any effect. The first is the SA's own; the rest are SAs
    /// that it created.
    Barrier(Vec<Record>),
}

/// An action for the caller to carry out.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a message. The caller adds the non-ESP marker, depending on transport and local port.
    Send {
        /// The message.
        datagram: Vec<u8>,
        /// The addresses and transport.
        ends: Endpoints,
    },
    /// Send a NAT keepalive (RFC 3948 §2.3).
    Keepalive {
        /// Our address and port.
        local: SocketAddr,
        /// The peer's address and port.
        remote: SocketAddr,
    },
    /// Install or update a Child SA in the data plane. Its state determines whether it sends.
    InstallChild {
        /// The parent IKE SA.
        ike: SaId,
        /// The Child SA.
        child: Box<ChildRecord>,
        /// The outer addresses.
        path: Path,
        /// Name of the connection.
        connection: String,
        /// Whether this step has created the Child SA. An existing Child SA is only updated: a
        /// second installation would repeat its sequence numbers.
        is_new: bool,
    },
    /// Remove a Child SA from the data plane; inbound packets still in flight are accepted for
    /// `grace`.
    RemoveChild {
        /// Our inbound SPI.
        spi_in: u32,
        /// Time to keep receiving.
        grace: Duration,
    },
    /// Advance the outbound sequence numbers of all Child SAs, and rekey those that cannot go that
    /// far. Unlike other effects, this comes *before* the commit: a successor would repeat the
    /// committed response without skipping anything.
    SkipSequenceNumbers {
        /// The minimum number to skip.
        delta: u64,
    },
    /// The peer now sends only sequence numbers above this edge. Reject lower ones, once packets in
    /// flight have arrived.
    RaiseReplayEdge(ReplayEdge),
    /// The outer addresses of the Child SAs changed.
    MoveChildren {
        /// Our inbound SPIs.
        spis_in: Vec<u32>,
        /// The new addresses.
        path: Path,
    },
    /// The peer gave us virtual addresses.
    AssignAddresses {
        /// Addresses.
        addresses: Vec<IpAddr>,
    },
    /// Release our virtual addresses.
    ReleaseAddresses {
        /// Addresses.
        addresses: Vec<IpAddr>,
    },
    /// A question for the caller, to be answered with an input.
    Ask(Question),
    /// The path to the peer appears broken; supply alternatives with [`Input::Roam`].
    FindPaths,
    /// Send a command to another of our IKE SAs: the one that this SA replaces, or its replacement.
    SendCommand {
        /// The target SA.
        sa: SaId,
        /// The command.
        command: SaCommand,
    },
    /// Forget this SA entirely (its record as well, lazily).
    Forget,
    /// Report an event to the operator.
    Report(IkeEvent),
}

/// Work or a decision delegated to the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Virtual addresses for a peer; answered by [`Input::Addresses`].
    Addresses {
        /// The connection that the peer authenticated for.
        connection: String,
        /// Names of the pools, in order.
        pools: Vec<String>,
        /// The peer's identity, which gets the same address again where possible.
        identity: Identity,
        /// The requested IPv4 address, if any.
        v4: Option<IpAddr>,
        /// The requested IPv6 address, if any.
        v6: Option<IpAddr>,
        /// Whether the SA displaces the peer's existing SAs, and so may reuse their addresses.
        takes_over: bool,
        /// The peer's own addresses, and its device.
        terms: Box<crate::policy::AddressTerms>,
    },
    /// Whether this IKE SA exists and is not closed; answered by [`Input::Exists`].
    Exists(SaId),
    /// The committed record of this IKE SA, which has replaced the one that asks; answered by
    /// [`Input::Replacement`]. The step for that input may overwrite the record.
    Replacement(SaId),
    /// Choose the gateway for a verified peer of this connection; answered by [`Input::Placed`].
    Place(String),
    /// Locate the gateway that a redirect names; answered by [`Input::Located`].
    Locate {
        /// Our connection.
        connection: String,
        /// The gateway.
        gateway: GatewayIdentity,
    },
    /// Find the connection that has an unauthenticated peer's address, by a host name or as a
    /// single address; answered by [`Input::Recognized`].
    Recognize {
        /// The peer's address.
        remote: IpAddr,
        /// The connections to choose from, in order.
        connections: Vec<String>,
    },
    /// Compute our side of a key exchange with an unauthenticated peer ([`Group::answer`]);
    /// answered by [`Input::Exchanged`].
    KeyExchange {
        /// The method.
        group: Group,
        /// The peer's public value.
        theirs: Vec<u8>,
    },
    /// Verify a peer's identity; answered by [`Input::Verified`].
    Verify(Box<Verification>),
    /// Check the certificates of a resumed session; answered by [`Input::Revalidated`].
    Revalidate(Revalidation),
    /// Do a part of EAP; answered by [`Input::Eap`].
    Eap(Box<EapQuestion>),
    /// Sign with our private key; answered by [`Input::Signed`].
    Sign {
        /// The name of the private key.
        key: String,
        /// The algorithm.
        scheme: Scheme,
        /// The data to sign.
        octets: Vec<u8>,
    },
}

/// An event for operators. Each maps to one log line and one metric.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IkeEvent {
    /// An IKE SA was established.
    IkeEstablished {
        /// The connection.
        connection: String,
        /// The peer's identity.
        remote_id: Identity,
    },
    /// A Child SA was established.
    ChildEstablished {
        /// The Child SA's name.
        name: String,
        /// Our SPI.
        spi_in: u32,
        /// The peer's SPI.
        spi_out: u32,
        /// The SA that it replaces.
        replaces: Option<u32>,
    },
    /// A Child SA ended.
    ChildClosed {
        /// The Child SA's name.
        name: String,
        /// Our SPI.
        spi_in: u32,
        /// The close reason.
        reason: CloseReason,
    },
    /// An IKE SA was replaced by another.
    IkeRekeyed {
        /// The new IKE SA.
        by: SaId,
    },
    /// We started reauthentication.
    Reauthenticating {
        /// The new IKE SA.
        by: SaId,
    },
    /// We asked the peer, as original initiator, to reauthenticate.
    AskedToReauthenticate,
    /// The peer, a cluster that has failed over, asked us to skip ESP sequence numbers.
    AskedToSkip {
        /// The number to skip.
        delta: u64,
    },
    /// We answered a request with TEMPORARY_FAILURE, which is normal (RFC 7296 §2.25).
    Postponed {
        /// The exchange that the request collides with.
        why: &'static str,
    },
    /// We redirected the peer.
    RedirectSent {
        /// The other gateway.
        to: GatewayIdentity,
        /// The exchange that carried the redirect.
        place: RedirectPlace,
    },
    /// We were redirected, and started an IKE SA with the other gateway.
    RedirectFollowed {
        /// The other gateway.
        to: GatewayIdentity,
        /// The exchange that carried the redirect.
        place: RedirectPlace,
    },
    /// An IKE SA ended.
    IkeClosed {
        /// The close reason.
        reason: CloseReason,
    },
    /// The peer authenticated a new IKE SA, which replaces this one.
    Displaced,
    /// The peer's address changed.
    PeerMoved {
        /// The new address.
        to: SocketAddr,
    },
    /// IKE SA setup moved on to the peer's next address.
    NextAddress {
        /// The address that failed.
        from: IpAddr,
        /// The next address.
        to: IpAddr,
        /// The cause of the failure.
        why: Failure,
    },
    /// The peer does not respond over UDP, so a new IKE SA is set up over TCP (RFC 9329 §5.1).
    OverTcp {
        /// The new IKE SA.
        by: SaId,
    },
    /// A gateway that was unresponsive answers again, so a new IKE SA presents our ticket.
    Resuming {
        /// The new IKE SA.
        by: SaId,
    },
    /// Our ticket did not work, so a new IKE SA is set up with a full handshake.
    NotResumed {
        /// The new IKE SA.
        by: SaId,
        /// The cause of the failure.
        why: Failure,
    },
    /// We switched to new addresses.
    Moved {
        /// Our address and port.
        local: SocketAddr,
        /// The peer's address and port.
        remote: SocketAddr,
        /// The transport.
        transport: Transport,
    },
    /// A message that anyone could have sent was ignored. Logging of this event must be
    /// rate-limited.
    Ignored {
        /// The reason.
        what: Failure,
    },
    /// An operation was refused or failed.
    Failed {
        /// The failure.
        what: Failure,
    },
}

/// The reason for an SA's next timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// A request of ours was not answered.
    Retransmit,
    /// A liveness check (DPD) is due.
    Liveness,
    /// A NAT mapping must be kept open.
    Keepalive,
    /// The IKE SA is due for a rekey.
    RekeyIke,
    /// Reauthentication is due or in progress.
    Reauthenticate,
    /// A Child SA is due for a rekey.
    RekeyChild,
    /// A Child SA, the IKE SA, a half-open SA or a tombstone ends.
    Expire,
    /// Deferred work is retried.
    Retry,
}
