//! The results table.

use super::say;
use evergate_cluster_tests::{Result, logins};
use serde_json::Value;

/// A row: its label, its goal, and a function that extracts its value from a JSON line.
type Row = (&'static str, &'static str, fn(&Value) -> Option<f64>);

const LIVENESS: &[Row] = &[
    ("idle: answer to a liveness check, 99 %, ms", "", |l| {
        p99(l, "idle")
    }),
    (
        "an unauthenticated peer reads no answers: first messages/s",
        "",
        |l| rate(l, "blind"),
    ),
    ("  answer to a liveness check, 99 %, ms", "", |l| {
        p99(l, "blind")
    }),
    ("  times idle", "3 at most", |l| times_idle(l, "blind")),
    ("  new peers that get in, %", "100", |l| came(l, "blind")),
    ("  the slowest of them, ms", "5000 at most", |l| {
        slowest(l, "blind")
    }),
    (
        "an unauthenticated peer returns cookies: first messages/s",
        "",
        |l| rate(l, "present"),
    ),
    ("  answer to a liveness check, 99 %, ms", "", |l| {
        p99(l, "present")
    }),
    ("  times idle", "3 at most", |l| times_idle(l, "present")),
    ("  new peers that get in, %", "100", |l| came(l, "present")),
    ("  the slowest of them, ms", "5000 at most", |l| {
        slowest(l, "present")
    }),
];

const LOGINS: &[Row] = &[
    (
        "10,000 logins with a wrong secret, or 60 s: failed",
        "",
        |l| number(l, "/failing/failures/refused:AUTHENTICATION_FAILED"),
    ),
    ("  written to disk, kB", "a hundredth", |l| {
        Some(number(l, "/bytes")? / 1000.0)
    }),
    ("  lines in the log", "a hundredth", |l| number(l, "/lines")),
    (
        "  another peer behind the same address is in after, ms",
        "5000 at most",
        |l| match number(l, "/other/established")? {
            0.0 => Some(f64::INFINITY),
            _ => number(l, "/other/latency_ms/max"),
        },
    ),
];

const PADDED: &[Row] = &[
    (
        "one padded login: log that a follower receives, kB",
        "64 at most",
        |l| worst(l, "log"),
    ),
    (
        "  changed in a member's state directory, kB",
        "64 at most",
        |l| worst(l, "stored"),
    ),
    (
        "  all writes of a follower, sockets included, kB",
        "",
        |l| worst(l, "follower"),
    ),
    (
        "  the same of the leader, which has the gateway, kB",
        "",
        |l| worst(l, "leader"),
    ),
];

const SELECTORS: &[Row] = &[
    ("a packet of one site, µs of processor time", "", |l| {
        number(l, "/before/us")
    }),
    (
        "  while another site has 102,400 pairs of selectors",
        "",
        |l| number(l, "/after/us"),
    ),
    ("  times as much", "1.2 at most", |l| {
        Some(number(l, "/after/us")? / number(l, "/before/us")?)
    }),
];

/// Prints medians of all rounds, build by build.
pub(crate) fn print(lines: &[Value]) -> Result<()> {
    say(&format!("{:<56}{:>12}{:>12}  goal", "", "old", "new"))?;
    let parts = [
        ("liveness", LIVENESS),
        ("logins", LOGINS),
        ("padded", PADDED),
        ("selectors", SELECTORS),
    ];
    for (part, rows) in parts {
        for (what, goal, value) in rows {
            let of = |build: &str| {
                let all = lines.iter();
                let own = all.filter(|l| l["part"] == *part && l["build"] == *build);
                median(own.filter_map(value).collect())
            };
            let (old, new) = (of("old"), of("new"));
            say(&format!("{what:<56}{old:>12}{new:>12}  {goal}"))?;
        }
    }
    Ok(())
}

fn median(mut values: Vec<f64>) -> String {
    values.sort_by(f64::total_cmp);
    let median = values.get(values.len() / 2);
    median.map_or_else(String::new, |m| format!("{m:.1}"))
}

fn number(line: &Value, path: &str) -> Option<f64> {
    line.pointer(path)?.as_f64()
}

/// The most kilobytes of any way to pad a login.
fn worst(line: &Value, what: &str) -> Option<f64> {
    let all = logins::PADDED.iter();
    let all = all.filter_map(|way| line[way][what].as_f64());
    Some(all.reduce(f64::max)? / 1000.0)
}

fn p99(line: &Value, when: &str) -> Option<f64> {
    line[when]["checks"]["p99_ms"].as_f64()
}

fn times_idle(line: &Value, when: &str) -> Option<f64> {
    Some(p99(line, when)? / p99(line, "idle")?)
}

fn rate(line: &Value, when: &str) -> Option<f64> {
    let sent = line[when]["attacker"]["first_messages"].as_f64()?;
    Some(sent / line[when]["attacker"]["seconds"].as_f64()?)
}

fn came(line: &Value, when: &str) -> Option<f64> {
    let new = &line[when]["new"];
    Some(new["succeeded"].as_f64()? * 100.0 / new["begun"].as_f64()?)
}

fn slowest(line: &Value, when: &str) -> Option<f64> {
    line[when]["new"]["worst_ms"].as_f64()
}
