//! Pools, with their attributes.

use super::{copy_listed, finish};
use crate::{document::Table, keywords::Place, tree::Section};
use std::collections::{BTreeMap, BTreeSet};

/// A setting that no source can spell: ARP requests for leased addresses are answered.
pub(crate) const PROXY_ARP: &str = "= proxy ARP";

/// The name of the pool that stands for strongSwan's plugin `dhcp`.
pub(crate) const DHCP: &str = "dhcp";

/// A setting that no source can spell: the server of that pool.
pub(crate) const DHCP_SERVER: &str = "= DHCP server";

/// The attributes that the source names and we number, for IPv4 and for IPv6.
const NUMBERED: [(&str, [u16; 2]); 3] = [
    ("dhcp", [6, 12]),
    ("p_cscf", [20, 21]),
    ("server", [23456, 23457]),
];

/// Our lists, with the keys of the source that go into them.
const LISTS: [(&str, &str); 4] = [
    ("dns", "dns 3 10"),
    ("domains", "domains 25"),
    ("nbns", "nbns 4"),
    ("subnet", "subnet 13 15"),
];

pub(super) fn translate(mut section: Section) -> Table {
    let mut table = Table::new("pools", &section.name, &section.origin);
    copy_listed(&mut section, &mut table, Place::Pool);
    table.list("dhcp.servers", section.take(DHCP_SERVER).map(|s| s.value));
    for (list, keys) in LISTS {
        let given: Vec<_> = keys
            .split(' ')
            .filter_map(|key| section.take(key))
            .collect();
        let items = given.iter().flat_map(|setting| setting.items());
        let mut seen = BTreeSet::new();
        let items = items.flat_map(str::split_whitespace);
        table.list(list, items.filter(|item| seen.insert(*item)));
    }
    if section.take(PROXY_ARP).is_some() {
        table.plain("proxy_arp", true);
    }
    let mut attributes: BTreeMap<u16, Vec<String>> = BTreeMap::new();
    for (key, numbers) in NUMBERED {
        let setting = section.take(key);
        for value in setting.iter().flat_map(|setting| setting.items()) {
            let number = numbers[usize::from(value.contains(':'))];
            attributes.entry(number).or_default().push(value.to_owned());
        }
    }
    for setting in section
        .settings
        .extract_if(.., |s| s.key.parse::<u16>().is_ok())
    {
        let values = attributes
            .entry(setting.key.parse().unwrap_or(0))
            .or_default();
        values.extend(setting.items().map(str::to_owned));
    }
    for (number, values) in attributes {
        table.list(&format!("attributes.{number}"), values);
    }
    table.notes = finish(section, Place::Pool);
    table
}
