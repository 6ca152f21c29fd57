//! Limits of the replicated state: nothing in it grows without one.

/// IKE SAs, tombstones and half-open ones included: ten times what one cluster is meant to serve,
/// and about 4 GB of records.
pub const MAX_SAS: usize = 1_000_000;

/// Members: far more than a quorum is good for; members that are gone for good are removed.
pub const MAX_MEMBERS: usize = 256;

/// Addresses that one member reports of its host. Each lease searches those of all members.
pub const MAX_MEMBER_ADDRESSES: usize = 256;

/// TCP ports that one member reports. Each costs all members a firewall rule.
pub const MAX_MEMBER_PORTS: usize = 20;

/// Former processes remembered per member. A registration delayed by more restarts than this is not
/// recognised as stale.
pub const MAX_FORMER_INCARNATIONS: usize = 8;

/// The last epoch of a virtual gateway: the IVs of IKE messages have 24 bits for it.
pub const MAX_EPOCH: u32 = (1 << 24) - 1;

/// Virtual gateways: a few per member suffice, and each takeover walks over all of them.
pub const MAX_GATEWAYS: usize = 4096;

/// Child SAs of one IKE SA: far above what any peer needs; keeps one record from becoming an entry
/// that is too big for the log.
pub const MAX_CHILDREN: usize = 4096;

/// Virtual addresses of one peer: RFC 7296 knows no more than a few per family.
pub const MAX_VIPS: usize = 16;

/// Leases not yet held by a record: the number of peers that may be between IKE_AUTH and its commit
/// at once.
pub const MAX_PENDING_LEASES: usize = 65_536;

/// Vacant addresses whose last holder is remembered; the one that has been vacant for longest is
/// forgotten first.
pub const MAX_FORMER: usize = 65_536;

/// Length in bytes of an identity whose former address is remembered: bounds what [`MAX_FORMER`]
/// may cost.
pub const MAX_FORMER_IDENTITY: usize = 512;

/// Pending leases that one entry frees at most, so that no entry is slow after a long silence.
pub const MAX_EXPIRED_PER_ENTRY: usize = 1024;

/// Sequence numbers that one extension adds at most: seconds at the highest rate, so that what a
/// takeover skips stays far below the 2^32 that an ESN receiver can bridge (RFC 4303 appendix A2).
pub const MAX_EXTENSION: u64 = 1 << 26;

/// Cluster keys that a member has at a time: one, and during a rotation the one before.
pub const MAX_KEYS: usize = 4;

/// Outstanding join tokens. A cluster grows by only a few members at a time.
pub const MAX_INVITATIONS: usize = 16;

/// Removed nodes that are remembered, so that they can be notified if they return.
pub const MAX_DISMISSED: usize = 64;

/// Length in bytes of the name, address or zone of a member: names of hosts have at most 255.
pub const MAX_NAME: usize = 320;

/// Maximum weight of a member. Finer shares would be meaningless.
pub const MAX_WEIGHT: u32 = 10_000;

/// Tickets of interrupted IKE SAs: as many as one cluster is meant to serve. Further peers come
/// back with a full handshake.
pub const MAX_SUSPENDED: usize = 100_000;

/// Sessions that have ended and wait for a server to acknowledge their Stop: as many as one cluster
/// is meant to serve, and about 30 MB.
pub const MAX_UNSENT_STOPS: usize = 100_000;

/// Disconnect and CoA requests that are remembered against replays: 27 a second, without a pause.
pub const MAX_ORDERS: usize = 16_384;

/// Events that are kept: about 3 MB, and what a reader may fall behind without missing any.
pub const MAX_EVENTS: usize = 8192;

/// Alerts that are raised at a time. More would tell an operator nothing new.
pub const MAX_ALERTS: usize = 64;

/// Entries of the audit log: weeks of work by people. Members also write each one to their log.
pub const MAX_AUDIT_ENTRIES: usize = 4096;

/// Those among them of calls that were refused.
pub const MAX_AUDIT_REFUSALS: usize = 256;

/// Valid tokens of the administration API; each call with a token searches them.
pub const MAX_API_TOKENS: usize = 256;

/// Revoked certificates of the administration API that are replicated, of 16 bytes each.
pub const MAX_API_REVOCATIONS: usize = 16_384;

/// Versions of the policy that are kept, the current one included. Each is part of every snapshot.
pub const MAX_REVISIONS: usize = 10;

/// Users that the administration API adds: as many as one cluster is meant to serve.
pub const MAX_USERS: usize = 100_000;

/// Removed users beyond which no new name is taken. Those that exist can still be removed.
pub const MAX_REMOVED_USERS: usize = 100_000;

/// Names and sources whose failed logins are counted. A stranger chooses both.
pub const MAX_LOGIN_COUNTS: usize = 32_768;

/// IKE SAs that are asked at one time whether they still need their virtual address. Beyond it, a
/// new SA gets what is free.
pub const MAX_CONTESTED: usize = 1024;

/// Pairs of a RADIUS group and a NAS address for which Accounting-On is sent.
pub const MAX_ANNOUNCED: usize = 1024;
