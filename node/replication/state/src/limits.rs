//! Limits of the replicated state: nothing in it grows without one.

evergate_catalog::limits! {
    /// IKE SAs, closed and half-open ones included. Five times what one cluster is meant to serve,
    /// and about 4 GB of records.
    pub const MAX_SAS: usize = 1_000_000;

    /// Members. Far more than is useful for a quorum.
    pub const MAX_MEMBERS: usize = 256;

    /// Addresses that a member reports of its host. Each lease searches those of all members;
    /// addresses within pools are reported first.
    pub const MAX_MEMBER_ADDRESSES: usize = 256;

    /// TCP ports that a member reports. Its own five, and `management_ports`; each costs all
    /// members a firewall rule.
    pub const MAX_MEMBER_PORTS: usize = 20;

    /// Former processes of a member that are remembered. A registration delayed by more restarts
    /// than this is not recognised as stale.
    pub const MAX_FORMER_INCARNATIONS: usize = 8;

    /// Last epoch of a virtual gateway. The IVs of IKE messages have 24 bits for the epoch: one
    /// start per minute for 31 years.
    pub const MAX_EPOCH: u32 = (1 << 24) - 1;

    /// Virtual gateways. A takeover walks over all.
    pub const MAX_GATEWAYS: usize = 4096;

    /// Child SAs in the record of one IKE SA. Far more than any peer needs; a record must fit into
    /// an entry of the log.
    pub const MAX_CHILDREN: usize = 4096;

    /// Virtual addresses of a peer. RFC 7296 expects only a few per family.
    pub const MAX_VIPS: usize = 16;

    /// Address leases that no record holds yet. This many peers may be between IKE_AUTH and its
    /// commit at once.
    pub const MAX_PENDING_LEASES: usize = 65_536;

    /// Vacant addresses whose last holder is remembered. This bounds their memory; the address that
    /// has been vacant for longest is forgotten first.
    pub const MAX_FORMER: usize = 65_536;

    /// Length of an identity whose former address is remembered, in bytes. This bounds the memory
    /// for former holders.
    pub const MAX_FORMER_IDENTITY: usize = 512;

    /// Pending address leases that one entry of the log frees. No entry may be slow after a long
    /// idle period.
    pub const MAX_EXPIRED_PER_ENTRY: usize = 1024;

    /// Sequence numbers that one extension of a reservation adds. Seconds at the highest rate, so
    /// that what a takeover skips stays far below the 2^32 that an ESN receiver can bridge (RFC
    /// 4303 appendix A2).
    pub const MAX_EXTENSION: u64 = 1 << 26;

    /// Cluster keys of a member at a time. A rotation needs two, and retired keys take the rest.
    pub const MAX_KEYS: usize = 4;

    /// Backups of one cluster key that are on record. Earlier ones are only counted.
    pub const MAX_BACKUPS_PER_KEY: usize = 64;

    /// Outstanding join tokens. A cluster grows by only a few members at a time.
    pub const MAX_INVITATIONS: usize = 16;

    /// Removed nodes that are remembered. A remembered node is notified of its removal when it
    /// returns.
    pub const MAX_DISMISSED: usize = 64;

    /// Length of the name, address or zone of a member, in bytes. Names of hosts have at most 255.
    pub const MAX_NAME: usize = 320;

    /// Weight of a member. Finer shares would be meaningless.
    pub const MAX_WEIGHT: u32 = 10_000;

    /// Tickets of interrupted IKE SAs. Further peers come back with a full handshake.
    pub const MAX_SUSPENDED: usize = 100_000;

    /// Accounting Stop records that wait for a server's acknowledgement. They take about 30 MB;
    /// further ones are dropped and counted.
    pub const MAX_UNSENT_STOPS: usize = 100_000;

    /// Disconnect and CoA requests in ten minutes. Each is remembered against replays; this allows
    /// 27 a second without a pause.
    pub const MAX_AUTHORIZATION_CHANGES: usize = 16_384;

    /// Events that are kept. About 1 MB; a slower reader is notified that it missed events.
    pub const MAX_EVENTS: usize = 8192;

    /// Alerts at a time. More would tell an operator nothing new.
    pub const MAX_ALERTS: usize = 64;

    /// Entries of the audit log. Members also write each one to their log.
    pub const MAX_AUDIT_ENTRIES: usize = 4096;

    /// Refused calls among the entries of the audit log. Refusals must not displace changes.
    pub const MAX_AUDIT_REFUSALS: usize = 256;

    /// Valid tokens of the API. Each call with a token searches them.
    pub const MAX_API_TOKENS: usize = 256;

    /// Sessions and sign-in codes of the console, for each role. Readers cannot lock out
    /// administrators.
    pub const MAX_CONSOLE_SESSIONS: usize = 512;

    /// Sessions of the console for one person or token, and likewise sign-in codes. A further one
    /// displaces the oldest.
    pub const MAX_CONSOLE_SESSIONS_EACH: usize = 16;

    /// People who have invited each other to the console in turn. A session keeps their names.
    pub const MAX_CONSOLE_INVITERS: usize = 16;

    /// Revoked certificates of the API that are replicated. 16 bytes each; `ctl doctor` names a
    /// member whose CRL has more.
    pub const MAX_API_REVOCATIONS: usize = 16_384;

    /// CRLs from URIs that the cluster keeps in force. The one that has not changed for the longest
    /// time makes room.
    pub const MAX_CRL_RECORDS: usize = 128;

    /// Versions of the policy that are kept. A snapshot has the changes between them.
    pub const MAX_REVISIONS: usize = 10;

    /// Bytes of a change of the policy that go into one log entry. About a hundred sites; a larger
    /// change has several entries, between which the commands of peers are committed.
    pub const MAX_POLICY_PART: usize = 256 << 10;

    /// Time between two entries of a change of the policy. The change is then abandoned, and
    /// another large change may begin.
    pub const STAGING_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

    /// Users that the API adds. A quarter more than one cluster is meant to serve.
    pub const MAX_USERS: usize = 250_000;

    /// Removed users beyond which no new user name is accepted. A removed user that was forgotten
    /// could log in again; existing users can still be removed.
    pub const MAX_REMOVED_USERS: usize = 100_000;

    /// Monthly volumes, from which no further user without an entry is counted in that month. Such
    /// users come from RADIUS or have a certificate.
    pub const MAX_VOLUMES: usize = 300_000;
    /// Ended holdings in the history of virtual addresses, about 80 bytes of a snapshot each. A
    /// further one displaces the oldest.
    pub const MAX_HOLDINGS: usize = 65_536;
    /// Ended holdings of one user, above which the user displaces only the user's own in a full
    /// history. Reconnecting in a loop must not erase the history of others.
    pub const MAX_HOLDINGS_EACH: usize = 512;

    /// Devices of the portal, of all people together. They take about 60 MB.
    pub const MAX_DEVICES: usize = 300_000;
    /// Sessions of one person at the portal. A further one displaces the oldest.
    pub const MAX_PORTAL_SESSIONS: usize = 8;
    /// Wrong one-time codes that may come with a person's right password without a delay. A person
    /// mistypes far fewer.
    pub const MAX_WRONG_CODES: u32 = 10;
    /// Time between further codes. Somebody who knows the password guesses a code within a day with
    /// a probability of 0.03 %.
    pub const WRONG_CODE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(900);
    /// Sign-ins at providers in ten minutes whose nonces are remembered. The provider refuses a
    /// code that is used again in any case.
    pub const MAX_NONCES: usize = 16_384;
    /// Addresses of the portal and of providers that are open before a sign-in. Each is an element
    /// of every member's firewall.
    pub const MAX_SIGN_IN_ENDPOINTS: usize = 256;
    /// Names and sources whose failed logins are counted. An unauthenticated peer chooses both.
    pub const MAX_LOGIN_COUNTS: usize = 32_768;

    /// IKE SAs that get a liveness check at the same time because their virtual address is
    /// contested. Beyond that, a new SA gets an address that is free.
    pub const MAX_CONTESTED: usize = 1024;

    /// Pairs of a RADIUS group and a NAS address for which Accounting-On is sent. Each pair is
    /// remembered.
    pub const MAX_ANNOUNCED: usize = 1024;

    /// Outages of all members and steps of their clocks that are remembered. They date the audit
    /// log; the smallest is forgotten first.
    pub const MAX_CALENDAR_CORRECTIONS: usize = 64;
}
