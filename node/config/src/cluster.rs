//! The parts of a configuration that only clusters have.

use super::{
    document::{self, MemberTable},
    forwarded,
    validate::Validator,
};
use evergate_ike::policy::GatewayConfig;
use evergate_model::GatewayId;
use evergate_ownership::{
    election::{self, MAX_VOTERS, RaftNode},
    lease,
    paths::{self, MAX_PATHS},
};
use evergate_state::MAX_WEIGHT;
use ipnet::IpNet;
use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, time::Duration};
use toml::Spanned;

evergate_catalog::limits! {
    /// Addresses in `inner_probes`. Each is probed every second.
    const MAX_INNER_PROBES: usize = 8;
}

/// Maximum length of a zone name, as for other names.
const MAX_ZONE: usize = 64;

/// The leases between which the other timers follow. Shorter timers would drown in the jitter of
/// the scheduler, and with longer ones a leader would seem to be gone between two renewals.
const SCALED_LEASES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// The default of `warm_standby`, which takes some tens of megabytes when it is all used.
const WARM_STANDBY: usize = 16_384;

/// Its maximum. A data plane holds four times as many Child SAs, and the member's own come first.
const MAX_WARM_STANDBY: usize = 262_144;

/// The default of `holdover_time`: the usual lifetime of a Child SA, which cannot be rekeyed then.
const HOLDOVER_TIME: Duration = Duration::from_secs(3600);

/// What the owner of a gateway does when its lease runs out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum WithoutQuorum {
    /// It goes on forwarding until it learns of a successor.
    #[default]
    Forward,
    /// It falls silent.
    Stop,
}

/// The protection of the threads that keep leases from other load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RealtimeSetting {
    /// They are ordinary threads.
    #[default]
    Off,
    /// They have real-time priority if the system permits that.
    IfPermitted,
    /// They have real-time priority and the memory is locked; a refusal is reported.
    Required,
}

/// The other members, and how to reach them.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// Listen addresses for other members; at least one.
    pub listen: Vec<SocketAddr>,
    /// The certificate of the cluster CA.
    pub ca: PathBuf,
    /// This member's certificate.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The CRLs of the cluster CA.
    pub crl: Option<PathBuf>,
    /// The members that form the cluster, in the order of their names.
    pub members: Vec<RaftNode>,
    /// The names of the arbiters among those members and this one.
    pub arbiters: BTreeSet<String>,
    /// Members of the cluster that this one joins.
    pub join: Vec<String>,
    /// The file with the token that it joins with.
    pub join_token_file: Option<PathBuf>,
    /// Lease timing.
    pub lease: lease::LeaseTiming,
    /// The longest time for which an owner forwards after its lease; zero with
    /// `without_quorum = "stop"`.
    pub holdover: Duration,
    /// Election timing.
    pub election: election::ElectionTiming,
    /// The protection of the threads that keep leases from other load.
    pub realtime: RealtimeSetting,
    /// Whether gateways move to even out the members' shares, while this member leads.
    pub rebalance: bool,
    /// Maximum number of other members' Child SAs that are kept ready for a takeover.
    pub warm_standby: usize,
}

impl crate::Config {
    /// Whether this member only votes.
    pub fn is_arbiter(&self) -> bool {
        let both = self.member.as_ref().zip(self.cluster.as_ref());
        both.is_some_and(|(member, cluster)| cluster.arbiters.contains(&member.name))
    }

    /// The longest time for which tunnels go on while nothing can be committed. A standalone
    /// member misses no decision of others, and has no limit.
    pub fn holdover(&self) -> Duration {
        self.cluster.as_ref().map_or(Duration::MAX, |c| c.holdover)
    }

    /// The setting of `realtime`. A standalone member has no leases to keep.
    pub fn realtime(&self) -> RealtimeSetting {
        self.cluster
            .as_ref()
            .map(|c| c.realtime)
            .unwrap_or_default()
    }
}

impl Validator<'_> {
    /// Validates virtual gateways. IDs derive from names, so reordering the document does not
    /// change them.
    pub(super) fn gateways(
        &mut self,
        gateways: Vec<(Spanned<String>, Spanned<document::GatewayTable>)>,
    ) -> Vec<GatewayConfig> {
        let mut done: Vec<GatewayConfig> = Vec::new();
        for (name, gateway) in gateways {
            self.name(&name, "gateway");
            let (span, gateway) = (gateway.span(), gateway.into_inner());
            let outer: Vec<IpNet> = gateway.outer.into_iter().map(|t| t.0).collect();
            let inner: Vec<IpNet> = gateway.inner.into_iter().map(|t| t.0).collect();
            if outer.is_empty() {
                self.error(
                    span.clone(),
                    "outer is empty, expected at least one address",
                );
            }
            let config = GatewayConfig {
                id: number(name.get_ref()),
                name: name.into_inner(),
                outer,
                inner,
                forwarded: gateway.forwarded,
            };
            if let Some(what) = forwarded::problem(&config, &done) {
                self.error(span.clone(), what);
            }
            let mut all: Vec<_> = of(&config).collect();
            all.sort_unstable();
            let twice = all.windows(2).any(|pair| pair[0] == pair[1]);
            let taken = done.iter().flat_map(of).any(|a| all.contains(&a));
            if twice || taken {
                let what = "an address is listed twice or belongs to another gateway, expected each address once";
                self.error(span.clone(), what);
            }
            if let Some(other) = done.iter().find(|g| g.id == config.id) {
                let what = format!(
                    "the name hashes to the same gateway ID as {:?}, expected another name for one of them",
                    other.name
                );
                self.error(span, what);
            }
            done.push(config);
        }
        done.sort_by(|a, b| a.name.cmp(&b.name));
        done
    }

    /// Validates what decides on a member's gateways: its zone, weight and inner probes.
    pub(super) fn place(&mut self, member: Option<&Spanned<MemberTable>>) {
        let Some(member) = member else { return };
        let MemberTable {
            zone,
            weight,
            inner_probes,
            ..
        } = member.get_ref();
        if inner_probes.len() > MAX_INNER_PROBES {
            let what = format!("inner_probes has more than {MAX_INNER_PROBES} addresses");
            self.error(member.span(), what);
        }
        for address in inner_probes.iter().map(|probe| probe.0) {
            if address.is_unspecified() || address.is_multicast() || address.is_loopback() {
                let what = format!("inner_probes has {address}, expected another host's address");
                self.error(member.span(), what);
            }
        }
        if !(1..=MAX_WEIGHT).contains(weight) {
            let what = format!("weight is {weight}, expected 1 to {MAX_WEIGHT}");
            self.error(member.span(), what);
        }
        if zone.len() > MAX_ZONE || zone.chars().any(char::is_control) {
            let what =
                format!("zone is not a name, expected up to {MAX_ZONE} printable characters");
            self.error(member.span(), what);
        }
    }

    /// Validates `[cluster]`. It and virtual gateways require each other.
    pub(super) fn cluster(
        &mut self,
        cluster: Option<Spanned<document::ClusterTable>>,
        member: Option<&Spanned<MemberTable>>,
        gateways: &[GatewayConfig],
    ) -> Option<ClusterConfig> {
        let Some(cluster) = cluster else {
            if let Some(member) = member
                && !gateways.is_empty()
            {
                let what = "there are gateways, but no [cluster], expected one: a standalone member serves all its addresses";
                self.error(member.span(), what);
            }
            return None;
        };
        let arbiters = self.roles(&cluster, member, gateways);
        let (span, cluster) = (cluster.span(), cluster.into_inner());
        let mut members: Vec<RaftNode> = cluster
            .members
            .into_iter()
            .map(|m| RaftNode {
                name: m.name,
                address: m.address.0.join(","),
            })
            .collect();
        // All members must have them in the same order.
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let mut wrong = Self::member_problems(&members, &cluster.join, member);
        if cluster.lease.as_ref().is_some_and(|t| t.0.as_secs() >= 100) {
            let what = "lease is 100 s or more: a number without a unit means seconds, not \"ms\"";
            self.problem(span.clone(), crate::Severity::Warning, what);
        }
        let (lease, pace) = timing(
            [cluster.lease, cluster.renew].map(|t| t.map(|t| t.0)),
            [
                cluster.heartbeat,
                cluster.election_min,
                cluster.election_max,
            ]
            .map(|t| t.map(|t| t.0)),
        );
        if let Err(what) = lease.check() {
            wrong.push(what.to_owned());
        }
        if pace.heartbeat.is_zero()
            || pace.heartbeat * 2 > pace.election_min
            || pace.election_min >= pace.election_max
        {
            let what = "invalid timing, expected election_min to be at least two heartbeats, and election_max to be greater";
            wrong.push(what.to_owned());
        }
        let warm_standby = cluster.warm_standby.unwrap_or(WARM_STANDBY);
        if warm_standby > MAX_WARM_STANDBY {
            wrong.push(format!(
                "warm_standby is {warm_standby}, expected 0 to {MAX_WARM_STANDBY}"
            ));
        }
        for what in wrong {
            self.error(span.clone(), what);
        }
        let is_short = lease.grant < lease::LeaseTiming::default().grant;
        Some(ClusterConfig {
            listen: cluster.listen.0.into_iter().map(|at| at.0).collect(),
            ca: self.map.path(&cluster.ca),
            cert: self.map.path(&cluster.cert),
            key: self.private_path(&cluster.key),
            crl: cluster.crl.map(|path| self.map.path(&path)),
            members,
            arbiters,
            join: cluster.join,
            join_token_file: cluster.join_token_file.map(|f| self.map.path(&f)),
            realtime: match cluster.realtime {
                None if !is_short => RealtimeSetting::IfPermitted,
                None | Some(true) => RealtimeSetting::Required,
                Some(false) => RealtimeSetting::Off,
            },
            rebalance: cluster.rebalance.unwrap_or(true),
            warm_standby,
            holdover: match cluster.without_quorum {
                WithoutQuorum::Forward => cluster.holdover_time.map_or(HOLDOVER_TIME, |t| t.0),
                WithoutQuorum::Stop => Duration::ZERO,
            },
            lease,
            election: pace,
        })
    }

    /// Checks that only arbiters lack gateways, and returns the names of the arbiters.
    fn roles(
        &mut self,
        cluster: &Spanned<document::ClusterTable>,
        member: Option<&Spanned<MemberTable>>,
        gateways: &[GatewayConfig],
    ) -> BTreeSet<String> {
        let (span, cluster) = (cluster.span(), cluster.get_ref());
        let own = member.map(|m| &m.get_ref().name);
        let listed = cluster.members.iter().filter(|m| m.arbiter);
        let mut arbiters: BTreeSet<String> = listed.map(|m| m.name.clone()).collect();
        let entry = cluster.members.iter().find(|m| Some(&m.name) == own);
        let rules = [
            (
                entry.is_some_and(|m| m.arbiter != cluster.arbiter),
                "arbiter differs from this member's entry in members, expected arbiter = true in both or neither",
            ),
            (
                !arbiters.is_empty() && arbiters.len() * 2 >= cluster.members.len(),
                "half or more of the members are arbiters, expected fewer",
            ),
            (
                cluster.arbiter && !gateways.is_empty(),
                "an arbiter has gateways, expected only [member] and [cluster]",
            ),
            (
                !cluster.arbiter && gateways.is_empty(),
                "there are no gateways, expected a [gateways.NAME] table with addresses that move",
            ),
        ];
        for (_, what) in rules.into_iter().filter(|(is_broken, _)| *is_broken) {
            self.error(span.clone(), what);
        }
        arbiters.extend(own.filter(|_| cluster.arbiter).cloned());
        arbiters
    }

    /// Checks the sorted list of members and the addresses to join through.
    fn member_problems(
        members: &[RaftNode],
        join: &[String],
        member: Option<&Spanned<MemberTable>>,
    ) -> Vec<String> {
        let mut wrong = Vec::new();
        if members.windows(2).any(|pair| pair[0].name == pair[1].name) {
            wrong.push("members has a name twice, expected each once".to_owned());
        }
        let own = member
            .map(|m| m.get_ref().name.as_str())
            .unwrap_or_default();
        if members.is_empty() == join.is_empty() {
            let what = "both or neither of members and join are set, expected either members (to form a cluster) or join (to join one)";
            wrong.push(what.to_owned());
        } else if join.is_empty() && members.iter().all(|m| m.name != own) {
            wrong.push(format!(
                "members does not list this member, expected {own:?} among them"
            ));
        }
        let voters = members.len();
        if voters > MAX_VOTERS {
            wrong.push(format!(
                "{voters} members vote, expected at most {MAX_VOTERS}: others can join later as learners"
            ));
        }
        let mut addresses = members.iter().map(|m| &m.address).chain(join);
        if let Some(bad) = addresses.find(|address| !is_member_address(address)) {
            wrong.push(format!(
                "{bad:?} is not a member address, expected a host and a port, for up to {MAX_PATHS} paths"
            ));
        }
        wrong
    }
}

/// Completes the timers. Those that are not set keep the proportions that the defaults have.
fn timing(
    [grant, renew]: [Option<Duration>; 2],
    [heartbeat, election_min, election_max]: [Option<Duration>; 3],
) -> (lease::LeaseTiming, election::ElectionTiming) {
    let (usual, pace) = (
        lease::LeaseTiming::default(),
        election::ElectionTiming::default(),
    );
    let grant = grant.unwrap_or(usual.grant);
    let scale = (grant.clamp(SCALED_LEASES.0, SCALED_LEASES.1), usual.grant);
    let election_max = election_max.unwrap_or_else(|| scaled(pace.election_max, scale));
    let election_min = election_min
        .unwrap_or_else(|| scaled(pace.election_min, (election_max, pace.election_max)));
    let heartbeat =
        heartbeat.unwrap_or_else(|| scaled(pace.heartbeat, (election_min, pace.election_min)));
    let lease = lease::LeaseTiming {
        grant,
        renew: renew.unwrap_or_else(|| scaled(usual.renew, scale)),
        // That is how long followers refuse to vote.
        election_timeout_max: election_max,
        margin: scaled(usual.margin, scale).min(usual.margin),
        ..usual
    };
    let pace = election::ElectionTiming {
        heartbeat,
        election_min,
        election_max,
    };
    (lease, pace)
}

/// A default, changed as another timer was changed from its own. Raft counts whole milliseconds.
fn scaled(default: Duration, (other, its_default): (Duration, Duration)) -> Duration {
    let millis = default.as_millis() * other.as_millis() / its_default.as_millis();
    Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
}

fn of(gateway: &GatewayConfig) -> impl Iterator<Item = std::net::IpAddr> + '_ {
    gateway.outer.iter().chain(&gateway.inner).map(IpNet::addr)
}

/// Whether it is a host and a port for each of a member's [`paths`].
pub fn is_member_address(addresses: &str) -> bool {
    let mut all = paths::split(addresses);
    all.clone().count() <= MAX_PATHS && all.all(is_endpoint)
}

fn is_endpoint(address: &str) -> bool {
    let parts = address.rsplit_once(':');
    parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|p| p != 0))
}

/// A gateway's ID (FNV-1a of its name). Never 0, which is the gateway of a standalone member.
pub(super) fn number(name: &str) -> GatewayId {
    let hash = name.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    GatewayId(hash.max(1))
}

#[cfg(test)]
mod tests {
    use super::RealtimeSetting::Required;
    use crate::parse;
    use std::{path::Path, time::Duration};

    const MEMBERS: &str = "members = [{ name = 'm2', address = '198.51.100.2:4510' }, { name = 'm1', address = '198.51.100.1:4510' }]\n";

    fn document(more: &str, rest: &str) -> String {
        format!(
            "[member]\nname = 'm1'\n[cluster]\nlisten = '198.51.100.1:4510'\nca = 'ca.pem'\ncert = 'm1.pem'\nkey = 'm1.key'\n{MEMBERS}{more}\n{rest}"
        )
    }

    const GATEWAYS: &str = "[gateways.west]\nouter = ['192.0.2.2/24', '2001:db8::2/64']\ninner = ['10.1.0.1/24']\n[gateways.east]\nouter = ['192.0.2.3/24']\n";

    #[test]
    fn a_cluster_is_read_with_its_gateways() {
        let config = parse(&document("lease = '400ms'", GATEWAYS), Path::new("/etc/x")).unwrap();
        let cluster = config.cluster.unwrap();
        assert_eq!(cluster.ca, Path::new("/etc/x/ca.pem"));
        let names: Vec<_> = cluster.members.iter().map(|m| m.name.as_str()).collect();
        assert_eq!(names, ["m1", "m2"], "the same order everywhere");
        assert_eq!(cluster.lease.grant, Duration::from_millis(400));
        assert_eq!(
            cluster.lease.election_timeout_max,
            cluster.election.election_max
        );
        let gateways = config.policy.gateways;
        let ids: Vec<_> = gateways.iter().map(|g| (g.name.as_str(), g.id.0)).collect();
        assert_eq!(ids, [("east", 5_468_732), ("west", 3_941_157_294)]);
        assert_eq!(gateways[1].outer[0].to_string(), "192.0.2.2/24");
    }

    #[test]
    fn a_member_has_an_address_for_each_path() {
        let read = |list: &str| {
            let text = document("", GATEWAYS).replace("'198.51.100.1:4510'", list);
            parse(&text, Path::new(".")).map(|config| config.cluster.unwrap())
        };
        let cluster = read("['198.51.100.1:4510', '[2001:db8::1]:4510']").unwrap();
        assert_eq!(cluster.listen.len(), 2);
        assert_eq!(
            cluster.members[0].address,
            "198.51.100.1:4510,[2001:db8::1]:4510"
        );
        let many = format!("[{}]", "'198.51.100.1:4510',".repeat(5));
        for wrong in ["[]", "['198.51.100.1:4510', '198.51.100.9']", &many] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn timers_that_are_not_set_follow_the_lease() {
        let read = |lines: &str| {
            let config = parse(&document(lines, GATEWAYS), Path::new(".")).unwrap();
            let cluster = config.cluster.unwrap();
            let (lease, pace) = (cluster.lease, cluster.election);
            let timers = [
                lease.renew,
                pace.heartbeat,
                pace.election_min,
                pace.election_max,
            ];
            (timers.map(|t| t.as_millis()), cluster.realtime == Required)
        };
        assert_eq!(read(""), ([40, 20, 60, 100], false));
        assert_eq!(read("lease = '150ms'"), ([17, 8, 25, 42], true));
        assert_eq!(read("lease = '700ms'"), ([80, 40, 120, 200], false));
        assert_eq!(read("election_max = '50ms'"), ([40, 10, 30, 50], false));
        assert!(read("realtime = true").1 && !read("lease = '150ms'\nrealtime = false").1);
        for millis in (100..3000).step_by(13) {
            read(&format!("lease = '{millis}ms'"));
        }
    }

    #[test]
    fn what_cannot_work_is_refused_where_it_stands() {
        let twice = "[gateways.a]\nouter = ['192.0.2.2/24']\ninner = ['192.0.2.2/32']\n";
        let cases = [
            (document("", ""), "3:1: error: there are no gateways"),
            (
                document("lease = '30ms'", GATEWAYS),
                "3:1: error: a lease must last",
            ),
            (
                document("lease = '90ms'", GATEWAYS),
                "3:1: error: a lease must outlast an election",
            ),
            (
                document("election_max = '200ms'", GATEWAYS),
                "3:1: error: a lease must outlast an election",
            ),
            (
                document("election_max = '10ms'", GATEWAYS),
                "3:1: error: the election time-out",
            ),
            (
                document("", twice),
                "10:1: error: an address is listed twice",
            ),
            (
                document("warm_standby = 262145", GATEWAYS),
                "3:1: error: warm_standby is 262145, expected 0 to 262144",
            ),
            (
                document("arbiter = true", ""),
                "3:1: error: arbiter differs",
            ),
            (
                document("arbiter = true", GATEWAYS),
                "3:1: error: an arbiter has gateways",
            ),
            (
                document("", GATEWAYS).replace("'m2',", "'m2', arbiter = true,"),
                "3:1: error: half or more of the members are arbiters",
            ),
            (document("x = 1", GATEWAYS), "9:1: error: unknown field `x`"),
            (
                document("", GATEWAYS).replace("'m1', address", "'m3', address"),
                "3:1: error: members does not list this member, expected \"m1\"",
            ),
            (
                document("", GATEWAYS).replace("2:4510' }", "2' }"),
                "3:1: error: \"198.51.100.2\" is not a member address",
            ),
            (
                format!("[member]\nname = 'm1'\n{GATEWAYS}"),
                "1:1: error: there are gateways, but no [cluster]",
            ),
            (
                document("", "[gateways.a]\nouter = ['192.0.2.2']\n"),
                "11:10: error: \"192.0.2.2\" is not an address with a prefix, expected",
            ),
        ];
        for (text, expected) in cases {
            let problems = parse(&text, Path::new(".")).unwrap_err();
            let said: Vec<_> = problems.iter().map(ToString::to_string).collect();
            assert!(
                said.iter().any(|s| s.starts_with(expected)),
                "{expected}: {said:?}"
            );
        }
    }
}
