//! Many users with access rules, who log in to a standalone member by EAP.

use super::{Args, PATIENCE, settle, standalone, until_serving};
use crate::measure::{
    access::{self, People},
    ms,
    results::{Key, Line, Results, Target},
};
use anyhow::ensure;
use evergate_cluster_tests::crowd::Bench;
use evergate_cluster_tests::lab::{Lab, walk};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::pki::{self, Certificate, Pki};
use evergate_cluster_tests::{Result, until};
use evergate_testkit::usage::Usage;
use std::{
    ops::Range,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

/// Users who are withdrawn, one after the other, in each way.
const WITHDRAWN: u32 = 5;
/// The longest time that a withdrawal should take.
const WITHDRAWAL_GOAL_MS: f64 = 2000.0;
/// Times that each user logs in and out in the soak.
const PASSES: u32 = 5;
/// Groups of users who are connected together in the soak. Memory is read after each.
const GROUPS: u32 = 20;
/// Short enough to see a new snapshot beside the old one.
const DISK_SAMPLING: Duration = Duration::from_millis(10);

/// A member with its users. Fields are in drop order.
struct Gateway {
    member: Member,
    lab: Lab,
    certificate: Certificate,
    _pki: Pki,
}

impl Gateway {
    fn start(users: u32) -> Result<Self> {
        let pki = Pki::new("root", pki::Key::P256)?;
        let certificate = pki.issue("gw.test", pki::Key::P256)?;
        let mut lab = Lab::new(1500)?;
        lab.add_peer(1)?;
        let people = People {
            users,
            rules: 1000,
            route_all: false,
        };
        let mut member = standalone(&lab, "gw", &people.configuration(&certificate)?)?;
        member.spawn(&[])?;
        until_serving(&member)?;
        Ok(Self {
            member,
            lab,
            certificate,
            _pki: pki,
        })
    }

    /// Starts `evergate-bench` for these users.
    fn bench(&self, what: &str, users: Range<u32>) -> Result<Bench> {
        let options = format!(
            "{what} --concurrency 32 --timeout 3600 --first {} --count {}",
            users.start,
            users.len()
        );
        Bench::start(&mut access::bench(&self.lab, &self.certificate, &options)?)
    }

    fn sas(&self) -> Result<Option<u64>> {
        Ok(self.member.status()?["ike_established"].as_u64())
    }

    /// Does `work`, and returns the largest size of the state directory meanwhile, in bytes.
    fn largest_state(&self, work: impl FnOnce() -> Result<()>) -> Result<u64> {
        let dir = self.member.dir().join("state");
        let (working, is_done) = mpsc::channel::<()>();
        thread::scope(|scope| {
            let largest = scope.spawn(move || {
                let mut largest = 0;
                while is_done.recv_timeout(DISK_SAMPLING) == Err(RecvTimeoutError::Timeout) {
                    // Files and directories may vanish while they are read.
                    let files = walk(&dir).unwrap_or_default();
                    let sizes = files.iter().filter_map(|f| Some(f.metadata().ok()?.len()));
                    largest = largest.max(sizes.sum());
                }
                largest
            });
            let result = work();
            drop(working);
            result.map(|()| largest.join().expect("the thread cannot panic"))
        })
    }
}

/// The time from the start of `ctl` until the user's SA is gone.
pub(super) fn withdrawal(args: &Args, results: &mut Results) -> Result<Vec<Line>> {
    let case = format!("{} users connected", args.users);
    let ways: [(&str, &[&str]); 2] = [
        ("`ctl user disable`, ms", &["user", "disable"]),
        ("`ctl delete user`, ms", &["delete", "user"]),
    ];
    results.rounds(1, &[&case], |turn| {
        let mut gateway = Gateway::start(args.users)?;
        let mut users = gateway.bench("scale", 0..args.users)?;
        let up = users.line(PATIENCE)?;
        ensure!(up["sas"] == args.users, "not all users logged in: {up}");
        let usage = Usage::of(&[gateway.member.process()?.pid()])?;
        turn.add("memory, MiB", usage.rss_kib as f64 / 1024.0)?;
        for (n, (figure, command)) in (0..2 * WITHDRAWN).zip(ways.iter().cycle()) {
            let user = format!("client-{}.test", args.users / (2 * WITHDRAWN) * n);
            let began = Instant::now();
            gateway.member.ctl(&[command, &[&*user][..]].concat())?;
            until(PATIENCE, "the user's SA is gone", || {
                Ok(gateway.sas()? == Some((args.users - n - 1).into()))
            })?;
            turn.add(figure, ms(began.elapsed()))?;
        }
        gateway.lab.passed();
        Ok(())
    });
    let mut lines = results.lines(&case, None);
    let goal = Key::new("the goal", "ms");
    (0..WITHDRAWN).try_for_each(|_| results.add(goal.clone(), WITHDRAWAL_GOAL_MS))?;
    for line in &mut lines {
        if ways.iter().any(|(figure, _)| *figure == line.own.figure) {
            (line.other, line.target) = (Some(goal.clone()), Some(Target::AtMost(1.0)));
        }
    }
    Ok(lines)
}

/// Memory and disk rise and fall with each snapshot, so the figure of a pass is the highest of its
/// last quarter.
pub(super) fn soak(args: &Args, results: &mut Results) -> Result<Vec<Line>> {
    let mut gateway = Gateway::start(args.users)?;
    let pids = [gateway.member.process()?.pid()];
    let size = args.users / GROUPS;
    let cases = Vec::from_iter((1..=PASSES).map(|n| format!("after {} logins", n * GROUPS * size)));
    results.rounds(1, &cases, |turn| {
        let (mut memory, mut disk) = (0, 0);
        for group in 0..GROUPS {
            let users = group * size..(group + 1) * size;
            let largest = gateway.largest_state(|| {
                let report = gateway.bench("handshake --json", users)?.line(PATIENCE)?;
                ensure!(report["established"] == size, "logins failed: {report}");
                Ok(())
            })?;
            if group >= GROUPS * 3 / 4 {
                memory = memory.max(settle(&pids)?.rss_kib);
                disk = disk.max(largest);
            }
        }
        turn.add("memory, MiB", memory as f64 / 1024.0)?;
        turn.add("state directory, MB", disk as f64 / 1e6)
    });
    gateway.lab.passed();
    let later = cases.iter().skip(1);
    let lines = later.flat_map(|case| results.lines(case, Some(&cases[0])));
    let target = Some(Target::AtMost(1.2));
    Ok(lines.map(|line| Line { target, ..line }).collect())
}
