//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// A call of the administration API was admitted. All lines of the call have its `request_id`.
    DEBUG ApiCall = "api-call",
    /// A connection or call over TCP or from the console had no valid credentials, or exceeded a
    /// limit. Rate-limited.
    /// Remedy: Check the caller's token or certificate. If you do not know the address in `from`,
    /// restrict access to the port.
    WARN ApiRefused = "api-refused",
    /// A connection to the API is closed: its credentials are no longer valid, or it did not
    /// authenticate in time.
    INFO ApiClosed = "api-closed",
    /// The TLS files of the API were reloaded.
    INFO ApiTlsReloaded = "api-tls-reloaded",
    /// The new TLS files of the API are unusable. The previous ones remain in use.
    /// Remedy: Correct the files.
    WARN ApiTlsRefused = "api-tls-refused",
    /// An entry of the [audit log](administration.md#the-audit-log).
    INFO Audit = "audit",
    /// An entry of the audit log could not be replicated.
    /// Remedy: Keep this member's log, which has the entry, and run `ctl doctor`.
    WARN AuditFailed = "audit-failed",
    /// An operator took a backup.
    INFO BackupTaken = "backup-taken",
    /// An operator started a packet capture of an SA.
    INFO CaptureStarted = "capture-started",
    /// An operator started a packet capture that includes the keys of the SA.
    /// Remedy: Protect the capture file, and rekey the SA afterwards.
    WARN CaptureKeys = "capture-keys",
    /// A packet capture has ended.
    INFO CaptureEnded = "capture-ended",
    /// This member handles an API request that the member in `from` has forwarded.
    INFO RequestForwarded = "request-forwarded",
    /// Another member's counters could not be fetched.
    DEBUG ForwardFailed = "forward-failed",
    /// An operator created a join token.
    INFO MemberInvited = "member-invited",
    /// A host has presented a join token, and was given the credentials of a member or an arbiter.
    INFO MemberEnrolled = "member-enrolled",
    /// An operator revoked a join token.
    INFO TokenRevoked = "token-revoked",
    /// An operator requested that a learner become a voter.
    INFO MemberPromoted = "member-promoted",
    /// An operator requested the removal of a member.
    INFO MemberRemoved = "member-removed",
    /// `ctl drain --redirect` took effect, or was undone.
    INFO GatewaysDrained = "gateways-drained",
    /// After SIGHUP, the configuration file or the TLS files of the API were unusable, and the
    /// settings in force remain. Or the member could not record that its file is older than the
    /// policy.
    /// Remedy: Run `evergate check` on the file, correct it, and send SIGHUP again.
    WARN ReloadFailed = "reload-failed",
    /// The administration API has stopped. Tunnels are not affected.
    /// Remedy: Restart the member.
    ERROR ApiFailed = "api-failed",
    /// The socket for the web console or the portal could not be created. Tunnels are not affected.
    /// Remedy: Check the path of `--console` or `--portal` and its directory, and restart the
    /// member.
    WARN ConsoleSocketFailed = "console-socket-failed",
    /// The leader cannot renew a certificate of the users' CA or the portal's, and keeps trying.
    /// Remedy: Remove the cause that the message names, before `certificate-expiring` is raised.
    WARN RenewalFailed = "renewal-failed",
    /// The file with the history of traffic and takeovers cannot be read or written. Tunnels are
    /// not affected, and the other members have copies.
    /// Remedy: Check the room and the permissions in `state_dir`.
    WARN HistoryNotKept = "history-not-kept",
    /// The socket of the administration API could not be removed at shutdown.
    /// Remedy: Check the permissions of its directory.
    WARN ApiSocketKept = "api-socket-kept",
    /// A change of the policy that was made with `--confirm-within` was not confirmed in time. The
    /// last confirmed version is in force again.
    /// Remedy: If the change was right, apply it again and run `ctl config confirm`.
    WARN PolicyRolledBack = "policy-rolled-back",
    /// A change of the policy was not confirmed in time, but the state refused its rollback.
    /// Remedy: Remove the cause that the message names, and run `ctl config rollback`.
    ERROR PolicyRollbackFailed = "policy-rollback-failed",
}
