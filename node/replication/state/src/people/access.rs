//! What a user may reach at a given time. The data planes, `ctl access explain` and the portal all
//! take it from here.

use crate::state::State;
use evergate_ike::{
    policy::{Connection, Principal, Quota, Source},
    record::{AnyPhase, Record},
};
use evergate_model::UnixMillis;
use std::net::IpAddr;

/// The reason why a user reaches less than the rules allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Restriction {
    /// The user is disabled, has expired or was removed, or the device was. Nothing is reached.
    Barred,
    /// The person is [shut out](State::is_shut_out). Nothing is reached.
    ShutOut,
    /// The user has an account whose sign-in is not fresh. Only what signing in needs is reached.
    SignInLapsed,
    /// The month's volume is used up. Only what signing in needs is reached.
    VolumeUsedUp,
}

/// The limits on a user's access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessLimits<'a> {
    /// `None` if all the user's rules hold.
    pub restriction: Option<Restriction>,
    /// The next time at which the restriction may change without a commit, on the cluster's clock.
    pub until: Option<UnixMillis>,
    /// The user's quota.
    pub quota: Option<&'a Quota>,
}

/// The facts about a peer that decide its rights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAttributes {
    /// Who the peer has proved to be.
    pub principal: Principal,
    /// The groups of the user's entry as it is now, or those that RADIUS has given.
    pub groups: Vec<String>,
    /// See [`AccessLimits::restriction`].
    pub restriction: Option<Restriction>,
    /// The name of the peer's connection.
    pub connection: String,
    /// The DNS servers that a DHCP server has named for the peer.
    pub leased_dns: Vec<IpAddr>,
}

/// The peer of an SA whose connection has `access_rules`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAccess<'a> {
    /// What decides the peer's rights.
    pub attributes: PeerAttributes,
    /// See [`AccessLimits::until`].
    pub until: Option<UnixMillis>,
    /// The peer's quota.
    pub quota: Option<&'a Quota>,
}

impl State {
    /// The principal of the user of this name, who may sign in at a provider. A provider that the
    /// policy no longer has is named by its issuer.
    pub fn principal_of_user(&self, name: &str) -> Principal {
        let subject = self.account(name).and_then(|account| account.subject());
        let source = subject.map_or(Source::Local, |subject| {
            let mut providers = self.policy().access.providers.iter();
            let provider = providers.find(|provider| provider.issuer == subject.issuer);
            Source::Provider(provider.map_or(&subject.issuer, |p| &p.name).clone())
        });
        let name = name.to_owned();
        Principal { source, name }
    }

    /// The groups that the cluster itself keeps for a principal.
    pub fn groups_of(&self, principal: &Principal) -> &[String] {
        let entry = self.user_entry(&principal.name);
        let own = entry.filter(|_| principal.source.has_entries());
        own.map_or(&[], |user| &user.groups)
    }

    /// The time on the cluster's clock until which a user's sign-in is fresh; `None` if there is no
    /// sign-in. A calendar that is set back does not prolong it.
    pub fn fresh_until(&self, user: &str) -> Option<UnixMillis> {
        let account = self.account(user)?;
        let access = &self.policy().access;
        // The provider may have been removed while the person was signing in.
        let sign_in = account
            .sign_in
            .as_ref()
            .filter(|_| account.counts_under(access))?;
        let at = self.records().on_cluster_clock(sign_in.date);
        Some(at.min(sign_in.at) + access.portal.as_ref()?.sign_in_lifetime)
    }

    /// The limits on the access of a principal with these groups. Only a user who has signed in at
    /// the portal needs a sign-in. A bar or an expiry holds for namesakes of every source.
    pub fn access_limits(
        &self,
        who: &Principal,
        groups: &[String],
        now: UnixMillis,
    ) -> AccessLimits<'_> {
        let quota = self.policy().access.quota_for(who, groups);
        let user = &who.namesake();
        let expires = self.expiry_of(user);
        let renews = quota.and_then(|quota| self.volume_renews(quota, who, now));
        let account = self.account(user).filter(|_| who.source.has_entries());
        let needs_sign_in = account.is_some_and(|account| account.credential.is_some());
        let fresh_until = self
            .fresh_until(user)
            .filter(|until| needs_sign_in && *until > now);
        let is_barred = self.barred_or_entry(user).is_some_and(|user| user.disabled);
        let shut_out_at = self
            .shut_out_at(user)
            .map(|at| self.records().on_cluster_clock(at));
        let restriction = if is_barred || expires.is_some_and(|at| at <= now) {
            Some(Restriction::Barred)
        } else if self.is_shut_out(user, now) {
            Some(Restriction::ShutOut)
        } else if needs_sign_in && fresh_until.is_none() {
            Some(Restriction::SignInLapsed)
        } else {
            renews.map(|_| Restriction::VolumeUsedUp)
        };
        let times = [expires, shut_out_at, fresh_until, renews]
            .into_iter()
            .flatten();
        AccessLimits {
            restriction,
            until: times.filter(|at| *at > now).min(),
            quota,
        }
    }

    /// The principal of an established SA; `None` if its connection has no `access_rules`.
    pub fn principal_of(&self, record: &Record) -> Option<Principal> {
        let connection = self.policy().connection(&record.connection);
        self.principal_on(connection.filter(|c| c.access_rules)?, record)
    }

    /// The principal of an established SA of this connection, with `access_rules` or without.
    pub fn principal_on(&self, connection: &Connection, record: &Record) -> Option<Principal> {
        let established = record.phase.established()?;
        let login = established.login.as_deref();
        let principal = Principal::of(connection, login, &established.remote_id);
        Some(match principal.source {
            Source::Local => self.principal_of_user(&principal.name),
            _ => principal,
        })
    }

    /// The user of an established SA and the limits on the user's access; `None` if the SA is not
    /// established, or its connection has no `access_rules`.
    pub fn access_of<'a>(&'a self, record: &'a Record, now: UnixMillis) -> Option<PeerAccess<'a>> {
        let established = record.phase.established()?;
        let connection = self.policy().connection(&record.connection);
        let connection = connection.filter(|connection| connection.access_rules)?;
        let login = established.login.as_deref();
        let principal = self.principal_on(connection, record)?;
        let groups = match login.filter(|login| login.radius.is_some()) {
            Some(login) => &login.grant.groups[..],
            None => self.groups_of(&principal),
        };
        let mut limits = self.access_limits(&principal, groups, now);
        let device = login.and_then(|login| login.enrolled_device());
        if device.is_some_and(|d| self.device_owner(d).as_ref() != Some(&principal.name)) {
            limits.restriction = Some(Restriction::Barred);
        }
        let attributes = PeerAttributes {
            principal,
            groups: groups.to_vec(),
            restriction: limits.restriction,
            connection: connection.name.clone(),
            leased_dns: self.dns_from_dhcp(record.peer_vips()).unwrap_or_default(),
        };
        let AccessLimits { until, quota, .. } = limits;
        Some(PeerAccess {
            attributes,
            until,
            quota,
        })
    }
}
