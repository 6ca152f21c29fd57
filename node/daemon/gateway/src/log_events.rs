//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// The SAs of a previous process were resumed. `preinstalled` counts the Child SAs that the
    /// [warm standby](failover.md#warm-standby) had ready.
    INFO Resumed = "resumed",
    /// This process has stopped serving a gateway, because another process may own the gateway or
    /// the log has failed.
    /// Remedy: Run `ctl doctor`. After a stall or a network outage, another member serves the
    /// gateway.
    ERROR GatewayHalted = "gateway-halted",
    /// A move of SAs to a sibling gateway was refused, usually because the sibling has just changed
    /// its owner. The SAs are served as before.
    DEBUG MoveRefused = "move-refused",
    /// We initiate an IKE SA.
    INFO Initiating = "initiating",
    /// We initiate an IKE SA again after a failure.
    DEBUG InitiationRetried = "initiation-retried",
    /// We cannot initiate: no remote address is known, or there is no route to it.
    /// Remedy: Check `remote_addrs`, `local_addrs` and the routes.
    WARN InitiateFailed = "initiate-failed",
    /// A name in `remote_addrs` could not be looked up.
    /// Remedy: Check the name and the host's name servers.
    WARN ResolveFailed = "resolve-failed",
    /// A Child SA is not retried, because `keyingtries` is exhausted.
    /// Remedy: Correct the cause of the failures, and run `ctl initiate`.
    WARN KeyingtriesExhausted = "keyingtries-exhausted",
    /// While we set up an IKE SA, one address of the peer did not answer or refused, so the next
    /// address is tried.
    INFO NextAddress = "next-address",
    /// The peer does not answer over UDP, so a new IKE SA, `by`, is set up over TCP.
    INFO TcpFallback = "tcp-fallback",
    /// A gateway that did not respond earlier has answered IKE_SA_INIT, so a new IKE SA, `by`,
    /// presents our ticket again.
    INFO ResumptionRetried = "resumption-retried",
    /// Our ticket was refused or ignored, so a new IKE SA, `by`, is set up with a full handshake.
    INFO ResumptionFailed = "resumption-failed",
    /// An IKE_SA_INIT request was rejected: there is no connection for its addresses, no algorithm
    /// in common, or the peer speaks IKEv1. Also logged for a refused ticket.
    /// Remedy: Follow the field `advice`, and see [usual
    /// causes](diagnosis.md#messages-of-failed-handshakes).
    WARN InitRefused = "init-refused",
    /// An exchange failed, or was refused by us or by the peer. The line gives the reason,
    /// [once for each cause](diagnosis.md#log-lines-of-failed-handshakes).
    /// Remedy: Follow the field `advice`, and see
    /// [usual causes](diagnosis.md#messages-of-failed-handshakes).
    WARN NegotiationFailed = "negotiation-failed",
    /// A request of the peer collided with one of ours, and was answered with TEMPORARY_FAILURE.
    DEBUG RequestPostponed = "request-postponed",
    /// One end tried to rekey or delete an SA that the other end had already replaced or deleted.
    DEBUG RekeyCollided = "rekey-collided",
    /// Both ends are authenticated. The line says "resumed" if a ticket was used.
    INFO IkeEstablished = "ike-established",
    /// The IKE SA was replaced by the one in `by`.
    INFO IkeRekeyed = "ike-rekeyed",
    /// The IKE SA was closed. `reason` is `deleted-by-peer`, `deleted-by-us`, `rekeyed`,
    /// `reauthenticated`, `redirected`, `expired`, `withdrawn` (the policy no longer admits the
    /// SA), `displaced`, `max-devices` (another device of the user took its place), `childless` (it
    /// had no Child SA), `peer-lost-state` (the peer sent its QCD token), `peer-silent` or
    /// `setup-failed`. For the last two, the preceding warning gives the cause. For an
    /// unauthenticated peer, only that warning is logged.
    INFO IkeClosed = "ike-closed",
    /// An IKE SA that we initiated again after a failure was closed.
    DEBUG IkeRetryClosed = "ike-retry-closed",
    /// We reauthenticate with the new IKE SA in `by`. The old SA closes once the new one has all
    /// Child SAs. A failure is logged as a warning and retried after 30 s, and the old SA continues
    /// until it expires.
    INFO IkeReauthenticating = "ike-reauthenticating",
    /// The peer, which initiated the IKE SA, was asked to reauthenticate (RFC 4478) because of
    /// `reauth_time`, an operator or a volume limit. If the peer does not, it is asked again after
    /// 30 s or more, until the SA expires.
    INFO IkeReauthenticationAsked = "ike-reauthentication-asked",
    /// This IKE SA is closed because the peer has authenticated on a new one: see `unique` in
    /// [configuration](configuration.md). Any virtual address moves to the new SA.
    INFO IkeDisplaced = "ike-displaced",
    /// An IKE SA has moved to other addresses, because our addresses or routes changed or the
    /// current path failed.
    INFO IkeMoved = "ike-moved",
    /// We have switched to a peer's new address, after a MOBIKE update or a change of its NAT
    /// mapping.
    INFO PeerMoved = "peer-moved",
    /// The peer is redirected to the gateway in `to`. `place` is `auth` or `established`. Redirects
    /// in IKE_SA_INIT are only counted, in `ctl status`.
    INFO RedirectSent = "redirect-sent",
    /// We were redirected, and set up an IKE SA with the gateway in `to`. `place` is `init`, `auth`
    /// or `established`.
    INFO RedirectFollowed = "redirect-followed",
    /// An SA ignored a message that anyone could have sent: the message was not authentic, or
    /// unexpected.
    DEBUG IkeIgnored = "ike-ignored",
    /// A message that matches no SA was dropped, for the reason given.
    DEBUG IkeDropped = "ike-dropped",
    /// A NAT keepalive could not be sent.
    DEBUG KeepaliveFailed = "keepalive-failed",
    /// A Child SA was established. The line gives both SPIs.
    INFO ChildEstablished = "child-established",
    /// A Child SA was rekeyed. The line gives both new SPIs, and the old inbound SPI in `replaces`.
    INFO ChildRekeyed = "child-rekeyed",
    /// A Child SA was closed, for the `reason` given.
    INFO ChildClosed = "child-closed",
    /// A Child SA is deleted because it has carried no traffic for its `inactivity`.
    INFO ChildInactive = "child-inactive",
    /// The data plane refused a Child SA, which then carries no traffic, or a change of its replay
    /// window.
    /// Remedy: Run `ctl doctor`. With the kernel's data plane, check that the kernel has the
    /// algorithms.
    ERROR PlaneRefused = "plane-refused",
    /// The routes of protected prefixes could not be set up, so traffic to a prefix may leave
    /// unprotected.
    /// Remedy: Look at `ip rule` and table 220.
    ERROR ProtectFailed = "protect-failed",
    /// An IKE SA or a Child SA is ended because it has [lost its
    /// access](policy.md#who-loses-access), for the reason given.
    INFO AccessWithdrawn = "access-withdrawn",
    /// IKE SAs of a gateway were checked against the policy: all after a takeover or a new CRL, or
    /// those that a change of the policy or a user can affect. That took `micros` microseconds.
    INFO SasRechecked = "sas-rechecked",
    /// A session is ended because of its Session-Timeout, its Idle-Timeout or a Disconnect-Request.
    INFO SessionEnding = "session-ending",
    /// A peer's fixed address belongs to a member or a gateway, or is not a host address. The peer
    /// gets an address from its pools instead.
    /// Remedy: Assign another address to the peer.
    WARN AddressUnusable = "address-unusable",
    /// A virtual address that a peer has assigned to us could not be added to its interface, or
    /// removed from it.
    /// Remedy: Check that the interface exists.
    ERROR VirtualAddressFailed = "virtual-address-failed",
    /// A peer gets no address from DHCP, or its DHCP lease could not be renewed yet. The line gives
    /// the reason.
    /// Remedy: Check the DHCP server, its range, and its route to the relay address.
    WARN DhcpFailed = "dhcp-failed",
    /// A DHCP lease was renewed.
    DEBUG DhcpRenewed = "dhcp-renewed",
    /// The renewal of a DHCP lease was refused, or the lease has expired, so its tunnel is ended.
    /// Remedy: Check the DHCP server. The peer can connect again.
    WARN DhcpLost = "dhcp-lost",
    /// A reservation of sequence numbers could not be extended. Once it runs out, packets are
    /// dropped as `exhausted`.
    /// Remedy: Rekey the Child SA.
    WARN ReservationRefused = "reservation-refused",
    /// A Child SA is rekeyed before its sequence numbers run out, or because the peer asked us to
    /// skip more than remain.
    INFO SequenceNumbersLow = "sequence-numbers-low",
    /// The peer is a cluster that has failed over, and asked us to skip `delta` sequence numbers
    /// (RFC 6311).
    INFO ReplayCounterSync = "replay-counter-sync",
    /// After a takeover, the peer has skipped sequence numbers. Packets up to `edge` can no longer
    /// be replayed.
    INFO ReplayWindowClosed = "replay-window-closed",
    /// Since the replay window was advanced after a takeover, only older packets have arrived: an
    /// attacker is replaying them, or the peer did not skip. The Child SA is rekeyed.
    /// Remedy: If this happens after each takeover, check the peer's support for RFC 6311.
    WARN ReplayWindowAhead = "replay-window-ahead",
    /// The replicated state rejected a change. The change had no effect, and is retried.
    /// Remedy: Unless the line names a limit, report a bug.
    WARN ChangeRefused = "change-refused",
    /// The replicated state rejected a report of replay windows or traffic volumes.
    DEBUG ReportRefused = "report-refused",
    /// A worker stopped before its last changes were committed. No state that a peer relies on is
    /// lost.
    /// Remedy: Check that the cluster has a quorum.
    WARN CommitsUnfinished = "commits-unfinished",
    /// A line of output of an `updown` [program](updown.md).
    INFO UpdownOutput = "updown-output",
    /// An `updown` program could not be run, [may not be
    /// run](updown.md#what-a-script-may-do), failed, or was killed after 30 s.
    /// Remedy: Correct the program, and check the firewall rules or routes that it should have
    /// changed.
    WARN UpdownFailed = "updown-failed",
    /// An `updown` program was not run because the queue is full.
    /// Remedy: Make the program faster, and check the firewall rules or routes that it should have
    /// changed.
    WARN UpdownDropped = "updown-dropped",
    /// At shutdown, `updown` programs did not finish in time.
    /// Remedy: Check the firewall rules or routes that they should have removed.
    WARN UpdownUnfinished = "updown-unfinished",
    /// A component (`subscriber`) fell behind the event stream, and reads the state instead. Only
    /// close reasons are lost: `updown` programs get no `EVERGATE_REASON`, and a Child SA whose
    /// closing was missed is initiated again if `start_action`, `close_action` or `dpd_action`
    /// might require it.
    INFO EventsMissed = "events-missed",
}
