//! The children of connections.

use super::{
    Same, copy, copy_listed, finish,
    interfaces::{DEVICE, PRIORITY},
    proposals,
};
use crate::{
    NoteKind::{Changed, LeftOut},
    document::Table,
    keywords::Place,
    tree::{Section, Setting},
    values,
};
use evergate_model::selector::SelectorTemplate;
use ipnet::IpNet;

const MARKS: &str = "mark_in mark_out set_mark_in set_mark_out";

/// Whether a child is a bypass or drop policy.
pub(super) fn is_shunt(child: &Section) -> bool {
    matches!(child.value("mode"), Some("pass" | "drop"))
}

/// Moves each child ahead of those whose selectors contain its own. The source gives a request the
/// child that fits best, and we give it the first that fits.
pub(super) fn narrowest_first(children: Vec<Section>) -> Vec<Section> {
    let mut ordered: Vec<Section> = Vec::new();
    for child in children {
        let is_wider = |other: &Section| contains(other, &child) && !contains(&child, other);
        let at = ordered.iter().position(is_wider).unwrap_or(ordered.len());
        ordered.insert(at, child);
    }
    ordered
}

fn contains(wide: &Section, narrow: &Section) -> bool {
    ["local_ts", "remote_ts"].into_iter().all(|key| {
        let [wide, narrow] = [wide, narrow].map(|child| {
            let items = child.value(key).unwrap_or("dynamic").split(',');
            Vec::<SelectorTemplate>::from_iter(items.filter_map(|item| item.trim().parse().ok()))
        });
        narrow.iter().all(|inner| {
            wide.iter().any(|outer| match (outer, inner) {
                (SelectorTemplate::Fixed(a), SelectorTemplate::Fixed(b)) => a.contains(b),
                _ => outer == inner,
            })
        })
    })
}

pub(super) fn translate(mut section: Section, connection: &str, can_initiate: bool) -> Table {
    let parent = format!("{connection}.children");
    let mut table = Table::new(&parent, &section.name, &section.origin);
    if is_shunt(&section) {
        shunt(&mut section, &mut table);
    } else {
        rekey_before_expiry(&mut section);
        marks(&mut section);
        per_cpu_sas(&mut section, &mut table);
        let is_mesh = !can_initiate && traps_hosts(&section);
        copy_listed(&mut section, &mut table, Place::Child);
        if let Some(device) = section.take(DEVICE) {
            table.text("interface", &device.value);
        }
        if let Some(priority) = section.take_as(PRIORITY, values::amount) {
            table.plain("priority", priority);
        }
        proposals::esp(&mut section, &mut table);
        match is_mesh {
            true => trap_only(&mut section, &mut table),
            false => actions(&mut section, &mut table, can_initiate),
        }
        replay_window(&mut section, &mut table);
        updown(&mut section, &mut table);
    }
    if section.take_as("policies", values::boolean) == Some(false) {
        section.remark(
            LeftOut,
            "policies are always installed, unless the child is route-based",
        );
    }
    table.notes = finish(section, Place::Child);
    table
}

/// A bypass without sources would be wider here than it was meant, and is left out.
fn shunt(section: &mut Section, table: &mut Table) {
    let mut take = |key| section.take(key).map(|s| s.value).unwrap_or_default();
    let mode = take("mode");
    let action = take("start_action");
    let [sources, destinations] = ["local_ts", "remote_ts"].map(|key| {
        let list = take(key);
        Vec::from_iter(list.split(',').map(|item| item.trim().to_owned()))
    });
    table.text("mode", &mode);
    table.list("remote_ts", &destinations);
    let is_everything = |s: &String| s.parse::<IpNet>().is_ok_and(|net| net.prefix_len() == 0);
    if mode == "drop" {
        section.remark(LeftOut, "there are no drop policies: use the firewall");
    } else if !action.contains("trap") {
        section.remark(LeftOut, "the source does not install this bypass");
    } else if sources.iter().any(|s| ["", "dynamic"].contains(&&s[..])) {
        section.remark(LeftOut, "a bypass would apply to packets from any source");
    } else if !sources.iter().all(is_everything) {
        table.list("local_ts", &sources);
    }
    // Nothing is negotiated, so the settings of SAs have no effect.
    let keeps = |s: &Setting| {
        ["interface", "if_id_", "mark_", "priority"]
            .iter()
            .any(|k| s.key.starts_with(k))
    };
    section.settings.retain(keeps);
}

/// The value `encap` also gives each Child SA a source port of its own.
fn per_cpu_sas(section: &mut Section, table: &mut Table) {
    let key = "per_cpu_sas";
    if section.value(key) != Some("encap") {
        return copy(section, table, &[(key, Same::Boolean)]);
    }
    if let Some(setting) = section.take(key) {
        table.plain(key, true);
        section.note(
            &setting,
            Changed,
            "all Child SAs are sent from one UDP port",
        );
    }
}

/// Derives `rekey_time` from a `life_time` that its default would exceed, and likewise for volumes.
fn rekey_before_expiry(section: &mut Section) {
    if let Some(life @ 1..=3600) = section.value("life_time").and_then(values::seconds) {
        section.imply("rekey_time", &(life * 10 / 11).to_string());
    }
    for unit in ["bytes", "packets"] {
        let life = section.value(&format!("life_{unit}"));
        if let Some(life @ 1..) = life.and_then(values::amount) {
            section.imply(&format!("rekey_{unit}"), &(life / 11 * 10).to_string());
        }
    }
}

fn marks(section: &mut Section) {
    for key in MARKS.split(' ') {
        let Some(mark) = section.take(key) else {
            continue;
        };
        if mark.value.starts_with("%unique") || mark.value.starts_with("-1") {
            section.note(&mark, LeftOut, "marks are fixed, the same on every member");
        } else if !matches!(mark.value.as_str(), "0" | "0/0x00000000") {
            if key == "mark_in" {
                section.note(
                    &mark,
                    Changed,
                    "in user space, packets lose the mark of their ESP",
                );
            }
            section.set(mark);
        }
    }
}

/// Whether traffic to any host of `remote_ts` sets up a Child SA with that host.
fn traps_hosts(child: &Section) -> bool {
    let is_fixed = |ts: &str| matches!(ts.trim().parse(), Ok(SelectorTemplate::Fixed(_)));
    child.value("start_action") == Some("trap")
        && child.value("mode") == Some("transport")
        && child
            .value("remote_ts")
            .is_some_and(|list| list.split(',').all(is_fixed))
}

/// Only traffic tells which host to initiate to, so the trap is the only action.
fn trap_only(section: &mut Section, table: &mut Table) {
    for key in ["start_action", "close_action", "dpd_action"] {
        if let Some(action) = section.take(key).filter(|a| a.value.contains("start")) {
            section.note(
                &action,
                Changed,
                "a Child SA with a host is initiated again only when there is traffic",
            );
        }
    }
    table.text("start_action", "trap");
}

/// Writes the three actions. The source's defaults do nothing, whereas ours follow `start_action`.
fn actions(section: &mut Section, table: &mut Table, can_initiate: bool) {
    let traps = section
        .value("start_action")
        .is_some_and(|a| a.contains("trap"));
    let mut read = |key| {
        let setting = section.take(key)?;
        let action = match setting.value.as_str() {
            "trap" => "trap",
            _ => "start",
        };
        if !can_initiate {
            let why = "the peer has no fixed address, so it is left to connect";
            section.note(&setting, Changed, why);
        }
        can_initiate.then_some(action)
    };
    let start = read("start_action").unwrap_or("none");
    // A trap policy outlives the SA.
    let otherwise = if traps && can_initiate {
        "trap"
    } else {
        "none"
    };
    let close = read("close_action").unwrap_or(otherwise);
    let dead = read("dpd_action").unwrap_or(otherwise);
    if start != "none" {
        table.text("start_action", start);
    }
    if close != start {
        table.text("close_action", close);
    }
    if dead != start {
        let word = match dead {
            "none" => "clear",
            "start" => "restart",
            trap => trap,
        };
        table.text("dpd_action", word);
    }
}

fn replay_window(section: &mut Section, table: &mut Table) {
    let Some(setting) = section.take("replay_window").filter(|s| s.value != "-1") else {
        return;
    };
    match values::amount(&setting.value) {
        None => section.note(&setting, LeftOut, "the value is not understood"),
        Some(0) => table.plain("replay_window", 0_u64),
        Some(size) => {
            let possible = size.clamp(64, 4096);
            if possible != size {
                section.note(&setting, Changed, "the window has 64 to 4096 packets");
            }
            table.plain("replay_window", possible);
        }
    }
}

fn updown(section: &mut Section, table: &mut Table) {
    let Some(setting) = section.take("updown") else {
        return;
    };
    let command = setting.value.as_str();
    if command.split([' ', '/']).any(|word| word == "_updown") {
        let why = "this script is not run, so it no longer changes the firewall";
        section.note(&setting, Changed, why);
    } else if command.starts_with('/') && !command.contains(|c| "|&;<>()$`*?~".contains(c)) {
        table.text("updown", command);
        let why = "the script must also handle the verbs takeover-* and release-*";
        section.note(&setting, Changed, why);
    } else {
        let why = "the script may enforce something, and needs an absolute path and no shell";
        section.note(&setting, LeftOut, why);
    }
}
