//! Measures what each of three members writes for one login that never authenticates, in each of
//! the ways to pad it and draw it out.

use super::logins::written;
use evergate_cluster_tests::cluster::{MEMBERS, Pace};
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::logins::{PADDED, Stored, open_to_script, script};
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::{Result, secs};
use serde_json::{Value, json};
use std::time::Instant;

/// A member's counters, in bytes.
struct Counters {
    stored: Stored,
    written: u64,
    received: u64,
}

/// Runs the measurement and returns one result line.
pub(crate) fn measure() -> Result<Value> {
    let (pki, mut peers) = (Pki::new("root", Key::Rsa)?, Crowd::peers());
    open_to_script(&mut peers, &pki)?;
    let mut crowd = Crowd::start(Pace::Patient, |c| c.clone_from(&peers))?;
    let leader = crowd.place(true)?;
    std::thread::sleep(secs(5));
    let mut line = json!({});
    for way in PADDED {
        let (before, began) = (counters(&mut crowd)?, Instant::now());
        let said = script(&crowd.lab, &["padded", way])?;
        std::thread::sleep(secs(1));
        let (after, took) = (counters(&mut crowd)?, began.elapsed());
        std::thread::sleep(took);
        let idle = counters(&mut crowd)?;
        let less_idle = |n: usize, of: fn(&Counters) -> u64| {
            let [before, after, idle] = [&before, &after, &idle].map(|all| of(&all[n]));
            (after.saturating_sub(before)).saturating_sub(idle.saturating_sub(after))
        };
        let followers = || (0..MEMBERS).filter(|n| *n != leader);
        let stored = (0..MEMBERS).map(|n| after[n].stored.changed_since(&before[n].stored));
        line[way] = json!({
            "said": said,
            "log": followers().map(|n| less_idle(n, |c| c.received)).max(),
            "stored": stored.max(),
            "follower": followers().map(|n| less_idle(n, |c| c.written)).max(),
            "leader": less_idle(leader, |c| c.written),
        });
    }
    crowd.lab.passed();
    Ok(line)
}

fn counters(crowd: &mut Crowd) -> Result<Vec<Counters>> {
    let of = |n: usize| {
        let sockets = crowd.lab.exec(&crowd.host(n), &["ss", "-tin"])?;
        let words = sockets.split_whitespace();
        let received = words.filter_map(|word| word.strip_prefix("bytes_received:"));
        Ok(Counters {
            received: received.filter_map(|bytes| bytes.parse::<u64>().ok()).sum(),
            stored: Stored::of(&crowd.members[n])?,
            written: written(crowd.members[n].process()?)?,
        })
    };
    (0..MEMBERS).map(of).collect()
}
