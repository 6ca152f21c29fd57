//! Configuration of a replica.

use super::types::ARBITER_BIT;
use crate::ReplicaConfig;
use bytes::Bytes;
use evergate_interconnect::{Interconnect, JoinToken, TlsCredentials, TlsError};
use evergate_ownership::election::{ElectionTiming, NodeId, RaftNode};
use evergate_state::SnapshotError;
use evergate_store::{Storage, StoreError, seal::BlobSealError};
use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

/// Raft's own timers. They are fixed when it starts, and are also its timeouts for answers, so they
/// are longer than any network or disk needs. Lease heartbeats and [elections](super::election) use
/// shorter timers of their own instead.
pub(super) const RAFT_HEARTBEAT: Duration = Duration::from_millis(250);
evergate_catalog::limits! {
    /// Timeout for entries to become durable on a member. Then the connection is considered dead.
    pub(super) const RAFT_PATIENCE: Duration = Duration::from_secs(10);
}

/// Raft configuration of a member.
#[derive(Debug)]
pub struct RaftConfig {
    /// Basic replica settings. The key must be the same on all members.
    pub replica: ReplicaConfig,
    /// Storage for the log and snapshots.
    pub storage: Storage,
    /// This member's name. It must be among the members, and in the certificate.
    pub name: String,
    /// Source of connections to other members; `None` on a standalone member.
    pub interconnect: Option<InterconnectSource>,
    /// The initial members, with the same order and addresses on each of them. A member with an
    /// empty log first queries all others: if none belongs to a cluster yet they form one,
    /// otherwise it joins theirs. After that, Raft tracks the membership.
    pub members: Vec<RaftNode>,
    /// The names of the arbiters among the initial members and this one. An arbiter does not use
    /// the key in `replica`, and its state stays empty.
    pub arbiters: BTreeSet<String>,
    /// Whether a sole initial member with an empty log may form a cluster. False if it is known to
    /// have formed one before.
    pub may_found: bool,
    /// Settings for joining an existing cluster with an empty log.
    pub join: Option<JoinConfig>,
    /// Credentials for authenticating members; `None` on a standalone member.
    pub credentials: Option<TlsCredentials>,
    /// Heartbeat and election timing.
    pub timing: ElectionTiming,
}

/// Settings for joining an existing cluster.
#[derive(Debug)]
pub struct JoinConfig {
    /// Members to ask, `host:port`.
    pub addresses: Vec<String>,
    /// The join token. Only an existing member that lost its data may join without one.
    pub token: Option<JoinToken>,
    /// The keys of the members that the token vouches for. Without any, the certificate of the
    /// member that is asked first counts alone.
    pub pins: Vec<evergate_interconnect::enrolment::KeyPin>,
}

/// Source of connections to other members.
#[derive(Debug)]
pub enum InterconnectSource {
    /// TCP, with these listeners for incoming connections, and the addresses of those that admit
    /// only members.
    Tcp(Vec<std::net::TcpListener>, Vec<std::net::SocketAddr>),
    /// A custom transport.
    Other(Arc<dyn Interconnect>),
}

/// Error that prevents a member from starting.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The log or snapshot store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A sealing key cannot be created.
    #[error("sealing: {0}")]
    Seal(#[from] BlobSealError),
    /// The snapshot cannot be opened.
    #[error("snapshot {number}: {source}")]
    Snapshot {
        /// Number of entries that the snapshot covers.
        number: u64,
        /// The sealing error.
        source: BlobSealError,
    },
    /// The snapshot was unsealed but cannot be decoded.
    #[error("snapshot {number}: {source}")]
    SnapshotContent {
        /// Number of entries that the snapshot covers.
        number: u64,
        /// The decoding error.
        source: SnapshotError,
    },
    /// The log cannot be applied, or no longer be written.
    #[error("{0}")]
    Log(Arc<str>),
    /// The TLS credentials are unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The configuration is inconsistent, or conflicts with the stored data.
    #[error("cluster configuration: {0}")]
    Config(String),
    /// The cluster refused to admit this member.
    #[error("the cluster refuses this member: {0}")]
    Refused(String),
    /// The founder of a cluster has an empty log in this storage: see [`RaftConfig::may_found`].
    #[error(
        "there is no state in {0}, and this member founds no second cluster. If other members \
         have their state, remove this member there, and run `evergate reset` and `evergate join` \
         here. If none has, see `evergate restore`, or run `evergate reset` and `evergate init`. \
         Only if this cluster has never run, create the file `may-found` there"
    )]
    FoundedBefore(String),
    /// This member's data belongs to a superseded generation of the cluster.
    #[error(
        "generation {later} of this cluster has begun, but this member belongs to generation \
         {own}: its state is out of date, so it serves nothing. To rejoin, it needs a token \
         and an empty state_dir: run `evergate reset` and `evergate join`; if `evergate recover` \
         was interrupted here, run it again"
    )]
    Superseded {
        /// This member's generation number.
        own: u64,
        /// The later generation's number.
        later: u64,
    },
    /// Two members have each begun a generation with this number, and the other's is the later.
    #[error(
        "this member and another have each begun a generation {0}, and the other's counts, so \
         this member serves nothing. What was changed here since is only in this state. To keep \
         it, stop all members and run `evergate recover` here. To give it up, run `evergate \
         reset` and `evergate join`"
    )]
    Forked(u64),
    /// The state is from a release before 0.2.0, and has other members.
    #[error(
        "it is from a release before 0.2.0, with whose members this one cannot run. Its own \
         release still starts from it. {MIGRATION_STEP}"
    )]
    NotMigrated,
    /// The cluster was migrated from a member that lacked changes which this one has.
    #[error(
        "it has changes that the migrated cluster lacks, since that was migrated from a member \
         that was behind. To keep them, stop all members. On the one that was migrated, and on any \
         other whose state_dir has a folder before-migration, move state_dir aside and put that \
         folder in its place; this gives up what was changed since the migration. Then compare the \
         logs with `evergate recover`, and migrate the newest. To give this member's changes up \
         instead, run `evergate reset` and `evergate join` here"
    )]
    AheadOfMigration,
    /// Another member runs a release before 0.2.0.
    #[error(
        "another member runs a release before 0.2.0, with which this one cannot run. \
         {MIGRATION_STEP}"
    )]
    OlderMembers,
    /// An operating system error.
    #[error("{0}: {1}")]
    System(&'static str, io::Error),
    /// Raft does not start.
    #[error("raft: {0}")]
    Raft(String),
}

const MIGRATION_STEP: &str = "If a member was migrated already, start that one, and then this \
    one. Otherwise stop all members, install this release on each, and run `evergate recover \
    --the-others-are-gone` on one only: that with the longest log, which `evergate recover` \
    shows. Start that member, and then the others, which rejoin. Only the SAs end";

impl JoinError {
    /// Whether only another release or a migration can help, and no further start.
    pub fn needs_other_release(&self) -> bool {
        match self {
            Self::NotMigrated
            | Self::AheadOfMigration
            | Self::OlderMembers
            | Self::Store(StoreError::Format { .. }) => true,
            Self::SnapshotContent { source, .. } => source.is_of_other_release(),
            _ => false,
        }
    }
}

impl RaftConfig {
    /// Configuration for a standalone member.
    pub fn single(replica: ReplicaConfig, storage: Storage, name: &str) -> Self {
        Self {
            replica,
            storage,
            name: name.to_owned(),
            interconnect: None,
            members: vec![RaftNode {
                name: name.to_owned(),
                address: String::new(),
                keys: Vec::new(),
            }],
            arbiters: BTreeSet::new(),
            may_found: true,
            join: None,
            credentials: None,
            // Timing is irrelevant here: there are no followers, and the member elects itself at
            // once.
            timing: ElectionTiming {
                heartbeat: Duration::from_millis(100),
                election_min: Duration::from_millis(300),
                election_max: Duration::from_millis(600),
            },
        }
    }

    pub(super) fn is_arbiter(&self) -> bool {
        self.arbiters.contains(&self.name)
    }

    /// Marks a node ID with the role of the member of this name.
    pub(super) fn with_role(&self, name: &str, node: NodeId) -> NodeId {
        match self.arbiters.contains(name) {
            true => node | ARBITER_BIT,
            false => node,
        }
    }

    /// The initial members and their roles, on which all must agree before they form a cluster.
    pub(super) fn founders(&self) -> Result<Bytes, JoinError> {
        evergate_model::wire::encode(&(&self.members, &self.arbiters))
            .map(Bytes::from)
            .map_err(|e| JoinError::Config(e.to_string()))
    }

    /// Whether this member bootstraps a cluster by itself, which others may join later.
    pub(super) fn bootstraps_alone(&self) -> bool {
        self.credentials.is_some() && self.members.len() == 1 && self.join.is_none()
    }

    pub(super) fn check(&self) -> Result<(), JoinError> {
        let wrong = |what: String| Err(JoinError::Config(what));
        let own = self.members.iter().filter(|n| n.name == self.name).count();
        if let Some(join_config) = &self.join {
            if self.interconnect.is_none() || self.credentials.is_none() {
                return wrong("joining a cluster needs an interconnect and credentials".into());
            }
            if join_config.addresses.is_empty() {
                return wrong("joining a cluster needs the address of a member".into());
            }
        } else if own != 1 {
            return wrong(format!(
                "{:?} must be listed in members exactly once",
                self.name
            ));
        }
        let mut names: Vec<_> = self.members.iter().map(|n| &n.name).collect();
        names.sort_unstable();
        if names.windows(2).any(|pair| pair[0] == pair[1]) {
            return wrong("two members have the same name".into());
        }
        if self.members.len() > 1 && (self.interconnect.is_none() || self.credentials.is_none()) {
            return wrong("several members need an interconnect and credentials".into());
        }
        Ok(())
    }

    pub(super) fn raft(&self) -> Result<openraft::Config, JoinError> {
        let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
        let entries = self.replica.snapshot_entries.max(1);
        let patience = RAFT_PATIENCE.max(self.timing.election_max * 4);
        openraft::Config {
            cluster_name: "evergate".into(),
            heartbeat_interval: millis(RAFT_HEARTBEAT.max(self.timing.heartbeat)),
            election_timeout_min: millis(patience),
            election_timeout_max: millis(patience + patience / 5),
            // Our transport reports a log that has shrunk. Raft must tolerate the cases that the
            // transport misses.
            allow_log_reversion: Some(true),
            enable_pre_vote: Some(true),
            install_snapshot_timeout: 60_000,
            max_payload_entries: 1024,
            snapshot_policy: match self.is_arbiter() {
                true => openraft::SnapshotPolicy::Never,
                false => openraft::SnapshotPolicy::LogsSinceLast(entries),
            },
            // For members that lag a little: seconds under full load. sled keeps them in memory.
            max_in_snapshot_log_to_keep: if self.credentials.is_some() {
                entries.min(256)
            } else {
                0
            },
            replication_lag_threshold: entries.saturating_mul(2),
            // The log is read from memory and written by one thread: a few big writes are enough.
            max_append_entries: Some(1024),
            broadcast_submitted_on_append: Some(true),
            ..openraft::Config::default()
        }
        .validate()
        .map_err(|e| JoinError::Config(e.to_string()))
    }
}
