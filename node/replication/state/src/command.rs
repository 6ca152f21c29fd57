//! Commands on the replicated state, and their outcomes.

use crate::acme::{AcmeAttempt, AcmeStep};
use crate::api_tokens::{ApiToken, CertificateTag};
use crate::audit::AuditEntry;
use crate::capabilities::MemberCapabilities;
use crate::document;
use crate::endings::SaKey;
use crate::enrolment::{Enrolment, MemberPlacement};
use crate::events::{Alert, Event};
use crate::format_version::FormatVersion;
use crate::keys::MemberKeys;
use crate::lease_terms::LeaseTerms;
use crate::load::MemberLoad;
use crate::logins::{LoginAttempt, LoginScope};
use crate::secrets::SecretPurpose;
use crate::sessions::{AuthorizationChange, SessionUpdate};
use crate::usage::Usage;
use evergate_ike::{
    identity::Identity,
    policy::{Policy, RedirectPolicy, User},
    record::Record,
};
use evergate_model::{GatewayId, SaId, Secret, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, net::IpAddr, ops::Range, sync::Arc};

/// A log entry: one batch of commands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's time; apply clamps it to be monotonic.
    pub at: UnixMillis,
    /// The commands, in order. Each is applied or refused on its own.
    pub commands: Vec<Command>,
}

/// A change of the replicated state.
///
/// Other crates cannot write the variants that change the policy or a user. They come from
/// functions that take a [`Permit`](evergate_permit::Permit), which only the door has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Registers a member's current process. Commands from its earlier processes are refused from
    /// then on. Their gateways keep their recorded owner until reassigned, since the lease may
    /// still be valid.
    RegisterMember {
        /// The member's name.
        member: String,
        /// A random ID generated when the process starts.
        incarnation: u128,
    },
    /// Forgets a member, if it has no virtual gateway.
    RemoveMember {
        /// The member's name.
        member: String,
        /// The member's process, which is known to have exited.
        incarnation: u128,
    },
    /// Sets whether a member should be drained of virtual gateways before it leaves.
    SetDraining {
        /// The member's name.
        member: String,
        /// Whether to drain it.
        draining: bool,
    },
    /// Makes virtual gateways redirect all new peers, regardless of their connections' settings.
    Evacuate {
        /// The gateways.
        gateways: Vec<GatewayId>,
        /// The destination of the peers; [`RedirectPolicy::No`] ends the evacuation.
        to: RedirectPolicy,
    },
    /// Assigns a virtual gateway to a process. Atomically starts a new epoch and opens the next
    /// disjoint reservation for each of its Child SAs.
    AssignGateway {
        /// The gateway to assign.
        gateway: GatewayId,
        /// The member's name.
        member: String,
        /// The member's process, which must be the registered one.
        incarnation: u128,
        /// The epoch that the proposer saw; 0 if the gateway was never assigned.
        expected_epoch: u32,
    },
    /// The owner releases a virtual gateway. The owner has already stopped using the addresses and
    /// sending under the epoch, so the next owner need not wait for the lease to expire.
    ReleaseGateway {
        /// The gateway to release.
        gateway: GatewayId,
        /// The owner's epoch.
        epoch: u32,
    },
    /// Writes SA records atomically. Each record must have the revision after the stored one (1 if
    /// there is none).
    PutSas {
        /// The epoch of the gateway under which the records were made.
        epoch: u32,
        /// The records.
        records: Vec<Arc<Record>>,
    },
    /// Message IDs advanced since an SA's last record by exchanges that changed no state
    /// (coalesced, advisory).
    Counters {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch of the gateway under which the Message IDs were counted.
        epoch: u32,
        /// The Message IDs per SA.
        counters: Vec<Counters>,
    },
    /// Reports the right edges of replay windows (coalesced, advisory). A successor rejects
    /// sequence numbers at or below them, so the last report bounds what an attacker can replay
    /// after a takeover.
    ReportReplayEdges {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch of the gateway.
        epoch: u32,
        /// Our inbound SPI of the Child SA, and the highest sequence number that was received on
        /// it.
        edges: Vec<(u32, u64)>,
    },
    /// Reports Child SA usage across all epochs (coalesced, advisory). A successor continues from
    /// these values.
    ReportUsage {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch of the gateway.
        epoch: u32,
        /// Each Child SA's inbound SPI and usage.
        usage: Vec<(u32, Usage)>,
    },
    /// Removes expired tombstones and half-open SAs.
    RemoveSas {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch of the gateway.
        epoch: u32,
        /// The SAs to remove.
        sas: Vec<SaId>,
    },
    /// More outbound sequence numbers for Child SAs.
    ExtendReservations {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch of the gateway.
        epoch: u32,
        /// Each Child SA's inbound SPI, and the count of sequence numbers to add.
        children: Vec<(u32, u64)>,
    },
    /// A virtual address for a peer.
    LeaseAddresses {
        /// The epoch of the gateway.
        epoch: u32,
        /// The SA that asks. It holds the lease until its record has the address, or a minute has
        /// passed.
        sa: SaId,
        /// The gateway.
        gateway: GatewayId,
        /// The peer's identity.
        identity: Identity,
        /// Names of pools, in order.
        pools: Vec<String>,
        /// Whether an IPv4 address is wanted, and which (unspecified: any).
        v4: Option<IpAddr>,
        /// Whether an IPv6 address is wanted, and which (unspecified: any).
        v6: Option<IpAddr>,
        /// Whether the SA will displace the other SAs of the same peer, so that it may get an
        /// address that they hold.
        takes_over: bool,
        /// The peer's own addresses, and its device.
        terms: Box<evergate_ike::policy::AddressTerms>,
    },
    /// A whole new policy, as format version 1 has it.
    #[non_exhaustive]
    SetPolicy {
        /// The version that the new policy replaces.
        expected: u64,
        /// The document.
        #[serde(with = "document")]
        policy: Arc<Policy>,
        /// The caller that applies the policy.
        author: String,
    },
    /// Replaces a cluster-wide secret. Has no effect if another member has just done so.
    RotateSecret {
        /// The secret's purpose.
        purpose: SecretPurpose,
        /// The serial of the secret that is replaced.
        expected: u64,
        /// The new secret.
        secret: Secret,
    },
    /// Reports the combined usage of each IKE SA's Child SAs since authentication (coalesced,
    /// advisory).
    ReportIkeUsage {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch of the gateway.
        epoch: u32,
        /// Each IKE SA and its usage.
        usage: Vec<(SaId, Usage)>,
    },
    /// Announces the data plane capabilities of a member's process.
    DescribePlane {
        /// The member's name.
        member: String,
        /// The member's process, which must be the registered one.
        incarnation: u128,
        /// The capabilities.
        capabilities: MemberCapabilities,
    },
    /// Like [`Command::AssignGateway`], issued by a leader that knows the former owner's lease has
    /// expired. A later leader may have granted a new lease, so this applies only if it was logged
    /// in the given term.
    AssignInTerm {
        /// The leader's term.
        term: u64,
        /// The gateway to assign.
        gateway: GatewayId,
        /// The member's name.
        member: String,
        /// The member's process, which must be the registered one.
        incarnation: u128,
        /// The epoch that the leader saw; 0 if the gateway was never assigned.
        expected_epoch: u32,
    },
    /// Announces the highest format version that a member's process supports.
    AnnounceFormatVersion {
        /// The member's name.
        member: String,
        /// The member's process, which must be the registered one.
        incarnation: u128,
        /// The format version.
        version: FormatVersion,
    },
    /// Finalises an upgrade: switches to a format version that all members support.
    RaiseFormatVersion(FormatVersion),
    /// Reports a member's load (advisory).
    ReportLoad {
        /// The member's name.
        member: String,
        /// The member's process, which must be the registered one.
        incarnation: u128,
        /// The load.
        load: MemberLoad,
    },
    /// Announces a member's cluster keys.
    AnnounceKeys {
        /// The member's name.
        member: String,
        /// The member's process, which must be the registered one.
        incarnation: u128,
        /// The keys.
        keys: MemberKeys,
    },
    /// An operator invites a member to join with a token.
    Invite {
        /// The member's name.
        member: String,
        /// The enrolment, which must be in the invited stage.
        enrolment: Enrolment,
    },
    /// Consumes a token and admits its bearer as a Raft node. Idempotent for the same node.
    Admit {
        /// The member's name.
        member: String,
        /// SHA-256 of the token.
        digest: [u8; 32],
        /// The node.
        node: u64,
    },
    /// Enrols an existing member under a new node ID after data loss, or in a new role.
    Enrol {
        /// The member's name.
        member: String,
        /// The enrolment.
        enrolment: Enrolment,
    },
    /// Ends an enrolment because the member has joined or its token is withdrawn.
    EndEnrolment {
        /// The member's name.
        member: String,
        /// The admitted node; `None` if the token is still unused.
        node: Option<u64>,
    },
    /// Marks a Raft node for removal and forgets its member.
    Dismiss {
        /// The member's name.
        member: String,
        /// The node.
        node: u64,
    },
    /// Sets a member's zone and weight, for the placement of virtual gateways.
    PlaceMember {
        /// The member's name.
        member: String,
        /// The member's process, which must be the registered one.
        incarnation: u128,
        /// The zone and weight.
        placement: MemberPlacement,
    },
    /// The owner of a gateway reports on its sessions.
    UpdateSessions {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch of the gateway.
        epoch: u32,
        /// Each session's first IKE SA, and the update for that session.
        updates: Vec<(SaId, SessionUpdate)>,
    },
    /// Ends sessions, or changes their terms.
    AuthorizeSessions(AuthorizationChange),
    /// Reports the RADIUS servers that do not answer a member.
    ReportSilentServers {
        /// The member's name.
        member: String,
        /// The member's process, which must be the registered one.
        incarnation: u128,
        /// The servers' names and ports.
        servers: Vec<String>,
    },
    /// Reports the addresses of a member's host.
    ReportAddresses {
        /// The member's name.
        member: String,
        /// The member's process, which must be the registered one.
        incarnation: u128,
        /// All addresses of the host.
        addresses: BTreeSet<IpAddr>,
        /// The ports at which the member listens on these addresses.
        ports: crate::MemberPorts,
    },
    /// Declares how long the leases of a process last, in the entry that registers it.
    DeclareLeaseTerms {
        /// The member's name.
        member: String,
        /// The member's process, which must be the registered one.
        incarnation: u128,
        /// The durations.
        terms: LeaseTerms,
    },
    /// Reports what has happened in a process (coalesced, advisory).
    ReportEvents(Vec<Arc<Event>>),
    /// Raises these alerts, and clears all others.
    SetAlerts(Vec<Alert>),
    /// Adds an entry to the audit log, or replaces the one with its ID.
    Audit(Arc<AuditEntry>),
    /// Adds a token of the administration API.
    AddApiToken {
        /// The token's name, which must differ from that of every valid token.
        name: String,
        /// The token.
        token: ApiToken,
    },
    /// Removes the token of the administration API with this name, and the tokens that were created
    /// with it.
    RevokeApiToken(String),
    /// Makes all members refuse these certificates at the administration API.
    RevokeApiCertificates(Vec<CertificateTag>),
    /// Adds, changes or removes a user.
    #[non_exhaustive]
    SetUser {
        /// The user's name.
        name: String,
        /// The user as the proposer saw it; `None` if there was none.
        expected: Option<Box<User>>,
        /// The user from now on; `None` to remove it, which bars the name.
        user: Option<Box<User>>,
    },
    /// Lifts the [`Bar`](crate::Bar) on the user of this name.
    LiftBar(String),
    /// Suspends the user of this name until [`Command::LiftBar`], regardless of the policy.
    SuspendUser(String),
    /// Asks whether a peer may learn the result of a login, and counts a failure.
    AttemptLogin {
        /// The origin of the attempt.
        attempt: LoginAttempt,
        /// Whether the guess was wrong, or has yet to be checked.
        failed: bool,
    },
    /// Refunds attempts that were counted as failures before a RADIUS server accepted them.
    RefundLogin {
        /// The origin of the attempts.
        attempt: LoginAttempt,
        /// The number of attempts.
        count: u8,
    },
    /// Like [`Command::PutSas`] for an SA that stays half-open, with only what has changed.
    AdvanceHalfOpen {
        /// The epoch of the gateway under which the step was made.
        epoch: u32,
        /// The change.
        step: Box<evergate_ike::record::HalfOpenStep>,
    },
    /// Forgets the failed logins that this scope [covers](LoginScope::covers).
    ForgetLoginFailures(LoginScope),
    /// Ends SAs, and the SAs that replace them, whichever member serves them: with a Delete at
    /// once, and a [deadline](evergate_ike::record::Deadline) for their packets.
    Terminate(Vec<SaKey>),
    /// Notes that a RADIUS server has accepted a login, so that the server gets an accounting Stop
    /// in any case.
    AcceptLogin(Box<crate::AcceptedLogin>),
    /// Notes that Accounting-On was sent, or was abandoned.
    AnnounceNas {
        /// The RADIUS group.
        group: String,
        /// The NAS address.
        nas: IpAddr,
    },
    /// Notes the result of an attempt to extend a lease from a DHCP server, unless the address now
    /// belongs to another peer, or the lease is already lost.
    UpdateDhcpLease {
        /// The identity that the address is leased to.
        identity: Identity,
        /// The lease as it is now.
        lease: Box<evergate_ike::policy::DhcpLease>,
    },
    /// Like [`Command::SetPolicy`], but the new version must be confirmed in time.
    #[non_exhaustive]
    TryPolicy {
        /// The version that the new policy replaces.
        expected: u64,
        /// The document.
        #[serde(with = "document")]
        policy: Arc<Policy>,
        /// The caller that applies the policy.
        author: String,
        /// The time within which the policy must be confirmed.
        within: std::time::Duration,
    },
    /// Keeps this version of the policy, which awaits its confirmation.
    ConfirmPolicy(u64),
    /// Replaces this version of the policy by the last confirmed one, unless it was confirmed.
    RevertPolicy(u64),
    /// A host that has presented a join token gives its name and address. Only that host can then
    /// be [admitted](Command::Admit) with the token.
    ClaimToken {
        /// The new member's name.
        member: String,
        /// The new member's `host:port`.
        address: String,
        /// SHA-256 of the token.
        digest: [u8; 32],
    },
    /// Records a step of an attempt to get a certificate by ACME.
    AdvanceOrder(AcmeAttempt, Box<AcmeStep>),
    /// Makes the ACME certificate of this name due now, also after failed orders.
    RenewCertificate(String),
    /// Moves established IKE SAs to a sibling of their gateway: all of them, or none. Opens the
    /// next disjoint reservation for each of their Child SAs.
    MoveSas(Box<crate::SaMove>),
    /// Changes the sessions and sign-in codes of the console.
    ChangeConsole(Box<crate::ConsoleSessionCommand>),
    /// Changes the account of the user of this name.
    ChangePeople(String, Box<crate::PeopleCommand>),
    /// Replaces the [endpoints](crate::State::sign_in_endpoints) that signing in needs.
    SetSignInEndpoints(Vec<std::net::SocketAddr>),
    /// Changes the records about users: an expiry, or monthly volumes.
    ChangeRecords(Box<crate::RecordCommand>),
    /// Does what [`Command::ClaimToken`] does, and binds the token to the key that the host has
    /// proved. A token that is bound to another key or role is refused.
    ClaimTokenWithKey(Box<crate::TokenClaim>),
    /// Notes that a host which is no member has the private key of this CA. Its certificates no
    /// longer admit a caller of the API.
    DistrustAuthority(evergate_model::KeyDigest),
    /// Voids all that people have from the portal: devices, sign-ins, invitations, and the
    /// passwords and one-time codes of local accounts.
    ResetAccounts,
    /// Says for how long the process of a tenure that has ended may go on forwarding. The leader
    /// proposes this with a takeover, and the process with a time of zero once it has stopped.
    NoteFormerOwner(crate::Tenure, std::time::Duration),
    /// Changes the [`Pki`](crate::Pki), if it still has this revision.
    ChangePki(u64, Box<crate::PkiChange>),
    /// Notes that a backup has been stored at this calendar time.
    NoteBackup(UnixMillis),
    /// Changes the policy, or stages a part of a change; see
    /// [`PolicyProposal`](crate::PolicyProposal).
    ChangePolicy(Box<crate::PolicyPart>),
    /// Ends all SAs, voids all tokens, sessions and devices, replaces the cluster-wide secrets and
    /// ACME's keys, and notes all other secrets as [exposed](crate::Exposure).
    DeclareCompromise(Box<crate::Compromise>),
    /// Begins a rotation of the cluster key, unless one is under way.
    BeginKeyRotation,
    /// Does what [`Command::NoteBackup`] does, and keeps the record. A backup with the new key ends
    /// a rotation, once no member needs another key.
    RecordBackup(Box<crate::BackupRecord>),
    /// Keeps what issuers have said about certificates, unless they have said something since.
    NoteStatuses(Vec<evergate_ike::certificate::CertificateStatus>),
    /// Puts a CRL in force that the proposer has verified, and that the others get from there.
    NoteCrl(Box<crate::CrlRecord>),
    /// Makes the join token or API token with this digest end with its maker.
    NoteMaker(crate::TokenDigest, Box<crate::Maker>),
    /// Keeps what the proposer has observed of the sites of these connections.
    NoteSites(Vec<(String, crate::SiteRecord)>),
}

/// Message IDs advanced by exchanges that changed no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The SA.
    pub sa: SaId,
    /// `inbound.next`.
    pub inbound_next: u32,
    /// `outbound.accounted()`.
    pub outbound_next: u32,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command was applied.
    Applied,
    /// Records were written and displaced these SAs, whose peer has authenticated again.
    Displaced(Vec<SaId>),
    /// The gateway was assigned.
    Epoch {
        /// The new epoch.
        epoch: u32,
    },
    /// Sequence numbers were reserved: our inbound SPI and the added range.
    Reserved(Vec<(u32, Range<u64>)>),
    /// Addresses were leased.
    Leased(Vec<IpAddr>),
    /// Nothing was leased yet: these SAs of the same peer hold the addresses that the peer should
    /// get, and get a liveness check (DPD) first.
    Contested(Vec<SaId>),
    /// Nothing was leased yet: the DHCP servers of a pool must be asked first.
    NeedsDhcp {
        /// The pool.
        pool: String,
        /// The slot of the identity to ask for.
        slot: u8,
    },
    /// The command was refused and changed nothing.
    Refused(Refusal),
}

/// The reason why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The epoch is not the current one: another process owns the gateway.
    #[error("epoch {given} of the gateway has ended; the current epoch is {current}")]
    StaleEpoch {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch in the command.
        given: u32,
        /// The current epoch.
        current: u32,
    },
    /// The epoch is the last one, but its owner gave the gateway up, or a newer process of the same
    /// member runs.
    #[error("epoch {epoch} of the gateway has no owner any more")]
    NotOwned {
        /// The gateway.
        gateway: GatewayId,
        /// The epoch.
        epoch: u32,
    },
    /// Another process of the member is the registered one.
    #[error("this process of member {0} is not the registered one")]
    Superseded(String),
    /// No process of the member ever registered.
    #[error("member {0} is not known")]
    UnknownMember(String),
    /// Some members run a release that lacks a format version.
    #[error("{version} of the replicated format is not supported by {}", members.join(", "))]
    FormatUnsupported {
        /// The version in the command.
        version: FormatVersion,
        /// The members that must be upgraded or removed.
        members: Vec<String>,
    },
    /// The member has virtual gateways.
    #[error("member {0} has virtual gateways")]
    HasGateways(String),
    /// The record's revision does not follow the stored one.
    #[error("revision {given} of SA {sa} does not follow {current}")]
    StaleRevision {
        /// The SA.
        sa: SaId,
        /// The revision in the command.
        given: u64,
        /// The stored revision.
        current: u64,
    },
    /// The peer has another SA, and its connection keeps the existing SA
    /// ([`Unique::Keep`](evergate_ike::policy::Unique)).
    #[error("the peer already has SA {0}, which is kept")]
    NotUnique(SaId),
    /// A record resumes a session whose ticket is no longer valid.
    #[error("the ticket of SA {0} was used or withdrawn")]
    TicketSpent(SaId),
    /// An SPI is in use by another SA.
    #[error("SPI {0:08x} is in use")]
    SpiInUse(u32),
    /// The policy version does not match.
    #[error("policy is at version {current}, not {given}")]
    StalePolicy {
        /// The version in the command.
        given: u64,
        /// The current version.
        current: u64,
    },
    /// A change of the policy with several parts cannot begin while another is in progress.
    #[error(
        "another large change of the policy is in progress, or was interrupted less than {} s ago; nothing was changed",
        crate::STAGING_TIMEOUT.as_secs()
    )]
    PolicyBeingStaged,
    /// The earlier parts of a change of the policy are gone.
    #[error(
        "the change of the policy was interrupted for more than {} s; nothing was changed",
        crate::STAGING_TIMEOUT.as_secs()
    )]
    StagingAbandoned,
    /// The version is not the current one, or it is confirmed already.
    #[error("version {0} of the policy does not await a confirmation")]
    NoPolicyTrial(u64),
    /// No address is left (or none is configured) in the pools.
    #[error("no address is left in pools {0:?}")]
    NoAddress(Vec<String>),
    /// A record (or a lease) names an address that another SA has.
    #[error("address {0} is leased to another SA")]
    AddressInUse(IpAddr),
    /// A user's address is already that of another user, identity or gateway.
    #[error("address {0} is already fixed for another user, identity or gateway")]
    AddressFixed(IpAddr),
    /// An SA belongs to another gateway than the one in the command.
    #[error("SA {sa} belongs to another gateway")]
    WrongGateway {
        /// The SA.
        sa: SaId,
        /// The gateway in the command.
        given: GatewayId,
    },
    /// The gateway that should get SAs is no sibling, or is not owned in the given epoch.
    #[error("the other gateway has changed its owner, or no longer shares the outer addresses")]
    NoSibling(GatewayId),
    /// An SA has changed since its move was proposed, or [cannot move](crate::State::can_move).
    #[error("SA {0} has changed, or has too few sequence numbers left for a move")]
    CannotMove(SaId),
    /// A limit was reached.
    #[error("limit reached: {0}")]
    Limit(&'static str),
    /// The leader that issued the command was no longer the leader when the command was logged.
    #[error("the command was issued in term {given}, and logged in another")]
    StaleTerm {
        /// The term of the leader that issued the command.
        given: u64,
    },
    /// There is no token for a member.
    #[error("there is no token for member {0}: it was never created, was used, or was revoked")]
    NotInvited(String),
    /// The token does not match.
    #[error("the token for member {0} does not match")]
    WrongToken(String),
    /// The token has expired.
    #[error("the token for member {0} has expired")]
    TokenExpired(String),
    /// The token was used.
    #[error("the token for member {0} was used already")]
    TokenUsed(String),
    /// No enrolment has this token.
    #[error("the token was used already, has expired or was revoked")]
    UnknownToken,
    /// The token was made for, or claimed by, the member of this name.
    #[error("the token belongs to the member {0:?}")]
    TokenOfOther(String),
    /// The token was first used with another key, or for another role.
    #[error("the token was used already, by a host with another key or role")]
    TokenOfOtherKey,
    /// Another member's enrolment is in progress.
    #[error("another membership change is in progress: {0} is joining or changing its role")]
    ChangeUnderWay(String),
    /// A valid token of the administration API has this name.
    #[error("there is a token named {0:?} already")]
    ApiTokenExists(String),
    /// No token of the administration API has this name.
    #[error("there is no token named {0:?}")]
    UnknownApiToken(String),
    /// The code, session or token that a new session or code comes from is no longer valid.
    #[error("the code, session or token was used already, has expired or was revoked")]
    ConsoleSessionEnded,
    /// The credential with which a token is being made has ended.
    #[error("the caller's credential has been revoked")]
    MakerRevoked,
    /// The user is not as the command expects.
    #[error("user {0:?} was changed meanwhile")]
    StaleUser(String),
    /// The attempt to get this ACME certificate has ended, or another process continues it.
    #[error("the order of ACME certificate {0:?} has ended, or another member continues it")]
    StaleOrder(String),
    /// The policy has no ACME certificate of this name.
    #[error("there is no ACME certificate {0:?}")]
    UnknownCertificate(String),
    /// The [`Pki`](crate::Pki) is not as the command expects.
    #[error("the users' CA was changed meanwhile, and nothing was done: try again")]
    StalePki,
    /// A login has to wait because of earlier failures.
    #[error("there were too many failed logins")]
    Throttled,
    /// A change of an account is refused.
    #[error(transparent)]
    SignIn(crate::SignInRefusal),
    /// The key files have no room for a new key.
    #[error(
        "a key file holds {} keys at most: run `ctl keys prune` first",
        crate::MAX_KEYS
    )]
    KeyFileFull,
}

impl Refusal {
    /// Whether the proposer has lost its virtual gateway (or never owned it) and must stop serving
    /// it.
    pub fn is_loss(&self) -> bool {
        matches!(
            self,
            Self::StaleEpoch { .. } | Self::NotOwned { .. } | Self::Superseded(_)
        )
    }
}

impl Command {
    /// A command that changes nothing but the time of the state.
    pub fn nothing() -> Self {
        Self::PutSas {
            epoch: 0,
            records: Vec::new(),
        }
    }

    /// Replaces the `expected` version of the policy without any guard, as earlier releases have.
    #[cfg(feature = "testing")]
    pub fn unguarded_policy(expected: u64, policy: Arc<Policy>) -> Self {
        Self::SetPolicy {
            expected,
            policy,
            author: String::new(),
        }
    }
}
