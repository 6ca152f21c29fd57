//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// A new cluster forms only when all members of `cluster.members` run, and `member` does not
    /// answer yet.
    INFO BootstrapWaiting = "bootstrap-waiting",
    /// The joining member has not been admitted yet, for the reason given. The member retries.
    INFO JoinWaiting = "join-waiting",
    /// A node with a certificate from the cluster's CA was not allowed to join, for the reason
    /// given. A member that has lost its disk is admitted after two seconds.
    /// Remedy: If you do not recognise the node, find out where it got the certificate and the
    /// cluster key.
    WARN JoinRefused = "join-refused",
    /// A member has used its token to join.
    INFO MemberAdmitted = "member-admitted",
    /// A member that has lost its state, or first starts after the founding, joins as a new node.
    INFO MemberRejoins = "member-rejoins",
    /// A new member is added as a learner, and catches up with the log.
    INFO LearnerAdded = "learner-added",
    /// A new member has finished joining.
    INFO MemberJoined = "member-joined",
    /// The leader changes the membership: the members in `votes` become voters, and those in `gone`
    /// are removed.
    INFO MembershipChanging = "membership-changing",
    /// A membership change failed, for the reason given. The leader retries it.
    /// Remedy: If the warning persists, check with `ctl members` that a majority is running.
    WARN MembershipFailed = "membership-failed",
    /// The leader has found that the disk of `member` was [restored from a
    /// copy](cluster.md#restored-and-cloned-members).
    /// Remedy: Restart that member. It then rejoins.
    WARN MemberRolledBack = "member-rolled-back",
    /// This member's disk was [restored from a
    /// copy](cluster.md#restored-and-cloned-members).
    /// Remedy: Restart this member. It then rejoins.
    ERROR RolledBack = "rolled-back",
    /// Connections to another member keep failing because of a certificate.
    /// Remedy: Run `evergate check` on both members, and compare their `ca`, `crl` and clocks.
    WARN MemberCertificateRefused = "member-certificate-refused",
    /// The cluster has listed the keys of a member, and accepts no other for it.
    INFO MemberKeysListed = "member-keys-listed",
    /// The cluster does not list the key in this member's files.
    /// Remedy: If the member has started with that key, put the former key and certificate back, or
    /// remove the member and add it again. Otherwise restore the majority.
    ERROR MemberKeyUnlisted = "member-key-unlisted",
    /// This member was removed from the cluster, and serves nothing.
    /// Remedy: Stop the member. To rejoin, it needs a new token and an empty `state_dir`.
    ERROR Removed = "removed",
    /// The leader is leaving, or is an arbiter, and transfers the leadership to another member.
    INFO SteppingDown = "stepping-down",
    /// The leader has committed nothing for five seconds, and lets the other voters elect a new
    /// leader.
    /// Remedy: Check the disks, and the MTU between members.
    WARN LeaderStalled = "leader-stalled",
    /// Another voter is cut off from the leader alone, and cannot relay for a shared address. This
    /// member reaches both, and stands for election.
    /// Remedy: Check the network between the other two voters.
    WARN LeaderUnheard = "leader-unheard",
    /// This member is one of [two voters](cluster.md#two-members-alone) and is stopping,
    /// so the other member becomes the only voter.
    INFO VoteGivenUp = "vote-given-up",
    /// This member is one of two voters and is stopping, but could not give up its vote.
    /// Remedy: Start this member again soon: the other member may have no majority.
    WARN VoteKept = "vote-kept",
    /// The generation of the member's cluster, if it is not the first.
    INFO Generation = "generation",
    /// A newer generation of the cluster exists, so this member has stopped serving.
    /// Remedy: Add this member to the new generation, with a token and an empty `state_dir`.
    ERROR Superseded = "superseded",
    /// The member could not record on its disk that a newer generation of the cluster exists.
    /// Remedy: Do not start this member again with its present `state_dir`.
    WARN SupersededUnrecorded = "superseded-unrecorded",
    /// The state of a release before 0.2.0 was migrated, here or by another member. Its SAs have
    /// ended. The former files are in `before-migration` in `state_dir`; delete them once the
    /// cluster works and has a new backup.
    INFO StateMigrated = "state-migrated",
    /// An upgrade was finalised, so this version of the replicated format is now in use. Earlier
    /// releases can no longer read the log.
    INFO FormatRaised = "format-raised",
    /// All members have this cluster key first in their key files, so it now encrypts new entries.
    INFO ClusterKeyUsed = "cluster-key-used",
    /// The member no longer accepts requests from other members.
    /// Remedy: Restart the member.
    ERROR ClusterPortFailed = "cluster-port-failed",
    /// A connection to the cluster port could not be accepted.
    /// Remedy: Check the limit on open files, and the free memory.
    WARN ClusterAcceptFailed = "cluster-accept-failed",
    /// Raft did not shut down cleanly. Nothing that was committed is lost.
    /// Remedy: Nothing, unless the next start fails.
    WARN RaftStopFailed = "raft-stop-failed",
    /// The member stopped without a majority, so some of its changes were not committed. No peer
    /// has learnt of those changes. Remedy: Start the other members, or repair the network between
    /// them.
    WARN CommitsAbandoned = "commits-abandoned",
    /// Raft has stopped, for the reason given, so this member stops serving.
    /// Remedy: Check the disk. If the disk works, report a bug.
    ERROR RaftFailed = "raft-failed",
    /// The replicated log cannot be written to this member's disk. Remedy: Free space on the disk,
    /// or repair it.
    ERROR StorageFailed = "storage-failed",
}
