//! Traces as a collector receives them, and collectors that do not.

use anyhow::ensure;
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio, place};
use evergate_cluster_tests::collector::{BatchHandling, Collector, Trace};
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::invariant::refused;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use std::time::Instant;

/// The collector is on the host behind the gateway.
const TELEMETRY: &str = "[telemetry]\notlp = \"http://10.10.2.10:4317\"\n";

fn has(trace: &Trace, attribute: &str, value: &str) -> bool {
    trace
        .root
        .attributes
        .get(attribute)
        .is_some_and(|v| v == value)
}

/// Whether these phases occur in this order, among others.
fn passes_through(trace: &Trace, phases: &str) -> bool {
    let mut children = trace.children.iter();
    phases
        .split(' ')
        .all(|phase| children.any(|child| child.name == phase))
}

/// The phases as `member:name`, in the order of their names.
fn performed(trace: &Trace) -> Vec<String> {
    let mut children = trace.children.clone();
    children.sort_by(|a, b| a.name.cmp(&b.name));
    children
        .iter()
        .map(|c| format!("{}:{}", c.member, c.name))
        .collect()
}

fn name(member: usize) -> String {
    format!("m{}", member + 1)
}

#[drill(quick)]
fn a_handshake_is_one_trace_in_either_role_whatever_is_logged() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let mut setup = Setup::new(V4);
    setup.certify(&pki, Key::P256, "pubkey")?;
    setup.gateway.tables = TELEMETRY.into();
    let duo = Duo::start_with(&setup, &[("EVERGATE_LOG", "warn")])?;
    let collector = Collector::start(&duo.lab, "host")?;

    duo.peer.initiate(C1, C1)?;
    let phases =
        "receive queue key_exchange commit send wait_for_peer process verify sign commit send";
    let trace = collector.awaits("handshake", |t| passes_through(t, phases))?;
    let sa = format!("{:016x}", duo.member.sas()?[0].spis.1);
    for (attribute, value) in [
        ("sa", &sa[..]),
        ("outcome", "established"),
        ("connection", C1),
        ("remote_id", "peer1.test"),
    ] {
        assert!(has(&trace, attribute, value), "{attribute}: {trace:#?}");
    }
    let has_plumbing = trace
        .root
        .attributes
        .keys()
        .any(|k| k.starts_with("trace."));
    assert!(!has_plumbing && trace.root.error.is_empty(), "{trace:#?}");
    let in_turn = trace
        .children
        .windows(2)
        .all(|two| two[0].time.end <= two[1].time.start);
    let within = trace
        .children
        .iter()
        .all(|c| c.time.end <= trace.root.time.end);
    assert!(in_turn && within, "{trace:#?}");

    duo.member.terminate(C1)?;
    duo.member.initiate(C1, C1)?;
    let phases = "commit send wait_for_peer sign commit send wait_for_peer verify commit";
    collector.awaits("handshake", |t| {
        !has(t, "sa", &sa) && has(t, "outcome", "established") && passes_through(t, phases)
    })?;

    duo.member.terminate(C1)?;
    let mut unknown_peer = setup.peer.clone();
    unknown_peer.remote_id = "other.test".into();
    duo.peer.load(&[unknown_peer])?;
    refused(duo.peer.initiate_within(C1, 10))?;
    let failed = collector.awaits("handshake", |t| has(t, "outcome", "failed"))?;
    assert!(
        failed.root.error.contains("no connection for 192.0.2.1"),
        "{failed:#?}"
    );
    drop(collector);
    duo.finish().map(drop)
}

#[drill]
fn a_handover_and_a_takeover_are_one_trace_each_across_members() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |c| {
        c.tables = TELEMETRY.into();
    })?;
    let collector = Collector::start(&trio.lab, "host")?;
    let sas = trio.up("g1")?;
    let first = trio.active("g1")?;
    let second = (first + 1) % MEMBERS;
    trio.move_to(first, "g1", second)?;
    let from = name(first);
    let to = name(second);
    let phases = [
        (&to, "announce"),
        (&from, "drain"),
        (&to, "install"),
        (&to, "lease"),
        (&from, "release"),
    ];
    let phases = phases.map(|(member, phase)| format!("{member}:{phase}"));
    let handover = collector.awaits("handover", |t| performed(t) == phases)?;
    assert!(
        has(&handover, "from", &from) && has(&handover, "to", &to),
        "{handover:#?}"
    );

    let dead = place(&mut trio.members, "g1", true)?;
    trio.members[dead].kill9()?;
    let to = name(trio.active("g1")?);
    let leader = name(trio.leader()?);
    let phases = [
        (&to, "announce"),
        (&leader, "assign"),
        (&leader, "election"),
        (&to, "install"),
        (&to, "lease"),
        (&leader, "lease_expiry"),
    ];
    let phases = phases.map(|(member, phase)| format!("{member}:{phase}"));
    let takeover = collector.awaits("takeover", |t| performed(t) == phases)?;
    let in_order = passes_through(
        &takeover,
        "election lease_expiry assign install lease announce",
    );
    // The leader cannot have been elected sooner than the shortest election timeout.
    let election = &takeover.children[0].time;
    let is_backdated = election.end - election.start > 300_000_000;
    assert!(
        in_order && is_backdated && has(&takeover, "from", &name(dead)),
        "{takeover:#?}"
    );
    trio.keeps("g1", &sas)?;
    drop(collector);
    trio.finish().map(drop)
}

#[drill]
fn a_collector_that_is_away_refuses_or_hangs_costs_no_packet() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.tables = TELEMETRY.into();
    let mut duo = Duo::start(&setup)?;
    let logs = |event: &str, times| {
        until(secs(30), event, || {
            Ok(duo.member.log()?.matches(event).count() == times)
        })
    };
    duo.member.initiate(C1, C1)?;
    let flow = duo.traffic(V4, 5)?;
    logs("traces-lost", 1)?;
    let collector = Collector::start(&duo.lab, "host")?;
    // Each reauthentication is a handshake, and makes the new SAs before it breaks the old.
    let sends = |handling| {
        collector.behave(handling);
        let before = collector.batches();
        duo.member.reauthenticate(C1)?;
        duo.agree(1)?;
        until(secs(30), "a batch arrives", || {
            Ok(collector.batches() > before)
        })
    };
    sends(BatchHandling::Refuses)?;
    sends(BatchHandling::Hangs)?;
    sends(BatchHandling::Accepts)?;
    logs("traces-exported", 1)?;
    logs("traces-lost", 1)?;
    collector.awaits("handshake", |t| has(t, "outcome", "established"))?;
    sends(BatchHandling::Hangs)?;
    flow.runs(20, secs(20))?;
    flow.stop().is_lossless()?;
    duo.member.stop()?;
    drop(collector);
    duo.finish().map(drop)
}

#[drill]
fn a_storm_of_handshakes_is_sampled_in_whole_traces() -> Result<()> {
    let mut crowd = Crowd::start(Pace::Patient, |c| {
        c.tables = format!("{TELEMETRY}handshake_traces_per_second = 2\n");
    })?;
    let collector = Collector::start(&crowd.lab, "host")?;
    let began = Instant::now();
    let options = ["--count", "300", "--timeout", "600", "--keep", "--json"];
    let report = crowd.bench("handshake", &options)?.line(secs(120))?;
    ensure!(report["established"] == 300, "{report}");
    let allowed = 2 * (began.elapsed().as_secs() + 2);
    // A member that stops sends what is left.
    let active = crowd.active()?;
    crowd.members[active].stop()?;
    let traces = collector.traces("handshake");
    assert!(
        (2..=allowed).contains(&(traces.len() as u64)),
        "{}",
        traces.len()
    );
    for trace in traces {
        assert!(
            passes_through(
                &trace,
                "receive key_exchange commit send process commit send"
            ),
            "{trace:#?}"
        );
    }
    crowd.lab.passed();
    Ok(())
}
