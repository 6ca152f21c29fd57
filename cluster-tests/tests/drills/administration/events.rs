//! Reporting of cluster activity to operators: by events, and by listings.

use crate::ike::mobike::relocate;
use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio};
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::lab::{Family::V4, Lab};
use evergate_cluster_tests::member::{Member, binary};
use evergate_cluster_tests::process::{Process, run};
use evergate_cluster_tests::remote::events;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use serde_json::Value;

const G: &str = "g1";

/// Waits until a member lists an event of this kind, reason and member, and returns the last one.
fn tells(member: &Member, [kind, reason, by]: [&str; 3]) -> Result<Value> {
    let mut found = None;
    until(secs(60), kind, || {
        let all = events(&member.ctl(&["events", "--kind", kind, "--json"])?);
        found = all
            .into_iter()
            .rfind(|e| e["reason"] == reason && e["member"] == by);
        Ok(found.is_some())
    })?;
    found.context("no event")
}

fn name(member: usize) -> String {
    format!("m{}", member + 1)
}

#[drill]
fn moves_redirects_and_leases_are_told_by_every_member() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |c| {
        c.mobike = true;
        c.local = "%any".into();
    })?;
    trio.up(G)?;
    let first = trio.active(G)?;
    let [second, third] = [1, 2].map(|step| (first + step) % MEMBERS);
    let old = name(first);
    let new = name(second);
    trio.move_to(first, G, second)?;
    tells(&trio.members[third], ["gateway-released", "", &old])?;
    tells(&trio.members[third], ["gateway-assigned", "handover", &new])?;
    tells(&trio.members[third], ["gateway-served", "", &new])?;

    // Otherwise strongSwan may prefer it.
    trio.lab.ip("peer1", "addr del 2001:db8::1/64 dev up0")?;
    relocate(&trio.lab, "peer1", 1, 101)?;
    let moved = tells(&trio.members[first], ["ike-moved", "peer", &new])?;
    ensure!(moved["text"].to_string().contains("192.0.2.101"), "{moved}");

    let redirect = "redirect --id *.test --to 192.0.2.99 --wait 1";
    trio.members[third].ctl(&redirect.split(' ').collect::<Vec<_>>())?;
    let sent = tells(&trio.members[first], ["ike-redirected", "sent", &new])?;
    ensure!(sent["remote_id"] == "peer1.test", "{sent}");

    // Without any majority nobody else can get the gateway, so its owner has it back afterwards.
    (0..MEMBERS).try_for_each(|n| trio.cut(n, true))?;
    until(secs(60), "the lease ends, and that is noticed", || {
        let lost = trio.members[second].status()?["without_majority_ms"].as_u64();
        Ok(lost > Some(4000))
    })?;
    (0..MEMBERS).try_for_each(|n| trio.cut(n, false))?;
    let lost = tells(&trio.members[third], ["lease-lost", "", &new])?;
    until(secs(60), "the gateway has a lease again", || {
        let after = ["events", "--json", "--after", &lost["number"].to_string()];
        let later = events(&trio.members[third].ctl(&after)?);
        let all = events(&trio.members[third].ctl(&["events", "--json"])?);
        let is_taken = |e: &Value| {
            e["kind"] == "gateway-served" && e["epoch"].as_u64() > lost["epoch"].as_u64()
        };
        Ok(later.iter().any(|e| e["kind"] == "lease-regained") || all.iter().any(is_taken))
    })?;
    trio.finish().map(drop)
}

#[drill]
fn a_reader_that_was_away_for_too_long_is_told_how_much_it_has_missed() -> Result<()> {
    /// Each makes four events, so together they make more than are kept.
    const HANDSHAKES: u64 = 2100;
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let member = Member::start_with(
        &lab,
        "gw",
        &[Crowd::peers().mirrored()],
        &[],
        &[("EVERGATE_LOG", "warn")],
    )?;
    let mut crowd = Crowd {
        env: &[],
        members: vec![member],
        lab,
        gateway: String::new(),
    };
    let count = HANDSHAKES.to_string();
    let options = [
        "--count",
        &count,
        "--concurrency",
        "32",
        "--timeout",
        "600",
        "--json",
    ];
    crowd.bench("handshake", &options)?.line(secs(600))?;
    until(secs(60), "the first events are gone", || {
        let told = events(&crowd.members[0].ctl(&["events", "--after", "1", "--json"])?);
        let gap = told.first().context("no events")?;
        ensure!(gap["kind"] == "missed", "{gap}");
        let missed = gap["missed"].as_u64().context("no number")?;
        ensure!(
            missed > 0 && told[1]["number"] == 1 + missed + 1,
            "{gap} {}",
            told[1]
        );
        Ok(true)
    })?;
    crowd.lab.passed();
    Ok(())
}

#[drill]
fn listings_show_the_traffic_of_another_member_and_a_takeover() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |_| {})?;
    trio.up(G)?;
    let flow = trio.traffic(V4, 10)?;
    let owner = trio.active(G)?;
    let asked = trio.members[(owner + 1) % MEMBERS].dir().join("admin.sock");
    let socket = trio.lab.dir().join("tmux").display().to_string();
    let terminal = ["tmux", "-f", "/dev/null", "-S", &socket];
    let log = trio.lab.dir().join("tmux.log");
    let server = Process::start(&[&terminal[..], &["-D"]].concat(), &[], &log)?;
    // `-N` keeps a client from starting a server of its own.
    let tmux = |arguments: &[&str]| run(&[&terminal[..], &["-N"], arguments].concat());
    let watch = format!(
        "{} ctl --socket {} takeovers --watch",
        binary()?,
        asked.display()
    );
    until(secs(30), "there is a terminal", || {
        tmux(&["new-session", "-d", "-x", "120", "-y", "40", &watch]).map(|_| true)
    })?;
    let shows_line = |words: &[&str]| {
        until(secs(60), "the terminal shows a line", || {
            let screen = tmux(&["capture-pane", "-p"])?;
            let has_all = |line: &str| words.iter().all(|word| line.contains(word));
            ensure!(screen.lines().any(has_all), "no {words:?} in\n{screen}");
            Ok(true)
        })
    };
    trio.members[owner].kill9()?;
    let successor = trio.active(G)?;
    shows_line(&[G, &name(owner), &name(successor)])?;
    for survivor in [1, 2].map(|n| &trio.members[(owner + n) % MEMBERS]) {
        let list = |command: &str| -> Result<Value> {
            Ok(serde_json::from_str(&survivor.ctl(&[command, "--json"])?)?)
        };
        until(secs(60), "the listings show the takeover", || {
            let takeovers = list("takeovers")?;
            let last = &takeovers[0];
            let topology = list("topology")?;
            let is_it = last["from"] == name(owner) && last["to"] == name(successor);
            ensure!(is_it && last["gap_us"].is_u64(), "{takeovers}");
            let points = &topology["single_points_of_failure"];
            let has_point = points[0]["kind"] == "member";
            ensure!(
                topology["silent"][0] == name(owner) && has_point,
                "{topology}"
            );
            let history = list("history")?;
            let mut steps = history.as_array().into_iter().flatten();
            Ok(steps.any(|step| step["bits_in_per_second"].as_u64() > Some(0)))
        })?;
    }
    tmux(&["send-keys", "C-c"])?;
    until(secs(30), "the watch ends", || {
        Ok(tmux(&["has-session"]).is_err())
    })?;
    drop((server, flow));
    trio.finish().map(drop)
}
