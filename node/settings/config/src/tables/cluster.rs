//! `[cluster]`: the other members, and the timers of leases and elections.

use super::member::MemberTable;
use crate::{
    schema::{OneOrMore, Textual, items, keywords, numbers, table},
    validator::Validator,
};
use evergate_ike::policy::GatewayConfig;
use evergate_ownership::{
    election::{ElectionTiming, MAX_VOTERS, RaftNode},
    lease::LeaseTiming,
    paths::{self, MAX_PATHS},
};
use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, time::Duration};
use toml::Spanned;

/// The range of leases within which the other timers scale with the lease. Shorter timers would be
/// dominated by scheduler jitter, and with longer timers a leader would seem to have failed between
/// two renewals.
const SCALED_LEASES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// The maximum of `warm_standby`. A data plane holds four times as many Child SAs, and the member's
/// own come first.
const MAX_WARM_STANDBY: usize = 262_144;

table! {
    /// `[cluster]`: the other members, and how to reach them.
    pub(crate) struct ClusterTable {
        /// Addresses to listen on for other members.
        #[range(items(1..=usize::MAX))]
        listen: OneOrMore<SocketAddr>,
        /// Those addresses of `listen` that admit only the IP addresses of members, for [a second
        /// path](cluster.md#a-second-path) on the outer network. No host can join there.
        members_only: Vec<SocketAddr>,
        /// Certificate of the CA that issued the members' certificates. Relative paths start from
        /// the configuration file's directory.
        ca: Spanned<PathBuf>,
        /// This member's certificate, with its name as a DNS name.
        cert: Spanned<PathBuf>,
        /// The private key of `cert`.
        key: Spanned<PathBuf>,
        /// The private key of `ca`. A member that has it lets hosts
        /// [join](../operate/members.md) with nothing but a token, and
        /// issues `cert` itself, which must then be in `state_dir`. It founds a cluster
        /// alone [only once](../operate/members.md#a-member-that-has-lost-its-state).
        ca_key: Option<Spanned<PathBuf>>,
        /// CRLs in PEM, or one in DER, with [revoked certificates of
        /// members](keys.md#revoking-a-members-certificate) and of callers of the API.
        crl: Option<Spanned<PathBuf>>,
        /// The founding members, including this one, at most seven: see below. One is enough, as
        /// others can join it. Set either this or `join`.
        members: Vec<ClusterMemberTable>,
        /// Hosts and ports of any members of an existing cluster to join: see
        /// [members](../operate/members.md).
        join: Vec<String>,
        /// A file in which the member keeps the addresses of the other members, so that it finds
        /// them [without its state](../operate/members.md#a-member-that-has-lost-its-state). It
        /// takes the place of `members` and `join`. Its directory must be writable, and apart from
        /// `state_dir`. It needs `ca_key` or `arbiter`.
        members_file: Option<Spanned<PathBuf>>,
        /// Makes this member an [arbiter](../operate/members.md#adding-an-arbiter). It
        /// then uses only this table, and `name` and `state_dir` of `[member]`.
        arbiter: bool,
        /// File with the join token, mode 0600; `evergate run --join-token-file` takes precedence.
        /// It can be removed once the member has joined.
        join_token_file: Option<Spanned<PathBuf>>,
        /// How long a member may serve its virtual gateways without hearing from the leader. If a
        /// member is killed, its gateways are down for about this long; if it was the leader, for
        /// an election plus twice `election_max`.
        #[default(LeaseTiming::default().grant)]
        lease: Duration,
        /// How often leases are renewed.
        #[absent(scaled_with(LeaseTiming::default().renew, "lease"))]
        renew: Option<Duration>,
        /// Interval between the leader's heartbeats.
        #[absent(scaled_with(ElectionTiming::default().heartbeat, "election_min"))]
        heartbeat: Option<Duration>,
        /// The shortest election timeout. The timeout grows with the measured round trips and
        /// writes, and doubles with each election that fails.
        #[absent(scaled_with(ElectionTiming::default().election_min, "election_max"))]
        election_min: Option<Duration>,
        /// How long members keep recognising a leader that no longer sends heartbeats; three round
        /// trips longer if the leader is far away.
        #[absent(scaled_with(ElectionTiming::default().election_max, "lease"))]
        election_max: Option<Duration>,
        /// Whether the threads that keep leases have real-time priority. `true` also locks the
        /// memory, and a [refusal](failover.md#choosing-the-lease) is reported. The
        /// member runs in any case.
        #[absent("where permitted; `true` if `lease` is below its default")]
        realtime: Option<bool>,
        /// Whether an owner whose lease has run out goes on forwarding for established tunnels: see
        /// [holdover](holdover.md).
        #[default(WithoutQuorum::Forward)]
        without_quorum: WithoutQuorum,
        /// The longest time for which an owner forwards without a lease. The default is the usual
        /// lifetime of a Child SA, which cannot be rekeyed meanwhile.
        #[default(Duration::from_secs(3600))]
        holdover_time: Duration,
        /// Whether gateways move to even out the members' shares when a member joins or returns.
        /// The leader's setting counts, so give all members the same.
        #[default(true)]
        rebalance: bool,
        /// Whether the kernel's connection tracking is replicated for traffic through tunnels, so
        /// that [connections survive](failover.md#connections-through-a-firewall-or-nat) a
        /// takeover. Give all members the same.
        #[default(true)]
        conntrack_sync: bool,
        /// Maximum number of other members' Child SAs that this member keeps [ready for a
        /// takeover](failover.md#warm-standby). Each takes about 3.3 KiB. 0 turns warm
        /// standby off.
        #[default(65_536)]
        #[range(numbers(0..=MAX_WARM_STANDBY))]
        warm_standby: usize,
    }
}

table! {
    /// `[[cluster.members]]`: a member of the cluster.
    pub(crate) struct ClusterMemberTable {
        /// The member's name.
        name: String,
        /// Host and port at which other members reach this member, or one for each
        /// [path](cluster.md#a-second-path), the preferred one first.
        #[range(items(1..=MAX_PATHS))]
        address: OneOrMore<String>,
        /// Whether the member is an arbiter. Fewer than half of the founders may be arbiters.
        arbiter: bool,
    }
}

/// Describes the default of a timer that keeps its proportion to another.
fn scaled_with(default: Duration, other: &str) -> String {
    format!("`\"{}\"`, in proportion to `{other}`", default.text())
}

/// The behaviour of a gateway's owner when its lease runs out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WithoutQuorum {
    /// The owner goes on forwarding until it learns of a successor.
    Forward,
    /// The owner stops sending.
    Stop,
}

keywords!(WithoutQuorum, "a behaviour without a majority": "forward" => Forward, "stop" => Stop);

/// The protection of the threads that keep leases from other load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RealtimeSetting {
    /// The threads are ordinary threads.
    #[default]
    Off,
    /// The threads have real-time priority if the system permits that.
    IfPermitted,
    /// The threads have real-time priority and the memory is locked; a refusal is reported.
    Required,
}

/// The other members, and how to reach them.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// Listen addresses for other members; at least one.
    pub listen: Vec<SocketAddr>,
    /// The listen addresses that admit only the addresses of members; never all of them.
    pub members_only: Vec<SocketAddr>,
    /// The certificate of the cluster CA.
    pub ca: PathBuf,
    /// This member's certificate.
    pub cert: PathBuf,
    /// The private key of `cert`.
    pub key: PathBuf,
    /// The private key of the cluster CA, if this member issues certificates.
    pub ca_key: Option<PathBuf>,
    /// The CRLs of the cluster CA.
    pub crl: Option<PathBuf>,
    /// The members that form the cluster, in the order of their names.
    pub members: Vec<RaftNode>,
    /// The names of the arbiters among those members and this one.
    pub arbiters: BTreeSet<String>,
    /// Members of the cluster that this one joins.
    pub join: Vec<String>,
    /// The file with the addresses of the other members. With it, `members` has only this member.
    pub members_file: Option<PathBuf>,
    /// The file with the token that this member joins with.
    pub join_token_file: Option<PathBuf>,
    /// Lease timing.
    pub lease: LeaseTiming,
    /// The longest time for which an owner forwards after its lease; zero with
    /// `without_quorum = "stop"`.
    pub holdover: Duration,
    /// Election timing.
    pub election: ElectionTiming,
    /// The protection of the threads that keep leases from other load.
    pub realtime: RealtimeSetting,
    /// Whether gateways move to even out the members' shares, while this member leads.
    pub rebalance: bool,
    /// Whether connection tracking is replicated.
    pub conntrack_sync: bool,
    /// Maximum number of other members' Child SAs that are kept ready for a takeover.
    pub warm_standby: usize,
}

impl Validator<'_> {
    /// Validates `[cluster]`. The table and virtual gateways require each other.
    pub(crate) fn cluster(
        &mut self,
        cluster: Option<Spanned<ClusterTable>>,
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
        let span = cluster.span();
        let cluster = cluster.into_inner();
        let mut members: Vec<RaftNode> = cluster
            .members
            .into_iter()
            .map(|m| RaftNode {
                name: m.name,
                address: m.address.0.join(","),
                keys: Vec::new(),
            })
            .collect();
        if let Some(member) = member
            && cluster.members_file.is_some()
        {
            members = vec![RaftNode {
                name: member.get_ref().name.clone(),
                address: Vec::from_iter(cluster.listen.0.iter().map(ToString::to_string)).join(","),
                keys: Vec::new(),
            }];
        }
        // All members must have them in the same order.
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let mut wrong = Self::member_problems(&members, &cluster.join, member);
        wrong.extend(listen_problem(&cluster.listen.0, &cluster.members_only));
        if cluster.lease.as_secs() >= 100 {
            let what = "lease is 100 s or more: a number without a unit means seconds, not \"ms\"";
            self.problem(span.clone(), crate::Severity::Warning, what);
        }
        let (lease, pace) = timing(
            cluster.lease,
            cluster.renew,
            [
                cluster.heartbeat,
                cluster.election_min,
                cluster.election_max,
            ],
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
        for what in wrong {
            self.error(span.clone(), what);
        }
        let is_short = lease.grant < LeaseTiming::default().grant;
        Some(ClusterConfig {
            listen: cluster.listen.0,
            members_only: cluster.members_only,
            ca: self.map.path(&cluster.ca),
            cert: self.map.path(&cluster.cert),
            key: self.private_path(&cluster.key),
            ca_key: cluster.ca_key.map(|path| self.private_path(&path)),
            crl: cluster.crl.map(|path| self.map.path(&path)),
            members,
            arbiters,
            join: cluster.join,
            members_file: cluster.members_file.map(|path| self.map.path(&path)),
            join_token_file: cluster.join_token_file.map(|f| self.map.path(&f)),
            realtime: match cluster.realtime {
                None if !is_short => RealtimeSetting::IfPermitted,
                None | Some(true) => RealtimeSetting::Required,
                Some(false) => RealtimeSetting::Off,
            },
            rebalance: cluster.rebalance,
            conntrack_sync: cluster.conntrack_sync,
            warm_standby: cluster.warm_standby,
            holdover: match cluster.without_quorum {
                WithoutQuorum::Forward => cluster.holdover_time,
                WithoutQuorum::Stop => Duration::ZERO,
            },
            lease,
            election: pace,
        })
    }

    /// Checks that founders have gateways and arbiters have none, and returns the names of the
    /// arbiters.
    fn roles(
        &mut self,
        cluster: &Spanned<ClusterTable>,
        member: Option<&Spanned<MemberTable>>,
        gateways: &[GatewayConfig],
    ) -> BTreeSet<String> {
        let span = cluster.span();
        let cluster = cluster.get_ref();
        let own = member.map(|m| &m.get_ref().name);
        let listed = cluster.members.iter().filter(|m| m.arbiter);
        let mut arbiters: BTreeSet<String> = listed.map(|m| m.name.clone()).collect();
        let entry = cluster.members.iter().find(|m| Some(&m.name) == own);
        let has_file = cluster.members_file.is_some();
        let rules = [
            (
                has_file && !(cluster.members.is_empty() && cluster.join.is_empty()),
                "members_file is set beside members or join, expected one of the three",
            ),
            (
                has_file && !cluster.arbiter && cluster.ca_key.is_none(),
                "members_file is set without ca_key, expected members or join: a member that has lost the file would found a second cluster",
            ),
            (
                has_file && cluster.listen.0.iter().any(|at| at.ip().is_unspecified()),
                "members_file is set, expected the addresses of this host in listen",
            ),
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
                cluster.arbiter && cluster.ca_key.is_some(),
                "an arbiter has ca_key, expected none: that key would give it the rights of a member",
            ),
            (
                !cluster.arbiter && !has_file && cluster.join.is_empty() && gateways.is_empty(),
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
    grant: Duration,
    renew: Option<Duration>,
    [heartbeat, election_min, election_max]: [Option<Duration>; 3],
) -> (LeaseTiming, ElectionTiming) {
    let usual = LeaseTiming::default();
    let pace = ElectionTiming::default();
    let scale = (grant.clamp(SCALED_LEASES.0, SCALED_LEASES.1), usual.grant);
    let election_max = election_max.unwrap_or_else(|| scaled(pace.election_max, scale));
    let election_min = election_min
        .unwrap_or_else(|| scaled(pace.election_min, (election_max, pace.election_max)));
    let heartbeat =
        heartbeat.unwrap_or_else(|| scaled(pace.heartbeat, (election_min, pace.election_min)));
    let lease = LeaseTiming {
        grant,
        renew: renew.unwrap_or_else(|| scaled(usual.renew, scale)),
        // That is how long followers refuse to vote.
        election_timeout_max: election_max,
        margin: scaled(usual.margin, scale).min(usual.margin),
        ..usual
    };
    let pace = ElectionTiming {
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

/// Whether the text is a host and a port for each of a member's [`paths`].
pub fn is_member_address(addresses: &str) -> bool {
    let mut all = paths::split(addresses);
    all.clone().count() <= MAX_PATHS && all.all(is_endpoint)
}

fn is_endpoint(address: &str) -> bool {
    let parts = address.rsplit_once(':');
    parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|p| p != 0))
}

/// What is wrong with `members_only`, if anything.
fn listen_problem(listen: &[SocketAddr], members_only: &[SocketAddr]) -> Option<String> {
    let is_wrong = |at: &&SocketAddr| !listen.contains(at) || at.ip().is_unspecified();
    if let Some(at) = members_only.iter().find(is_wrong) {
        return Some(format!(
            "members_only has {at}, expected an address of this host that is in listen"
        ));
    }
    let is_closed = !listen.is_empty() && listen.iter().all(|at| members_only.contains(at));
    is_closed.then(|| "members_only has all addresses of listen, expected one to be left at which hosts can join".to_owned())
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
    fn some_listen_addresses_may_admit_only_members() {
        let is_valid = |list: &str| {
            let text = document(&format!("members_only = [{list}]"), GATEWAYS);
            let both = "= ['198.51.100.1:4510', '192.0.2.11:4510']";
            parse(&text.replace("= '198.51.100.1:4510'", both), Path::new(".")).is_ok()
        };
        assert!(is_valid("'192.0.2.11:4510'"));
        assert!(!is_valid("'192.0.2.12:4510'"));
        assert!(!is_valid("'192.0.2.11:4510', '198.51.100.1:4510'"));
    }

    #[test]
    fn timers_that_are_not_set_follow_the_lease() {
        let read = |lines: &str| {
            let config = parse(&document(lines, GATEWAYS), Path::new(".")).unwrap();
            let cluster = config.cluster.unwrap();
            let lease = cluster.lease;
            let pace = cluster.election;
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
                "3:1: error: the election timeout",
            ),
            (
                document("", twice),
                "10:1: error: an address is listed twice",
            ),
            (
                document("warm_standby = 262145", GATEWAYS),
                "9:16: error: warm_standby is out of range, expected 0 to 262144",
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
            (document("x = 1", GATEWAYS), "9:1: error: unknown key `x`"),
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
