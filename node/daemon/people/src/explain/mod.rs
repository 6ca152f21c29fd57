//! Says whether a user reaches a destination, and why.

mod destination;
#[cfg(test)]
mod tests;

use crate::admission::{Admission, Admissions};
use destination::Destination;
use evergate_api::{AdminError, walk};
use evergate_handle::MemberHandle;
use evergate_ike::{
    policy::{AccessRule, Connection, Principal, Source, user_identity},
    record::Record,
};
use evergate_model::{UnixMillis, rights::Rights};
use evergate_proto::admin::{ExplainAccessRequest, ExplainAccessResponse};
use evergate_state::{Restriction, RuleCompiler, State};
use std::{collections::BTreeSet, sync::Arc};

/// Answers from the state of this member.
pub async fn access(
    node: &MemberHandle,
    request: ExplainAccessRequest,
) -> Result<ExplainAccessResponse, AdminError> {
    let now = node.clock.now();
    walk::piece(&node.replica, move |state| explain(state, &request, now)).await
}

fn explain(
    state: &State,
    request: &ExplainAccessRequest,
    now: UnixMillis,
) -> Result<ExplainAccessResponse, AdminError> {
    let to = Destination::of(request)?;
    let namesakes = namesakes(state, &request.user);
    let user = principal(state, request, namesakes.first().map(|(who, _)| who))?;
    let admissions = Admissions::of(state, &user, namesakes.iter().map(|(_, sa)| *sa), now);
    let judge = |admission| Verdict::of(state, admission, to, now);
    let mut verdicts = Vec::from_iter(admissions.current.iter().map(judge));
    // The packet passes if it does on one of the connections.
    verdicts.sort_by_key(|verdict| !verdict.is_allowed);
    let mut response = match verdicts.first() {
        Some(verdict) => verdict.response(to),
        None => not_admitted(state, &user, now),
    };
    verdicts.extend(admissions.possible.iter().map(judge));
    let strangers = strangers(state, &user, &namesakes, now);
    // That a namesake who is not connected would be denied is of no interest.
    let matters = |v: &Verdict<'_>| v.is_allowed || !v.admission.tunnels.is_empty();
    verdicts.extend(strangers.iter().map(judge).filter(matters));
    let differing = verdicts.iter().filter(|v| v.is_allowed != response.allowed);
    response.remarks.extend(differing.map(Verdict::as_remark));
    if state.policy().pool_of(to.address).is_some() {
        let remark = "the other end is a client too, whose own rules must also allow it";
        response.remarks.push(remark.into());
    }
    if !response.allowed && to.is_inbound_udp() {
        let remark = "UDP from a port that the user may reach passes to any port of the device";
        response.remarks.push(remark.into());
    }
    let is_connected = namesakes.iter().any(|(who, _)| *who == user);
    if matches!(user.source, Source::Radius(_)) && !is_connected {
        let remark = format!("{user} has no tunnel, so the groups are not known");
        response.remarks.push(remark);
    }
    if user.source.has_entries() && state.user_entry(&user.name).is_none() {
        response.remarks.push(format!("there is no user {user}"));
    }
    Ok(response)
}

/// The connections whose peers are clients, and not sites.
fn for_clients(state: &State) -> impl Iterator<Item = &Connection> {
    let connections = state.policy().connections.iter();
    connections.filter(|c| c.access_rules || !c.pools.is_empty())
}

/// The open tunnels of all clients with this name, whatever their source.
fn namesakes<'a>(state: &'a State, name: &str) -> Vec<(Principal, &'a Record)> {
    let all = for_clients(state).flat_map(|c| {
        let records = state.sas_for(&c.name);
        records.filter_map(move |record| Some((state.principal_on(c, record)?, &**record)))
    });
    all.filter(|(who, _)| *who == Principal::new(who.source.clone(), name))
        .collect()
}

/// The admissions of a user's namesakes of other sources, who may be the same person: of those who
/// are connected, and of those whom a connection for clients would admit.
fn strangers<'a>(
    state: &'a State,
    user: &Principal,
    namesakes: &[(Principal, &'a Record)],
    now: UnixMillis,
) -> Vec<Admission<'a>> {
    let id = user_identity(&user.name);
    // Most connections with a source of their own are for one other name.
    let is_open = |c: &&Connection| {
        c.remote_eap().is_some() || c.remote_id_in(c.rounds().1 - 1).matches_user(&id)
    };
    let possible = for_clients(state).filter(is_open).map(Connection::source);
    let connected = namesakes.iter().map(|(who, _)| who.source.clone());
    let mut sources = BTreeSet::from_iter(connected.chain(possible.filter(|s| !s.has_entries())));
    sources.remove(&user.source);
    let of_source = |source| {
        let records = namesakes.iter().map(|(_, record)| *record);
        Admissions::of(state, &Principal::new(source, &user.name), records, now).current
    };
    sources.into_iter().flat_map(of_source).collect()
}

/// The principal that a request means, given a `connected` one of that name. Whether a user signs
/// in at a provider is a fact of the state.
fn principal(
    state: &State,
    request: &ExplainAccessRequest,
    connected: Option<&Principal>,
) -> Result<Principal, AdminError> {
    if request.user.is_empty() {
        return Err(AdminError::field("user", "a name is needed"));
    }
    let user = state.principal_of_user(&Principal::new(Source::Local, &request.user).name);
    let mut connections = state.policy().connections.iter();
    let source = match (request.source.as_str(), connected) {
        ("", _) if state.user(&user.name).is_some() => Source::Local,
        ("", Some(connected)) => return Ok(connected.clone()),
        ("", None) => connections
            .clone()
            .find(|c| c.access_rules)
            .map_or(Source::Local, |ruled| ruled.source()),
        (text, _) => text.parse().map_err(|e| AdminError::field("source", e))?,
    };
    let problem = match source {
        _ if source == Source::Local || source == user.source => return Ok(user),
        Source::Provider(_) => format!("{} does not sign in at {source}", user.name),
        _ if connections.any(|c| c.source() == source) => {
            return Ok(Principal::new(source, &request.user));
        }
        _ => format!("no connection has peers of the source {source}"),
    };
    Err(AdminError::field("source", problem))
}

/// The answer about a user whom no connection admits.
fn not_admitted(state: &State, user: &Principal, now: UnixMillis) -> ExplainAccessResponse {
    let restriction = state.access_limits(user, &[], now).restriction;
    let reason = bar(user, restriction).unwrap_or_else(|| match user.source {
        Source::Local => format!("no connection admits {user} as a local user"),
        _ => format!("no connection admits {user}"),
    });
    ExplainAccessResponse {
        reason,
        restriction: crate::accounts::restriction(restriction).into(),
        ..ExplainAccessResponse::default()
    }
}

/// The reason why a user with this restriction may have no tunnel at all, if that is so.
fn bar(user: &Principal, restriction: Option<Restriction>) -> Option<String> {
    Some(match restriction? {
        Restriction::SignInLapsed | Restriction::VolumeUsedUp => return None,
        _ if !user.source.has_entries() => format!(
            "the user {} may have no tunnel, and that holds for the name in every source",
            user.namesake()
        ),
        Restriction::Barred => format!("{user} is disabled, suspended, expired or removed"),
        Restriction::ShutOut => format!("{user} may have no tunnel before the next sign-in"),
    })
}

/// The fate of the packet on one connection.
struct Verdict<'a> {
    admission: &'a Admission<'a>,
    is_allowed: bool,
    reason: String,
    /// The user's rules that cover the packet, whether or not they hold now.
    covering: Vec<&'a AccessRule>,
}

impl<'a> Verdict<'a> {
    fn of(
        state: &'a State,
        admission: &'a Admission<'a>,
        to: Destination,
        now: UnixMillis,
    ) -> Self {
        let connection = admission.connection;
        let attributes = &admission.attributes;
        let user = &attributes.principal;
        let access = &state.policy().access;
        let mut rules = Vec::from_iter(access.rules_for(user, &attributes.groups));
        rules.retain(|_| connection.access_rules);
        let (covering, others): (Vec<_>, Vec<_>) = rules.into_iter().partition(|r| covers(r, to));
        let (is_allowed, reason) = if let Some(reason) = bar(user, attributes.restriction) {
            (false, reason)
        } else if !to.is_in(&admission.carried()) {
            (false, "it is outside local_ts".to_owned())
        } else if !connection.access_rules {
            (true, "it is in local_ts, and access_rules is off".into())
        } else {
            let mut compiler = RuleCompiler::default();
            compiler.follow(state, now);
            let passes = to.passes(&compiler.rights(attributes));
            let mut unexpired = covering.clone();
            unexpired.retain(|rule| !rule.has_expired(state.calendar_time(now)));
            let holds =
                |rule: &&&AccessRule| rule.before_sign_in || attributes.restriction.is_none();
            let reason = match unexpired.iter().find(holds) {
                Some(rule) if passes => format!("the rule {:?} allows it for {user}", rule.name),
                _ if passes => "DNS and what signing in needs are always open".to_owned(),
                _ if covering.is_empty() => uncovered(user, &others, to),
                _ if unexpired.is_empty() => {
                    format!("the rules of {user} that cover it have expired")
                }
                _ if attributes.restriction == Some(Restriction::VolumeUsedUp) => {
                    format!("the monthly volume of {user} is used up")
                }
                _ => format!("the sign-in of {user} has lapsed"),
            };
            (passes, reason)
        };
        Self {
            admission,
            is_allowed,
            reason,
            covering,
        }
    }

    fn response(&self, to: Destination) -> ExplainAccessResponse {
        let Admission {
            connection,
            attributes,
            tunnels,
        } = self.admission;
        let lacks_route = |record: &&&Record| {
            self.is_allowed && !record.children().iter().any(|c| to.is_in(&c.local_ts))
        };
        let remarks = tunnels.iter().filter(lacks_route).map(|record| {
            format!(
                "the tunnel from {} has no route to it; a client gets its routes when it connects",
                record.path.remote.ip()
            )
        });
        ExplainAccessResponse {
            allowed: self.is_allowed,
            rules: self.covering.iter().map(|rule| rule.name.clone()).collect(),
            reason: format!("{} (connection {:?})", self.reason, connection.name),
            restriction: crate::accounts::restriction(attributes.restriction).into(),
            remarks: remarks.collect(),
        }
    }

    fn as_remark(&self) -> String {
        let who = &self.admission.attributes.principal;
        let name = &self.admission.connection.name;
        let place = match self.admission.tunnels.first() {
            Some(record) => format!("in the tunnel from {} on", record.path.remote.ip()),
            None => "on a device that gets".to_owned(),
        };
        let word = if self.is_allowed { "allowed" } else { "denied" };
        let reason = &self.reason;
        format!("it is {word} for {who} {place} the connection {name:?}, because {reason}")
    }
}

/// Whether a rule allows the packet, for whomever and whenever the rule holds.
fn covers(rule: &AccessRule, to: Destination) -> bool {
    to.passes(&Rights {
        lists: FromIterator::from_iter([Arc::new(RuleCompiler::compile([rule]))]),
        ..Rights::default()
    })
}

/// The reason for a denial if none of the user's `rules` covers the packet.
fn uncovered(user: &Principal, rules: &[&AccessRule], to: Destination) -> String {
    let excepts = |rule: &&&AccessRule| {
        let whole = || AccessRule {
            except: Vec::new(),
            ..AccessRule::clone(rule)
        };
        !rule.except.is_empty() && covers(&whole(), to)
    };
    match rules.iter().find(excepts) {
        Some(AccessRule { name, .. }) => {
            format!("the rule {name:?} excepts it, and no other rule of {user} covers it")
        }
        None => format!("no rule of {user} covers it"),
    }
}
