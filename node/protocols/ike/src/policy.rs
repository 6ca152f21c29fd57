//! Policy: connections, children and secrets, in the vocabulary of swanctl.conf.
//!
//! These are plain values. `evergate-config` parses them from text and reports error locations.
//! Successive versions of a [`Policy`] share their connections and pre-shared keys, which are
//! [`Resources`], and their users.

mod access;
mod acme;
mod alerts;
mod alike;
mod authentication;
mod chunked_map;
mod eap;
mod interfaces;
mod interned;
mod lookup;
mod managed;
mod nat;
mod packet_rules;
mod pools;
mod principal;
mod radius;
mod redirect;
mod resources;
mod revocations;
mod rounds;
mod routes;
mod shared;
mod users;
mod widening;

pub use access::*;
pub use acme::*;
pub use alerts::AlertPolicy;
pub use authentication::*;
pub use chunked_map::ChunkedMap;
pub use eap::*;
pub use interfaces::*;
pub use interned::{Internable, Interned};
pub use managed::{Managed, ManagedEntries};
pub use nat::*;
pub use pools::*;
pub use principal::*;
pub use radius::*;
pub use redirect::*;
pub use resources::{Change, Difference, IndexKey, Resource, Resources};
pub use rounds::*;
pub use routes::common_networks;
pub use users::*;
pub use widening::*;

use crate::{
    identity::{IdPattern, Identity},
    proposal::{AlgorithmProfile, EspProposal, IkeProposal},
};
use evergate_model::{
    GatewayId, HeaderPolicy, HwOffload, IptfsSettings, Marks, Secret, alias::Aliases,
    selector::SelectorTemplate,
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, net::IpAddr, time::Duration};

/// The name of the virtual gateway with ID 0, which is the one that a standalone member serves.
pub const DEFAULT_GATEWAY: &str = "default";

/// Everything that is configured about peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Connections, in the order in which they are tried.
    pub connections: Resources<Connection>,
    /// Pre-shared keys.
    pub secrets: Resources<SharedSecret>,
    /// Post-quantum pre-shared keys.
    pub ppks: Vec<Ppk>,
    /// Private keys.
    pub private_keys: Vec<PrivateKey>,
    /// Certificates of ours that are ordered by ACME.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acme: Vec<AcmeCertificate>,
    /// Certification authorities.
    pub authorities: Vec<Authority>,
    /// CAs of earlier policies that have revoked certificates, most recently removed first. They
    /// are not trusted; only their `crl` counts. See [`Self::keep_revocations`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_authorities: Vec<Authority>,
    /// Pools of virtual addresses.
    pub pools: Vec<Pool>,
    /// Devices of route-based tunnels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub interfaces: Vec<TunnelInterface>,
    /// Retransmission schedule for requests.
    pub retransmit: RetransmitPolicy,
    /// Groups of RADIUS servers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub radius: Vec<RadiusGroup>,
    /// Virtual gateways. If empty, gateway 0 exists implicitly and uses its member's addresses.
    pub gateways: Vec<GatewayConfig>,
    /// The users that the configuration names. Others are added by the administration API.
    #[serde(default, skip_serializing_if = "ChunkedMap::is_empty")]
    pub users: ChunkedMap<String, User>,
    /// Access rules, quotas and the portal.
    #[serde(default, skip_serializing_if = "AccessPolicy::is_empty")]
    pub access: AccessPolicy,
    /// The delivery of alerts.
    #[serde(default, skip_serializing_if = "AlertPolicy::is_empty")]
    pub alerts: AlertPolicy,
    /// The algorithms that SAs may have. The proposals of the connections are within it.
    #[serde(default, skip_serializing_if = "AlgorithmProfile::is_none")]
    pub algorithms: AlgorithmProfile,
    /// The entries that belong to the Kubernetes controller.
    #[serde(default, skip_serializing_if = "ManagedEntries::is_empty")]
    pub managed: ManagedEntries,
}

/// A virtual gateway, served by one member at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayConfig {
    /// The ID that its SAs are tagged with. Changing it makes this a different gateway.
    pub id: GatewayId,
    /// The gateway's name.
    pub name: String,
    /// Addresses that peers connect to, with their on-link prefix lengths.
    pub outer: Vec<IpNet>,
    /// Addresses that the protected network routes to, with their on-link prefix lengths.
    pub inner: Vec<IpNet>,
    /// Set if a load balancer has the outer addresses and forwards their datagrams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forwarded: Option<ForwardedPorts>,
    /// The route hook: the path and arguments of a program that announces the gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hook: Option<String>,
    /// Whether all members hold the outer addresses at once. Other shared gateways may have the
    /// same outer addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
}

/// The UDP ports of a member's own address to which a load balancer delivers a gateway's datagrams.
///
/// The balancer is a NAT that forgets its mappings at each takeover. Any peer may then appear at
/// another address and port, and none can be reached until it has sent something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForwardedPorts {
    /// Receives what peers send to port 500.
    pub ike_port: u16,
    /// Receives what peers send to port 4500.
    pub nat_port: u16,
}

impl Policy {
    /// The policy without its connections, pre-shared keys, users and records of managed entries.
    #[must_use]
    pub fn other_tables(&self) -> Self {
        Self {
            connections: Resources::default(),
            secrets: Resources::default(),
            users: ChunkedMap::default(),
            managed: ManagedEntries::default(),
            ..self.clone()
        }
    }

    /// Whether two policies have the same [other tables](Self::other_tables), apart from the CRLs
    /// of their authorities. A CRL concerns only the SAs that it lists.
    pub fn has_other_tables_of(&self, other: &Self) -> bool {
        // Several tasks ask at each change, so the tables are not copied.
        let Self {
            connections: _,
            secrets: _,
            users: _,
            managed: _,
            ppks,
            private_keys,
            acme,
            authorities,
            former_authorities,
            pools,
            interfaces,
            retransmit,
            radius,
            gateways,
            access,
            alerts,
            algorithms,
        } = self;
        let without_crl = |authority: &Authority| Authority {
            crl: None,
            ..authority.clone()
        };
        (authorities.iter().map(without_crl)).eq(other.authorities.iter().map(without_crl))
            && *ppks == other.ppks
            && *private_keys == other.private_keys
            && *acme == other.acme
            && *former_authorities == other.former_authorities
            && *pools == other.pools
            && *interfaces == other.interfaces
            && *retransmit == other.retransmit
            && *radius == other.radius
            && *gateways == other.gateways
            && *access == other.access
            && *alerts == other.alerts
            && *algorithms == other.algorithms
    }

    /// The names of the users whose entries differ in a later policy. `None` if the bars or rights
    /// of others may differ too: the order of connections and those for logins decide which users
    /// are suspended, and the [other tables](Self::other_tables) what they reach.
    pub fn users_affected_by(&self, later: &Self) -> Option<BTreeSet<String>> {
        let connections = self.connections.difference(&later.connections);
        if connections.is_reordered
            || connections.entries().any(|c| c.remote_eap().is_some())
            || !self.has_other_tables_of(later)
        {
            return None;
        }
        let old = self.users.difference(&later.users);
        let all = old.chain(later.users.difference(&self.users));
        Some(all.map(|(name, _)| name.clone()).collect())
    }

    /// Whether the policy names an `updown` program or a route hook.
    pub fn has_hooks(&self) -> bool {
        let mut children = self.connections.representatives().flat_map(|c| &c.children);
        self.gateways.iter().any(|g| g.hook.is_some()) || children.any(|c| c.updown.is_some())
    }

    /// The IDs of all virtual gateways.
    pub fn gateway_ids(&self) -> Vec<GatewayId> {
        if self.gateways.is_empty() {
            return vec![GatewayId(0)];
        }
        self.gateways.iter().map(|g| g.id).collect()
    }

    /// The virtual gateway with this ID, if it is configured.
    pub fn gateway(&self, id: GatewayId) -> Option<&GatewayConfig> {
        self.gateways.iter().find(|g| g.id == id)
    }

    /// The name of a virtual gateway, for logs and errors. The sole gateway of a policy that
    /// configures none is called `default`.
    pub fn gateway_name(&self, id: GatewayId) -> &str {
        match self.gateway(id) {
            Some(gateway) => &gateway.name,
            None if id == GatewayId::default() => DEFAULT_GATEWAY,
            None => "(removed)",
        }
    }

    /// Whether a load balancer forwards this gateway's datagrams.
    pub fn is_forwarded(&self, id: GatewayId) -> bool {
        self.gateway(id).is_some_and(|g| g.forwarded.is_some())
    }

    /// The gateway that initiates this connection: the one that has one of its local addresses, or
    /// else the first.
    pub fn gateway_of(&self, connection: &Connection) -> GatewayId {
        let names = |net: &IpNet| {
            let ours = connection.local_addrs.iter();
            ours.into_iter().any(|l| l.contains(&net.addr()))
        };
        let named = self.gateways.iter().find(|g| g.outer.iter().any(names));
        named
            .or(self.gateways.first())
            .map_or(GatewayId(0), |g| g.id)
    }
}

/// Retransmission schedule for unanswered requests (RFC 7296 §2.1, §2.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetransmitPolicy {
    /// Timeout before the first retransmission.
    pub timeout: Duration,
    /// Each timeout as a percentage of the previous one.
    pub growth_percent: u32,
    /// Number of retransmissions before giving up on the peer.
    pub tries: u32,
}

impl Default for RetransmitPolicy {
    /// Waits of 2, 3.6, 6.5, 12, 21, 38 and 68 seconds: 151 s in all.
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(2),
            growth_percent: 180,
            tries: 6,
        }
    }
}

impl RetransmitPolicy {
    /// The timeout after the request has been sent `sent` times (from 1); `None` if it is time to
    /// give up.
    pub fn wait(&self, sent: u32) -> Option<Duration> {
        if sent > self.tries + 1 {
            return None;
        }
        let mut wait = self.timeout;
        for _ in 1..sent {
            wait = wait * self.growth_percent / 100;
        }
        Some(wait)
    }

    /// Total time until we give up on the peer.
    pub fn total(&self) -> Duration {
        (1..).map_while(|sent| self.wait(sent)).sum()
    }
}

/// Default IP packet size above which an IKE message is fragmented: the IPv6 minimum MTU.
pub const FRAGMENT_SIZE: u16 = 1280;

/// A connection: which peers, how they authenticate, which Child SAs they may have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// Unique name.
    pub name: String,
    /// Our addresses; empty means any. When we initiate, the first single address of the peer's
    /// family is used.
    pub local_addrs: Vec<IpNet>,
    /// The peer's addresses; empty means any. When we initiate, single addresses are tried in turn.
    pub remote_addrs: Vec<IpNet>,
    /// Host names of the peer, which resolve to further addresses to initiate to. If any is set,
    /// peers may connect from any address.
    pub remote_names: Vec<String>,
    /// The port to initiate to.
    pub remote_port: u16,
    /// Acceptable IKE proposals, in order of preference; never empty.
    pub proposals: Interned<IkeProposal>,
    /// Our identity; defaults to our address.
    pub local_id: Option<Identity>,
    /// Accepted peer identities.
    pub remote_id: IdPattern,
    /// The authentication settings of both ends.
    pub auth: Authentication,
    /// Force UDP encapsulation by pretending that there is a NAT.
    pub encap: bool,
    /// Virtual addresses that we ask for; the unspecified address asks for any.
    pub vips: Vec<IpAddr>,
    /// Names of the pools from which the peer gets virtual addresses.
    pub pools: Vec<String>,
    /// Rekey the IKE SA after this time; zero means never.
    pub rekey_time: Duration,
    /// Reauthenticate after this time, creating the new IKE SA and Child SAs before deleting the
    /// old ones; zero means never. If the peer initiated the connection, it is asked to
    /// reauthenticate (RFC 4478).
    pub reauth_time: Duration,
    /// Delete the IKE SA this long after its rekey or reauthentication was due.
    pub over_time: Duration,
    /// Subtract up to this much from these times, at random.
    pub rand_time: Duration,
    /// Byte limits for all its Child SAs combined.
    pub bytes: IkeVolume,
    /// Packet limits for all its Child SAs combined.
    pub packets: IkeVolume,
    /// Dead peer detection (DPD) interval: send a liveness check after this time without traffic
    /// from the peer; zero means never.
    pub dpd_delay: Duration,
    /// The RADIUS group that receives accounting for the peers' sessions, regardless of
    /// authentication method.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accounting: Option<String>,
    /// Use of quick crash detection (RFC 6290).
    pub crash_detection: CrashDetection,
    /// Whether to announce and use Message ID synchronisation (RFC 6311).
    pub message_id_sync: bool,
    /// Number of requests the peer may have in flight (RFC 7296 §2.3); at least one.
    pub window_size: u8,
    /// Number of consecutive setup attempts, each trying all addresses; zero means unlimited.
    pub keyingtries: u32,
    /// Whether we initiate IKE SAs over TCP (RFC 9329). Peers may do so regardless, if we listen on
    /// TCP.
    pub enable_tcp: EnableTcp,
    /// Port of the peer for TCP.
    pub tcp_remote_port: u16,
    /// Whether addresses may change during the life of an IKE SA, where the peer agrees (MOBIKE,
    /// RFC 4555).
    pub mobike: bool,
    /// Whether Child SAs move to a new peer address only after a return routability check (RFC
    /// 4555 §3.7).
    pub return_routability: bool,
    /// Whether IKE SAs are set up without a Child SA.
    pub childless: Childless,
    /// Uniqueness policy for a peer's IKE SAs.
    pub unique: Unique,
    /// Number of IKE SAs that one user or identity may have in the cluster; zero means any number.
    /// A further one displaces the oldest.
    #[serde(default)]
    pub max_devices: u16,
    /// Whether peers reach only what the [access rules](AccessPolicy::rules) allow. Only such a
    /// connection admits the devices of the portal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub access_rules: bool,
    /// Whether peers get routes to all local selectors, and not only to what their rules name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub route_all: bool,
    /// Whether the names in the peers' certificates or keys are those of the cluster's own users,
    /// for access rules and quotas; see [`Connection::source`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local_users: bool,
    /// Whether the children are meant to be up at all times, whichever end starts them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub always_up: bool,
    /// Whether the connection may have no SA. It still claims its peers and protects its networks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// The redirect policy for new peers (RFC 5685).
    pub redirect: RedirectPolicy,
    /// Whether a peer that is redirected based on its identity is redirected in IKE_AUTH, or served
    /// first and redirected afterwards. Not all clients that announce support cope with the former
    /// (invariant 10).
    pub redirect_in_auth: bool,
    /// Whether we follow redirects on IKE SAs that we initiate.
    pub follow_redirects: bool,
    /// Whether IKE fragments are sent and accepted (RFC 7383).
    pub fragmentation: Fragmentation,
    /// IP packet size in bytes above which our messages are fragmented. Zero means
    /// [`FRAGMENT_SIZE`], and a little more for an additional key exchange over IPv4.
    pub fragment_size: u16,
    /// Whether resumption tickets are issued, requested and used (RFC 5723).
    pub session_resumption: bool,
    /// The Child SAs that the connection may have.
    pub children: Vec<ChildConfig>,
}

/// A Child SA of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildConfig {
    /// Name, unique in its connection.
    pub name: String,
    /// Local traffic selectors.
    pub local_ts: Vec<SelectorTemplate>,
    /// Remote traffic selectors, with the [aliases](Self::aliases) in place of the real networks.
    pub remote_ts: Vec<SelectorTemplate>,
    /// The translation of the peer's networks.
    #[serde(default, skip_serializing_if = "Aliases::is_empty")]
    pub aliases: Aliases,
    /// Whether packets of the remote networks that the selectors do not name follow the host's
    /// routes. Otherwise they are dropped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pass_other_traffic: bool,
    /// Our side of a [pass child](Self::is_pass). If empty, that is any address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pass_from: Vec<SelectorTemplate>,
    /// Tunnel or transport mode.
    pub mode: ChildMode,
    /// Acceptable ESP proposals; never empty.
    pub esp_proposals: Interned<EspProposal>,
    /// Whether packets use Wrapped ESP (WESP).
    #[serde(default)]
    pub wesp: Wesp,
    /// Rekey after this time; zero means never.
    pub rekey_time: Duration,
    /// Delete after this time; zero means never.
    pub life_time: Duration,
    /// Whether the operator has set `life_time`. If not, the lifetime is extended for a peer that
    /// refuses our rekeys.
    pub is_life_time_strict: bool,
    /// Subtract up to this much from the rekey time, at random.
    pub rand_time: Duration,
    /// Byte limits for either direction.
    pub bytes: Volume,
    /// Packet limits for either direction.
    pub packets: Volume,
    /// Delete after this time without traffic in either direction; zero means never.
    #[serde(default)]
    pub inactivity: Duration,
    /// Action when the configuration is loaded.
    pub start_action: StartAction,
    /// Action when the Child SA is closed other than by us.
    pub close_action: StartAction,
    /// Action when the peer stops responding.
    pub dpd_action: StartAction,
    /// Size of the anti-replay window in packets.
    pub replay_window: u32,
    /// Fields copied between inner and outer headers.
    pub headers: HeaderPolicy,
    /// Firewall marks of its packets.
    pub marks: Marks,
    /// Name of the [`TunnelInterface`] whose packets the Child SA carries, if it is route-based.
    #[serde(default)]
    pub interface: Option<String>,
    /// The translation of our networks.
    #[serde(default, skip_serializing_if = "ChildNat::is_empty")]
    pub nat: ChildNat,
    /// Among Child SAs with the same selectors, the one with the lowest value sends.
    #[serde(default)]
    pub priority: u32,
    /// Whether to negotiate a Child SA for each CPU (RFC 9611).
    #[serde(default)]
    pub per_cpu_sas: bool,
    /// Maximum number of per-CPU Child SAs, besides the fallback SA, for the same selectors.
    #[serde(default)]
    pub max_per_cpu_sas: u16,
    /// Whether the network card encrypts and decrypts.
    pub hw_offload: HwOffload,
    /// The program to run when the Child SA goes up or down, if any: an absolute path, and
    /// arguments, quoted as for a shell.
    pub updown: Option<String>,
}

/// The encapsulation mode of a Child SA (RFC 4303 §3.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChildMode {
    /// Encapsulates whole packets, including their IP header.
    #[default]
    Tunnel,
    /// Omits the inner IP header if the traffic is between the endpoints themselves and the peer
    /// agrees (RFC 7296 §1.3.1); otherwise falls back to tunnel mode.
    Transport,
    /// Aggregates and fragments whole packets if the peer agrees (RFC 9347); otherwise falls back
    /// to tunnel mode, unless it is paced.
    Iptfs(IptfsSettings),
}

impl ChildMode {
    /// Whether the mode is constant-rate IP-TFS, which cannot fall back to another mode.
    pub fn is_paced(self) -> bool {
        matches!(self, Self::Iptfs(settings) if settings.is_paced())
    }
}

/// The use of Wrapped ESP (RFC 5840).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wesp {
    /// WESP is neither requested nor accepted.
    #[default]
    No,
    /// WESP is requested and accepted; plain ESP is used if the peer lacks support.
    Yes,
    /// WESP is required for the Child SA.
    Require,
}

/// Traffic limits of a Child SA; zero means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Rekey after this volume.
    pub rekey: u64,
    /// Delete after this volume.
    pub life: u64,
    /// Maximum random amount subtracted from the rekey limit.
    pub rand: u64,
}

/// Traffic limits of an IKE SA, summed over both directions of all its current and past Child SAs;
/// zero means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IkeVolume {
    /// Rekey the IKE SA after this volume under its current keys. This bounds the data protected by
    /// one key exchange when Child SAs have none of their own.
    pub rekey: u64,
    /// Reauthenticate after this volume since the last authentication; a rekey does not reset the
    /// count.
    pub reauth: u64,
    /// Delete the IKE SA once it exceeds the rekey or reauthentication limit by this volume.
    pub over: u64,
    /// Maximum random amount subtracted from these limits.
    pub rand: u64,
}

/// Use of quick crash detection (RFC 6290).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CrashDetection {
    /// Neither make nor take tokens.
    No,
    /// Make and take tokens, but spend extra exchanges only on peers that make tokens too.
    #[default]
    Yes,
    /// Spend extra exchanges on every peer, for the sake of peers that only take tokens.
    Always,
}

/// Whether IKE_AUTH may omit the Child SA, which CREATE_CHILD_SA then creates (RFC 6023).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Childless {
    /// Accept childless initiation.
    #[default]
    Allow,
    /// Accept it, and use it if the peer supports it.
    Prefer,
    /// Require it of both ends.
    Force,
    /// Neither accept nor use it.
    Never,
}

/// Policy for a peer's existing IKE SAs when it authenticates again. Applies to SAs between the
/// same two identities on the same virtual gateway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unique {
    /// Keep them, unless the peer sends INITIAL_CONTACT (RFC 7296 §2.4).
    #[default]
    No,
    /// Keep them and reject the new SA, unless the peer sends INITIAL_CONTACT.
    Keep,
    /// Delete them.
    Replace,
    /// Keep them, even on INITIAL_CONTACT.
    Never,
}

/// Whether we use TCP (RFC 9329 §5.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnableTcp {
    /// Never.
    #[default]
    No,
    /// If the peer does not respond over UDP.
    Fallback,
    /// Always, and never UDP.
    Yes,
}

/// Whether IKE messages are fragmented (RFC 7383).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fragmentation {
    /// Fragment long messages if the peer supports it.
    #[default]
    Yes,
    /// Accept fragments, but send none.
    Accept,
    /// Do not announce support, or accept or send fragments.
    No,
}

/// The action to take for a Child SA that is not up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartAction {
    /// Wait for the peer or a command.
    None,
    /// Initiate when there is traffic for it.
    Trap,
    /// Initiate.
    Start,
}

/// A pre-shared key and the identities it belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedSecret {
    /// Unique name.
    pub name: String,
    /// The identities that the key belongs to: with two or more, both ends must match; with one,
    /// the peer (or we) must; with none, it is for anyone.
    pub ids: Vec<IdPattern>,
    /// The key.
    pub secret: Secret,
}

impl Connection {
    /// Whether this pair of outer addresses is one of this connection's.
    pub fn covers(&self, local: IpAddr, remote: IpAddr) -> bool {
        let is_ours = |net: &IpNet| net.contains(&local);
        (self.local_addrs.is_empty() || self.local_addrs.iter().any(is_ours))
            && self.covers_remote(remote)
    }

    /// Whether the connection names an address or a host at which its peer can be called.
    pub fn can_call_peer(&self) -> bool {
        let is_host = |net: &IpNet| net.prefix_len() == net.max_prefix_len();
        !self.remote_names.is_empty() || self.remote_addrs.iter().any(is_host)
    }

    /// Whether the peer may have this outer address.
    pub fn covers_remote(&self, remote: IpAddr) -> bool {
        self.remote_addrs.is_empty()
            || !self.remote_names.is_empty()
            || self.remote_addrs.iter().any(|net| net.contains(&remote))
    }

    /// Whether this connection may have to leave a peer at this address to a later one that takes
    /// the peer too. It does if its host names have other addresses, and the later one has this.
    pub fn may_yield_to(&self, later: &Self, remote: IpAddr) -> bool {
        self.depends_on_names(remote) && (later.depends_on_names(remote) || later.lists(remote))
    }

    /// Whether only its host names can say that the connection is meant for a peer at this address.
    pub(crate) fn depends_on_names(&self, remote: IpAddr) -> bool {
        !self.remote_names.is_empty() && !self.remote_addrs.iter().any(|net| net.contains(&remote))
    }

    /// Whether this is one of the peer's single addresses.
    pub fn lists(&self, remote: IpAddr) -> bool {
        self.remote_hosts().any(|host| host == remote)
    }

    /// Whether each host in a child's `remote_ts` is a separate peer, to which we initiate when
    /// there is traffic for it. This is the meaning of a trap in a connection that names no peer.
    pub fn is_mesh(&self, child: &ChildConfig) -> bool {
        child.start_action == StartAction::Trap
            && self.remote_names.is_empty()
            && self.remote_hosts().next().is_none()
    }

    /// The child of this name.
    pub fn child(&self, name: &str) -> Option<&ChildConfig> {
        self.children.iter().find(|c| c.name == name)
    }
}

impl SharedSecret {
    /// Scores the secret against a pair of identities, ranking exact matches above patterns; `None`
    /// if it does not match.
    pub fn fit(&self, local: &Identity, remote: &Identity) -> Option<u32> {
        let score = |id: &Identity| {
            self.ids
                .iter()
                .filter(|p| p.matches(id))
                .map(|p| match p {
                    IdPattern::Exact(_) => 3,
                    IdPattern::FqdnSuffix(_) | IdPattern::EmailDomain(_) | IdPattern::Dn(_) => 2,
                    IdPattern::Any => 1,
                })
                .max()
        };
        match self.ids.len() {
            0 => Some(0),
            1 => score(remote).map(|s| s * 2).or_else(|| score(local)),
            _ => Some(score(local)? + score(remote)? * 2),
        }
    }
}
