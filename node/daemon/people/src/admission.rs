//! The connections that a user has or would get, each with the facts that decide the user's rights
//! on it. `ctl access explain`, `ctl user show` and the portal all take them from here.

use evergate_ike::{
    policy::{Connection, LoginMeans, Principal},
    record::Record,
};
use evergate_model::{UnixMillis, selector::TrafficSelector};
use evergate_state::{PeerAttributes, State};

/// A user on a connection.
pub(crate) struct Admission<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) attributes: PeerAttributes,
    /// The open tunnels to which this applies.
    pub(crate) tunnels: Vec<&'a Record>,
}

impl Admission<'_> {
    /// The connection's local selectors.
    pub(crate) fn carried(&self) -> Vec<TrafficSelector> {
        let templates = self.connection.children.iter().flat_map(|c| &c.local_ts);
        templates.flat_map(|ts| ts.resolve(&[])).collect()
    }
}

/// All admissions of a user. Logins get their connections in the policy's order, with access rules
/// or without, but that order is not all: the device's method and addresses count too.
pub(crate) struct Admissions<'a> {
    /// Those of the open tunnels. Without any, those that the user's password and devices get, or
    /// else those that any other credential would get. Empty if no connection admits the user.
    pub(crate) current: Vec<Admission<'a>>,
    /// Those that another login may get.
    pub(crate) possible: Vec<Admission<'a>>,
}

impl<'a> Admissions<'a> {
    /// The admissions of a user. Of `records`, only the user's established SAs count.
    pub(crate) fn of(
        state: &'a State,
        user: &Principal,
        records: impl IntoIterator<Item = &'a Record>,
        now: UnixMillis,
    ) -> Self {
        let groups = state.groups_of(user);
        let new = |connection: &'a Connection| Admission {
            connection,
            attributes: PeerAttributes {
                principal: user.clone(),
                groups: groups.to_vec(),
                restriction: state.access_limits(user, groups, now).restriction,
                connection: connection.name.clone(),
                leased_dns: Vec::new(),
            },
            tunnels: Vec::new(),
        };
        let mut current = Vec::<Admission<'a>>::new();
        for record in records {
            let connection = state.policy().connection(&record.connection);
            let is_own = |c: &&Connection| state.principal_on(c, record).as_ref() == Some(user);
            let Some(mut open) = connection.filter(is_own).map(new) else {
                continue;
            };
            if let Some(access) = state.access_of(record, now) {
                open.attributes = access.attributes;
            }
            match current.iter_mut().find(|a| a.attributes == open.attributes) {
                Some(same) => same.tunnels.push(record),
                None => {
                    open.tunnels.push(record);
                    current.push(open);
                }
            }
        }
        let entry = state.user_entry(&user.name);
        let by_login = |has_others| {
            let means = LoginMeans {
                groups: entry.map_or(&[], |entry| &entry.groups),
                has_password: entry.is_some_and(|entry| entry.nt_hash.is_some()),
                has_devices: state.account(&user.name).is_some(),
                has_others,
            };
            state.policy().connections_of(user, means)
        };
        for has_others in [false, true] {
            if current.is_empty() {
                current.extend(by_login(has_others).into_iter().map(new));
            }
        }
        let mut others = by_login(true);
        others.retain(|c| current.iter().all(|a| a.connection.name != c.name));
        let possible = others.into_iter().map(new).collect();
        Self { current, possible }
    }
}
