//! Access rules and quotas: what a user may reach through a connection with `access_rules`, and how
//! much. Rules only allow, so their order does not matter, and the loss of a group adds nothing.

use super::{Policy, Principal, Source};
use evergate_model::{
    UnixMillis,
    portal::{OidcProvider, Portal},
    selector::TrafficSelector,
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize, Serializer};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Deref,
    sync::Arc,
};

/// The parts of the policy that are about people.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessPolicy {
    /// The access rules.
    pub rules: AccessRules,
    /// The limits on rate and volume.
    pub quotas: Vec<Quota>,
    /// The portal, if people may sign in.
    pub portal: Option<Portal>,
    /// The OpenID providers, for the portal and for the console.
    pub providers: Vec<OidcProvider>,
}

/// The users to whom a rule or a quota applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audience {
    /// Names of users, as [`user_name`](super::user_name) gives them.
    pub users: Vec<String>,
    /// Groups, of which a user needs one.
    pub groups: Vec<String>,
    /// Whether every user is included.
    pub everybody: bool,
    /// The sources of these users. If there is none, `everybody` is of any source, and names and
    /// groups are those of the cluster's own users.
    #[serde(default)]
    pub sources: Vec<Source>,
}

/// The reason why a user belongs to an [`Audience`]. A more specific reason is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Inclusion<'a> {
    /// The audience is everybody.
    Everybody,
    /// The user has this group.
    Group(&'a str),
    /// The user is named.
    Name,
}

/// Allows some users to exchange packets with some destinations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRule {
    /// Unique name.
    pub name: String,
    /// The users.
    pub audience: Audience,
    /// The addresses, protocols and ports to which the users may open connections.
    pub to: Vec<TrafficSelector>,
    /// The addresses that may open connections to the users' devices, with the protocols and the
    /// ports of the devices.
    #[serde(default)]
    pub from: Vec<TrafficSelector>,
    /// Networks that `to` and `from` do not include. Another rule may allow them.
    #[serde(default)]
    pub except: Vec<IpNet>,
    /// The calendar time from which the rule does not hold.
    pub expires: Option<UnixMillis>,
    /// Whether the rule also holds while the user's sign-in has lapsed or the volume is used up.
    pub before_sign_in: bool,
}

impl AccessRule {
    /// Whether the rule has stopped holding by this calendar time.
    pub fn has_expired(&self, date: UnixMillis) -> bool {
        self.expires.is_some_and(|at| at <= date)
    }
}

/// A list of access rules with an index, so that no login searches the list. Only the list is
/// stored. Copies share their memory, since each change of a user copies and compares the policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<AccessRule>")]
pub struct AccessRules {
    list: Arc<Vec<AccessRule>>,
    /// The positions of the rules whose audience has a part.
    positions: Arc<BTreeMap<AudiencePart, Vec<usize>>>,
}

/// Some or all principals of a source, as an [`Audience`] names them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AudiencePart {
    /// All principals.
    Everybody,
    /// Those with this group.
    Group(String),
    /// The one of this name.
    User(String),
}

/// Limits on the traffic of some users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// Unique name.
    pub name: String,
    /// The users.
    pub audience: Audience,
    /// Bits of inner packets per second, in each direction; `None` for no limit.
    pub rate: Option<u64>,
    /// Bytes of inner packets in a calendar month (UTC), in both directions together; `None` for no
    /// limit.
    pub monthly_volume: Option<u64>,
    /// Whether the limits are for all these users together, and not for each.
    pub shared: bool,
}

/// The party whose traffic is counted together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Bucket {
    /// All devices of the principal that is [counted as](Principal::counted_as) this.
    User(String),
    /// All users of the shared quota of this name.
    Shared(String),
}

impl Policy {
    /// Whether a connection has `access_rules`.
    pub fn has_access_rules(&self) -> bool {
        self.connections.representatives().any(|c| c.access_rules)
    }
}

impl Quota {
    /// The rate and the volume, in the order in which they rank quotas.
    pub fn limits(&self) -> [u64; 2] {
        [self.rate, self.monthly_volume].map(|limit| limit.unwrap_or(u64::MAX))
    }
}

impl Audience {
    /// Whether the names and groups are those that this source gives.
    pub fn trusts(&self, source: &Source) -> bool {
        match self.sources.is_empty() {
            true => source.has_entries(),
            false => self.sources.contains(source),
        }
    }

    /// Whether all users of this source are included.
    pub fn has_all_of(&self, source: &Source) -> bool {
        self.everybody && (self.sources.is_empty() || self.sources.contains(source))
    }

    /// The most specific reason why a principal with these groups is included.
    pub fn includes(&self, principal: &Principal, groups: &[String]) -> Option<Inclusion<'_>> {
        let specific = || match self.users.contains(&principal.name) {
            true => Some(Inclusion::Name),
            false => self
                .groups
                .iter()
                .find(|group| groups.contains(group))
                .map(|group| Inclusion::Group(group)),
        };
        let specific = self.trusts(&principal.source).then(specific).flatten();
        specific.or(self
            .has_all_of(&principal.source)
            .then_some(Inclusion::Everybody))
    }
}

impl AudiencePart {
    /// The parts to which a principal with these groups belongs.
    pub fn of(principal: &Principal, groups: &[String]) -> impl Iterator<Item = Self> {
        let groups = groups.iter().cloned().map(Self::Group);
        groups.chain([Self::Everybody, Self::User(principal.name.clone())])
    }
}

impl AccessRules {
    /// The rules whose audience has this part, for any source.
    pub fn naming(&self, part: &AudiencePart) -> impl Iterator<Item = &AccessRule> {
        self.positions(part).iter().filter_map(|at| self.get(*at))
    }

    fn positions(&self, part: &AudiencePart) -> &[usize] {
        self.positions.get(part).map_or(&[], Vec::as_slice)
    }
}

impl From<Vec<AccessRule>> for AccessRules {
    fn from(list: Vec<AccessRule>) -> Self {
        let mut positions = BTreeMap::<_, Vec<_>>::new();
        for (at, AccessRule { audience, .. }) in list.iter().enumerate() {
            let users = audience.users.iter().cloned().map(AudiencePart::User);
            let groups = audience.groups.iter().cloned().map(AudiencePart::Group);
            let everybody = audience.everybody.then_some(AudiencePart::Everybody);
            for part in users.chain(groups).chain(everybody) {
                positions.entry(part).or_default().push(at);
            }
        }
        Self {
            list: Arc::new(list),
            positions: Arc::new(positions),
        }
    }
}

impl Deref for AccessRules {
    type Target = [AccessRule];

    fn deref(&self) -> &[AccessRule] {
        &self.list
    }
}

impl Serialize for AccessRules {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.list.as_slice().serialize(serializer)
    }
}

impl Quota {
    /// The bucket in which this quota counts a user's traffic.
    pub fn bucket(&self, principal: &Principal) -> Bucket {
        match self.shared {
            true => Bucket::Shared(self.name.clone()),
            false => Bucket::User(principal.counted_as()),
        }
    }
}

impl AccessPolicy {
    /// Whether nothing is configured.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The rules that include a principal, in order, whether or not they hold now.
    pub fn rules_for<'a>(
        &'a self,
        principal: &'a Principal,
        groups: &'a [String],
    ) -> impl Iterator<Item = &'a AccessRule> {
        let parts = AudiencePart::of(principal, groups);
        let positions = BTreeSet::from_iter(parts.flat_map(|part| self.rules.positions(&part)));
        let rules = positions.into_iter().filter_map(|at| self.rules.get(*at));
        rules.filter(move |rule| rule.audience.includes(principal, groups).is_some())
    }

    /// The one quota of a user. A quota that names the user comes before one for a group, and that
    /// before one for everybody. Among equals the highest rate wins, and then the highest volume.
    pub fn quota_for(&self, principal: &Principal, groups: &[String]) -> Option<&Quota> {
        let ranked = self.quotas.iter().filter_map(|quota| {
            let inclusion = match quota.audience.includes(principal, groups)? {
                Inclusion::Group(_) => Inclusion::Group(""),
                other => other,
            };
            Some(((inclusion, quota.limits()), quota))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, quota)| quota)
    }

    /// The audience of each rule and each quota, with the kind of that entry and its name.
    pub fn audiences(&self) -> impl Iterator<Item = (&'static str, &str, &Audience)> {
        let of_rules = self.rules.iter().map(|r| ("rule", &*r.name, &r.audience));
        of_rules.chain(self.quotas.iter().map(|q| ("quota", &*q.name, &q.audience)))
    }

    /// The groups that rules and quotas name.
    pub fn groups(&self) -> BTreeSet<&str> {
        let groups = self
            .audiences()
            .map(|(.., audience)| audience)
            .flat_map(|audience| &audience.groups);
        groups.map(String::as_str).collect()
    }

    /// The provider of this name.
    pub fn provider(&self, name: &str) -> Option<&OidcProvider> {
        self.providers.iter().find(|provider| provider.name == name)
    }
}
