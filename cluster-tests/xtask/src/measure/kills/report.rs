//! The tables of results.

use crate::measure::say;
use evergate_cluster_tests::Result;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or(f64::NAN)
}

/// One line about a kill or a drain.
pub(crate) fn brief(line: &Value) -> String {
    let window = &line["window"];
    format!(
        "{} {} {} gap {:.1} ms (all {:.1}), missing {}, unanswered {}, twice {}+{}, half-open {}, stall {:.1} ms {}",
        build(line),
        line["death"].as_str().unwrap_or("drain"),
        if line["leader"] == true {
            "of the leader,"
        } else {
            ""
        },
        number(&window["close_gaps"]["worst_ms"]),
        number(&window["gaps"]["worst_ms"]),
        window["missing"],
        window["unanswered"],
        window["numbers_twice"],
        window["ike_ivs_twice"],
        window["half_open"],
        number(&window["stall_ms"]),
        line["trace"],
    )
}

/// The build that a line is about.
fn build(line: &Value) -> &str {
    line["build"].as_str().unwrap_or("new")
}

/// Reports on each build, and then on each kind of death.
pub(crate) fn report(lines: &[Value]) -> Result<()> {
    for name in ["old", "new"] {
        let own: Vec<&Value> = lines.iter().filter(|line| build(line) == name).collect();
        if !own.is_empty() {
            say(&format!("\n== The {name} build"))?;
            details(&own)?;
        }
    }
    summary(lines)
}

/// The longest gaps by kind of death and role, with both builds side by side.
fn summary(lines: &[Value]) -> Result<()> {
    say("\n== Longest gap of SAs with a request each 10 ms: kills, median and 99 % in ms")?;
    say(&format!(
        "{:<22}{:>22}{:>22}{:>18}",
        "", "old", "new", "new/old"
    ))?;
    let deaths: BTreeSet<&str> = lines.iter().filter_map(|l| l["death"].as_str()).collect();
    let roles = [("follower", false), ("leader", true)];
    for (death, (role, leader)) in deaths.into_iter().flat_map(|d| roles.map(|r| (d, r))) {
        let [old, new] = ["old", "new"].map(|name| {
            let this =
                |l: &&Value| build(l) == name && l["death"] == *death && l["leader"] == leader;
            let some: Vec<&Value> = lines.iter().filter(this).collect();
            let [median, p99, _] = percentiles(&some, "/window/close_gaps/worst_ms")?;
            Some((some.len(), median, p99))
        });
        let [first, second] = [old, new].map(|figures| {
            let cell = |(count, median, p99)| format!("{count:>6}{median:>8.1}{p99:>8.1}");
            figures.map(cell).unwrap_or_default()
        });
        let ratio = old
            .zip(new)
            .map(|(o, n)| format!("{:>9.2}{:>9.2}", n.1 / o.1, n.2 / o.2));
        let (what, ratio) = (format!("{death}, {role}"), ratio.unwrap_or_default());
        say(&format!("{what:<22}{first:>22}{second:>22}{ratio}"))?;
    }
    Ok(())
}

fn details(lines: &[&Value]) -> Result<()> {
    let is = |what: &str| -> Vec<&Value> {
        lines
            .iter()
            .copied()
            .filter(|l| l["what"] == *what)
            .collect()
    };
    let (kills, drains, ends) = (is("kill"), is("drain"), is("end"));
    let of = |leader: bool| -> Vec<&Value> {
        let some = kills.iter().filter(|k| k["leader"] == leader);
        some.copied().collect()
    };
    head(&format!("{} kills of the active member", kills.len()))?;
    gaps(&kills, "window")?;
    for (what, leader) in [("it did not lead", false), ("it led", true)] {
        let some = of(leader);
        head(&format!("{} of them: {what}", some.len()))?;
        gaps(&some, "window")?;
        trace_rows(&some)?;
    }
    let quiet = is("quiet");
    for (what, lines, window) in [
        ("drains under load", &drains, "window"),
        ("moves under load", &kills, "handover"),
        ("members that came back under load", &kills, "rejoin"),
        ("times at which nothing happens", &quiet, "window"),
    ] {
        let some: Vec<&Value> = lines
            .iter()
            .copied()
            .filter(|l| !l[window].is_null())
            .collect();
        if !some.is_empty() {
            head(&format!("{} {what}", some.len()))?;
            gaps(&some, window)?;
            lost(&some, window)?;
        }
    }
    verdict(&kills, &ends)
}

/// Reports on the invariants that must hold regardless of machine load.
fn verdict(kills: &[&Value], ends: &[&Value]) -> Result<()> {
    let sum = |of: &[&Value], path: &str| -> f64 {
        let all = of.iter().filter_map(|line| line.pointer(path)?.as_f64());
        all.sum()
    };
    say(&format!(
        "\nlost SAs: {} without an answer after a kill, {} deleted by the gateway; half-open at a kill: {}, of them completed {}, failed {}",
        sum(kills, "/window/missing"),
        sum(ends, "/window/deleted"),
        sum(kills, "/window/half_open/at_kill"),
        sum(kills, "/window/half_open/completed"),
        sum(kills, "/window/half_open/failed"),
    ))?;
    for end in ends {
        say(&format!(
            "twice: {} ESP sequence numbers, {} IVs of IKE ({} not looked at); {} packets forged, {} late, {} dropped in full queues of the peers; members know {} (IKE SAs, Child SAs) of {}",
            end["window"]["numbers_twice"],
            end["window"]["ike_ivs_twice"],
            end["window"]["ivs_unchecked"],
            end["window"]["forged"],
            end["window"]["late"],
            end["dropped_at_peers"],
            end["known"],
            end["sas"],
        ))?;
    }
    let stall = kills.iter().map(|k| number(&k["window"]["stall_ms"]));
    say(&format!(
        "the peers themselves stood still for at most {:.1} ms during a kill",
        stall.fold(0.0, f64::max),
    ))
}

fn head(title: &str) -> Result<()> {
    say(&format!(
        "\n{title:<64}{:>10}{:>10}{:>10}",
        "median", "99 %", "worst"
    ))
}

/// The longest gaps, one value for each line.
fn gaps(some: &[&Value], window: &str) -> Result<()> {
    for (what, path) in [
        (
            "longest gap, of SAs with a request each 10 ms",
            "close_gaps/worst_ms",
        ),
        (
            "longest gap, of all SAs, with a request each 100 ms",
            "gaps/worst_ms",
        ),
    ] {
        row(what, some, &format!("/{window}/{path}"))?;
    }
    Ok(())
}

fn trace_rows(some: &[&Value]) -> Result<()> {
    for (what, key) in [
        (
            "  until the gateway is assigned (detection)",
            "detection_ms",
        ),
        (
            "    of it until there is a leader, if it died",
            "elected_ms",
        ),
        ("  until its SAs are installed (commit)", "commit_ms"),
        ("  until it serves (lease, address)", "address_ms"),
        ("  until the first answer of any SA", "first_packet_ms"),
        ("  until every SA had one", "last_sa_ms"),
    ] {
        row(what, some, &format!("/trace/{key}"))?;
    }
    Ok(())
}

/// The median, the 99th percentile and the maximum of a figure.
fn percentiles(some: &[&Value], path: &str) -> Option<[f64; 3]> {
    let values = some.iter().filter_map(|line| line.pointer(path)?.as_f64());
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let at = |percent: usize| values[(values.len() * percent).div_ceil(100) - 1];
    (!values.is_empty()).then(|| [50, 99, 100].map(at))
}

fn row(what: &str, some: &[&Value], path: &str) -> Result<()> {
    if let Some([median, p99, worst]) = percentiles(some, path) {
        say(&format!(
            "{what:<64}{median:>10.1}{p99:>10.1}{worst:>10.1}  ms"
        ))?;
    }
    Ok(())
}

/// Requests without an answer.
fn lost(some: &[&Value], window: &str) -> Result<()> {
    let sum = |key: &str| -> u64 {
        let all = some.iter().filter_map(|line| line[window][key].as_u64());
        all.sum()
    };
    let without = some.iter().filter(|line| line[window]["unanswered"] == 0);
    say(&format!(
        "requests without an answer: {} of {}; none in {} of {}",
        sum("unanswered"),
        sum("requests"),
        without.count(),
        some.len()
    ))?;
    let mut dropped = BTreeMap::<&str, u64>::new();
    for line in some.iter().filter(|line| line[window]["unanswered"] != 0) {
        for (what, count) in line[window]["dropped"].as_object().into_iter().flatten() {
            *dropped.entry(what).or_default() += count.as_u64().unwrap_or(0);
        }
    }
    for (what, count) in dropped {
        say(&format!(
            "  dropped meanwhile, where some have none: {count} by {what}"
        ))?;
    }
    Ok(())
}
