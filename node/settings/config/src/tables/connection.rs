//! `[connections.NAME]`: which peers may connect, and the settings of their IKE SAs.

use super::{
    authentication::{KnownCredentials, LocalTable, RemoteTable},
    child::{ChildTable, Parent, Reach},
};
use crate::{
    Severity,
    exporter::Exporter,
    schema::{
        Named, OneOrMore, Shape, Textual, Tracked, items, keywords, numbers, table, unplaced,
        zero_or,
    },
    validator::Validator,
    values::{OuterNets, Proposals},
};
use evergate_ike::{
    policy::{
        Authentication, Childless, Connection, CrashDetection, DowngradePrevention, EnableTcp,
        Fragmentation, IkeVolume, MAX_ROUNDS, Pool, PpkIntermediate, PpkUse, RedirectPolicy,
        SendCert, Unique,
    },
    proposal::IkeProposal,
    wire::{GatewayIdentity, is_host_name},
};
use ipnet::IpNet;
use std::{collections::BTreeSet, net::IpAddr, time::Duration};
use toml::Spanned;

evergate_catalog::limits! {
    /// IKE SAs of one user, unless `max_devices` says otherwise. One user must not empty a pool.
    const DEFAULT_DEVICES: u16 = 10;
}

table! {
    /// `[connections.NAME]`: which peers may connect, and the settings of their IKE SAs.
    pub(crate) struct ConnectionTable {
        /// Our outer addresses: an address, a network in CIDR notation or `%any`. Names are not
        /// resolved. When we initiate, the one that the kernel would choose comes first; if the
        /// peer does not answer, up to three others are [tried in
        /// turn](data-planes.md#peers-and-members-that-move).
        #[absent("any")]
        local_addrs: Vec<OuterNets>,
        /// The peer's outer addresses, in the same forms as `local_addrs`, or host names. When we
        /// initiate, single addresses are tried in order, followed by those that the names resolve
        /// to; names are resolved on every attempt. If the list contains a name, peers may connect
        /// from anywhere, and the name [chooses among connections](peers.md#peers-with-host-names).
        #[absent("any")]
        remote_addrs: Vec<Remote>,
        /// The peer's UDP port, when we initiate.
        #[default(500)]
        remote_port: u16,
        /// [Proposals](#proposals) to offer and accept, in order of preference. A rekey keeps the
        /// suite, and always the pseudo-random function, which changes only on reauthentication.
        #[default(Proposals::default_list())]
        #[range(items(1..=usize::MAX))]
        proposals: Vec<Proposals<IkeProposal>>,
        /// Always encapsulate ESP in UDP (forced NAT-T), by pretending to be behind a NAT.
        encap: bool,
        /// Virtual addresses to ask for when we initiate; `0.0.0.0` and `::` ask for any.
        vips: Vec<IpAddr>,
        /// Pools from which a peer can request one virtual address per family. If set, a peer
        /// without an address from them gets no Child SA (FAILED_CP_REQUIRED), however it requests
        /// one.
        pools: Vec<Spanned<String>>,
        /// Peers reach only what the [access rules](#accessname) allow them, within their
        /// [quotas](#quotasname). Only such a connection admits the devices of the portal. It needs
        /// `pools`, and tunnels without fixed `remote_ts` or `start_action`.
        access_rules: bool,
        /// With `access_rules`, give peers routes to all of `local_ts`, and not only to the
        /// addresses in their rules.
        route_all: bool,
        /// With `access_rules`, the names in the peers' certificates or keys are those of the
        /// cluster's own users, and get their groups. Otherwise the connection is a
        /// [source](access-rules.md#whom-a-rule-means) of its own, unless it takes these
        /// users' passwords.
        local_users: bool,
        /// The connection is [meant to be up](health.md#tunnels-that-should-be-up), whichever end
        /// starts it: its loss is an alert. If the peer does not bring a child up within a few
        /// seconds, this end calls it, also after `ctl terminate`. `ctl site add` sets this key.
        always_up: bool,
        /// End the connection's SAs, and refuse its peers. Its networks stay protected.
        disabled: bool,
        /// Rekey the IKE SA after this time. Zero: never.
        #[absent("`\"4h\"`; with `reauth_time` never")]
        rekey_time: Option<Duration>,
        /// Reauthenticate after this time, make-before-break: a new IKE SA is authenticated and
        /// gets its Child SAs before the old one is deleted. The original initiator does this; if
        /// that is the peer, we ask it to when the time is up (RFC 4478). A rekey does not reset
        /// the timer. Zero: never, unless the peer requests it.
        #[default(Duration::ZERO)]
        reauth_time: Duration,
        /// Delete the IKE SA at most this long after its rekey or reauthentication was due. An
        /// initiator that rejects our rekeys is left to do the rekey, up to an age of 25 hours;
        /// nothing prolongs `reauth_time`.
        #[absent("a tenth of the longer of `rekey_time` and `reauth_time`")]
        over_time: Option<Duration>,
        /// Maximum random time by which a rekey or reauthentication is brought forward, capped at
        /// half the interval.
        #[absent("`over_time`")]
        rand_time: Option<Spanned<Duration>>,
        /// Rekey the IKE SA once its Child SAs have carried this many bytes of inner traffic under
        /// its current keys, summed over both directions. This bounds the traffic protected by one
        /// key exchange if Child SAs have none of their own. Zero: no limit.
        #[default(0)]
        rekey_bytes: u64,
        /// Reauthenticate, make-before-break, after this many bytes since the last authentication;
        /// a rekey does not reset the count. If the peer initiated the connection, it is asked to
        /// do so immediately (RFC 4478). Zero: no limit. After a takeover, counting resumes from
        /// the last reported count, which is short by at most a 64th plus the last second's
        /// traffic.
        #[default(0)]
        reauth_bytes: u64,
        /// Delete the IKE SA once traffic exceeds the rekey or reauthentication limit by this much;
        /// it always gets 10 s to be replaced. If the peer rejects a rekey, we reauthenticate
        /// immediately. If the peer initiated the connection, it is asked to reauthenticate, and
        /// the IKE SA stays up if it only rejects rekeys.
        #[absent("a tenth of the larger of `rekey_bytes` and `reauth_bytes`")]
        over_bytes: Option<u64>,
        /// Maximum random amount by which a rekey or reauthentication is brought forward, capped at
        /// half the limit.
        #[absent("`over_bytes`")]
        rand_bytes: Option<Spanned<u64>>,
        /// Like `rekey_bytes`, in packets.
        #[default(0)]
        rekey_packets: u64,
        /// Like `reauth_bytes`, in packets.
        #[default(0)]
        reauth_packets: u64,
        /// Like `over_bytes`, in packets.
        #[absent("a tenth of the larger of `rekey_packets` and `reauth_packets`")]
        over_packets: Option<u64>,
        /// Like `rand_bytes`, in packets.
        #[absent("`over_packets`")]
        rand_packets: Option<Spanned<u64>>,
        /// Dead peer detection (DPD) interval: send a liveness check after this long without an
        /// authentic message or packet from the peer. Zero: check only if we have sent packets but
        /// received none for 20 s, and the result matters: `dpd_action` is not `"clear"`, or the
        /// peer now has another IKE SA.
        #[default(Duration::ZERO)]
        dpd_delay: Duration,
        /// The [RADIUS group](#radiusname) that does the accounting for this connection's sessions,
        /// however its peers authenticate.
        accounting: Option<String>,
        /// Announce and use RFC 6311: synchronisation of Message IDs and of ESP replay counters
        /// after a failover at either end.
        #[default(true)]
        message_id_sync: bool,
        /// Exchange tokens with which an end that has lost the SA can [prove it at
        /// once](cluster.md#when-peers-have-sas-that-are-gone) (RFC 6290). After we
        /// rekey the IKE SA or change our address, a new token costs an exchange: `"yes"` spends it
        /// on peers that sent a token themselves, `"always"` on all. No token is sent in the clear
        /// if every connection has `"no"`.
        #[default(CrashDetection::default())]
        crash_detection: CrashDetection,
        /// Number of requests the peer may have in flight (RFC 7296 §2.3). Each response is kept,
        /// across takeovers, for as long as its request may be retransmitted. We send as many
        /// concurrent requests as the peer allows, up to 8.
        #[default(1)]
        #[range(numbers(1..=8))]
        window_size: u8,
        /// When to send our certificate and its intermediates. `"ifasked"`: on the peer's request.
        /// `"auto"`: also to an initiator that requests nothing, as Android and Apple's clients do;
        /// of several certificates it gets one with an RSA key.
        #[default(SendCert::default())]
        send_cert: SendCert,
        /// Hold the peer's [certificate](#certificates) to RFC 4945: an extended key usage must
        /// include ipsecIKE or anyExtendedKeyUsage.
        strict_eku: bool,
        /// If the peer authenticates by signature, request its certificate and list the trusted CAs
        /// (up to 32).
        #[default(true)]
        send_certreq: bool,
        /// If the peer authenticates by signature, tell it which [signatures](#signatures)
        /// `remote.auth` accepts (RFC 9593), so that one with several certificates presents the
        /// right one. As responder, we list those of all connections for the two addresses.
        #[default(true)]
        send_supported_auth_methods: bool,
        /// The post-quantum pre-shared key (PPK, RFC 8784) to use when we initiate: one of the
        /// `ids` of a `[ppks.NAME]` table.
        ppk_id: Option<Spanned<String>>,
        /// Reject peers that use no PPK. Otherwise, peers that do not know the key continue without
        /// it.
        ppk_required: bool,
        /// Mix the PPK in before IKE_AUTH if the peer can (RFC 9867), so that it also protects the
        /// identities and the first IKE SA. That takes one more round trip unless there is an
        /// additional key exchange. `"require"` rejects other peers, and implies `ppk_required`. As
        /// responder, we agree if any connection for the two addresses does.
        #[default(PpkIntermediate::default())]
        ppk_intermediate: PpkIntermediate,
        /// Authenticate both IKE_SA_INIT messages if the peer supports it, so that [an
        /// attacker](../internals/threats.md#an-attacker-on-the-path) cannot remove the stronger
        /// proposals. `"require"` rejects other peers; `ctl sas --json` shows which peers have it.
        /// As responder, we announce it if any connection for the two addresses does.
        #[default(DowngradePrevention::default())]
        downgrade_prevention: DowngradePrevention,
        /// Number of consecutive setup attempts for `start_action`, `close_action` or `dpd_action`;
        /// each tries all addresses. Zero: unlimited. (swanctl's default is 1.)
        #[default(0)]
        keyingtries: u32,
        /// Whether we initiate this connection over TCP: never, when the peer does not answer over
        /// UDP, or always. Peers may use TCP regardless of this setting.
        #[default(EnableTcp::default())]
        enable_tcp: EnableTcp,
        /// The peer's TCP port. Every implementation supports 4500 (RFC 9329 §2).
        #[default(4500)]
        #[range(numbers(1..=u16::MAX))]
        tcp_remote_port: u16,
        /// Allow an IKE SA's outer addresses to change, if the peer agrees (MOBIKE, RFC 4555): see
        /// [data planes](data-planes.md#peers-and-members-that-move). `remote_addrs` and
        /// `local_addrs` restrict the new addresses.
        #[default(true)]
        mobike: bool,
        /// Packets go to a new address of the peer only after it has answered from there (RFC 4555
        /// §3.7).
        #[default(true)]
        return_routability: bool,
        /// Where new peers are [redirected](redirects.md) to (RFC 5685). `"no"`:
        /// nowhere. `"load"`: to a less loaded gateway. The name of a gateway: there, while it is
        /// available. An address, or a host name with a dot: to another site. Peers that do not
        /// support redirects, or were just redirected, are served where they are.
        #[default(Tracked::unset("no".into()))]
        redirect: Tracked<String>,
        /// Where only its identity tells where a peer belongs, redirect it in IKE_AUTH instead of
        /// serving it first. Do not set this for strongSwan before 5.9.12.
        redirect_in_auth: bool,
        /// Follow redirects on IKE SAs that we initiate. The other gateway must match `remote.id`,
        /// but need not be in `remote_addrs`. Never done if a `remote_ts` is `dynamic`.
        #[default(true)]
        follow_redirects: bool,
        /// Whether IKE SAs are set up without a Child SA (RFC 6023). The Child SA then gets its own
        /// exchange, optionally with its own key exchange. `"allow"`: the peer may do so.
        /// `"prefer"`: we do too, if the peer supports it. `"force"`: both must; a Child SA in
        /// IKE_AUTH is rejected with NO_ADDITIONAL_SAS. `"never"`: neither does.
        #[default(Childless::default())]
        childless: Childless,
        /// Handling of existing IKE SAs when a peer authenticates again, with the same two
        /// identities on the same virtual gateway (or [on
        /// another](redirects.md#new-peers), with redirects). The same name in a
        /// connection with different credentials (another CA, other keys) is a different peer, and
        /// gets none of the first one's addresses. `"no"`: keep the old SAs, unless the peer sends
        /// INITIAL_CONTACT, as it does after losing its state; then delete them immediately.
        /// `"keep"`: likewise, but without INITIAL_CONTACT, hold the new SA's response and send a
        /// liveness check on the old one. If it is answered, reject the new SA; after 7 s of
        /// silence, delete the old SA and accept the new. A new SA from the same address and port
        /// counts as reauthentication, and the old ones are deleted after 10 s. `"replace"`: delete
        /// the old SAs; those from the same address after 10 s, so that a reauthenticating peer
        /// loses no traffic. `"never"`: always keep the old SAs, and never send INITIAL_CONTACT.
        #[default(Unique::default())]
        unique: Unique,
        /// IKE SAs that one user or identity may initiate, counted over all virtual gateways and
        /// all connections that have a limit and the same credentials. A further one displaces
        /// those that are silent, or else the oldest. 0: any number, as a load test under one name
        /// needs.
        #[absent(format!(
            "{DEFAULT_DEVICES} with EAP, or with `pools` unless `unique = \"never\"`; otherwise 0"
        ))]
        max_devices: Option<u16>,
        /// Fragment long IKE messages if the peer supports it (RFC 7383). `"accept"`: accept
        /// fragments, but send none. `"no"`: neither. swanctl's `"force"` is taken as `"yes"`,
        /// since IKEv2 never fragments its first messages.
        #[default(Fragmentation::default())]
        fragmentation: Fragmentation,
        /// Maximum IP packet size for an IKE message, in bytes; longer messages are fragmented. 0
        /// means 1280, except that over IPv4 an additional key exchange goes whole up to 1330, so
        /// that ML-KEM-768 takes one datagram. Set 1280 for a path that is that narrow and loses IP
        /// fragments.
        #[default(0)]
        #[range(zero_or(576..=u16::MAX))]
        fragment_size: u16,
        /// Issue, request and use tickets that [resume a
        /// session](resumption.md) (RFC 5723).
        session_resumption: bool,
        /// Our identity and authentication. Several tables are
        /// [rounds](#multiple-authentication-rounds).
        #[absent("a pre-shared key")]
        #[range(items(1..=MAX_ROUNDS))]
        local: OneOrMore<LocalTable>,
        /// The peer's identity and authentication. Several tables are rounds.
        #[absent("any identity, with a pre-shared key")]
        #[range(items(1..=MAX_ROUNDS))]
        remote: OneOrMore<RemoteTable>,
        /// The connection's Child SAs, by name. A connection without children carries no traffic.
        children: Named<ChildTable>,
    }
}

keywords!(CrashDetection, "a mode of crash detection": "no" => No, "yes" => Yes, "always" => Always);
keywords!(SendCert, "a rule for sending certificates":
    "auto" => Auto, "always" => Always, "ifasked" => IfAsked, "never" => Never);
keywords!(DowngradePrevention, "a mode of downgrade prevention":
    "no" => No, "yes" => Yes, "require" => Require);
keywords!(EnableTcp, "a rule for using TCP": "no" => No, "fallback" => Fallback, "yes" => Yes);
keywords!(Childless, "a childless mode":
    "allow" => Allow, "prefer" => Prefer, "force" => Force, "never" => Never);
keywords!(Unique, "a uniqueness policy":
    "no" => No, "keep" => Keep, "replace" => Replace, "never" => Never);
keywords!(Fragmentation, "a fragmentation mode":
    "yes" | "force" => Yes, "accept" => Accept, "no" => No);

/// A peer's outer addresses, or its DNS name.
#[derive(Clone, Debug)]
pub(crate) enum Remote {
    /// Addresses.
    Nets(OuterNets),
    /// A name for the system's resolver.
    Name(String),
}

impl Textual for Remote {
    const SHAPE: Shape = Shape::Text(["address or name", "addresses, networks or host names"]);
    const EXPECTED: &'static str =
        "an IP address, a network in CIDR notation, the name of a host or \"%any\"";

    fn parse(text: &str) -> Result<Self, String> {
        match OuterNets::parse(text) {
            Ok(nets) => Ok(Self::Nets(nets)),
            Err(_) if is_host_name(text) => Ok(Self::Name(text.to_owned())),
            Err(_) => Err(format!("{text:?} is neither an address nor a name")),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Nets(nets) => nets.text(),
            Self::Name(name) => name.clone(),
        }
    }
}

/// The default of `rekey_time`. Reauthentication already provides new keys.
fn default_rekey_time(reauth_time: Duration) -> Duration {
    match reauth_time.is_zero() {
        true => Duration::from_secs(4 * 3600),
        false => Duration::ZERO,
    }
}

/// The default of `max_devices`. Sites, which lease nothing, may have many connections between the
/// same identities, and `unique = "never"` says that many peers share one. An EAP login belongs to
/// one person.
fn default_devices<T>(auth: &Authentication, pools: &[T], unique: Unique) -> u16 {
    let last = auth.more_remote.last().map_or(&auth.remote, |r| &r.auth);
    match last.eap().is_some() || (!pools.is_empty() && unique != Unique::Never) {
        true => DEFAULT_DEVICES,
        false => 0,
    }
}

impl Validator<'_> {
    pub(crate) fn connection(
        &mut self,
        name: &Spanned<String>,
        c: ConnectionTable,
        pools: &[Pool],
        known: &KnownCredentials<'_>,
    ) -> Connection {
        self.name(name, "connection");
        self.check_pools(&c.pools, pools);
        let (local, more_local) = self.local_rounds(name, &c.local.0, known);
        let (remote, more_remote) = self.remote_rounds(name, &c.remote.0, known);
        let auth = Authentication {
            local: local.auth,
            remote: remote.auth,
            more_local,
            more_remote,
            send_cert: c.send_cert,
            send_certreq: c.send_certreq,
            send_supported_auth_methods: c.send_supported_auth_methods,
            strict_eku: c.strict_eku,
            ppk: self.ppk_use(c.ppk_id, c.ppk_required, c.ppk_intermediate, known.ppks),
            downgrade_prevention: c.downgrade_prevention,
        };
        self.check_eap(name, &c.local.0, &c.remote.0, &auth);
        let rekey_time = c.rekey_time.unwrap_or(default_rekey_time(c.reauth_time));
        let due = rekey_time.max(c.reauth_time);
        let (over_time, rand_time) = self.ike_margins("time", due, c.over_time, c.rand_time);
        let (remote_addrs, remote_names) = split_remotes(c.remote_addrs);
        let reach = Reach::of(&remote_addrs, &remote_names, c.remote_port);
        let has_pools = !c.pools.is_empty();
        let connection = Connection {
            name: name.get_ref().clone(),
            bytes: self.ike_volume(
                "bytes",
                c.rekey_bytes,
                c.reauth_bytes,
                c.over_bytes,
                c.rand_bytes,
            ),
            packets: self.ike_volume(
                "packets",
                c.rekey_packets,
                c.reauth_packets,
                c.over_packets,
                c.rand_packets,
            ),
            children: self.children(Parent { name, has_pools }, c.children, reach),
            max_devices: c
                .max_devices
                .unwrap_or(default_devices(&auth, &c.pools, c.unique)),
            local_addrs: Vec::from_iter(c.local_addrs.into_iter().flat_map(OuterNets::networks)),
            remote_addrs,
            remote_names,
            remote_port: c.remote_port,
            proposals: Proposals::flatten(c.proposals).into(),
            local_id: local.id,
            remote_id: remote.id,
            auth,
            encap: c.encap,
            vips: c.vips,
            pools: c.pools.into_iter().map(Spanned::into_inner).collect(),
            rekey_time,
            reauth_time: c.reauth_time,
            over_time,
            rand_time,
            accounting: c.accounting,
            dpd_delay: c.dpd_delay,
            crash_detection: c.crash_detection,
            session_resumption: c.session_resumption,
            message_id_sync: c.message_id_sync,
            window_size: c.window_size,
            keyingtries: c.keyingtries,
            enable_tcp: c.enable_tcp,
            tcp_remote_port: c.tcp_remote_port,
            mobike: c.mobike,
            return_routability: c.return_routability,
            redirect: self.redirect(&c.redirect),
            redirect_in_auth: c.redirect_in_auth,
            follow_redirects: c.follow_redirects,
            childless: c.childless,
            unique: c.unique,
            fragmentation: c.fragmentation,
            fragment_size: c.fragment_size,
            access_rules: c.access_rules,
            route_all: c.route_all,
            local_users: c.local_users,
            always_up: c.always_up,
            disabled: c.disabled,
        };
        self.check_enforceable(name, &connection);
        connection
    }

    /// The limits of an IKE SA in bytes or in packets.
    fn ike_volume(
        &mut self,
        unit: &str,
        rekey: u64,
        reauth: u64,
        over: Option<u64>,
        rand: Option<Spanned<u64>>,
    ) -> IkeVolume {
        let (over, rand) = self.ike_margins(unit, rekey.max(reauth), over, rand);
        IkeVolume {
            rekey,
            reauth,
            over,
            rand,
        }
    }

    /// Reads `redirect`. The document may lack the gateways, so any name without a dot is one.
    fn redirect(&mut self, to: &Tracked<String>) -> RedirectPolicy {
        match to.value.as_str() {
            "no" => RedirectPolicy::No,
            "load" => RedirectPolicy::Load,
            name if !name.contains(['.', ':']) || self.has_table("gateway", name) => {
                RedirectPolicy::Gateway(self.gateway_id(name))
            }
            text => {
                let outside = GatewayIdentity::from_text(text);
                if outside.is_none() {
                    let expected = "\"no\", \"load\", a gateway, a unicast address or a host name";
                    let message = format!("cannot redirect to {text:?}, expected {expected}");
                    self.error(to.span(), message);
                }
                outside.map_or(RedirectPolicy::No, RedirectPolicy::Outside)
            }
        }
    }

    /// A connection's pools must exist, each once.
    fn check_pools(&mut self, names: &[Spanned<String>], pools: &[Pool]) {
        let mut seen = BTreeSet::new();
        // A document without pools keeps those of the policy in force.
        let pools = match (self.has_pools, self.present) {
            (false, Some(present)) => Some(&present.pools[..]),
            (false, None) if !self.is_of_member => None,
            _ => Some(pools),
        };
        for given in names {
            let name = given.get_ref();
            let Some(pools) = pools else {
                let what = format!(
                    "the file has no [pools], so pool {name:?} must be in the policy already"
                );
                self.problem(given.span(), Severity::Warning, what);
                continue;
            };
            if !pools.iter().any(|pool| pool.name == *name) {
                let what = format!("there is no pool {name:?}, expected {}", known(pools));
                self.error(given.span(), what);
            } else if !seen.insert(name) {
                let what = format!("pool {name:?} is named twice, expected once");
                self.error(given.span(), what);
            }
        }
    }
}

/// Splits a peer's addresses into networks and DNS names.
fn split_remotes(given: Vec<Remote>) -> (Vec<IpNet>, Vec<String>) {
    let mut addresses = Vec::new();
    let mut names = Vec::new();
    for remote in given {
        match remote {
            Remote::Nets(nets) => addresses.extend(nets.networks()),
            Remote::Name(name) => names.push(name),
        }
    }
    (addresses, names)
}

/// The names of the defined pools, for an error message.
fn known(pools: &[Pool]) -> String {
    if pools.is_empty() {
        return "a [pools.NAME] table for it".to_owned();
    }
    let names: Vec<String> = pools.iter().map(|p| format!("{:?}", p.name)).collect();
    format!("one of {}", names.join(", "))
}

impl Exporter<'_> {
    #[expect(clippy::too_many_lines, reason = "every field and every key is named")]
    pub(crate) fn connection(&mut self, connection: &Connection) -> ConnectionTable {
        let Connection {
            name,
            local_addrs,
            remote_addrs,
            remote_names,
            remote_port,
            proposals,
            local_id,
            remote_id,
            auth,
            encap,
            vips,
            pools,
            rekey_time,
            reauth_time,
            over_time,
            rand_time,
            bytes,
            packets,
            dpd_delay,
            accounting,
            crash_detection,
            message_id_sync,
            window_size,
            keyingtries,
            enable_tcp,
            tcp_remote_port,
            mobike,
            return_routability,
            childless,
            unique,
            max_devices,
            access_rules,
            route_all,
            local_users,
            always_up,
            disabled,
            redirect,
            redirect_in_auth,
            follow_redirects,
            fragmentation,
            fragment_size,
            session_resumption,
            children,
        } = connection.clone();
        let max_devices = self.unless(max_devices, &default_devices(&auth, &pools, unique));
        let Authentication {
            local,
            remote,
            more_local,
            more_remote,
            send_cert,
            send_certreq,
            send_supported_auth_methods,
            strict_eku,
            ppk,
            downgrade_prevention,
        } = auth;
        let (ppk_id, ppk_required, ppk_intermediate) = match ppk {
            Some(PpkUse {
                id,
                required,
                intermediate,
            }) => (id, required, intermediate),
            None => Default::default(),
        };
        let (over_time, rand_time) =
            self.ike_margins(rekey_time.max(reauth_time), over_time, rand_time);
        let margins = |IkeVolume {
                           rekey,
                           reauth,
                           over,
                           rand,
                       }| self.ike_margins(rekey.max(reauth), over, rand);
        let (over_bytes, rand_bytes) = margins(bytes);
        let (over_packets, rand_packets) = margins(packets);
        let remote_addrs = remote_addrs
            .into_iter()
            .map(OuterNets::Net)
            .map(Remote::Nets);
        let children = children.iter();
        ConnectionTable {
            local_addrs: local_addrs.into_iter().map(OuterNets::Net).collect(),
            remote_addrs: remote_addrs
                .chain(remote_names.into_iter().map(Remote::Name))
                .collect(),
            remote_port,
            proposals: Proposals::list(
                &proposals,
                &self.policy.algorithms.of(connection).default_ike(),
            ),
            encap,
            vips,
            pools: pools.into_iter().map(unplaced).collect(),
            access_rules,
            route_all,
            local_users,
            always_up,
            disabled,
            rekey_time: self.unless(rekey_time, &default_rekey_time(reauth_time)),
            reauth_time,
            over_time,
            rand_time,
            rekey_bytes: bytes.rekey,
            reauth_bytes: bytes.reauth,
            over_bytes,
            rand_bytes,
            rekey_packets: packets.rekey,
            reauth_packets: packets.reauth,
            over_packets,
            rand_packets,
            dpd_delay,
            accounting,
            message_id_sync,
            crash_detection,
            window_size,
            send_cert,
            strict_eku,
            send_certreq,
            send_supported_auth_methods,
            ppk_id: ppk_id.map(|id| unplaced(String::from_utf8_lossy(&id).into_owned())),
            ppk_required,
            ppk_intermediate,
            downgrade_prevention,
            keyingtries,
            enable_tcp,
            tcp_remote_port,
            mobike,
            return_routability,
            redirect: Tracked::set(match redirect {
                RedirectPolicy::No => "no".to_owned(),
                RedirectPolicy::Load => "load".to_owned(),
                RedirectPolicy::Gateway(id) => self.gateway_name(id),
                RedirectPolicy::Outside(target) => target.to_string(),
            }),
            redirect_in_auth,
            follow_redirects,
            childless,
            unique,
            max_devices,
            fragmentation,
            fragment_size,
            session_resumption,
            local: self.local_rounds(&name, local_id, local, more_local),
            remote: self.remote_rounds(remote_id, remote, more_remote),
            children: children
                .map(|child| (child.name.clone(), self.child(child, connection)))
                .collect(),
        }
    }
}
