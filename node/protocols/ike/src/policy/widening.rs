//! Finds the connections that a user gets, and users who would gain access through a change that
//! removes something.
//!
//! A login gets the first connection that admits its user. A user who loses that connection, by
//! losing a group or because the connection changes, gets a later one, perhaps with more networks.

use super::{
    Connection, EapMethod, EapServer, Policy, Principal, RemoteEap, Source, user_identity,
};
use crate::identity::{IdPattern, Identity};
use evergate_model::selector::SelectorTemplate;
use ipnet::IpNet;

/// A connection for local users.
type Entrance<'a> = (&'a Connection, &'a RemoteEap);

/// The effect of a change on the connections that a local user gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessShift<'a> {
    /// The user gains access to no new network.
    Harmless,
    /// A restricted connection admits this user, and did not before.
    Granted,
    /// The user loses a connection, and falls through to a connection with other networks.
    Widened {
        /// The name of the connection that the user loses.
        lost: &'a str,
        /// The name of the connection that the user would get.
        instead: &'a str,
    },
}

/// The connections for local users before and after a change. The two policies may be the same.
#[derive(Debug)]
pub struct AccessChange<'a> {
    before: Vec<Entrance<'a>>,
    after: Vec<Entrance<'a>>,
    /// The rules of admission that only one of the policies has.
    changed: Vec<&'a RemoteEap>,
    /// Restricted connections whose logins can now reach an unrestricted connection.
    bypasses: Vec<Bypass<'a>>,
}

/// Logins that a restricted connection took before a change, and that may now bypass it: by their
/// method, their addresses or the identity that they ask for, or because of a new order.
#[derive(Debug)]
struct Bypass<'a> {
    restricted: Entrance<'a>,
    method: EapMethod,
    /// The name of the unrestricted connection that these logins reach.
    general: &'a str,
}

impl<'a> AccessChange<'a> {
    /// Compares two policies.
    pub fn new(before: &'a Policy, after: &'a Policy) -> Self {
        let [before, after] = [before, after].map(|policy| {
            let all = policy.connections.logins();
            let all = all.filter_map(|c| Some((c, c.remote_eap()?)));
            all.filter(|(_, eap)| !eap.server.methods().is_empty())
                .collect::<Vec<Entrance<'a>>>()
        });
        let mut changed = Vec::new();
        for (these, those) in [(&before, &after), (&after, &before)] {
            for &(c, eap) in these {
                let is_same = |(other, its): &Entrance<'_>| {
                    other.name == c.name && (&its.id, &its.groups) == (&eap.id, &eap.groups)
                };
                if confines((c, eap)) && !those.iter().any(is_same) {
                    changed.push(eap);
                }
            }
        }
        let bypasses = bypasses(&before, &after);
        changed.extend(bypasses.iter().map(|bypass| bypass.restricted.1));
        Self {
            before,
            after,
            changed,
            bypasses,
        }
    }

    /// Whether the change is harmless for all users who keep their groups.
    pub fn is_empty(&self) -> bool {
        self.changed.is_empty()
    }

    /// The effect on the user of this name, who has these groups before and after the change.
    pub fn of_user(&self, name: &str, had: &[String], has: &[String]) -> AccessShift<'a> {
        if had == has && self.changed.is_empty() {
            return AccessShift::Harmless;
        }
        let id = user_identity(name);
        if had == has && !self.changed.iter().any(|eap| eap.admits(&id, has)) {
            return AccessShift::Harmless;
        }
        let before = admitting(&self.before, &id, had);
        let after = admitting(&self.after, &id, has);
        let is_granted = |e: &Entrance<'_>| is_restricted(e.1) && !includes(&before, e.0);
        for (index, &lost) in before.iter().enumerate() {
            if !confines(lost) || includes(&after, lost.0) {
                continue;
            }
            let earlier = &before[..index];
            let is_gone = !includes(&self.after, lost.0);
            let is_fallback = |next: &Entrance<'_>| {
                (is_gone || next.0.begins_like(lost.0))
                    && !is_granted(next)
                    && !includes(earlier, next.0)
                    && !lost.0.has_networks_of(next.0)
            };
            let methods = lost.1.server.methods().iter();
            for &method in methods.filter(|m| is_chosen(&before, index, **m)) {
                let mut all = after.iter().enumerate();
                let found = all.find(|(n, e)| is_fallback(e) && is_chosen(&after, *n, method));
                if let Some((_, &(instead, _))) = found {
                    let lost = lost.0.name.as_str();
                    let instead = instead.name.as_str();
                    return AccessShift::Widened { lost, instead };
                }
            }
        }
        for bypass in &self.bypasses {
            let lost = bypass.restricted.0.name.as_str();
            let instead = bypass.general;
            let gets = |all: &[Entrance<'_>], name| {
                position(all, name).is_some_and(|at| is_chosen(all, at, bypass.method))
            };
            if gets(&before, lost) && gets(&after, instead) {
                return AccessShift::Widened { lost, instead };
            }
        }
        // A connection that is shadowed by an earlier one grants nothing: the user would get the
        // earlier one.
        let is_reached = |(index, entrance): (usize, &Entrance<'_>)| {
            let mut methods = entrance.1.server.methods().iter();
            is_granted(entrance) && methods.any(|method| is_chosen(&after, index, *method))
        };
        match after.iter().enumerate().any(is_reached) {
            true => AccessShift::Granted,
            false => AccessShift::Harmless,
        }
    }
}

/// The bypasses of a restricted connection to other networks that result from a change of that
/// connection or of the order. Removed connections are not considered.
fn bypasses<'a>(before: &[Entrance<'a>], after: &[Entrance<'a>]) -> Vec<Bypass<'a>> {
    let mut found = Vec::new();
    let general = before
        .iter()
        .enumerate()
        .filter(|(_, e)| !is_restricted(e.1));
    for (index, &(general, its)) in general {
        let Some(general_at) = position(after, &general.name) else {
            continue;
        };
        let earlier = before[..index].iter().filter(|e| confines(**e));
        for &restricted in earlier.filter(|e| !e.0.has_networks_of(general)) {
            let Some(at) = position(after, &restricted.0.name) else {
                continue;
            };
            let is_opened = |method: &EapMethod| {
                shadows(restricted, general, *method)
                    && !(at < general_at && shadows(after[at], general, *method))
            };
            let opened = its.server.methods().iter().copied().filter(is_opened);
            found.extend(opened.map(|method| Bypass {
                restricted,
                method,
                general: &general.name,
            }));
        }
    }
    found
}

fn position(all: &[Entrance<'_>], name: &str) -> Option<usize> {
    all.iter().position(|(c, _)| c.name == name)
}

fn admitting<'a>(all: &[Entrance<'a>], id: &Identity, groups: &[String]) -> Vec<Entrance<'a>> {
    let all = all.iter().copied();
    all.filter(|(_, eap)| eap.admits(id, groups)).collect()
}

fn includes(all: &[Entrance<'_>], connection: &Connection) -> bool {
    position(all, &connection.name).is_some()
}

fn is_restricted(eap: &RemoteEap) -> bool {
    !eap.groups.is_empty() || eap.id != IdPattern::Any
}

/// Whether a connection is meant to give its users less than a later one may.
fn confines((connection, eap): Entrance<'_>) -> bool {
    is_restricted(eap) || connection.access_rules
}

/// Whether some login by this method may get the connection at `index`: unless an earlier one
/// certainly takes all such logins.
fn is_chosen(all: &[Entrance<'_>], index: usize, method: EapMethod) -> bool {
    let (later, its) = all[index];
    let is_shadowed = all[..index].iter().any(|e| shadows(*e, later, method));
    its.server.methods().contains(&method) && !is_shadowed
}

/// Whether a connection takes all logins of its users by this method that `later` would.
fn shadows((c, eap): Entrance<'_>, later: &Connection, method: EapMethod) -> bool {
    eap.server.methods().contains(&method)
        && (method != EapMethod::Tls || c.has_trust_of(later))
        && c.begins_like(later)
        && fits_devices_of(c, later)
}

/// Whether a connection fits every device that `later` fits, apart from how the ends authenticate.
fn fits_devices_of(c: &Connection, later: &Connection) -> bool {
    let covers = |wide: &[IpNet], narrow: &[IpNet]| wide.is_empty() || wide == narrow;
    let devices = c.remote_id_in(c.rounds().1 - 1);
    covers(&c.local_addrs, &later.local_addrs)
        && covers(&c.remote_addrs, &later.remote_addrs)
        && (c.remote_addrs.is_empty() || c.remote_names == later.remote_names)
        && [&IdPattern::Any, later.remote_id_in(c.rounds().1 - 1)].contains(&devices)
        && later.proposals.iter().all(|p| c.proposals.contains(p))
        && (&c.auth.ppk, c.auth.downgrade_prevention)
            == (&later.auth.ppk, later.auth.downgrade_prevention)
}

/// A user's means to log in.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoginMeans<'a> {
    /// The groups of the entry of the user's name.
    pub groups: &'a [String],
    /// Whether that entry has a password.
    pub has_password: bool,
    /// Whether the user has devices of the portal, or may add some.
    pub has_devices: bool,
    /// Whether the user may have a credential that the cluster does not keep with its users: a
    /// certificate, a key, or an account at a RADIUS server.
    pub has_others: bool,
}

impl Policy {
    /// The connections that a login of this principal may get, in the policy's order. Which of them
    /// it gets depends on the device: on its method, its addresses and its proposals. A connection
    /// is left out if an earlier one certainly takes all these logins. Only a login shows the
    /// groups that a RADIUS server gives, so they exclude no connection.
    pub fn connections_of(&self, principal: &Principal, user: LoginMeans<'_>) -> Vec<&Connection> {
        let id = user_identity(&principal.name);
        let has_source = |c: &&Connection| match c.source() {
            Source::Local => principal.source.has_entries(),
            source => source == principal.source,
        };
        let admits = |c: &&Connection| match c.remote_eap() {
            Some(eap) if matches!(eap.server, EapServer::Radius(_)) => eap.id.matches_user(&id),
            Some(eap) => eap.admits(&id, user.groups),
            None => c.remote_id_in(c.rounds().1 - 1).matches_user(&id),
        };
        let all = self.connections.iter().filter(has_source).filter(admits);
        let all = Vec::from_iter(all.filter(|c| !self.is_preempted(c)));
        let is_reached = |index: &usize| is_reached(&all[..*index], all[*index], user);
        let reached = (0..all.len()).filter(is_reached);
        reached.map(|index| all[index]).collect()
    }

    /// Whether all logins by EAP that `later` fits begin under an earlier connection, in which we
    /// authenticate in another way. We have done so before the user is known.
    fn is_preempted(&self, later: &Connection) -> bool {
        let takes_all = |c: &Connection| {
            (c.rounds(), later.rounds()) == ((1, 1), (1, 1))
                && c.local_id == later.local_id
                && c.auth.local.eap().is_none()
                && fits_devices_of(c, later)
        };
        if later.remote_eap().is_none() {
            return false;
        }
        let mut earlier = self
            .connections
            .logins()
            .take_while(|c| c.name != later.name);
        let first = earlier.find(|c| c.begins_like(later) || takes_all(c));
        first.is_some_and(|c| !c.begins_like(later))
    }
}

/// Whether some login of a user may get `later`, although the `earlier` ones admit the user too.
fn is_reached(earlier: &[&Connection], later: &Connection, user: LoginMeans<'_>) -> bool {
    let methods = later
        .remote_eap()
        .map_or(&[][..], |its| its.server.methods());
    if methods.is_empty() {
        let takes_all = |c: &&Connection| {
            c.remote_eap().is_none_or(|eap| eap.groups.is_empty())
                && c.has_trust_of(later)
                && c.begins_like(later)
                && fits_devices_of(c, later)
        };
        return user.has_others && !earlier.iter().any(takes_all);
    }
    let is_left = |method, is_open: fn(&Connection) -> bool| {
        let earlier = earlier.iter().filter(|c| is_open(c));
        let mut earlier = earlier.filter_map(|c| Some((*c, c.remote_eap()?)));
        methods.contains(&method) && is_open(later) && !earlier.any(|e| shadows(e, later, method))
    };
    (user.has_others && is_left(EapMethod::Tls, |_| true))
        || (user.has_password && is_left(EapMethod::Mschapv2, |_| true))
        || (user.has_devices && is_left(EapMethod::Mschapv2, Connection::admits_devices))
}

impl Connection {
    /// Whether this connection's peers reach all networks that the peers of `other` reach.
    pub fn has_networks_of(&self, other: &Self) -> bool {
        if self.access_rules && !other.access_rules {
            return false;
        }
        let ours = || self.children.iter().flat_map(|child| &child.local_ts);
        let mut theirs = other.children.iter().flat_map(|child| &child.local_ts);
        theirs.all(|wanted| {
            ours().any(|own| match (own, wanted) {
                (SelectorTemplate::Fixed(own), SelectorTemplate::Fixed(wanted)) => {
                    own.contains(wanted)
                }
                _ => own == wanted,
            })
        })
    }
}
