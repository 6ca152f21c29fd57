//! `[access.NAME]` and `[quotas.NAME]`: what users may reach and how much, and the connections on
//! which that can be enforced.

use super::child::iptfs::Bandwidth;
use crate::{
    ambiguity::{Ambiguity, AmbiguousSetting},
    exporter::Exporter,
    schema::{Named, Shape, Textual, items, table, unplaced},
    validator::Validator,
    values::{
        OuterNets,
        texts::{Label, UserName, strings, typed},
    },
};
use evergate_ike::policy::{
    AccessRule, Audience, ChildConfig, ChildMode, Connection, Quota, Source, StartAction,
};
use evergate_model::{
    UnixMillis,
    selector::{ICMP, SelectorTemplate, TrafficSelector},
};
use evergate_text::{moment, parse_moment};
use ipnet::IpNet;
use toml::Spanned;

evergate_catalog::limits! {
    /// Access rules in a policy, and quotas likewise. Each change of the policy compiles them.
    const MAX_ACCESS_RULES: usize = 10_000;

    /// Entries in `to` of one access rule, and in `from` likewise. Every member compiles them.
    const MAX_RULE_DESTINATIONS: usize = 1024;

    /// Networks that one access rule excepts. Each can split every destination in two.
    const MAX_RULE_EXCEPTIONS: usize = 64;

    /// Users that one access rule or quota names, and groups likewise. More users belong into a
    /// group.
    const MAX_AUDIENCE: usize = 1024;
}

table! {
    /// `[access.NAME]`: allows some users to reach some destinations.
    pub(crate) struct AccessTable {
        /// The users to whom the rule applies.
        #[range(items(0..=MAX_AUDIENCE))]
        users: Vec<UserName>,
        /// The rule also applies to users with one of these groups.
        #[range(items(0..=MAX_AUDIENCE))]
        groups: Vec<Label>,
        /// The rule applies to every user.
        everybody: bool,
        /// The [sources](access-rules.md#whom-a-rule-means) that vouch for these users:
        /// `"local"`, `"oidc:NAME"`, `"radius:NAME"` or `"connection:NAME"`. Without any, `users`
        /// and `groups` are the cluster's own, and `everybody` is of every source.
        #[range(items(0..=MAX_AUDIENCE))]
        sources: Vec<Source>,
        /// The addresses, protocols and ports to which the users may open connections, written as
        /// [traffic selectors](#traffic-selectors): `"10.1.0.0/16"`, `"10.2.0.5[tcp/443]"`.
        #[range(items(0..=MAX_RULE_DESTINATIONS))]
        to: Vec<Spanned<Destination>>,
        /// The addresses that may open connections to the users' devices, with the protocols and
        /// the ports of the devices: `"10.5.0.0/24[tcp/3389]"`. Without a protocol: TCP and ping.
        #[range(items(0..=MAX_RULE_DESTINATIONS))]
        from: Vec<Spanned<Destination>>,
        /// Networks that `to` and `from` do not include. Another rule may still allow them.
        #[range(items(0..=MAX_RULE_EXCEPTIONS))]
        except: Vec<OuterNets>,
        /// The time from which the rule no longer holds: `"2031-03-31"` or
        /// `"2031-03-31T18:00:00+01:00"`. Without a zone it is UTC.
        #[absent("never")]
        expires: Option<Moment>,
        /// The rule also holds while a user's sign-in has lapsed or the monthly volume is used up.
        before_sign_in: bool,
    }
}

table! {
    /// `[quotas.NAME]`: limits on the traffic of some users.
    pub(crate) struct QuotaTable {
        /// The users to whom the quota applies.
        #[range(items(0..=MAX_AUDIENCE))]
        users: Vec<UserName>,
        /// The quota also applies to users with one of these groups.
        #[range(items(0..=MAX_AUDIENCE))]
        groups: Vec<Label>,
        /// The quota applies to every user.
        everybody: bool,
        /// The sources that vouch for these users, as in [a rule](#accessname).
        #[range(items(0..=MAX_AUDIENCE))]
        sources: Vec<Source>,
        /// The rate of inner packets in each direction, such as `"20Mbit"`.
        #[absent("no limit")]
        rate: Option<Bandwidth>,
        /// The bytes of inner packets in a calendar month (UTC), in both directions together, such
        /// as `"50G"`. K, M, G and T are powers of 1024; kB, MB, GB and TB are powers of 1000.
        #[absent("no limit")]
        monthly_volume: Option<Size>,
        /// The limits are for all these users together, and not for each.
        shared: bool,
    }
}

/// The destination of a rule.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    selector: TrafficSelector,
    /// The network as it was written, if it has bits of a host, as `ip address` prints it.
    with_host_bits: Option<IpNet>,
}

impl Destination {
    fn all(selectors: Vec<TrafficSelector>) -> Vec<Spanned<Self>> {
        let plain = |selector| Self {
            selector,
            with_host_bits: None,
        };
        selectors.into_iter().map(plain).map(unplaced).collect()
    }
}

impl Textual for Destination {
    const SHAPE: Shape = Shape::Text(["destination", "destinations"]);
    const EXPECTED: &'static str = "a destination such as \"10.1.0.0/16\", \"10.2.0.5[tcp/443]\" or \"10.3.0.0/24[udp/5000-5100]\"";

    fn parse(text: &str) -> Result<Self, String> {
        let fault = match <SelectorTemplate as Textual>::parse(text)? {
            SelectorTemplate::Dynamic { .. } => "names no address",
            SelectorTemplate::Fixed(to) if to.start_port > to.end_port => "has opaque ports",
            SelectorTemplate::Fixed(to)
                if to.protocol == 0 && (to.start_port, to.end_port) != (0, u16::MAX) =>
            {
                "has ports without a protocol"
            }
            SelectorTemplate::Fixed(to) if to.protocol == ICMP && to.start.is_ipv6() => {
                "is of IPv6, expected icmpv6"
            }
            SelectorTemplate::Fixed(selector) => {
                let written = text.split('[').next().and_then(|net| net.parse().ok());
                return Ok(Self {
                    selector,
                    with_host_bits: written.filter(|net: &IpNet| *net != net.trunc()),
                });
            }
        };
        Err(format!("{text:?} {fault}"))
    }

    fn text(&self) -> String {
        self.selector.to_string()
    }
}

impl Textual for Source {
    const SHAPE: Shape = Shape::Text(["source", "sources"]);
    const EXPECTED: &'static str =
        "a source such as \"local\", \"oidc:company\", \"radius:corp\" or \"connection:partners\"";

    fn parse(text: &str) -> Result<Self, String> {
        text.parse()
            .map_err(|_| format!("{text:?} is not a source"))
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

/// A calendar time, to the second.
#[derive(Clone, Debug)]
pub(crate) struct Moment(UnixMillis);

impl Textual for Moment {
    const SHAPE: Shape = Shape::Text(["date or time", "dates or times"]);
    const EXPECTED: &'static str =
        "a date such as \"2031-03-31\", or a time such as \"2031-03-31T18:00:00Z\"";

    fn parse(text: &str) -> Result<Self, String> {
        let at = parse_moment(text).map_err(|_| format!("{text:?} is not a date"))?;
        Ok(Self(UnixMillis(at - at % 1000)))
    }

    fn text(&self) -> String {
        moment(self.0.0)
    }
}

/// A number of bytes that is not zero.
#[derive(Clone, Debug)]
pub(crate) struct Size(u64);

/// The prefixes of sizes with their exponents, the largest first.
const PREFIXES: [(&str, u32); 4] = [("T", 4), ("G", 3), ("M", 2), ("K", 1)];

impl Textual for Size {
    const SHAPE: Shape = Shape::TextOrInteger(["size", "sizes"]);
    const EXPECTED: &'static str =
        "a whole number of bytes above zero, such as \"500M\" or \"50G\"";

    fn parse(text: &str) -> Result<Self, String> {
        let digits = text.find(|c: char| !c.is_ascii_digit());
        let (number, unit) = text.split_at(digits.unwrap_or(text.len()));
        let unit = unit.trim_start().to_ascii_uppercase();
        let scaled = |(prefix, exponent): (&str, u32)| match unit.strip_prefix(prefix)? {
            "" | "IB" => Some(1024_u64.pow(exponent)),
            "B" => Some(1000_u64.pow(exponent)),
            _ => None,
        };
        let factor = match &unit[..] {
            "" | "B" => Some(1),
            _ => PREFIXES.into_iter().find_map(scaled),
        };
        let bytes = factor.and_then(|factor| number.parse::<u64>().ok()?.checked_mul(factor));
        let size = bytes.filter(|bytes| *bytes > 0).map(Self);
        size.ok_or_else(|| format!("{text:?} is not a possible size"))
    }

    fn text(&self) -> String {
        let mut units = PREFIXES.into_iter().flat_map(|(prefix, exponent)| {
            [(1024_u64, ""), (1000, "B")].map(|(base, end)| (base.pow(exponent), prefix, end))
        });
        match units.find(|(factor, ..)| self.0.is_multiple_of(*factor)) {
            Some((factor, prefix, end)) => format!("{}{prefix}{end}", self.0 / factor),
            None => self.0.to_string(),
        }
    }
}

/// The reason why the peers of a child are not clients with nothing but their virtual addresses.
fn obstacle(child: &ChildConfig) -> Option<&'static str> {
    let is_fixed = |ts: &SelectorTemplate| matches!(ts, SelectorTemplate::Fixed(_));
    let obstacles = [
        (
            child.mode == ChildMode::Transport,
            "is in transport mode, expected a tunnel",
        ),
        (
            child.remote_ts.iter().any(is_fixed),
            "has networks in remote_ts, expected \"dynamic\"",
        ),
        (
            child.start_action != StartAction::None,
            "has a start_action, expected none",
        ),
    ];
    obstacles
        .into_iter()
        .find_map(|(applies, why)| applies.then_some(why))
}

impl Validator<'_> {
    pub(crate) fn access_rules(&mut self, tables: Named<AccessTable>) -> Vec<AccessRule> {
        self.at_most(&tables, MAX_ACCESS_RULES, "access");
        let rules = tables.0.into_iter().map(|(name, table)| {
            self.name(&name, "rule");
            if table.to.is_empty() && table.from.is_empty() {
                self.error(name.span(), "the rule allows nothing, expected to or from");
            }
            let people = (table.users, table.groups, table.everybody);
            AccessRule {
                audience: self.audience(&name, people, table.sources),
                to: self.destinations(name.get_ref(), table.to),
                from: self.destinations(name.get_ref(), table.from),
                name: name.into_inner(),
                except: table
                    .except
                    .into_iter()
                    .flat_map(OuterNets::networks)
                    .collect(),
                expires: table.expires.map(|at| at.0),
                before_sign_in: table.before_sign_in,
            }
        });
        rules.collect()
    }

    /// Notes each host that is written with the prefix of its network, which would open all of
    /// that.
    fn destinations(&mut self, rule: &str, all: Vec<Spanned<Destination>>) -> Vec<TrafficSelector> {
        for destination in &all {
            let Destination {
                selector,
                with_host_bits: Some(net),
            } = destination.get_ref()
            else {
                continue;
            };
            let (host, network) = (net.addr(), net.trunc());
            let found = Ambiguity {
                name: rule.to_owned(),
                setting: AmbiguousSetting::HostBits(*selector),
                text: format!(
                    "{net} can be read in two ways, expected {host} for that host, or {network} for its whole network"
                ),
            };
            self.ambiguous(destination.span(), found);
        }
        all.into_iter()
            .map(|one| one.into_inner().selector)
            .collect()
    }

    pub(crate) fn quotas(&mut self, tables: Named<QuotaTable>) -> Vec<Quota> {
        self.at_most(&tables, MAX_ACCESS_RULES, "quotas");
        let quotas = tables.0.into_iter().map(|(name, table)| {
            self.name(&name, "quota");
            if table.rate.is_none() && table.monthly_volume.is_none() {
                let what = "the quota limits nothing, expected rate or monthly_volume";
                self.error(name.span(), what);
            }
            let people = (table.users, table.groups, table.everybody);
            Quota {
                audience: self.audience(&name, people, table.sources),
                name: name.into_inner(),
                rate: table.rate.map(|rate| u64::from(rate.0) * 1000),
                monthly_volume: table.monthly_volume.map(|size| size.0),
                shared: table.shared,
            }
        });
        quotas.collect()
    }

    fn audience(
        &mut self,
        name: &Spanned<String>,
        (users, groups, everybody): (Vec<UserName>, Vec<Label>, bool),
        sources: Vec<Source>,
    ) -> Audience {
        if users.is_empty() && groups.is_empty() && !everybody {
            let what = format!(
                "{:?} applies to nobody, expected users, groups or everybody = true",
                name.get_ref()
            );
            self.error(name.span(), what);
        }
        Audience {
            users: strings(users),
            groups: strings(groups),
            everybody,
            sources,
        }
    }

    /// Refuses `access_rules` where the rules could not be enforced.
    pub(super) fn check_enforceable(&mut self, name: &Spanned<String>, connection: &Connection) {
        if connection.local_users && connection.source() != Source::Local {
            let what = "local_users is set, but RADIUS vouches for the users of this connection";
            self.error(name.span(), what);
        }
        if !connection.access_rules {
            if connection.route_all {
                let what = "route_all has no effect, expected access_rules = true";
                self.error(name.span(), what);
            }
            return;
        }
        let reason = "access_rules tells peers apart by their virtual addresses";
        if connection.pools.is_empty() {
            self.error(name.span(), format!("{reason}, expected pools"));
        }
        for child in &connection.children {
            if let Some(why) = obstacle(child) {
                let what = format!("{reason}, but child {:?} {why}", child.name);
                self.error(name.span(), what);
            }
        }
    }
}

impl Exporter<'_> {
    pub(crate) fn access_rule(rule: &AccessRule) -> AccessTable {
        let AccessRule {
            name: _,
            audience:
                Audience {
                    users,
                    groups,
                    everybody,
                    sources,
                },
            to,
            from,
            except,
            expires,
            before_sign_in,
        } = rule.clone();
        AccessTable {
            users: typed(users, UserName),
            groups: typed(groups, Label),
            everybody,
            sources,
            to: Destination::all(to),
            from: Destination::all(from),
            except: except.into_iter().map(OuterNets::Net).collect(),
            expires: expires.map(Moment),
            before_sign_in,
        }
    }

    pub(crate) fn quota(quota: &Quota) -> QuotaTable {
        let Quota {
            name: _,
            audience:
                Audience {
                    users,
                    groups,
                    everybody,
                    sources,
                },
            rate,
            monthly_volume,
            shared,
        } = quota.clone();
        QuotaTable {
            users: typed(users, UserName),
            groups: typed(groups, Label),
            everybody,
            sources,
            rate: rate.map(|bits| Bandwidth(u32::try_from(bits / 1000).unwrap_or(u32::MAX))),
            monthly_volume: monthly_volume.map(Size),
            shared,
        }
    }
}
