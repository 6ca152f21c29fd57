//! The settings that decide on access, and how each is cut down to what a new version allows too.
//! A new value that cannot be understood changes nothing.

use super::{
    extent::{Kind, compare, list, selectors, texts},
    networks::{aliases, drop_unused_aliases, is_pass, meets, remote_networks},
    rounds, rounds_mut,
};
use crate::policy::fragment::Entry;
use evergate_model::selector::{TrafficSelector, covers};
use evergate_text::parse_moment;
use toml::{Table, Value};

/// The way in which a setting restricts.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// A list that admits its items.
    List(Kind, Absent),
    /// The identities of a pre-shared key. Fewer than two leave an end open.
    KeyOwners,
    /// Lists of which one must admit a person, unless the rule's key is a flag that admits all. If
    /// the rule has no key, all are admitted while the lists are empty.
    Audience(&'static [(&'static str, Kind)]),
    /// A list of networks that are left out.
    Exceptions,
    /// A flag that restricts if it has this value, which is not its default.
    Flag(bool),
    /// Words, each stricter than the one before it. The first is the default.
    Ranks(&'static [&'static str]),
    /// The time at which an entry ends.
    Expiry,
    /// A table for each round of authentication.
    Rounds,
    /// The children of a connection.
    Children,
}

/// The meaning of a list that is absent or empty.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Absent {
    AdmitsAll,
    AdmitsNothing,
    /// Something that is neither more nor less than a list.
    Differs,
}

pub(super) type Rules = &'static [(&'static str, Rule)];

pub(super) const OF_ROUND: Rules = &[
    ("id", Rule::List(Kind::Peer, Absent::AdmitsAll)),
    ("eap_id", Rule::List(Kind::Peer, Absent::AdmitsAll)),
    ("groups", Rule::List(Kind::References, Absent::AdmitsAll)),
    ("revocation", Rule::Ranks(&["relaxed", "ifuri", "strict"])),
];

/// The rules for the entries of a table.
pub(super) fn rules_of(table: &str) -> Rules {
    use {Absent::*, Kind::*, Rule::*};
    match table {
        "connections" => &[
            ("local_addrs", List(Packets, AdmitsAll)),
            ("remote_addrs", List(Packets, AdmitsAll)),
            ("pools", List(References, Differs)),
            ("access_rules", Flag(true)),
            ("strict_eku", Flag(true)),
            ("ppk_required", Flag(true)),
            ("downgrade_prevention", Ranks(&["yes", "require"])),
            ("remote", Rounds),
            ("children", Children),
        ],
        "secrets" => &[("ids", KeyOwners)],
        "ppks" => &[("ids", List(Names, Differs))],
        "users" => &[("groups", List(References, AdmitsNothing))],
        "pools" => &[
            ("", Audience(&[("ids", Peers), ("groups", References)])),
            ("client_to_client", Flag(false)),
        ],
        "access" => &[
            (
                "everybody",
                Audience(&[("users", Names), ("groups", References)]),
            ),
            ("sources", List(Names, AdmitsAll)),
            ("to", List(Packets, AdmitsNothing)),
            ("from", List(Packets, AdmitsNothing)),
            ("except", Exceptions),
            ("expires", Expiry),
            ("before_sign_in", Flag(false)),
        ],
        "oidc" => &[
            (
                "allow_everybody",
                Audience(&[("allow_groups", Names), ("allow_domains", Names)]),
            ),
            ("console_readers", List(Names, AdmitsNothing)),
            ("console_operators", List(Names, AdmitsNothing)),
            ("console_administrators", List(Names, AdmitsNothing)),
        ],
        _ => &[],
    }
}

/// How far the new version of an entry can be taken at its word.
#[derive(Clone, Copy)]
pub(super) struct Terms<'a> {
    /// Whether the entry may have the fault. A list then counts only if it gains nothing, because a
    /// new item may be a misspelling of a former one.
    pub(super) is_faulty: bool,
    /// Whether a key that is missing is meant to have its default.
    pub(super) is_complete: bool,
    /// Remote networks that stay where they are, because nothing else would protect them yet.
    pub(super) moved: &'a [TrafficSelector],
}

/// Cuts an entry down to what its new version allows too. Returns whether it still admits anybody.
pub(super) fn narrow(entry: &mut Entry, new: &Entry, terms: Terms<'_>) -> bool {
    let Some((former, new)) = entry.value.as_table_mut().zip(new.value.as_table()) else {
        return true;
    };
    let admits = terms.apply(rules_of(entry.table), former, new);
    let leads_somewhere = ["to", "from"]
        .iter()
        .any(|key| !list(former, key).is_empty());
    admits && (entry.table != "access" || leads_somewhere)
}

impl Terms<'_> {
    /// Returns whether the table still admits anybody.
    fn apply(self, rules: Rules, former: &mut Table, new: &Table) -> bool {
        rules.iter().all(|&(key, rule)| match rule {
            Rule::List(kind, absent) => self.cut_list((key, kind, absent), former, new),
            Rule::KeyOwners => self.cut_key_owners(key, former, new),
            Rule::Audience(lists) => self.cut_audience((key, lists), former, new),
            Rule::Rounds => self.cut_rounds(key, former, new),
            Rule::Children => {
                self.cut_children(key, former, new);
                true
            }
            Rule::Exceptions | Rule::Flag(_) | Rule::Ranks(_) | Rule::Expiry => {
                let stricter = self.stricter(rule, former.get(key), new.get(key));
                former.extend(stricter.map(|value| (key.to_owned(), value)));
                true
            }
        })
    }

    /// The items of a new list; `None` if they are unknown.
    fn new_list<'t>(self, new: &'t Table, key: &str) -> Option<Vec<&'t str>> {
        new.get(key)
            .map_or_else(|| self.is_complete.then(Vec::new), texts)
    }

    /// What two lists have in common, if the former is to be cut down to that.
    fn common(self, kind: Kind, former: &[&str], new: &[&str]) -> Option<Vec<String>> {
        let found = compare(kind, former, new)?;
        let may_be_misspelt = self.is_faulty || matches!(kind, Kind::References);
        (found.loses && !(found.gains && may_be_misspelt)).then_some(found.common)
    }

    fn cut_list(
        self,
        (key, kind, absent): (&str, Kind, Absent),
        former: &mut Table,
        new: &Table,
    ) -> bool {
        let before = list(former, key);
        let after = self.new_list(new, key);
        let Some(after) = after.filter(|all| !all.is_empty() || absent == Absent::AdmitsNothing)
        else {
            return true;
        };
        if before.is_empty() {
            let first = kind.value(&after).filter(|_| absent == Absent::AdmitsAll);
            former.extend(first.map(|value| (key.to_owned(), value)));
            return true;
        }
        let Some(common) = self.common(kind, &before, &after) else {
            return true;
        };
        let admits = !common.is_empty() || absent == Absent::AdmitsNothing;
        let value = match (kind, &common[..]) {
            (Kind::Peer, [one]) => one.clone().into(),
            (Kind::Peer, _) => return admits,
            _ => common.into(),
        };
        former.insert(key.to_owned(), value);
        admits
    }

    fn cut_key_owners(self, key: &str, former: &mut Table, new: &Table) -> bool {
        let (before, after) = (list(former, key), list(new, key));
        let is_for_more = after.len() < before.len().min(2);
        let closes_an_end = before.len() == 1
            && after.len() == 2
            && compare(Kind::Peers, &before, &after).is_some_and(|found| !found.loses);
        let least = before.len().min(2);
        if closes_an_end {
            former.insert(key.to_owned(), new[key].clone());
        } else if !is_for_more {
            return self.cut_list((key, Kind::Peers, Absent::AdmitsAll), former, new)
                && list(former, key).len() >= least;
        }
        true
    }

    fn cut_audience(
        self,
        (flag, lists): (&str, &[(&str, Kind)]),
        former: &mut Table,
        new: &Table,
    ) -> bool {
        let is_empty = |table: &Table| lists.iter().all(|(key, _)| list(table, key).is_empty());
        let admits_all = |table: &Table| match flag {
            "" => is_empty(table),
            _ => table
                .get(flag)
                .is_some_and(|own| own.as_bool() != Some(false)),
        };
        let gains = |&(key, kind): &(&str, Kind)| {
            let found = compare(kind, &list(former, key), &list(new, key));
            found.is_none_or(|found| found.gains)
        };
        let is_known = lists
            .iter()
            .all(|(key, _)| self.new_list(new, key).is_some());
        if admits_all(new) || !is_known {
            return true;
        }
        if admits_all(former) {
            former.remove(flag);
            for &(key, _) in lists {
                former.insert(key.to_owned(), list(new, key).into());
            }
        } else if !(self.is_faulty && lists.iter().any(gains)) {
            for &(key, kind) in lists {
                self.cut_list((key, kind, Absent::AdmitsNothing), former, new);
            }
        }
        !is_empty(former)
    }

    /// The new value of a setting that is no list of what it admits, if that is the stricter one.
    fn stricter(self, rule: Rule, former: Option<&Value>, new: Option<&Value>) -> Option<Value> {
        match rule {
            Rule::Flag(strict) => {
                // A flag that has been set may be taken back by leaving it out.
                let is_dropped = !strict && former == Some(&true.into()) && self.is_complete;
                let is_strict = new.map_or(is_dropped, |own| own.as_bool() == Some(strict));
                is_strict.then(|| strict.into())
            }
            Rule::Ranks(words) => {
                let rank = |value: &Value| words.iter().position(|w| Some(*w) == value.as_str());
                (rank(new?)? > former.and_then(rank).unwrap_or(0)).then(|| new.cloned())?
            }
            Rule::Expiry => {
                let time = |value: &Value| parse_moment(value.as_str()?).ok();
                (time(new?)? < former.and_then(time).unwrap_or(u64::MAX)).then(|| new.cloned())?
            }
            Rule::Exceptions => {
                let mut all = former.and_then(texts).unwrap_or_default();
                let known = Vec::from_iter(all.iter().filter_map(|own| selectors(own)).flatten());
                let is_more =
                    |text: &&str| selectors(text).is_some_and(|own| !covers(&known, &own));
                all.extend(texts(new?)?.into_iter().filter(is_more));
                Some(all.into())
            }
            _ => None,
        }
    }

    fn cut_rounds(self, key: &str, former: &mut Table, new: &Table) -> bool {
        let before = former.entry(key).or_insert(Table::new().into());
        let (before, after) = (rounds_mut(Some(before)), rounds(new.get(key)));
        before.len() != after.len()
            || (before.into_iter().zip(after)).all(|(old, new)| self.apply(OF_ROUND, old, new))
    }

    fn cut_children(self, key: &str, former: &mut Table, new: &Table) {
        let Some(children) = former.get_mut(key).and_then(Value::as_table_mut) else {
            return;
        };
        let is_known = self.is_complete && new.get(key).is_none_or(Value::is_table);
        let coming = new.get(key).and_then(Value::as_table);
        let adds = coming.is_some_and(|all| all.keys().any(|name| !children.contains_key(name)));
        children.retain(|name, child| {
            let Some(child) = child.as_table_mut().filter(|child| !is_pass(child)) else {
                return true;
            };
            let has_moved = meets(&remote_networks(child), self.moved);
            match coming.and_then(|all| all.get(name)) {
                Some(Value::Table(new)) => self.cut_child(child, new) || has_moved,
                Some(_) => true,
                // A child without networks of its own may have been renamed.
                None => {
                    let may_be_renamed =
                        adds && (self.is_faulty || remote_networks(child).is_empty());
                    !is_known || has_moved || may_be_renamed
                }
            }
        });
    }

    /// Returns whether the child still carries anything. If not, it is left as it was.
    fn cut_child(self, former: &mut Table, new: &Table) -> bool {
        let mut cut = former.clone();
        let mut new = new.clone();
        if let Some(Value::Array(own)) = new.get_mut("remote_ts") {
            let before = remote_networks(former);
            let staying = before.iter().flat_map(|old| {
                let moved = self.moved.iter();
                moved.filter_map(|other| old.intersect(other))
            });
            let staying = aliases(former).translate_selectors(&Vec::from_iter(staying));
            own.extend(staying.iter().map(|one| one.to_string().into()));
        }
        if cut.contains_key("pass_other_traffic") {
            self.apply(&[("pass_other_traffic", Rule::Flag(false))], &mut cut, &new);
        }
        let carries = ["local_ts", "remote_ts"]
            .into_iter()
            .all(|key| self.cut_list((key, Kind::Packets, Absent::Differs), &mut cut, &new));
        if carries {
            drop_unused_aliases(&mut cut);
            *former = cut;
        }
        carries
    }
}
