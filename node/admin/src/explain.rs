//! Says whether a user reaches a destination, and why.

use crate::{AdminError, walk};
use evergate_ike::{
    policy::{AccessRule, Connection, Principal, Source, user_identity},
    record::Record,
};
use evergate_member::running::RunningMember;
use evergate_model::{
    UnixMillis,
    rights::{Payload, Rights, TCP_HEADER_LEN, Way},
    selector::{ICMP, ICMPV6, SelectorTemplate, TrafficSelector, has_port_numbers},
};
use evergate_proto::admin::{ExplainAccessRequest, ExplainAccessResponse};
use evergate_state::{Applicant, Restriction, RuleCompiler, State};
use std::{net::IpAddr, sync::Arc};

/// The far end of the packet that opens a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Destination {
    address: IpAddr,
    protocol: u8,
    /// For ICMP, the type and the code.
    port: Option<u16>,
    way: Way,
}

impl Destination {
    fn of(request: &ExplainAccessRequest) -> Result<Self, AdminError> {
        let address = request.address.parse::<IpAddr>();
        let address = address.map_err(|error| AdminError::field("address", error))?;
        let port = request.port.map(u16::try_from).transpose();
        let port = port.map_err(|_| AdminError::field("port", "a port is at most 65535"))?;
        let name = match request.protocol.as_str() {
            "" if port.is_some() => "tcp",
            "" | "icmp" if address.is_ipv6() => "58",
            "" => "icmp",
            name => name,
        };
        let protocol = match format!("[{name}]").parse::<SelectorTemplate>() {
            Ok(SelectorTemplate::Dynamic { protocol, .. }) if !name.contains('/') => protocol,
            _ => return Err(AdminError::field("protocol", "not an IP protocol")),
        };
        let port = match (protocol, port) {
            // An echo request.
            (ICMP, None) => Some(8 << 8),
            (ICMPV6, None) => Some(128 << 8),
            (_, None) if has_port_numbers(protocol) => {
                return Err(AdminError::field("port", "this protocol needs a port"));
            }
            (_, Some(_)) if !has_port_numbers(protocol) => {
                return Err(AdminError::field("port", "this protocol has no ports"));
            }
            _ => port,
        };
        Ok(Self {
            address,
            protocol,
            port,
            way: if request.inbound {
                Way::ToClient
            } else {
                Way::FromClient
            },
        })
    }

    /// Asks the code that decides about packets.
    fn passes(self, rights: &Rights) -> bool {
        const SYN: u8 = 0x02;
        let port = self.port.unwrap_or(0).to_be_bytes();
        let mut header = [0; TCP_HEADER_LEN];
        match has_port_numbers(self.protocol) {
            true => header[2..4].copy_from_slice(&port),
            false => header[..2].copy_from_slice(&port),
        }
        header[13] = SYN;
        rights.allow(
            self.way,
            self.address,
            self.protocol,
            Payload::Start(&header),
        )
    }

    fn is_in(self, selectors: &[TrafficSelector]) -> bool {
        if self.way == Way::ToClient {
            return selectors.iter().any(|s| s.range().contains(&self.address));
        }
        let port = |s: &TrafficSelector| {
            // A selector for any protocol names ports, and no types.
            (self.port).filter(|_| s.protocol != 0 || has_port_numbers(self.protocol))
        };
        (selectors.iter()).any(|s| s.matches(self.address, self.protocol, port(s)))
    }
}

/// Answers from the state of this member.
pub(crate) async fn access(
    node: &RunningMember,
    request: ExplainAccessRequest,
) -> Result<ExplainAccessResponse, AdminError> {
    let to = Destination::of(&request)?;
    if request.user.is_empty() {
        return Err(AdminError::field("user", "a name is needed"));
    }
    let source = (!request.source.is_empty()).then(|| request.source.parse::<Source>());
    let source = source
        .transpose()
        .map_err(|e| AdminError::field("source", e))?;
    let now = node.gateways.parts.local.clock.now();
    let explain = move |state: &State| explain(state, (&request.user, source), to, now);
    Ok(walk::piece(&node.replica, explain).await)
}

/// The open tunnels of all principals with this name.
fn namesakes<'a>(
    state: &'a State,
    ruled: &[&Connection],
    name: &str,
    now: UnixMillis,
) -> Vec<(&'a Arc<Record>, Applicant)> {
    let records = ruled.iter().flat_map(|c| state.sas_for(&c.name));
    let all = records.filter_map(|record| Some((record, state.access_of(record, now)?.applicant)));
    all.filter(|(_, a)| a.principal == Principal::new(a.principal.source.clone(), name))
        .collect()
}

/// The principal that a request means. Whether a user signs in at a provider is a fact of the
/// state.
fn principal(
    state: &State,
    (name, source): (&str, Option<Source>),
    otherwise: Option<Source>,
) -> Principal {
    let user = state.principal_of_user(&Principal::new(Source::Local, name).name);
    let has_entry = state.user(&user.name).is_some();
    match source.or(otherwise.filter(|_| !has_entry)) {
        None | Some(Source::Local) => user,
        Some(source) => Principal::new(source, name),
    }
}

fn explain(
    state: &State,
    who: (&str, Option<Source>),
    to: Destination,
    now: UnixMillis,
) -> ExplainAccessResponse {
    let policy = state.policy();
    let ruled = Vec::from_iter(policy.connections.iter().filter(|c| c.access_rules));
    let namesakes = namesakes(state, &ruled, who.0, now);
    let connected = namesakes.first().map(|(_, a)| a.principal.source.clone());
    let user = principal(state, who, connected.or(ruled.first().map(|c| c.source())));
    let (own, others): (Vec<_>, Vec<_>) = namesakes.iter().partition(|(_, a)| a.principal == user);
    let tunnels = Vec::from_iter(own.iter().map(|(record, _)| *record));
    let mut remarks = Vec::new();
    if let Some((_, Applicant { principal, .. })) = others.first() {
        let source = &principal.source;
        remarks.push(format!(
            "a namesake of the source {source} is connected, and has other rights"
        ));
    }
    if policy.pool_of(to.address).is_some() {
        remarks.push("the other end is a client too, whose own rules must also allow it".into());
    }
    if own.is_empty() && matches!(user.source, Source::Radius(_)) {
        remarks.push(format!("{user} has no tunnel, so the groups are not known"));
    }
    let usable = connections_of(state, &user);
    let applicant = own.last().map_or_else(
        || Applicant {
            principal: user.clone(),
            groups: state.groups_of(&user).to_vec(),
            restriction: state
                .standing(&user, state.groups_of(&user), now)
                .restriction,
            connection: usable.first().map(|c| c.name.clone()).unwrap_or_default(),
            leased_dns: Vec::new(),
        },
        |(_, applicant)| applicant.clone(),
    );
    let mut compiler = RuleCompiler::default();
    compiler.follow(state, now);
    let covers = |rule: &&AccessRule| {
        let lists = [Arc::new(RuleCompiler::compile([*rule]))]
            .into_iter()
            .collect();
        to.passes(&Rights {
            lists,
            ..Rights::default()
        })
    };
    let covering = policy.access.rules_for(&user, &applicant.groups);
    let covering = Vec::from_iter(covering.filter(covers));
    let mut current = covering.iter().filter(|rule| !compiler.has_expired(rule));
    let has_current = current.clone().next().is_some();
    let holding = current.find(|rule| rule.before_sign_in || applicant.restriction.is_none());
    let (passes, is_carried) = (
        to.passes(&compiler.rights(&applicant)),
        is_carried(&usable, to),
    );
    if ruled.is_empty() {
        remarks.push("no connection has access_rules, so only traffic selectors decide".into());
    } else if passes && is_carried {
        remarks.extend(routing_remarks(&tunnels, to));
    }
    let reason = match (holding, applicant.restriction) {
        _ if ruled.is_empty() => "no connection applies the rules".to_owned(),
        (_, Some(Restriction::Barred | Restriction::ShutOut)) if !user.source.has_entries() => {
            let name = user.namesake();
            format!(
                "the user {name} may have no tunnel, and that holds for the name in every source"
            )
        }
        (_, Some(Restriction::Barred)) => format!("{user} is disabled, expired or removed"),
        (_, Some(Restriction::ShutOut)) => {
            format!("{user} may have no tunnel before the next sign-in")
        }
        _ if usable.is_empty() => format!("no connection with access_rules admits {user}"),
        _ if !is_carried => format!("it is outside local_ts of the connections that admit {user}"),
        (Some(rule), _) if passes => format!("the rule {:?} allows it", rule.name),
        _ if passes => "DNS and what signing in needs are always open".to_owned(),
        _ if covering.is_empty() => format!("no rule of {user} covers it"),
        _ if !has_current => format!("the rules of {user} that cover it have expired"),
        (_, Some(Restriction::VolumeUsedUp)) => format!("the monthly volume of {user} is used up"),
        _ => format!("the sign-in of {user} has lapsed"),
    };
    ExplainAccessResponse {
        allowed: is_carried && passes,
        rules: covering.iter().map(|rule| rule.name.clone()).collect(),
        reason,
        restriction: crate::people::restriction(applicant.restriction).into(),
        remarks,
    }
}

/// The connections with access rules that admit a principal. Only a login shows the groups that
/// RADIUS gives, so all connections of a RADIUS server count.
pub(crate) fn connections_of<'a>(state: &'a State, user: &Principal) -> Vec<&'a Connection> {
    let (id, groups) = (user_identity(&user.name), state.groups_of(user));
    let admits = |c: &&Connection| match c.source() {
        Source::Local => {
            user.source.has_entries() && c.remote_eap().is_none_or(|eap| eap.admits(&id, groups))
        }
        source => source == user.source,
    };
    let ruled = state.policy().connections.iter().filter(|c| c.access_rules);
    ruled.filter(admits).collect()
}

/// Whether the local selectors of one of these connections have the destination.
fn is_carried(connections: &[&Connection], to: Destination) -> bool {
    let templates = connections.iter().flat_map(|c| &c.children);
    let mut templates = templates.flat_map(|child| &child.local_ts);
    templates.any(|ts| to.is_in(&ts.resolve(&[])))
}

/// Names the tunnels that lack a route to a destination.
fn routing_remarks(tunnels: &[&Arc<Record>], to: Destination) -> Vec<String> {
    let mut remarks = Vec::new();
    for record in tunnels.iter().filter(|r| r.identities().is_some()) {
        if !record.children().iter().any(|c| to.is_in(&c.local_ts)) {
            remarks.push(format!(
                "the tunnel from {} has no route to it; a client gets its routes when it connects",
                record.path.remote.ip()
            ));
        }
    }
    remarks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to(address: &str, protocol: &str, port: Option<u32>) -> Option<(u8, Option<u16>)> {
        let request = ExplainAccessRequest {
            user: "alice".into(),
            address: address.into(),
            protocol: protocol.into(),
            port,
            ..ExplainAccessRequest::default()
        };
        let to = Destination::of(&request).ok()?;
        Some((to.protocol, to.port))
    }

    #[test]
    fn the_protocol_defaults_to_tcp_with_a_port_and_to_ping_without() {
        assert_eq!(to("10.0.0.1", "", Some(443)), Some((6, Some(443))));
        assert_eq!(to("10.0.0.1", "udp", Some(53)), Some((17, Some(53))));
        assert_eq!(to("10.0.0.1", "", None), Some((ICMP, Some(0x0800))));
        assert_eq!(to("fd00::1", "", None), Some((ICMPV6, Some(0x8000))));
        assert_eq!(to("10.0.0.1", "47", None), Some((47, None)));
    }

    #[test]
    fn an_impossible_destination_is_refused() {
        assert_eq!(to("wiki", "", None), None);
        assert_eq!(to("10.0.0.1", "tcp", None), None);
        assert_eq!(to("10.0.0.1", "icmp", Some(8)), None);
        assert_eq!(to("10.0.0.1", "tcp/1", Some(1)), None);
        assert_eq!(to("10.0.0.1", "", Some(65536)), None);
    }
}
