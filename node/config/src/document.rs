//! The TOML schema: every key and its default.

use super::eap::Password;
use super::headers::CopyDscp;
use super::iptfs::Bandwidth;
use super::marks::{FirewallMark, SetMark};
use super::pools::{AttributeValue, Domain, NetbiosServer, Netmask, PoolRange};
use super::radius::RadiusTable;
use super::telemetry::OtlpEndpoint;
use super::values::{
    AuthSetting, CrlUri, DpdAction, ModeSetting, Named, OcspUri, OneOrMore, OuterNets, Proposals,
    Remote, RoundTables, Text,
};
use evergate_ike::{
    identity::{IdPattern, Identity},
    policy::{
        Childless, CrashDetection, DowngradePrevention, EnableTcp, ForwardedPorts, Fragmentation,
        PpkIntermediate, RevocationPolicy, SendCert, StartAction, Unique, Wesp,
    },
    proposal::{EspProposal, IkeProposal},
};
use evergate_model::{HwOffload, Mark, Secret, selector::SelectorTemplate};
use ipnet::IpNet;
use serde::Deserialize;
use std::{
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
    path::PathBuf,
    time::Duration,
};
use toml::Spanned;

/// A configuration file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ConfigFile {
    pub(super) member: Option<Spanned<MemberTable>>,
    pub(super) cluster: Option<Spanned<ClusterTable>>,
    pub(super) admin: Option<Spanned<AdminTable>>,
    pub(super) dataplane: Option<Spanned<DataplaneTable>>,
    pub(super) limits: Option<Spanned<LimitsTable>>,
    pub(super) retransmit: Option<Spanned<RetransmitTable>>,
    pub(super) telemetry: Option<Spanned<TelemetryTable>>,
    pub(super) gateways: Option<Named<Spanned<GatewayTable>>>,
    pub(super) connections: Option<Named<Spanned<ConnectionTable>>>,
    pub(super) secrets: Option<Named<Spanned<SecretTable>>>,
    pub(super) ppks: Option<Named<Spanned<PpkTable>>>,
    pub(super) radius: Option<Named<Spanned<RadiusTable>>>,
    pub(super) authorities: Option<Named<Spanned<AuthorityTable>>>,
    pub(super) pools: Option<Named<PoolTable>>,
    pub(super) users: Option<Named<UserTable>>,
    pub(super) interfaces: Option<Named<InterfaceTable>>,
}

/// `[member]`: this member's name, paths and ports.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberTable {
    /// Its name, unique in the cluster.
    pub name: String,
    /// Directory of its durable state.
    #[serde(default = "state_dir")]
    pub state_dir: PathBuf,
    /// The cluster key, made by `evergate keygen`.
    #[serde(default = "key_file")]
    pub key_file: PathBuf,
    /// The socket of the administration API.
    #[serde(default = "admin_socket")]
    pub admin_socket: PathBuf,
    /// Address for gRPC health checks in plain text. Without it, only the socket answers them.
    pub health_listen: Option<Text<SocketAddr>>,
    /// UDP port of IKE.
    #[serde(default = "ike_port")]
    pub ike_port: u16,
    /// UDP port of IKE and ESP behind NATs.
    #[serde(default = "nat_port")]
    pub nat_port: u16,
    /// Whether to accept peers over TCP (RFC 9329).
    #[serde(default)]
    pub listen_tcp: bool,
    /// TCP port to listen on.
    #[serde(default = "nat_port")]
    pub tcp_port: u16,
    /// Number of IKE workers. Defaults to one per core.
    pub workers: Option<usize>,
    /// Interface for the virtual gateways' outer addresses. Defaults to the one whose network
    /// contains them.
    pub outer_interface: Option<String>,
    /// Interface for their inner addresses. Defaults to the one whose network contains them.
    pub inner_interface: Option<String>,
    /// The mechanism that passes DNS servers from peers to this host's resolver.
    #[serde(default)]
    pub resolver: ResolverKind,
    /// Whether `updown` programs are run, and with which limits.
    #[serde(default)]
    pub hooks: HookMode,
    /// Further directories that confined `updown` programs may write to.
    #[serde(default)]
    pub hook_dirs: Vec<PathBuf>,
    /// The extent to which the path to the peers is checked, to decide which member serves.
    #[serde(default)]
    pub uplink_check: UplinkCheck,
    /// Addresses behind the inner links that are checked like peers.
    #[serde(default)]
    pub inner_probes: Vec<Text<IpAddr>>,
    /// Failure domain. Gateways are spread across zones.
    #[serde(default)]
    pub zone: String,
    /// Its share of the virtual gateways, in proportion to that of others.
    #[serde(default = "weight")]
    pub weight: u32,
}

/// The way in which a member runs `updown` programs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HookMode {
    /// It runs none.
    Off,
    /// They cannot reach its secrets. If the kernel cannot see to that, it runs none.
    #[default]
    Confined,
    /// They may use all files and sockets of its user.
    Trusted,
}

/// The checks of a member's links. Each includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UplinkCheck {
    /// Nothing is checked.
    None,
    /// The links of gateway addresses have a carrier.
    Link,
    /// There are routes to the peers.
    Route,
    /// The next hops of those routes answer.
    #[default]
    #[serde(alias = "neighbor")]
    Neighbour,
}

fn weight() -> u32 {
    evergate_state::MemberPlacement::DEFAULT_WEIGHT
}

/// `[cluster]`: the other members, and how to reach them.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterTable {
    /// Listen addresses for other members.
    pub(super) listen: OneOrMore<Text<SocketAddr>>,
    /// The certificate of the cluster CA.
    pub(super) ca: Spanned<PathBuf>,
    /// This member's certificate.
    pub(super) cert: Spanned<PathBuf>,
    /// Its private key.
    pub(super) key: Spanned<PathBuf>,
    /// The CRLs of the cluster CA.
    pub(super) crl: Option<Spanned<PathBuf>>,
    /// The members that form the cluster, this one included; the same on each.
    #[serde(default)]
    pub(super) members: Vec<ClusterMemberTable>,
    /// Members of the cluster that this one joins: hosts and ports.
    #[serde(default)]
    pub(super) join: Vec<String>,
    /// The file with the token that it joins with.
    pub(super) join_token_file: Option<Spanned<PathBuf>>,
    /// Whether this member only votes.
    #[serde(default)]
    pub(super) arbiter: bool,
    /// Lease duration.
    pub(super) lease: Option<Text<Duration>>,
    /// Lease renewal interval.
    pub(super) renew: Option<Text<Duration>>,
    /// The leader's heartbeat interval.
    pub(super) heartbeat: Option<Text<Duration>>,
    /// Minimum election timeout.
    pub(super) election_min: Option<Text<Duration>>,
    /// Maximum election timeout.
    pub(super) election_max: Option<Text<Duration>>,
    /// Whether to ask for real-time priority and locked memory.
    pub(super) realtime: Option<bool>,
    /// What an owner does when its lease runs out.
    #[serde(default)]
    pub(super) without_quorum: crate::cluster::WithoutQuorum,
    /// The longest time for which an owner forwards without a lease.
    pub(super) holdover_time: Option<Text<Duration>>,
    /// Whether gateways move to even out the members' shares.
    pub(super) rebalance: Option<bool>,
    /// Maximum number of other members' Child SAs that are kept ready.
    pub(super) warm_standby: Option<usize>,
}

/// `[admin]`: the administration API over TCP.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AdminTable {
    /// Listen address for callers.
    pub(super) listen: Text<SocketAddr>,
    /// The CAs of callers' certificates. Defaults to the cluster's, as do the next two.
    pub(super) ca: Option<Spanned<PathBuf>>,
    /// The certificate that callers are shown.
    pub(super) cert: Option<Spanned<PathBuf>>,
    /// Its private key.
    pub(super) key: Option<Spanned<PathBuf>>,
    /// The CRLs of those CAs.
    pub(super) crl: Option<Spanned<PathBuf>>,
    /// Certificates that are at least readers.
    #[serde(default)]
    pub(super) readers: Vec<Text<IdPattern>>,
    /// Those that are operators.
    #[serde(default)]
    pub(super) operators: Vec<Text<IdPattern>>,
    /// Those that are administrators.
    #[serde(default)]
    pub(super) administrators: Vec<Text<IdPattern>>,
}

/// `[[cluster.members]]`: a member of the cluster.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterMemberTable {
    /// Its name.
    pub(super) name: String,
    /// Host and port at which other members reach it, for each path.
    pub(super) address: OneOrMore<String>,
    /// Whether it only votes.
    #[serde(default)]
    pub(super) arbiter: bool,
}

/// `[interfaces.NAME]`: the device of route-based tunnels; replicated with the policy.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct InterfaceTable {
    #[serde(default)]
    pub(super) addresses: Vec<Text<IpNet>>,
    pub(super) mtu: Option<Spanned<u16>>,
    #[serde(default)]
    pub(super) routes: Vec<Text<IpNet>>,
    #[serde(default)]
    pub(super) blackholes: Vec<Text<IpNet>>,
    #[serde(default)]
    pub(super) exclusive: bool,
    pub(super) table: Option<Spanned<u32>>,
}

/// `[gateways.NAME]`: a virtual gateway; replicated with the policy.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GatewayTable {
    /// Addresses that peers connect to, with the lengths of their prefixes on the link.
    pub(super) outer: Vec<Text<IpNet>>,
    /// Addresses that the protected network routes to, with the lengths of their prefixes on the
    /// link.
    #[serde(default)]
    pub(super) inner: Vec<Text<IpNet>>,
    /// The ports to which a load balancer delivers the datagrams for the outer addresses.
    pub(super) forwarded: Option<ForwardedPorts>,
}

/// `[dataplane]`: packet processing.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DataplaneTable {
    /// The data plane implementation.
    pub kind: PlaneKind,
    /// Name of the device that protected prefixes are routed to.
    pub tun: String,
    /// Its MTU in bytes.
    pub mtu: u16,
    /// Packet threads per direction. The default depends on the number of cores.
    pub workers: Option<usize>,
    /// Interfaces on which plain ESP uses packet sockets.
    pub link_devices: Vec<String>,
    /// Firewall mark for outer packets, which keeps them off the tunnel routes.
    pub mark: FirewallMark,
    /// Routing table for protected prefixes, and priority of the rule that leads to it.
    pub route_table: u32,
    /// Whether protected prefixes stay closed when the member stops in an orderly way. They always
    /// do when it is killed.
    pub keep_closed: bool,
    /// Whether packets out of tunnels leave with this host's own address.
    pub masquerade: bool,
    /// Sources within tunnels that may reach the members' API, metrics and health ports.
    pub management_from: Vec<Text<IpNet>>,
    /// More TCP ports of this host that are treated as those.
    pub management_ports: Vec<NonZeroU16>,
    /// Link-local and metadata addresses that packets out of tunnels may reach.
    pub allow_link_local: Vec<Text<IpNet>>,
}

/// The program that configures this host's resolver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResolverKind {
    /// Whichever of the two this host has.
    #[default]
    Auto,
    /// systemd-resolved, through resolvectl.
    SystemdResolved,
    /// Debian's resolvconf, or openresolv.
    Resolvconf,
    /// The resolver is left alone.
    None,
}

/// The data plane implementation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PlaneKind {
    /// This process, between a TUN device and sockets.
    #[default]
    Userspace,
    /// The kernel's IPsec.
    Xfrm,
}

/// `[limits]`: limits on load from unauthenticated peers. Zero disables any of the first three.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsTable {
    /// Number of half-open IKE SAs at which cookies become required (RFC 7296 §2.6).
    pub cookie_threshold: usize,
    /// Number of half-open IKE SAs from one address at which it must present cookies.
    pub cookie_threshold_ip: usize,
    /// Maximum half-open IKE SAs per address.
    pub block_threshold: usize,
    /// Maximum half-open IKE SAs in total.
    pub half_open: usize,
    /// Time a half-open IKE SA waits for IKE_AUTH.
    pub half_open_timeout: Text<Duration>,
    /// Maximum TCP connections in total.
    pub tcp_connections: usize,
    /// Maximum TCP connections per address.
    pub tcp_connections_per_address: usize,
    /// Source addresses that stand for many peers, and are exempt from the limits per address.
    pub shared_addresses: Vec<Text<IpNet>>,
    /// Maximum size of one CRL, in bytes.
    pub crl_bytes: u32,
}

impl LimitsTable {
    /// Returns the networks of `shared_addresses`.
    pub fn shared_networks(&self) -> Vec<IpNet> {
        self.shared_addresses.iter().map(|net| net.0).collect()
    }
}

/// `[retransmit]`: retransmission of requests; replicated with the policy.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RetransmitTable {
    /// Timeout before the first retransmission.
    pub(super) timeout: Option<Text<Duration>>,
    /// Factor by which the timeout grows each time.
    pub(super) base: Option<f64>,
    /// Number of retransmissions before giving up.
    pub(super) tries: Option<u32>,
}

/// `[telemetry]`: metrics and traces. Both are off by default.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TelemetryTable {
    /// Listen address for Prometheus.
    pub metrics: Option<Text<SocketAddr>>,
    /// Whether metrics include the traffic of each Child SA.
    pub traffic_per_sa: bool,
    /// Whether metrics include the traffic of each peer identity.
    pub traffic_per_identity: bool,
    /// Maximum number of Child SAs whose traffic is included.
    pub traffic_limit: usize,
    /// The collector that traces are sent to.
    pub otlp: Option<Text<OtlpEndpoint>>,
    /// Maximum number of handshakes traced in a second.
    pub handshake_traces_per_second: u32,
}

impl Default for DataplaneTable {
    fn default() -> Self {
        Self {
            kind: PlaneKind::Userspace,
            tun: "evergate0".to_owned(),
            mtu: 1400,
            workers: None,
            link_devices: Vec::new(),
            mark: FirewallMark(Mark {
                value: 0xe6,
                mask: u32::MAX,
            }),
            route_table: 220,
            keep_closed: true,
            masquerade: false,
            management_from: Vec::new(),
            management_ports: Vec::new(),
            allow_link_local: Vec::new(),
        }
    }
}

impl Default for LimitsTable {
    fn default() -> Self {
        Self {
            cookie_threshold: 30,
            cookie_threshold_ip: 3,
            block_threshold: 10,
            half_open: 10_000,
            half_open_timeout: Text(Duration::from_secs(30)),
            tcp_connections: 4096,
            tcp_connections_per_address: 64,
            shared_addresses: Vec::new(),
            crl_bytes: 64 << 20,
        }
    }
}

/// `[connections.NAME]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ConnectionTable {
    #[serde(default)]
    pub(super) local_addrs: Vec<Text<OuterNets>>,
    #[serde(default)]
    pub(super) remote_addrs: Vec<Text<Remote>>,
    pub(super) remote_port: Option<u16>,
    pub(super) proposals: Option<Spanned<Vec<Text<Proposals<IkeProposal>>>>>,
    #[serde(default)]
    pub(super) encap: bool,
    #[serde(default)]
    pub(super) vips: Vec<Text<IpAddr>>,
    #[serde(default)]
    pub(super) pools: Vec<Spanned<String>>,
    pub(super) rekey_time: Option<Text<Duration>>,
    pub(super) reauth_time: Option<Text<Duration>>,
    pub(super) over_time: Option<Text<Duration>>,
    pub(super) rand_time: Option<Spanned<Text<Duration>>>,
    pub(super) rekey_bytes: Option<u64>,
    pub(super) reauth_bytes: Option<u64>,
    pub(super) over_bytes: Option<u64>,
    pub(super) rand_bytes: Option<Spanned<u64>>,
    pub(super) rekey_packets: Option<u64>,
    pub(super) reauth_packets: Option<u64>,
    pub(super) over_packets: Option<u64>,
    pub(super) rand_packets: Option<Spanned<u64>>,
    pub(super) dpd_delay: Option<Text<Duration>>,
    pub(super) accounting: Option<String>,
    pub(super) crash_detection: Option<Text<CrashDetection>>,
    #[serde(default = "yes")]
    pub(super) message_id_sync: bool,
    pub(super) window_size: Option<Spanned<u8>>,
    pub(super) childless: Option<Text<Childless>>,
    pub(super) unique: Option<Text<Unique>>,
    pub(super) max_devices: Option<u16>,
    pub(super) fragmentation: Option<Text<Fragmentation>>,
    pub(super) fragment_size: Option<Spanned<u16>>,
    #[serde(default)]
    pub(super) session_resumption: bool,
    pub(super) send_cert: Option<Text<SendCert>>,
    #[serde(default = "yes")]
    pub(super) send_certreq: bool,
    #[serde(default = "yes")]
    pub(super) send_supported_auth_methods: bool,
    #[serde(default)]
    pub(super) strict_eku: bool,
    pub(super) ppk_id: Option<Spanned<String>>,
    #[serde(default)]
    pub(super) ppk_required: bool,
    pub(super) ppk_intermediate: Option<Text<PpkIntermediate>>,
    pub(super) downgrade_prevention: Option<Text<DowngradePrevention>>,
    #[serde(default)]
    pub(super) keyingtries: u32,
    pub(super) enable_tcp: Option<Text<EnableTcp>>,
    pub(super) tcp_remote_port: Option<Spanned<u16>>,
    #[serde(default = "yes")]
    pub(super) mobike: bool,
    #[serde(default = "yes")]
    pub(super) return_routability: bool,
    pub(super) redirect: Option<Spanned<String>>,
    #[serde(default)]
    pub(super) redirect_in_auth: bool,
    #[serde(default = "yes")]
    pub(super) follow_redirects: bool,
    #[serde(default)]
    pub(super) local: RoundTables<LocalTable>,
    #[serde(default)]
    pub(super) remote: RoundTables<RemoteTable>,
    #[serde(default)]
    pub(super) children: Named<ChildTable>,
}

/// `[connections.NAME.local]`: how we authenticate; several in an array are rounds (RFC 4739).
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LocalTable {
    pub(super) auth: Option<Text<AuthSetting>>,
    pub(super) id: Option<Text<Identity>>,
    pub(super) eap_id: Option<String>,
    pub(super) aaa_id: Option<Text<Identity>>,
    pub(super) password: Option<Password>,
    pub(super) password_file: Option<Spanned<PathBuf>>,
    #[serde(default)]
    pub(super) certs: Vec<Spanned<PathBuf>>,
    #[serde(default)]
    pub(super) pubkeys: Vec<Spanned<PathBuf>>,
}

/// `[connections.NAME.remote]`: how the peer authenticates, likewise.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RemoteTable {
    pub(super) auth: Option<Text<AuthSetting>>,
    pub(super) id: Option<Text<IdPattern>>,
    pub(super) eap_id: Option<Text<IdPattern>>,
    #[serde(default)]
    pub(super) groups: Vec<String>,
    pub(super) radius: Option<Spanned<String>>,
    #[serde(default)]
    pub(super) certs: Vec<Spanned<PathBuf>>,
    #[serde(default)]
    pub(super) cacerts: Vec<Spanned<PathBuf>>,
    #[serde(default)]
    pub(super) pubkeys: Vec<Spanned<PathBuf>>,
    #[serde(default)]
    pub(super) ipseckey: bool,
    #[serde(default)]
    pub(super) trust_anchors: Vec<Spanned<PathBuf>>,
    #[serde(default)]
    pub(super) name_servers: Vec<Text<IpAddr>>,
    pub(super) revocation: Option<Text<RevocationPolicy>>,
}

/// `[connections.NAME.children.NAME]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ChildTable {
    pub(super) local_ts: Option<Spanned<Vec<Text<SelectorTemplate>>>>,
    pub(super) remote_ts: Option<Spanned<Vec<Text<SelectorTemplate>>>>,
    pub(super) mode: Option<Spanned<Text<ModeSetting>>>,
    pub(super) iptfs_bandwidth: Option<Spanned<Text<Bandwidth>>>,
    pub(super) iptfs_packet_size: Option<Spanned<u16>>,
    pub(super) iptfs_fragmentation: Option<Spanned<bool>>,
    pub(super) iptfs_reorder_window: Option<Spanned<u8>>,
    pub(super) iptfs_max_queue_size: Option<Spanned<u32>>,
    pub(super) esp_proposals: Option<Spanned<Vec<Text<Proposals<EspProposal>>>>>,
    pub(super) wesp: Option<Spanned<Text<Wesp>>>,
    pub(super) rekey_time: Option<Text<Duration>>,
    pub(super) life_time: Option<Spanned<Text<Duration>>>,
    pub(super) rand_time: Option<Spanned<Text<Duration>>>,
    pub(super) rekey_bytes: Option<Spanned<u64>>,
    pub(super) life_bytes: Option<Spanned<u64>>,
    pub(super) rand_bytes: Option<Spanned<u64>>,
    pub(super) rekey_packets: Option<Spanned<u64>>,
    pub(super) life_packets: Option<Spanned<u64>>,
    pub(super) rand_packets: Option<Spanned<u64>>,
    pub(super) inactivity: Option<Spanned<Text<Duration>>>,
    pub(super) start_action: Option<Spanned<Text<StartAction>>>,
    pub(super) close_action: Option<Spanned<Text<StartAction>>>,
    pub(super) dpd_action: Option<Spanned<Text<DpdAction>>>,
    pub(super) replay_window: Option<Spanned<u32>>,
    #[serde(default)]
    pub(super) copy_dscp: CopyDscp,
    #[serde(default = "yes")]
    pub(super) copy_ecn: bool,
    #[serde(default = "yes")]
    pub(super) copy_df: bool,
    pub(super) mark_in: Option<Spanned<FirewallMark>>,
    pub(super) mark_out: Option<Spanned<FirewallMark>>,
    pub(super) set_mark_in: Option<Spanned<SetMark>>,
    pub(super) set_mark_out: Option<Spanned<SetMark>>,
    pub(super) interface: Option<Spanned<String>>,
    #[serde(default)]
    pub(super) priority: u32,
    #[serde(default)]
    pub(super) per_cpu_sas: bool,
    pub(super) max_per_cpu_sas: Option<Spanned<u16>>,
    pub(super) hw_offload: Option<Spanned<Text<HwOffload>>>,
    pub(super) updown: Option<Spanned<String>>,
}

/// `[secrets.NAME]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SecretTable {
    #[serde(default)]
    pub(super) ids: Vec<Text<IdPattern>>,
    pub(super) secret: Option<Text<Secret>>,
    pub(super) secret_file: Option<Spanned<PathBuf>>,
    pub(super) file: Option<Spanned<PathBuf>>,
}

/// `[users.NAME]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct UserTable {
    pub(super) password: Option<Password>,
    pub(super) password_file: Option<Spanned<PathBuf>>,
    pub(super) nt_hash: Option<Spanned<Password>>,
    #[serde(default)]
    pub(super) groups: Vec<String>,
    #[serde(default)]
    pub(super) addresses: Vec<Text<IpAddr>>,
    #[serde(default)]
    pub(super) disabled: bool,
}

/// `[ppks.NAME]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PpkTable {
    pub(super) ids: Vec<String>,
    pub(super) secret: Option<Text<Secret>>,
    pub(super) secret_file: Option<Spanned<PathBuf>>,
}

/// `[authorities.NAME]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AuthorityTable {
    pub(super) cacert: Spanned<PathBuf>,
    pub(super) crl: Option<Spanned<PathBuf>>,
    #[serde(default)]
    pub(super) crl_uris: Vec<Text<CrlUri>>,
    #[serde(default)]
    pub(super) ocsp_uris: Vec<Text<OcspUri>>,
}

/// `[pools.NAME]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PoolTable {
    pub(super) addrs: Option<Spanned<Text<PoolRange>>>,
    pub(super) dhcp: Option<DhcpTable>,
    #[serde(default)]
    pub(super) fixed: Named<Spanned<Text<IpAddr>>>,
    #[serde(default)]
    pub(super) ids: Vec<Text<IdPattern>>,
    #[serde(default)]
    pub(super) groups: Vec<String>,
    pub(super) gateway: Option<Spanned<String>>,
    #[serde(default)]
    pub(super) dns: Vec<Text<IpAddr>>,
    #[serde(default)]
    pub(super) encrypted_dns: Vec<Spanned<EncryptedDnsTable>>,
    #[serde(default)]
    pub(super) domains: Vec<Text<Domain>>,
    #[serde(default)]
    pub(super) nbns: Vec<Text<NetbiosServer>>,
    pub(super) netmask: Option<Spanned<Text<Netmask>>>,
    #[serde(default)]
    pub(super) subnet: Vec<Text<IpNet>>,
    #[serde(default)]
    pub(super) attributes: Named<Vec<Text<AttributeValue>>>,
    #[serde(default)]
    pub(super) proxy_arp: bool,
    #[serde(default)]
    pub(super) masquerade: bool,
    pub(super) client_to_client: Option<bool>,
    #[serde(default)]
    pub(super) dhcp_inform: bool,
}

/// `[pools.NAME.dhcp]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DhcpTable {
    #[serde(default)]
    pub(super) servers: Vec<Spanned<Text<IpAddr>>>,
    pub(super) relay_address: Option<Spanned<Text<IpAddr>>>,
}

/// `[[pools.NAME.encrypted_dns]]`: a resolver that speaks DNS over TLS, HTTPS or QUIC.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EncryptedDnsTable {
    pub(super) name: Text<Domain>,
    pub(super) addrs: Vec<Text<IpAddr>>,
    pub(super) alpn: Option<Vec<String>>,
    pub(super) port: Option<NonZeroU16>,
    pub(super) dohpath: Option<String>,
    pub(super) priority: Option<NonZeroU16>,
    pub(super) cert: Option<Spanned<PathBuf>>,
}

fn state_dir() -> PathBuf {
    "/var/lib/evergate".into()
}

fn key_file() -> PathBuf {
    "/etc/evergate/cluster.key".into()
}

fn admin_socket() -> PathBuf {
    "/run/evergate/admin.sock".into()
}

fn ike_port() -> u16 {
    500
}

fn nat_port() -> u16 {
    4500
}

fn yes() -> bool {
    true
}
