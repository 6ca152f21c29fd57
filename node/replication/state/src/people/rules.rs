//! Compiles access rules into the lists that are enforced. The data planes and
//! `ctl access explain` both get their [`Rights`] from here.

use super::{PeerAttributes, Restriction};
use crate::state::State;
use evergate_ike::{
    policy::{AccessRule, AudiencePart, Connection, Policy, Source},
    wire::EncryptedResolver,
};
use evergate_model::{
    UnixMillis,
    rights::{DHCP_SERVER_PORT, Rights, RuleList, TCP, UDP},
    selector::TrafficSelector,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

const DNS: u16 = 53;

/// What the principals that share a list have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ListKey {
    /// They are of this source, have this part in it, and are restricted or not.
    Audience(Source, AudiencePart, bool),
    /// They have this connection, and these DNS servers from DHCP.
    Connection(String, Vec<IpAddr>),
}

/// The lists of one policy at one time. A list is compiled when it is first needed, so the rights
/// of a login cost a lookup for each of its groups, however many rules and users there are.
#[derive(Default)]
pub struct RuleCompiler {
    policy: Arc<Policy>,
    /// See [`State::sign_in_endpoints`].
    sign_in: Vec<SocketAddr>,
    /// The calendar time as of which rules have expired.
    date: UnixMillis,
    /// The calendar time at which the next rule expires.
    next_expiry: Option<UnixMillis>,
    lists: BTreeMap<ListKey, Option<Arc<RuleList>>>,
    /// Each list once, also those of earlier policies: an unchanged list keeps its identity.
    known: BTreeSet<Arc<RuleList>>,
}

/// The peers whose lists may have changed.
#[derive(Debug, PartialEq, Eq)]
pub enum RuleChange {
    /// Those of these connections.
    Connections(BTreeSet<String>),
    /// All.
    All,
}

impl RuleCompiler {
    /// Takes the rules that hold at `now`, a time of the cluster's clock. Returns for whom they
    /// may differ from those so far.
    pub fn follow(&mut self, state: &State, now: UnixMillis) -> Option<RuleChange> {
        let date = state.calendar_time(now);
        let is_current = self.sign_in == state.sign_in_endpoints()
            && self.next_expiry.is_none_or(|at| date < at);
        if is_current && Arc::ptr_eq(&self.policy, state.policy()) {
            return None;
        }
        let former = std::mem::replace(&mut self.policy, Arc::clone(state.policy()));
        if is_current && former.has_other_tables_of(&self.policy) {
            let changed = former.connections.difference(&self.policy.connections);
            let names = BTreeSet::from_iter(changed.entries().map(|c| c.name.clone()));
            self.lists
                .retain(|key, _| !matches!(key, ListKey::Connection(c, _) if names.contains(c)));
            return Some(RuleChange::Connections(names));
        }
        self.date = date;
        self.sign_in = state.sign_in_endpoints().to_vec();
        let rules = &self.policy.access.rules;
        let expiries = rules.iter().filter_map(|rule| rule.expires);
        self.next_expiry = expiries.filter(|at| date < *at).min();
        self.lists.clear();
        self.known.retain(|list| Arc::strong_count(list) > 1);
        Some(RuleChange::All)
    }

    /// The calendar time at which the next rule expires.
    pub fn next_expiry(&self) -> Option<UnixMillis> {
        self.next_expiry
    }

    /// The rights of a peer, without a rate limit.
    pub fn rights(&mut self, attributes: &PeerAttributes) -> Rights {
        let PeerAttributes { principal, .. } = attributes;
        let mut rights = Rights {
            principal: format!("{} {}", principal.source, principal.name).into(),
            ..Rights::default()
        };
        if let Some(Restriction::Barred | Restriction::ShutOut) = attributes.restriction {
            return rights;
        }
        let parts = AudiencePart::of(principal, &attributes.groups);
        let is_restricted = attributes.restriction.is_some();
        let rules = &self.policy.access.rules;
        // A part that no rule names gets no entry in `lists`, which would grow with the users.
        let audiences = parts
            .filter(|part| rules.naming(part).next().is_some())
            .map(|part| ListKey::Audience(principal.source.clone(), part, is_restricted));
        let own = ListKey::Connection(attributes.connection.clone(), attributes.leased_dns.clone());
        let all = Vec::from_iter(audiences.chain([own]));
        rights.lists = all.into_iter().filter_map(|s| self.list(s)).collect();
        rights
    }

    /// What these rules allow, for whomever and whenever they hold.
    pub fn compile<'a>(rules: impl IntoIterator<Item = &'a AccessRule>) -> RuleList {
        let mut to = Vec::new();
        let mut from = Vec::new();
        for rule in rules {
            let excepted = |selector: &TrafficSelector| selector.without(&rule.except);
            to.extend(rule.to.iter().flat_map(excepted));
            from.extend(rule.from.iter().flat_map(excepted));
        }
        RuleList::new(&to, &from)
    }

    /// A list, unless it is empty.
    fn list(&mut self, key: ListKey) -> Option<Arc<RuleList>> {
        if let Some(list) = self.lists.get(&key) {
            return list.clone();
        }
        let list = match &key {
            ListKey::Audience(source, part, is_restricted) => {
                let rules = self.policy.access.rules.naming(part);
                Self::compile(rules.filter(|rule| {
                    let audience = &rule.audience;
                    let applies = match part {
                        AudiencePart::Everybody => audience.has_all_of(source),
                        AudiencePart::Group(_) | AudiencePart::User(_) => audience.trusts(source),
                    };
                    applies
                        && (rule.before_sign_in || !is_restricted)
                        && !rule.has_expired(self.date)
                }))
            }
            ListKey::Connection(name, leased_dns) => {
                let connection = self.policy.connection(name);
                let open = connection.map(|c| self.essentials(c, leased_dns));
                RuleList::new(&open.unwrap_or_default(), &[])
            }
        };
        let list = (list != RuleList::default()).then(|| {
            let list = self.known.take(&list).unwrap_or_else(|| Arc::new(list));
            self.known.insert(Arc::clone(&list));
            list
        });
        self.lists.insert(key, list.clone());
        list
    }

    /// What is open without a rule: the DNS servers and DHCPINFORM of the connection's pools, and
    /// the endpoints for signing in.
    fn essentials(&self, connection: &Connection, leased_dns: &[IpAddr]) -> Vec<TrafficSelector> {
        let mut all = Vec::new();
        let mut open = |address, protocol, port| {
            all.push(TrafficSelector {
                protocol,
                start_port: port,
                end_port: port,
                start: address,
                end: address,
            });
        };
        let mut name_servers = leased_dns.to_vec();
        for pool in connection.pools.iter().filter_map(|n| self.policy.pool(n)) {
            name_servers.extend(&pool.dns);
            for resolver in &pool.encrypted_dns {
                for (protocol, port) in services(resolver) {
                    for address in &resolver.addresses {
                        open(*address, protocol, port);
                    }
                }
            }
            if pool.dhcp_inform {
                open(IpAddr::V4(Ipv4Addr::BROADCAST), UDP, DHCP_SERVER_PORT);
            }
        }
        for address in name_servers {
            open(address, UDP, DNS);
            open(address, TCP, DNS);
        }
        for endpoint in &self.sign_in {
            open(endpoint.ip(), TCP, endpoint.port());
        }
        all
    }
}

/// The protocols and ports of a resolver (RFC 9461 §4.2).
fn services(resolver: &EncryptedResolver) -> impl Iterator<Item = (u8, u16)> {
    resolver.alpn.iter().map(|alpn| {
        let (protocol, usual) = match alpn.as_str() {
            "dot" => (TCP, 853),
            "doq" => (UDP, 853),
            "h3" => (UDP, 443),
            _ => (TCP, 443),
        };
        (protocol, resolver.port.unwrap_or(usual))
    })
}
