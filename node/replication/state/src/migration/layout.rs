//! The layouts of released formats, as tables of names.
//!
//! Formats 1 and 2 encode all but the policy by position (postcard). These tables say which field
//! or variant each position was, so that today's types are read and written by name. A type may
//! therefore gain fields and variants anywhere, as long as a new field has a default.
//!
//! **The tables never change.** A type that is renamed keeps its name here, by `#[serde(rename)]`.
//! Types without names of their own, and those of libraries, are not listed.

/// The names of a struct's or a variant's fields, in their order.
pub(super) type Fields = &'static [&'static str];

/// The names of an enum's variants in their order, each with its named fields.
pub(super) type Variants = &'static [(&'static str, Fields)];

/// The positions of one release, by the names of the types.
pub(super) struct Layout {
    pub(super) fields: fn(&str) -> Option<Fields>,
    pub(super) variants: fn(&str) -> Option<Variants>,
}

/// Lists types. Those that it omits are looked up in the layout after `else`.
macro_rules! layout {
    (
        structs { $($struct:ident { $($field:ident)* })* }
        enums { $($enum:ident { $($variant:ident $({ $($inner:ident)* })?)* })* }
        else $base:expr
    ) => {
        Layout {
            fields: |name| match name {
                $(stringify!($struct) => Some(&[$(stringify!($field)),*]),)*
                _ => ($base.fields)(name),
            },
            variants: |name| match name {
                $(stringify!($enum) => {
                    Some(&[$((stringify!($variant), &[$($(stringify!($inner)),*)?])),*])
                })*
                _ => ($base.variants)(name),
            },
        }
    };
}

static UNLISTED: Layout = Layout {
    fields: |_| None,
    variants: |_| None,
};

/// Format 2 as builds before release 0.2.0 wrote it.
pub(super) static EARLY: Layout = layout! {
    structs {
        Account { credential invitation sign_in sessions link devices wrong_codes_until }
        Calendar { offset }
        People { accounts devices subjects nonces endpoints changes records }
        ProviderGrant { refresh_token session issued_at }
        UserRecords { calendar expiries next_expiry last_logins month_end volumes reports history }
    }
    enums {
        PeopleCommand {
            Invite SignIn SignOut EndSignIn Confirm { at refresh_token groups } Link
            AddDevice { by login device } RemoveDevice { login keep } CountWrongCode
        }
        RecordCommand {
            SetExpiry { name at entry } AddVolumes { gateway epoch number volumes }
            SetCalendarOffset { offset }
        }
    }
    else PREVIOUS
};

/// Format 2 as release 0.2.0 writes it. Format 1 is the same, with fewer variants.
pub(super) static PREVIOUS: Layout = layout! {
    structs {
        AcceptedLogin { sa user group class }
        Account {
            credential invitation sign_in admitted_at sessions link devices wrong_codes_until
        }
        AccountingSession {
            sa connection user accepted_by accounted_by local remote addresses class started traffic
            active_at expires_at idle_timeout interim_interval accounted_at stage
        }
        Acme { issued entries }
        AcmeAccount { directory contact url key }
        AcmeAttempt { name number gateway epoch }
        AcmeEntry { attempt account certificate order failures error paused_until is_forced }
        AcmeOrder { key url challenges listening }
        AddressHistory { holdings next open ended ended_by_user complete_since }
        AddressHolder { user device }
        AddressLease { identity device holders pending }
        AddressLeases { by_address vacancies contested dhcp }
        AddressTerms {
            granted fixed excluded device across_devices may_contest dhcp has_tried_dhcp
        }
        AgreedChild {
            name suite spi_in spi_out mode local_ts remote_ts nonce_i nonce_r replaces per_cpu
        }
        AgreedIke { id remote_spi suite qcd nonce_i nonce_r }
        Alert { name subject text since }
        ApiToken { digest role until creator parent chain }
        AuditEntry { id at member caller role from request_id call arguments result }
        AuditLog { last entries }
        AuditResult { code text refused }
        AuthBasis { settings not_after }
        AuthParams { child initial_contact childless }
        AuthRounds {
            done eap_exchanges login own_login id_r ours_follow theirs_follow remote_id proof
            request
        }
        AuthSent { negotiated local_id rounds initial_contact childless child }
        AuthorizationChange { id sessions terms }
        Bars { removed suspended by_operator }
        CachedResponse { id response }
        Calendar { offset former issued }
        CertificateRecord { name serial not_after }
        CertifiedKey { certificate key }
        ChildOffer { name spi_in nonce key local_ts remote_ts transport aggfrag replaces }
        ChildRecord {
            name spi_in spi_out suite key_in key_out mode interface local_ts remote_ts created
            rekey_at expires_at deadline initiated lowest_nonce replaces per_cpu state
        }
        ClusterKeyState { by_member sealing }
        CollidingRekey { record lowest_nonce }
        Completion { author confirm_within }
        Compromise { member date secrets }
        ConsoleSession { kind name created token credential_until inviters provider }
        Counters { sa inbound_next outbound_next }
        Deadline { at reason is_silent }
        DeviceLink { digest until label format }
        DhcpLease { pool slot address server dns renew_at expires_at is_overdue }
        DnsSettings { servers encrypted domains }
        EncryptedResolver { priority name addresses alpn port doh_path spki_sha256 }
        EnrolledDevice { owner label format nt_hash created last_login }
        Enrolment { address learner replaces stage }
        Enrolments { pending dismissed placements }
        Entitlements {
            groups addresses pools dns class session_timeout idle_timeout interim_interval
        }
        EspSuite { encryption integrity group additional esn wesp }
        Established {
            suite keys local_id remote_id login proof initial_contact authenticated full_transcript
            initiated reauth_at successor rekey_at rekeys_paid_at expires_at deadline child_due
            owed_deletes peer_vips has_dhcp_lease our_vips our_dns message_id_sync
            replay_counter_sync sync_request sync_answer mobike qcd children follow_ups collision
            replaced_by resumed resumption
        }
        Event { at kind member gateway sa reason text }
        EventLog { forgotten latest }
        EventSa { ike connection remote remote_id peer_vips child }
        Exposure { member date secrets cluster_keys }
        FollowUp { link goal secrets expires_at }
        FormerHolder { identity device stamp }
        GatewayOwnership { epoch owner taken_over by_takeover terms }
        HalfOpen { negotiated rounds expires_at written }
        HalfOpenStep {
            sa gateway revision inbound expires_at written eap_exchanges path connection keys
            intermediates stage rounds
        }
        HeldTicket { opaque session }
        History { former trial staged }
        Holding { address holder from since until }
        HostKeys { bound distrusted }
        Identification { kind reserved data }
        IkeKeys { d ei er pi pr }
        IkeOffer { id nonce key }
        IkeSaUsage { all before_rekey }
        IkeSuite { encryption integrity prf group additional }
        InboundWindow { next size answered }
        InitSent { child others silent opening keeps_ticket nonce initial_contact cookie restarts }
        Intermediate { negotiated intent key ppk_offer }
        Intermediates { done auth_i auth_r previous ppk methods_follow peer_methods }
        Invitation { digest until totp }
        IptfsSettings { packet_size fragmentation reorder_window kbit_per_second max_queue_size }
        IssuedCertificate { directory names profile chain key not_before not_after }
        IssuedTicket { expires_at proof usage }
        Issuer { own crl issued }
        KeyPair { group private public }
        LastMove { serial at hold_down }
        LeaseTerms { grant overlap }
        Login { user device radius account session grant }
        LoginAttempt { user address hides_name }
        LoginLimits { counts familiar }
        LoginProgress { id_i local_id stage restarts }
        LoginScope { user source }
        MemberKey { digest is_arbiter }
        MemberKeys { has needs }
        MemberLoad { setups megabits cpu }
        MemberPlacement { zone weight }
        MemberPorts { closed management }
        Mobike { initiator peer_addresses announced children_path pending_update seen_as newest }
        MobikeRequest { purpose sent cookie announced }
        MovedSa { revision traffic hold_down }
        Moves { count latest iv_prefixes issued_prefixes }
        Negotiated {
            suite keys nonce_i nonce_r init_request init_response full_transcript intermediates ppk
            resumes
        }
        OriginalAddresses { local remote }
        OutboundWindow { next size pending }
        Owner { member incarnation }
        PatchedRevision { version at author patch }
        Path { transport local remote nat_local nat_remote }
        Peer { id stage }
        PeerChain { certificates anchor not_after crl_uris users aliases is_revocable }
        PendingLease { sa until }
        PendingRequest { id datagrams task deleted }
        People { accounts devices unapproved subjects nonces endpoints changes records }
        PerCpu { group cpu }
        Period { until offset }
        Pki { revision issuers retired portal }
        PolicyPart { expected change number patch completion }
        PolicyTrial { deadline fallback }
        PortalSession { digest until }
        Proof { ends suite named_us ppk credentials }
        ProvenCredential { round identities evidence }
        ProvenUser { connection id login }
        ProviderGrant { refresh_token session issued_at has_groups_from_userinfo }
        QcdState { peer_token issued_for renews }
        ReauthState { old children addresses }
        Record {
            id gateway revision role remote_spi connection path fragmentation created inbound
            outbound succeeds redirect phase
        }
        RedirectState { support stage trail }
        RedirectTrail { origin from times }
        RegisteredMember {
            incarnation former draining capabilities format_version load silent_servers addresses
            ports terms
        }
        Relayed { group name is_latin1 is_shortened state request method responses }
        ReplayEdge { spi_in number }
        Reservation { gateway epoch esn range }
        Resumable { basis ticket }
        Revision { version at author policy }
        Revisions { current former trial }
        SaMove { from to sas edges }
        SavedSession {
            sa connection local_id remote_id login suite key authenticated full_transcript basis
            proof addresses direct_peer expires_at
        }
        SecretRing { serial rotated current former }
        Server { id stage }
        SessionTerms { session_timeout idle_timeout interim_interval class }
        Sessions { all open accepted announced authorization_changes changes lost_stops }
        SignIn { at date grant }
        Signer { schemes key passed_over }
        Staging { change parts deadline }
        Subject { issuer id }
        SuspendedTickets { issued held }
        SyncAnswer { nonce send datagram }
        SyncRequest { nonce send datagram }
        Tenure { gateway epoch owner }
        TokenClaim { member address digest key }
        Tombstone { protection reason expires_at }
        Traffic { bytes_in bytes_out packets_in packets_out }
        TrafficSelector { protocol start_port end_port start end }
        Usage { bytes packets }
        UsedPpk { key is_early }
        User { nt_hash groups addresses disabled }
        UserRecords {
            calendar expiries next_expiry last_logins month_end volumes other_months reports history
        }
        Vacancies { former stamps }
        Written { all ours }
    }
    enums {
        AcmeStep {
            Begin Registered Placed Challenges Listening Issued { certificate calendar }
            Failed { error retry_after is_account_gone }
        }
        AgreedSa { Child Ike }
        ApiRole { Reader Operator Administrator }
        Bucket { User Shared }
        ChildState { Standby Live Replaced }
        CloseReason {
            DeletedByPeer DeletedByUs PeerSilent PeerLostState Rekeyed Displaced Reauthenticated
            Redirected Expired SetupFailed Withdrawn Childless Evicted
        }
        Command {
            RegisterMember { member incarnation } RemoveMember { member incarnation }
            SetDraining { member draining } Evacuate { gateways to }
            AssignGateway { gateway member incarnation expected_epoch }
            ReleaseGateway { gateway epoch } PutSas { epoch records }
            Counters { gateway epoch counters } ReportReplayEdges { gateway epoch edges }
            ReportUsage { gateway epoch usage } RemoveSas { gateway epoch sas }
            ExtendReservations { gateway epoch children }
            LeaseAddresses { epoch sa gateway identity pools v4 v6 takes_over terms }
            SetPolicy { expected policy author } RotateSecret { purpose expected secret }
            ReportIkeUsage { gateway epoch usage } DescribePlane { member incarnation capabilities }
            AssignInTerm { term gateway member incarnation expected_epoch }
            AnnounceFormatVersion { member incarnation version } RaiseFormatVersion
            ReportLoad { member incarnation load } AnnounceKeys { member incarnation keys }
            Invite { member enrolment } Admit { member digest node } Enrol { member enrolment }
            EndEnrolment { member node } Dismiss { member node }
            PlaceMember { member incarnation placement } UpdateSessions { gateway epoch updates }
            AuthorizeSessions ReportSilentServers { member incarnation servers }
            ReportAddresses { member incarnation addresses ports }
            DeclareLeaseTerms { member incarnation terms } ReportEvents SetAlerts Audit
            AddApiToken { name token } RevokeApiToken RevokeApiCertificates
            SetUser { name expected user } LiftBar SuspendUser AttemptLogin { attempt failed }
            RefundLogin { attempt count } AdvanceHalfOpen { epoch step } ForgetLoginFailures
            Terminate AcceptLogin AnnounceNas { group nas } UpdateDhcpLease { identity lease }
            TryPolicy { expected policy author within } ConfirmPolicy RevertPolicy
            ClaimToken { member address digest } AdvanceOrder RenewCertificate MoveSas ChangeConsole
            ChangePeople SetSignInEndpoints ChangeRecords ClaimTokenWithKey DistrustAuthority
            ResetAccounts NoteFormerOwner ChangePki NoteBackup ChangePolicy DeclareCompromise
        }
        ConsoleSessionCommand { Add { new source } End Revoke AddOnce }
        ConsoleSessionKind { Code Person Token }
        Credential { Local { password totp last_step } Provider }
        Encryption {
            AesGcm16 { key_bits } AesGcm12 { key_bits } AesGcm8 { key_bits } AesCcm16 { key_bits }
            AesCcm12 { key_bits } AesCcm8 { key_bits } ChaCha20Poly1305 AesGcm16Iiv { key_bits }
            AesCcm8Iiv { key_bits } ChaCha20Poly1305Iiv AesCtr { key_bits } AesCbc { key_bits }
            AesGmac { key_bits }
        }
        EndCause {
            UserRequest LostCarrier IdleTimeout SessionTimeout AdminReset NasRequest
            ServiceUnavailable
        }
        EnrolmentStage { Invited { digest until } Admitted { node } Stopped { incarnation } }
        EventKind {
            IkeUp IkeDown IkeRekeyed IkeReauthenticating IkeMoved IkeRedirected IkeFailed
            AuthenticationRefused ChildUp ChildDown ChildRekeyed GatewayAssigned GatewayPrepared
            GatewayServed GatewayReleased LeaseLost LeaseRegained MemberJoined MemberRestarted
            MemberDrained MemberRemoved MemberLeads ConfigApplied AlertRaised AlertCleared
            EventsLost
        }
        Evidence { Psk Signature Tls Password Radius }
        GatewayIdentity { Address Name }
        Group {
            Modp2048 Modp3072 Modp4096 Modp6144 Modp8192 Ecp256 Ecp384 Ecp521 Curve25519 Curve448
            MlKem512 MlKem768 MlKem1024
        }
        Hash { Sha256 Sha384 Sha512 Identity }
        Identity { Address Fqdn Email Dn KeyId Other { kind data } }
        Integrity { HmacSha1 HmacSha256 HmacSha384 HmacSha512 AesXcbc AesCmac }
        IntermediatePpk { Unused Agreed Mixed }
        LoginStage { Identifying Local { server name proven } Relayed Succeeded { msk proven } }
        Method { Mschapv2 Tls }
        MlDsa { P44 P65 P87 }
        MobikePurpose { Update Check Announce NatProbe }
        Mode { Tunnel Transport Iptfs }
        Opening { KeyExchange Ticket }
        OwnLogin { Running Succeeded }
        PeerStage { Open Responded { authenticator msk } Tls Done { msk } }
        PeopleCommand {
            Invite SignIn SignOut EndSignIn ShutOut Confirm { at refresh_token groups } Link
            AddDevice { by login device } RemoveDevice { login keep } CountWrongCode ApproveDevice
        }
        Phase { InitSent HalfOpen Intermediate AuthSent Established Closed }
        PkiChange { Add Retire Record { record calendar } SetCrls SetPortal }
        Prf { HmacSha1 HmacSha256 HmacSha384 HmacSha512 AesXcbc AesCmac }
        RecordCommand {
            SetExpiry { name at entry } AddVolumes { gateway epoch number volumes }
            SetCalendarOffset { offset since }
        }
        RedirectPolicy { No Load Gateway Outside }
        RedirectStage { TurnedAway Sent { to at } Received Following }
        RedirectSupport { None Announced Redirected }
        RequestKind {
            Connect Liveness CreateChild RekeyIke Ticket FollowUp DeleteChildren DeleteIke QcdToken
            Mobike SyncReplayCounters AskToReauthenticate Redirect
        }
        Role { Initiator Responder }
        SaKey { Ike Child }
        Scheme { RsaPkcs1 RsaPss Ecdsa Ed25519 RsaSha1 MlDsa }
        SecretPurpose { Cookies Tickets QcdTokens }
        ServerStage {
            Identity Challenge { challenge others } TlsStart { others } TlsData Last { method msk }
        }
        SessionStage { Live Ending Ended Settled }
        SessionUpdate { Traffic Terminate Settle Accounted Stopped }
        SignInProof {
            Invitation { digest password step } Code { password step }
            Provider { subject groups nonce grant }
        }
        SignerKey { Raw Dns Certified }
        TcpEnd { Originator Responder }
        TicketState { Missing Issued { expires_at } Held { ticket renew_at } }
        Transport { Udp Tcp }
    }
    else UNLISTED
};
