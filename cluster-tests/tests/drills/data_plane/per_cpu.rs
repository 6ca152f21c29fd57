//! Child SAs for each CPU (RFC 9611), against strongSwan 6.1 and between members.

use anyhow::{Context, ensure};
use evergate_cluster_tests::connection::{Connection, Plane};
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::flow::Flow;
use evergate_cluster_tests::lab::{Family::V4, Lab, PROTECTED, inside};
use evergate_cluster_tests::member::Member;
use evergate_cluster_tests::raw::socket;
use evergate_cluster_tests::sa::{Endpoint, Spis};
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, millis, secs, until};
use serde_json::Value;

/// A member's live Child SAs, the fallback first and then by CPU.
fn children(member: &Member) -> Result<Vec<Value>> {
    let sas: Value = serde_json::from_str(&member.ctl(&["sas", "--json"])?)?;
    let sas = sas.as_array().into_iter().flatten();
    let all = sas.filter_map(|sa| sa["children"].as_array()).flatten();
    let mut live: Vec<Value> = all
        .filter(|c| c["state"] == "CHILD_SA_STATE_LIVE")
        .cloned()
        .collect();
    live.sort_by_key(|c| c["cpu"].as_u64());
    Ok(live)
}

/// Waits until a member has a fallback SA and one for each of `cpus`, and the first `busy` of those
/// have counted packets under `key` that `send` causes.
fn spreads(
    member: &Member,
    (cpus, busy): (usize, usize),
    key: &str,
    mut send: impl FnMut() -> Result<()>,
) -> Result<()> {
    let counts = || -> Result<Vec<u64>> {
        let all = children(member)?;
        let places = all.iter().map(|c| c["cpu"].as_u64());
        let expected = [None].into_iter().chain((0..).map(Some).take(cpus));
        ensure!(places.eq(expected) && all[0]["per_cpu"] == true, "{all:?}");
        Ok(all[1..=busy]
            .iter()
            .filter_map(|c| c["stats"][key].as_u64())
            .collect())
    };
    let mut before = None;
    until(
        secs(60),
        &format!("{busy} of {cpus} SAs have {key}"),
        || {
            let now = counts()?;
            send()?;
            let before = before.get_or_insert_with(|| now.clone());
            let grew = now
                .iter()
                .zip(&*before)
                .filter(|(now, before)| now > before);
            ensure!(grew.count() == busy, "{before:?}, then {now:?}");
            Ok(true)
        },
    )
}

/// Sends many flows from the host behind the gateway to the peer.
fn many_flows(lab: &Lab) -> Result<()> {
    let from = socket(lab, "host", &format!("{}:0", PROTECTED[0]))?;
    for port in 20_000..20_032 {
        from.send_to(b"any", (inside(1)[0].as_str(), port))?;
    }
    Ok(())
}

/// Rekeys each Child SA of a member, and waits until the old ones are gone.
fn rekey_all(member: &Member) -> Result<()> {
    let before = children(member)?;
    for child in &before {
        member.ctl(&["rekey", "--child", &child["spi_in"].to_string()])?;
    }
    until(secs(30), "the old SAs are deleted", || {
        let sas = member.sas()?;
        Ok(sas.iter().flat_map(|sa| &sa.children).count() == before.len())
    })
}

/// Its data plane in user space has no use for the SAs, but receives on all of them.
#[drill]
fn strongswan_has_one_for_each_of_our_workers() -> Result<()> {
    let mut setup = Setup::new(V4).both(|c| c.per_cpu_sas = "yes");
    setup.esp = Esp::Plain;
    setup.gateway.dataplane = "workers = 3\n";
    let duo = Duo::start(&setup)?;
    let ends: [&dyn Endpoint; 2] = [&duo.peer, &duo.member];
    for initiator in ends {
        initiator.initiate(C1, C1)?;
        let first = duo.agree(4)?;
        duo.peer.rekey_child(C1)?;
        duo.agree_on(4, |now| now.child.is_disjoint(&first.child))?;
        rekey_all(&duo.member)?;
        duo.agree(4)?;
        spreads(&duo.member, (3, 3), "packets_out", || many_flows(&duo.lab))?;
        let flow = duo.traffic(V4, 10)?;
        flow.runs(20, secs(20))?;
        flow.stop().has_no_duplicate()?;
        initiator.terminate(C1)?;
        duo.agree(0)?;
    }
    let log = duo.peer.log()?;
    ensure!(
        log.contains("per-resource SA") && !log.contains("creating regular SA"),
        "{log}"
    );
    duo.finish().map(drop)
}

#[drill]
fn flows_keep_their_order_through_rekeys_and_successors_have_other_cpus() -> Result<()> {
    let mut lab = Lab::new(1500)?;
    lab.add_peer(1)?;
    let mut theirs = Connection::peer(1, V4);
    (theirs.per_cpu_sas, theirs.encap, theirs.dataplane) = ("yes", true, "workers = 2\n");
    let mut gateway = Member::start(&lab, "gw", &[theirs.mirrored()], &[])?;
    theirs.actions += "\nmax_per_cpu_sas = 4";
    let peer = Member::start(&lab, "peer1", &[theirs], &[])?;
    gateway.initiate(C1, C1)?;
    spreads(&peer, (2, 2), "packets_in", || many_flows(&lab))?;
    spreads(&gateway, (2, 2), "packets_out", || many_flows(&lab))?;
    let [far, _] = inside(1);
    let start = |_| {
        Flow::start(
            &lab,
            ("peer1", &far),
            ("host", PROTECTED[0]),
            millis(5),
            200,
        )
    };
    let flows: Vec<Flow> = (0..6).map(start).collect::<Result<_>>()?;
    rekey_all(&gateway)?;
    rekey_all(&peer)?;
    for flow in flows {
        flow.runs(10, secs(20))?;
        let report = flow.stop();
        report.is_lossless()?;
        ensure!(
            report.forth.reordered + report.back.reordered == 0,
            "{report:?}"
        );
    }
    // The successor with five workers asks for the rest, and gets what the peer allows.
    for (old, new, busy) in [(2, 5, 4), (5, 1, 1)] {
        let before = Spis::of(&peer.sas()?);
        gateway.kill9()?;
        gateway.reconfigure(&format!("workers = {old}"), &format!("workers = {new}"))?;
        gateway.start_again(&[])?;
        spreads(&gateway, (4, busy), "packets_out", || many_flows(&lab))?;
        spreads(&peer, (4, busy), "packets_in", || many_flows(&lab))?;
        let now = Spis::of(&peer.sas()?);
        ensure!(now.ike == before.ike && now.child.is_superset(&before.child));
        until(secs(30), "the fifth is refused", || {
            Ok(gateway.log()?.contains("TS_MAX_QUEUE"))
        })?;
    }
    drop((gateway, peer));
    lab.passed();
    Ok(())
}

/// Pings across the tunnel from each of the guest's two CPUs, starting at either side.
fn ping_from_each_cpu(lab: &Lab) -> Result<()> {
    let [far, _] = inside(1);
    for (host, from, to) in [
        ("host", PROTECTED[0], &*far),
        ("peer1", &*far, PROTECTED[0]),
    ] {
        for cpu in ["0", "1"] {
            let ping = ["taskset", "-c", cpu, "ping", "-c1", "-W5", "-I", from, to];
            lab.exec(host, &ping)?;
        }
    }
    Ok(())
}

#[drill(everything, newer_guest)]
fn newer_kernels_send_on_the_sa_of_each_cpu() -> Result<()> {
    let mut setup = Setup::new(V4).both(|c| (c.per_cpu_sas, c.plane) = ("yes", Plane::Kernel));
    setup.esp = Esp::NewerKernel;
    let mut duo = Duo::start(&setup)?;
    let uses_both = |duo: &Duo| {
        for key in ["packets_out", "packets_in"] {
            let spread = spreads(&duo.member, (2, 2), key, || ping_from_each_cpu(&duo.lab));
            spread.with_context(|| duo.lab.kernel("gw") + &duo.lab.kernel("peer1"))?;
        }
        anyhow::Ok(())
    };
    duo.member.initiate(C1, C1)?;
    let first = duo.agree(3)?;
    uses_both(&duo)?;
    duo.peer.rekey_child(C1)?;
    duo.agree_on(3, |now| now.child.is_disjoint(&first.child))?;
    rekey_all(&duo.member)?;
    let spis = duo.agree(3)?;
    uses_both(&duo)?;
    duo.member.kill9()?;
    duo.member.start_again(&[])?;
    duo.keeps(&spis)?;
    uses_both(&duo)?;
    duo.finish().map(drop)
}

#[drill(everything, newer_guest)]
fn newer_kernels_may_send_each_sa_from_its_own_port() -> Result<()> {
    let mut setup = Setup::new(V4).both(|c| (c.per_cpu_sas, c.encap) = ("encap", true));
    setup.esp = Esp::NewerKernel;
    (setup.gateway.plane, setup.gateway.dataplane) = (Plane::Userspace, "workers = 2\n");
    let duo = Duo::start(&setup)?;
    duo.peer.initiate(C1, C1)?;
    duo.agree(3)?;
    spreads(&duo.member, (2, 2), "packets_in", || {
        ping_from_each_cpu(&duo.lab)
    })?;
    let sas: Value = serde_json::from_str(&duo.member.ctl(&["sas", "--json"])?)?;
    ensure!(sas[0]["remote"] == "192.0.2.1:4500", "{sas}");
    rekey_all(&duo.member)?;
    duo.finish().map(drop)
}
