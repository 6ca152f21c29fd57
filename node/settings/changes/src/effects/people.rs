//! The people who reach less after a change, and those who reach more. Their tunnels may well stay
//! up.

use super::effect;
use crate::{ReadState, read::PIECE};
use evergate_ike::{
    policy::{AccessRule, AudiencePart, Connection, Policy, Principal, Source, User},
    record::{AnyPhase, Record},
};
use evergate_model::{UnixMillis, rights::inbound, selector::TrafficSelector};
use evergate_proto::admin::{PolicyEffect, PolicyEffectKind};
use evergate_state::{Bar, State};
use evergate_text::counted;
use ipnet::IpNet;
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

/// A person, with the groups before and after the change; `None` while the person is not admitted.
struct Person {
    principal: Principal,
    groups: [Option<Vec<String>>; 2],
}

/// Addresses and ports that a person can exchange packets with.
pub(crate) struct Grant<'a> {
    /// Whether the other side opens the connections.
    is_inbound: bool,
    selector: TrafficSelector,
    except: &'a [IpNet],
}

impl<'a> Grant<'a> {
    /// All that a rule allows.
    pub(crate) fn of(rule: &'a AccessRule) -> impl Iterator<Item = Self> {
        let to = rule.to.iter().map(|selector| (false, *selector));
        let from = rule
            .from
            .iter()
            .flat_map(inbound)
            .map(|selector| (true, selector));
        to.chain(from).map(|(is_inbound, selector)| Self {
            is_inbound,
            selector,
            except: &rule.except,
        })
    }

    pub(crate) fn covers(&self, other: &Self) -> bool {
        let is_harmless = |net: &IpNet| {
            let touched = TrafficSelector::network(*net).intersect(&other.selector);
            touched.is_none() || other.except.iter().any(|theirs| theirs.contains(net))
        };
        self.is_inbound == other.is_inbound
            && self.selector.contains(&other.selector)
            && self.except.iter().all(is_harmless)
    }
}

/// What somebody with these groups reaches through any connection for remote access.
fn reach<'a>(
    policy: &'a Policy,
    who: &'a Principal,
    groups: &'a [String],
    now: UnixMillis,
) -> Vec<Grant<'a>> {
    let admits = |connection: &&Connection| {
        let source = connection.source();
        let wanted = connection.remote_eap().map_or(&[][..], |eap| &eap.groups);
        !connection.disabled
            && (source == who.source || (source.has_entries() && who.source.has_entries()))
            && (wanted.is_empty() || wanted.iter().any(|group| groups.contains(group)))
    };
    let mut all = Vec::new();
    for connection in policy.connections.remote_access().filter(admits) {
        let templates = connection.children.iter().flat_map(|child| &child.local_ts);
        let carried = Vec::from_iter(templates.flat_map(|ts| ts.resolve(&[])));
        let mut grant = |is_inbound, allowed: &[TrafficSelector], except| {
            let common = allowed
                .iter()
                .flat_map(|a| carried.iter().filter_map(|c| c.intersect(a)));
            all.extend(common.map(|selector| Grant {
                is_inbound,
                selector,
                except,
            }));
        };
        if !connection.access_rules {
            grant(false, &carried, &[][..]);
            continue;
        }
        let rules = policy.access.rules_for(who, groups);
        for rule in rules.filter(|rule| !rule.has_expired(now)) {
            grant(false, &rule.to, &rule.except);
            grant(
                true,
                &Vec::from_iter(rule.from.iter().flat_map(inbound)),
                &rule.except,
            );
        }
    }
    all
}

impl Person {
    /// A user with an entry in either version.
    fn with_entry(state: &State, (before, after): (&Policy, &Policy), name: &str) -> Self {
        let principal = state.principal_of_user(name);
        let former = state.user_entry(name);
        let coming = match after.users.get(name) {
            None if before.users.contains_key(name) => None,
            configured => configured.or(former),
        };
        let is_blocked = state.bar(name) == Some(Bar::Suspended) || state.has_expired(name);
        let groups = |entry: Option<&User>| {
            let enabled = entry.filter(|user| !user.disabled && !is_blocked);
            enabled.map(|user| user.groups.clone())
        };
        let mut groups = [groups(former), groups(coming)];
        groups[1].take_if(|groups| is_turned_away((before, after), &principal, groups));
        Self { principal, groups }
    }

    /// The person of an SA, if only RADIUS or a certificate vouches for that person.
    fn connected(policy: &Policy, record: &Record) -> Option<Self> {
        let sa = record.phase.established()?;
        let connection = policy.connection(&record.connection)?;
        let login = sa.login.as_deref();
        let principal = Principal::of(connection, login, &sa.remote_id);
        let groups = Some(login.map_or(Vec::new(), |login| login.grant.groups.clone()));
        (connection.is_remote_access() && !principal.source.has_entries()).then(|| Self {
            principal,
            groups: [groups.clone(), groups],
        })
    }

    /// Whether the person loses anything, and whether the person gains anything.
    fn shift(&self, versions: [&Policy; 2], now: UnixMillis) -> [bool; 2] {
        let [former, coming] = [0, 1].map(|at| match &self.groups[at] {
            Some(groups) => reach(versions[at], &self.principal, groups, now),
            None => Vec::new(),
        });
        let exceeds = |these: &[Grant<'_>], those: &[Grant<'_>]| {
            let is_covered = |grant| those.iter().any(|other| other.covers(grant));
            !these.iter().all(is_covered)
        };
        [exceeds(&former, &coming), exceeds(&coming, &former)]
    }
}

/// Whether a change ends the sign-in of a person at a provider, going by the groups on record.
fn is_turned_away((before, after): (&Policy, &Policy), who: &Principal, groups: &[String]) -> bool {
    let Source::Provider(name) = &who.source else {
        return false;
    };
    let Some(former) = before.access.provider(name) else {
        return false;
    };
    let mut providers = after.access.providers.iter();
    let coming = providers.find(|provider| provider.issuer == former.issuer);
    let Some(coming) = coming.filter(|_| after.access.portal.is_some()) else {
        return true;
    };
    let admission = &coming.admission;
    let domain = who.name.rsplit_once('@').map(|(_, domain)| domain);
    *admission != former.admission
        && !admission.everybody
        && !admission.groups.iter().any(|group| groups.contains(group))
        && !admission.domains.iter().any(|own| Some(&own[..]) == domain)
}

/// The users whom a change can affect.
fn users(state: &impl ReadState, versions: (&Policy, &Policy)) -> Vec<Person> {
    let (before, after) = versions;
    let connections = before.connections.difference(&after.connections);
    let is_for_all =
        before.access != after.access || connections.entries().any(Connection::is_remote_access);
    let changed = before.users.difference(&after.users);
    let changed = changed.chain(after.users.difference(&before.users));
    let mut names = BTreeSet::from_iter(changed.map(|(name, _)| name.clone()));
    let mut last: Option<String> = None;
    while is_for_all && let Some(piece) = names_after(state, last.as_deref()) {
        last = piece.last().cloned();
        names.extend(piece);
    }
    let person = |name: &String| state.read(|state| Person::with_entry(state, versions, name));
    names.iter().map(person).collect()
}

/// The next piece of the names of all users; `None` at their end.
fn names_after(state: &impl ReadState, last: Option<&str>) -> Option<Vec<String>> {
    let piece = state.read(|state| {
        let later = state.users_after(last).take(PIECE);
        Vec::from_iter(later.map(|(name, _)| name.clone()))
    });
    Some(piece).filter(|piece| !piece.is_empty())
}

pub(super) fn effects(
    state: &impl ReadState,
    (before, after): (&Policy, &Policy),
    sas: &[Arc<Record>],
    now: UnixMillis,
) -> Vec<PolicyEffect> {
    let connected = sas.iter().filter_map(|sa| Person::connected(before, sa));
    let mut shifts = HashMap::new();
    let [mut losing, mut gaining] = [BTreeSet::new(), BTreeSet::new()];
    for person in users(state, (before, after)).into_iter().chain(connected) {
        let Principal { source, name } = &person.principal;
        let part = AudiencePart::User(name.clone());
        let names = |policy: &&Policy| policy.access.rules.naming(&part).next().is_some();
        // People of one source with the same groups fare alike, unless a rule names them.
        let named = [before, after].iter().any(names).then(|| name.clone());
        let kind = (source.clone(), person.groups.clone(), named);
        let shift = shifts.entry(kind);
        let [loses, gains] = *shift.or_insert_with(|| person.shift([before, after], now));
        losing.extend(loses.then(|| person.principal.to_string()));
        gaining.extend(gains.then(|| person.principal.to_string()));
    }
    let lost = effect(PolicyEffectKind::AccessLost, &losing, |list| {
        format!("{} will reach less: {list}", counted(losing.len(), "user"))
    });
    let gained = effect(PolicyEffectKind::AccessGained, &gaining, |list| {
        format!("{} will reach more: {list}", counted(gaining.len(), "user"))
    });
    lost.into_iter().chain(gained).collect()
}
