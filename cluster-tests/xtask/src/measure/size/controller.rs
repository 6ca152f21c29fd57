//! The Kubernetes controller of one member, on a real API server with an object for each site.

use super::{Args, PATIENCE, sites};
use crate::measure::{
    ms,
    results::{Line, Results, Turn},
};
use anyhow::Context;
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::kubernetes::{RELEASE, Release};
use evergate_cluster_tests::{Result, secs, until};
use evergate_testkit::usage::Usage;
use serde_json::json;
use std::{
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

pub(super) fn measure(args: &Args, results: &mut Results) -> Vec<Line> {
    let sizes = &args.sites;
    let cases = Vec::from_iter(sizes.iter().map(|size| format!("{size} VpnConnections")));
    results.rounds(1, &cases, |turn| round(sizes[turn.case], turn));
    let lines = cases.iter().map(|c| results.lines(c, Some(&cases[0])));
    lines.flatten().collect()
}

fn round(size: u32, turn: &mut Turn<'_>) -> Result<()> {
    let gateway = json!({ "outer": ["192.0.2.2/24"], "inner": ["10.10.2.1/24"] });
    let values = json!({ "replicas": 1, "gateways": { "main": gateway } });
    let mut release = Release::install(1, values)?;
    release.kill_pod(0)?;
    let key = format!("--from-literal=psk={SECRET}");
    let api = &release.api;
    api.kubectl(&["create", "secret", "generic", "sites", &key])?;
    for first in (0..size).step_by(500) {
        let file = release.lab.dir().join("sites.json");
        let objects: String = (first..size.min(first + 500)).map(object).collect();
        fs::write(&file, objects)?;
        let file = file.display().to_string();
        api.kubectl(&["create", "--validate=false", "--filename", &file])?;
    }

    release.start_pod(0)?;
    let began = Instant::now();
    until_in_force(&release, size)?;
    turn.add("until all are in force, s", began.elapsed().as_secs_f64())?;
    release.has_gauge(0, "policy_valid", 1)?;

    let began = Instant::now();
    release.api.kubectl(&["delete", "vpnconnection", "site1"])?;
    let longest = until_in_force(&release, size - 1)?;
    turn.add("until a deletion is, s", began.elapsed().as_secs_f64())?;
    turn.add("longest scrape meanwhile, ms", ms(longest))?;
    let controller = release.controllers[0].as_ref().context("no controller")?;
    let usage = Usage::of(&[controller.pid()])?;
    turn.add(
        "the controller's memory, MiB",
        usage.rss_kib as f64 / 1024.0,
    )?;
    release.lab.passed();
    Ok(())
}

fn object(site: u32) -> String {
    let object = json!({
        "apiVersion": "evergate.io/v1alpha1",
        "kind": "VpnConnection",
        "metadata": { "name": format!("site{site}"), "labels": { "evergate.io/cluster": RELEASE } },
        "spec": {
            "local": { "id": "gw.test" },
            "remote": { "id": format!("client-{site}.test") },
            "psk": { "name": "sites", "key": "psk" },
            "children": { "net": {
                "localTs": ["10.10.2.0/24"],
                "remoteTs": [sites::prefix_of(site)],
            } },
        },
    });
    format!("{object}\n")
}

/// Waits until the member has so many connections. Returns the longest time that the controller has
/// taken meanwhile to answer a scrape, for which it would also have left a takeover unannounced.
fn until_in_force(release: &Release, connections: u32) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    until(PATIENCE, "the objects are in force", || {
        sleep(secs(1) / 4);
        let began = Instant::now();
        release.has_gauge(0, "api_up", 1)?;
        longest = longest.max(began.elapsed());
        Ok(release.members[0].status()?["connections"] == connections)
    })?;
    Ok(longest)
}
