//! Finds connections and pre-shared keys by index, so that the cost of a handshake does not depend
//! on the number of sites.
//!
//! Connections are indexed by the peer's identity, or else by its addresses. Only those that have
//! an identity pattern and cover the peer's address are tried one by one, as are the secrets that
//! have a pattern.

use super::{
    ChildConfig, Connection, IndexKey, Policy, RemoteAuth, Resource, Resources, SharedSecret,
    StartAction, name_of,
};
use crate::{
    encoding::encode,
    identity::{IdPattern, Identity},
    protected_prefixes::ANYBODY,
};
use evergate_model::{InterfaceId, Secret, selector::SelectorTemplate};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// A network of remote addresses; `None` for any address.
type Peers = Option<IpNet>;

/// The values by which connections and secrets are indexed.
#[derive(Hash)]
pub(super) enum Key<'a> {
    /// Connections with remote networks of one family, grouped by prefix length.
    PrefixLengths { is_ipv4: bool },
    /// Connections for these peers.
    Covering(Peers),
    /// The same connections, grouped by [kind](Connection::kind).
    Kinds(Peers),
    /// Those of them that accept more than one identity.
    Patterns(Peers),
    /// Connections with this very pattern.
    Pattern(&'a IdPattern),
    /// Connections and secrets for exactly the identity of this [name](name_of).
    Identity(String),
    /// All connections, grouped by [settings](Connection::settings_digest).
    Settings,
    /// Connections that have a child with this interface and this very
    /// [remote network](Connection::remote_networks).
    Reaching(Option<InterfaceId>, IpNet),
    /// Connections with such networks of one family, grouped by prefix length.
    ReachedLengths { is_ipv4: bool },
    /// Connections with such networks of one family, grouped by where these [begin](leading_bits).
    ReachedStarts { is_ipv4: bool },
    /// Connections that may initiate by themselves.
    Initiating,
    /// Connections whose peers log in by EAP.
    Logins,
    /// Connections for [remote access](Connection::is_remote_access).
    RemoteAccess,
    /// Secrets that list nothing but the identity of this name, which may be ours.
    OnlyIdentity(String),
    /// Secrets with a pattern, or without any identity.
    OpenSecrets,
    /// All secrets, grouped by whether they list one identity.
    SecretKinds,
}

impl Key<'_> {
    pub(super) fn digest(&self) -> IndexKey {
        IndexKey::of(self)
    }

    fn identity(id: &Identity) -> Self {
        Self::Identity(name_of(id))
    }
}

impl Resource for Connection {
    fn name(&self) -> &str {
        &self.name
    }

    fn keys(&self) -> Vec<(IndexKey, u64)> {
        let kind = self.kind();
        let mut keys = vec![(remote_id_key(&self.remote_id), 0)];
        let mut add = |key: Key<'_>, group| keys.push((key.digest(), group));
        add(Key::Settings, self.settings_digest());
        for child in &self.children {
            for net in self.remote_networks(child) {
                let is_ipv4 = net.addr().is_ipv4();
                add(Key::Reaching(child.interface_id(), net), 0);
                add(Key::ReachedLengths { is_ipv4 }, net.prefix_len().into());
                add(Key::ReachedStarts { is_ipv4 }, leading_bits(net.network()));
            }
        }
        for peers in self.peers() {
            add(Key::Covering(peers), 0);
            add(Key::Kinds(peers), kind);
            if self.remote_id.exact().is_none() {
                add(Key::Patterns(peers), 0);
            }
            if let Some(net) = peers {
                let is_ipv4 = net.addr().is_ipv4();
                add(Key::PrefixLengths { is_ipv4 }, net.prefix_len().into());
            }
        }
        let children = self.children.iter();
        let mut actions = children.flat_map(|c| [c.start_action, c.close_action, c.dpd_action]);
        if self.always_up || actions.any(|action| action != StartAction::None) {
            add(Key::Initiating, 0);
        }
        if self.remote_eap().is_some() {
            add(Key::Logins, 0);
        }
        if self.is_remote_access() {
            add(Key::RemoteAccess, 0);
        }
        keys
    }
}

/// An IPv4 address, or the first half of an IPv6 address.
fn leading_bits(address: IpAddr) -> u64 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => u64::try_from(address.to_bits() >> 64).expect("64 bits are left"),
    }
}

fn remote_id_key(pattern: &IdPattern) -> IndexKey {
    let exact = pattern.exact().map(Key::identity);
    exact.unwrap_or(Key::Pattern(pattern)).digest()
}

impl Connection {
    /// Whether the peers are people: they log in, have access rules, or are many and get addresses.
    /// One peer that gets an address is a site.
    pub fn is_remote_access(&self) -> bool {
        let has_clients = !self.pools.is_empty() && self.remote_id.exact().is_none();
        self.remote_eap().is_some() || self.access_rules || has_clients
    }

    /// The networks from which the peer may come.
    fn peers(&self) -> Vec<Peers> {
        match self.remote_addrs.is_empty() || !self.remote_names.is_empty() {
            true => vec![None],
            false => Vec::from_iter(self.remote_addrs.iter().map(|net| Some(net.trunc()))),
        }
    }

    /// The networks of a child's remote selectors. `dynamic` stands for the peer's outer addresses.
    fn remote_networks(&self, child: &ChildConfig) -> Vec<IpNet> {
        let networks = child.remote_ts.iter().flat_map(|template| match template {
            SelectorTemplate::Fixed(ts) => ts.networks(),
            SelectorTemplate::Dynamic { .. } => self.remote_hosts().map(IpNet::from).collect(),
        });
        networks.collect()
    }

    /// The outer addresses of the peer, if the connection admits none but these single ones.
    pub(crate) fn only_hosts(&self) -> Option<Vec<IpAddr>> {
        let hosts = Vec::from_iter(self.remote_hosts());
        let is_all = hosts.len() == self.remote_addrs.len() && self.remote_names.is_empty();
        (is_all && !hosts.is_empty()).then_some(hosts)
    }

    /// A digest of all that a responder reads of a connection before it knows the peer's identity.
    fn kind(&self) -> u64 {
        let auth = &self.auth;
        let rounds = self.remote_auths().map(|remote| {
            let trust = match remote.certificates() {
                RemoteAuth::Pubkey {
                    constraint,
                    authorities,
                    certificates,
                    raw_keys,
                    ipseckey,
                    revocation: _,
                } => Some((
                    constraint,
                    Vec::from_iter(authorities.iter().map(|a| a.key_hash)),
                    [certificates.is_empty(), raw_keys.is_empty()],
                    ipseckey.is_some(),
                )),
                RemoteAuth::Psk | RemoteAuth::Eap(_) => None,
            };
            (remote.eap().is_some(), trust)
        });
        let settings = (
            (&self.local_addrs, self.remote_addrs.is_empty()),
            (&self.proposals, &self.redirect),
            (Vec::from_iter(rounds), self.rounds(), auth.has_signatures()),
            (auth.send_certreq, auth.send_supported_auth_methods),
            auth.ppk
                .as_ref()
                .map(|ppk| (ppk.required, ppk.intermediate)),
            auth.downgrade_prevention,
        );
        IndexKey::of(&&encode(&settings)[..]).0
    }
}

impl Resources<Connection> {
    /// The keys for all configured networks that may contain an address.
    fn around(&self, remote: IpAddr, key: fn(Peers) -> Key<'static>) -> Vec<IndexKey> {
        let is_ipv4 = remote.is_ipv4();
        let lengths = self.groups(Key::PrefixLengths { is_ipv4 }.digest());
        let networks = lengths.filter_map(|len| IpNet::new(remote, len.try_into().ok()?).ok());
        let all = networks.map(|net| Some(net.trunc())).chain([None]);
        all.map(|peers| key(peers).digest()).collect()
    }

    /// The connections that may accept a peer at this address whose first identity is one of
    /// `ids`, in order. The result includes others, which the caller must exclude.
    pub fn for_peer<'a, 'i, I: IntoIterator<Item = &'i Identity>>(
        &'a self,
        remote: IpAddr,
        ids: I,
    ) -> impl Iterator<Item = &'a Connection> + use<'a, I> {
        let mut keys = self.around(remote, Key::Patterns);
        keys.extend(ids.into_iter().map(|id| Key::identity(id).digest()));
        self.with_any(keys)
    }

    /// The connections that may accept all addresses and identities that `other` accepts, in order.
    /// The result includes others, which the caller must exclude.
    pub fn for_peers_of<'a>(
        &'a self,
        other: &'a Connection,
    ) -> impl Iterator<Item = &'a Connection> {
        let remote = other.remote_addrs.first().map_or(ANYBODY, IpNet::addr);
        self.for_peer(remote, other.remote_id.exact())
    }

    /// The connections for exactly this identity, in order. The result may include others.
    pub fn for_identity(&self, id: &Identity) -> impl Iterator<Item = &Connection> + use<'_> {
        self.with_any(vec![Key::identity(id).digest()])
    }

    /// The connections with this `remote_id`, in order.
    pub fn with_remote_id<'a>(&'a self, id: &'a IdPattern) -> impl Iterator<Item = &'a Connection> {
        let found = self.with_any(vec![remote_id_key(id)]);
        found.filter(move |connection| connection.remote_id == *id)
    }

    /// The connections that may have a peer in common with this one, of which some are listed
    /// twice. `None` if that may be any, because it names neither an identity nor single addresses.
    pub fn rivals<'a>(&'a self, of: &'a Connection) -> Option<Vec<&'a Connection>> {
        let mut rivals = Vec::from_iter(self.for_peers_of(of));
        if of.remote_id.exact().is_none() {
            let hosts = of.only_hosts()?.into_iter();
            let keys = hosts.map(|host| Key::Covering(Some(host.into())).digest());
            rivals.extend(self.with_any(keys.collect()));
        }
        Some(rivals)
    }

    /// Whether this very network is among the [`Connection::site_networks`] of a connection.
    pub(crate) fn protects(&self, net: IpNet) -> bool {
        let mut found = self.with_any(vec![Key::Reaching(None, net).digest()]);
        found.any(|connection| connection.site_networks().contains(&net))
    }

    /// The same for the [`Connection::selective_networks`].
    pub(crate) fn protects_a_part_of(&self, net: IpNet) -> bool {
        let mut found = self.with_any(vec![Key::Reaching(None, net).digest()]);
        found.any(|connection| connection.selective_networks().contains(&net))
    }

    /// The prefix lengths of all remote networks of one family.
    pub(crate) fn remote_lengths(&self, is_ipv4: bool) -> impl Iterator<Item = u8> {
        let lengths = self.groups(Key::ReachedLengths { is_ipv4 }.digest());
        lengths.filter_map(|length| length.try_into().ok())
    }

    /// The connections that have a child with this interface whose remote selectors contain an
    /// address, in order. The result includes others, which the caller must exclude.
    pub fn reaching(
        &self,
        address: IpAddr,
        interface: Option<InterfaceId>,
    ) -> impl Iterator<Item = &Connection> {
        let lengths = self.remote_lengths(address.is_ipv4());
        let networks = lengths.filter_map(|length| IpNet::new(address, length).ok());
        let keys = networks.map(|net| Key::Reaching(interface, net.trunc()).digest());
        self.with_any(keys.collect())
    }

    /// The connections with a remote network that contains this one or lies within it, other than a
    /// default route. The result repeats some and includes others, which the caller must exclude.
    pub fn overlapping(&self, net: IpNet) -> impl Iterator<Item = &Connection> {
        let is_ipv4 = net.addr().is_ipv4();
        let lengths = self.remote_lengths(is_ipv4);
        let shorter = lengths.filter(move |length| (1..net.prefix_len()).contains(length));
        let around = shorter.filter_map(move |length| IpNet::new(net.addr(), length).ok());
        let starts = around.map(|outer| (outer.network(), outer.network()));
        let key = Key::ReachedStarts { is_ipv4 }.digest();
        let ranges = starts.chain([(net.network(), net.broadcast())]);
        ranges.flat_map(move |(first, last)| {
            self.in_range(key, leading_bits(first)..=leading_bits(last))
        })
    }

    /// The connections for [remote access](Connection::is_remote_access), in order.
    pub fn remote_access(&self) -> impl Iterator<Item = &Connection> {
        self.with_any(vec![Key::RemoteAccess.digest()])
    }

    /// The connections with `always_up` or with an action in a child, in order.
    pub fn initiating(&self) -> impl Iterator<Item = &Connection> {
        self.with_any(vec![Key::Initiating.digest()])
    }

    /// The connections whose peers log in by EAP, in order.
    pub fn logins(&self) -> impl Iterator<Item = &Connection> {
        self.with_any(vec![Key::Logins.digest()])
    }
}

impl Resource for SharedSecret {
    fn name(&self) -> &str {
        &self.name
    }

    fn keys(&self) -> Vec<(IndexKey, u64)> {
        let exact: Option<Vec<&Identity>> = self.ids.iter().map(IdPattern::exact).collect();
        let keys = match exact.as_deref() {
            None | Some([]) => vec![Key::OpenSecrets],
            Some([only]) => vec![Key::OnlyIdentity(name_of(only))],
            Some(several) => several.iter().copied().map(Key::identity).collect(),
        };
        let kind = (Key::SecretKinds.digest(), (self.ids.len() == 1).into());
        let keys = keys.iter().map(|key| (key.digest(), 0));
        keys.chain([kind]).collect()
    }
}

impl Resources<SharedSecret> {
    /// The secrets that may be for these identities, in order. The result includes others, which
    /// the caller must exclude.
    pub fn for_identities(
        &self,
        local: Option<&Identity>,
        remote: Option<&Identity>,
    ) -> impl Iterator<Item = &SharedSecret> + use<'_> {
        let alone = [local, remote].into_iter().flatten();
        let alone = alone.map(|id| Key::OnlyIdentity(name_of(id)));
        let keys = alone
            .chain(remote.map(Key::identity))
            .chain([Key::OpenSecrets]);
        self.with_any(keys.map(|key| key.digest()).collect())
    }

    /// The first secret that lists one identity, and the first of the others.
    pub fn first_of_kinds(&self) -> Vec<&SharedSecret> {
        self.first_of_groups(&[Key::SecretKinds.digest()])
    }
}

impl Policy {
    /// The connection of this name.
    pub fn connection(&self, name: &str) -> Option<&Connection> {
        self.connections.get(name)
    }

    /// The connections that match this pair of addresses, in order. If peers have no fixed
    /// addresses, these are all connections.
    pub fn candidates(
        &self,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> impl Iterator<Item = &Connection> {
        let keys = self.connections.around(remote.ip(), Key::Covering);
        let found = self.connections.with_any(keys);
        found.filter(move |c| c.covers(local.ip(), remote.ip()))
    }

    /// The [candidates](Self::candidates), without most of those that are like an earlier one in
    /// all that counts before the peer has named itself: local addresses, proposals, redirects, and
    /// the methods, CAs and extensions of authentication that we announce.
    pub fn distinct_candidates(
        &self,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> impl Iterator<Item = &Connection> + Clone {
        let keys = self.connections.around(remote.ip(), Key::Kinds);
        let found = self.connections.first_of_groups(&keys).into_iter();
        found.filter(move |c| c.covers(local.ip(), remote.ip()))
    }

    /// The [candidates](Self::candidates) that accept this as the peer's first identity.
    pub(crate) fn candidates_for<'a, 'i>(
        &'a self,
        local: IpAddr,
        remote: IpAddr,
        id: &'i Identity,
    ) -> impl Iterator<Item = &'a Connection> + use<'a, 'i> {
        let found = self.connections.for_peer(remote, [id]);
        found.filter(move |c| c.covers(local, remote) && c.remote_id.matches(id))
    }

    /// The most specific pre-shared key that matches these identities.
    pub fn secret(&self, local: &Identity, remote: &Identity) -> Option<&Secret> {
        self.shared_secret(local, remote).map(|s| &s.secret)
    }

    /// The entry that [`Self::secret`] takes its key from; among equals, the last.
    pub fn shared_secret(&self, local: &Identity, remote: &Identity) -> Option<&SharedSecret> {
        let found = self.secrets.for_identities(Some(local), Some(remote));
        let fitting = found.filter_map(|s| Some((s.fit(local, remote)?, s)));
        fitting.max_by_key(|(score, _)| *score).map(|(_, s)| s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use evergate_model::selector::TrafficSelector;
    use proptest::{collection::vec, prelude::*, sample::select};

    const IDS: &[&str] = &[
        "a.example",
        "B.example",
        "b.example",
        "192.0.2.1",
        "C=CH, CN=Branch",
        "C=CH, CN=branch",
    ];
    const PATTERNS: &[&str] = &["%any", "*.example", "C=CH, CN=*"];
    const NETWORKS: &[&str] = &["192.0.2.1/32", "192.0.2.9/24", "0.0.0.0/0", "2001:db8::/64"];
    const ADDRESSES: &[&str] = &["192.0.2.1", "192.0.2.2", "198.51.100.1", "2001:db8::1"];

    fn parsed<T: std::str::FromStr + std::fmt::Debug>(
        texts: Vec<&'static str>,
    ) -> impl Strategy<Value = T> {
        select(texts).prop_filter_map("not parsed", |text| text.parse().ok())
    }

    fn pattern() -> impl Strategy<Value = IdPattern> {
        parsed([IDS, PATTERNS].concat())
    }

    fn policy() -> impl Strategy<Value = Policy> {
        let networks = || vec(parsed::<IpNet>(NETWORKS.into()), 0..3);
        let connections = vec(
            (networks(), networks(), pattern(), any::<[bool; 2]>()),
            0..12,
        );
        (connections, vec(vec(pattern(), 0..3), 0..8)).prop_map(|(connections, secrets)| {
            let mut policy = Policy::default();
            for (local_addrs, remote_addrs, remote_id, [is_named, asks]) in connections {
                let mut connection = Connection {
                    name: policy.connections.len().to_string(),
                    local_addrs,
                    remote_addrs,
                    remote_names: Vec::from_iter(is_named.then(|| "a.example".to_owned())),
                    remote_id,
                    ..samples::connection()
                };
                connection.auth.send_certreq = asks;
                let fixed = connection
                    .local_addrs
                    .iter()
                    .copied()
                    .map(TrafficSelector::network);
                let remote_ts = fixed.map(SelectorTemplate::Fixed).collect();
                connection.children.push(ChildConfig {
                    remote_ts,
                    ..samples::child_config()
                });
                policy.connections.push(connection);
            }
            for ids in secrets {
                let name = policy.secrets.len().to_string();
                let secret = Secret::default();
                policy.secrets.push(SharedSecret { name, ids, secret });
            }
            policy
        })
    }

    proptest! {
        #[test]
        fn the_index_finds_what_a_scan_finds(
            policy in policy(),
            local in parsed::<IpAddr>(ADDRESSES.into()),
            remote in parsed::<IpAddr>(ADDRESSES.into()),
            ours in parsed::<Identity>(IDS.into()),
            theirs in parsed::<Identity>(IDS.into()),
        ) {
            let scan = || policy.connections.iter().filter(|c| c.covers(local, remote));
            let ends = [local, remote].map(|address| SocketAddr::new(address, 500));
            prop_assert!(policy.candidates(ends[0], ends[1]).eq(scan()));
            let accepting = scan().filter(|c| c.remote_id.matches(&theirs));
            prop_assert!(policy.candidates_for(local, remote, &theirs).eq(accepting));
            for asks in [false, true] {
                let is_so = |c: &&Connection| c.auth.send_certreq == asks;
                let first = policy.distinct_candidates(ends[0], ends[1]).find(is_so);
                prop_assert_eq!(first, scan().find(is_so));
            }
            let reaches = |c: &&Connection| c.local_addrs.iter().any(|net| net.contains(&remote));
            let reaching = policy.connections.reaching(remote, None);
            prop_assert!(reaching.eq(policy.connections.iter().filter(reaches)));
            for length in [8, 24, 25, 32] {
                let net = IpNet::new(remote, length).unwrap().trunc();
                let overlaps = |own: &IpNet| {
                    own.prefix_len() > 0 && (own.contains(&net) || net.contains(own))
                };
                for c in policy.connections.iter().filter(|c| c.local_addrs.iter().any(overlaps)) {
                    prop_assert!(policy.connections.overlapping(net).any(|found| found == c));
                }
            }
            let fitting = policy.secrets.iter().filter(|s| s.fit(&ours, &theirs).is_some());
            let best = fitting.max_by_key(|s| s.fit(&ours, &theirs));
            prop_assert_eq!(policy.shared_secret(&ours, &theirs), best);
        }
    }

    #[test]
    fn a_new_network_is_compared_with_the_sites_that_overlap_it_only() {
        let site = |n: u8| Connection {
            name: n.to_string(),
            children: vec![ChildConfig {
                remote_ts: vec![format!("10.{n}.0.0/16").parse().unwrap()],
                ..samples::child_config()
            }],
            ..samples::connection()
        };
        let sites: Resources<Connection> = (0..=255).map(site).collect();
        let found =
            |net: &str| Vec::from_iter(sites.overlapping(net.parse().unwrap()).map(Resource::name));
        assert_eq!(found("10.7.1.0/24"), ["7"]);
        assert_eq!(found("10.8.0.0/15"), ["8", "9"]);
        assert!(found("11.0.0.0/8").is_empty());
    }

    #[test]
    fn a_handshake_reads_one_of_many_sites() {
        let address = |n: u32| IpAddr::V4((0x6440_0000 + n).into());
        let id = |n: u32| Identity::Fqdn(format!("site{n}.example").into());
        let site = |n: u32| {
            let (remote_addrs, remote_id) = match n % 2 {
                0 => (vec![address(n).into()], IdPattern::Any),
                _ => (Vec::new(), IdPattern::Exact(id(n))),
            };
            Connection {
                name: format!("site{n}"),
                local_addrs: Vec::new(),
                remote_addrs,
                remote_id,
                ..samples::connection()
            }
        };
        let policy = Policy {
            connections: (0..1000).map(site).collect(),
            ..Policy::default()
        };
        for (n, kinds) in [(500, 2), (501, 1)] {
            let remote = SocketAddr::new(address(n), 500);
            assert_eq!(policy.distinct_candidates(remote, remote).count(), kinds);
            let claimed = id(n);
            let found = policy.connections.for_peer(address(n), [&claimed]);
            assert!(found.eq([&site(n)]));
        }
    }
}
