//! Metrics, alerts and the dashboard, judged by Prometheus and its `promtool`.

use crate::people::addresses::{pools, roaming};
use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Pace, Trio, place};
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::invariant::refused;
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::member::DISK;
use evergate_cluster_tests::outage;
use evergate_cluster_tests::pki::{Key, Pki};
use evergate_cluster_tests::process::run;
use evergate_cluster_tests::prometheus::{Prometheus, scrape, value};
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use serde_json::Value;
use std::{collections::BTreeSet, fs};

const ALERTS: &str = "helm/evergate/files/alerts.yaml";
const DASHBOARD: &str = "helm/evergate/files/dashboard.json";

/// All metrics. Nobody listens at the collector's address.
const TELEMETRY: &str = "[telemetry]\nmetrics = \"0.0.0.0:9451\"\notlp = \"http://127.0.0.1\"\n\
                         traffic_per_sa = true\ntraffic_per_identity = true\n";

fn path(in_repository: &str) -> String {
    format!("{}/../{in_repository}", env!("CARGO_MANIFEST_DIR"))
}

fn read(in_repository: &str) -> Result<String> {
    Ok(fs::read_to_string(path(in_repository))?)
}

/// The names of members' metrics in a text, without the suffixes of histograms.
fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names =
        words.filter(|w| w.starts_with("evergate_") && !w.starts_with("evergate_controller_"));
    let suffixes = ["_bucket", "_sum", "_count"];
    let family = |name| {
        suffixes
            .iter()
            .find_map(|s| str::strip_suffix(name, s))
            .unwrap_or(name)
    };
    names.map(family).collect()
}

/// Waits until the member's series have these values.
fn shows(duo: &Duo, wanted: &[(&str, f64)]) -> Result<()> {
    until(secs(20), "the metrics are as wanted", || {
        let metrics = scrape(&duo.lab, "gw")?;
        for (series, wanted) in wanted {
            let found = value(&metrics, &format!("evergate_{series}"))?;
            ensure!(found == *wanted, "{series} is {found}, not {wanted}");
        }
        Ok(true)
    })
}

#[drill]
fn every_alert_has_a_test_that_passes_a_drill_and_a_runbook() -> Result<()> {
    let tests = "cluster-tests/tests/alerts/alerts.test.yaml";
    run(&["promtool", "check", "rules", &path(ALERTS)])?;
    run(&["promtool", "test", "rules", &path(tests)])?;
    let after = |file, mark| -> Result<Vec<String>> {
        let text = read(file)?;
        let rests = text.lines().filter_map(|l| l.trim().strip_prefix(mark));
        Ok(rests.map(str::to_owned).collect())
    };
    let alerts = after(ALERTS, "- alert: ")?;
    assert!(alerts.len() > 10, "{alerts:?}");
    assert_eq!(after(tests, "- alertname: ")?, alerts);
    assert_eq!(after("docs/troubleshoot/runbooks.md", "## ")?, alerts);
    let anchors: Vec<String> = alerts.iter().map(|name| name.to_lowercase()).collect();
    let url = "runbook_url: http://localhost:3000/troubleshoot/runbooks.html#";
    assert_eq!(after(ALERTS, url)?, anchors);
    let drills = read("cluster-tests/tests/drills/monitoring/metrics.rs")?
        + &read("cluster-tests/tests/drills/kubernetes/controller.rs")?
        + &read("cluster-tests/tests/drills/failover/connections.rs")?
        + &read("cluster-tests/tests/drills/scaling/routed.rs")?
        + &read("cluster-tests/tests/drills/people/radius/logins.rs")?;
    for alert in &alerts {
        let short = alert.trim_start_matches("Evergate");
        assert!(
            drills.contains(&format!("{short:?}")),
            "no drill fires {alert}"
        );
    }
    Ok(())
}

#[drill]
fn every_panel_has_a_description() -> Result<()> {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)?)?;
    let panels = dashboard["panels"].as_array().context("no panels")?;
    // A row is only a heading. While it is collapsed, it holds its panels.
    let held = panels.iter().filter_map(|row| row["panels"].as_array());
    for panel in held.flatten().chain(panels) {
        let description = panel["description"].as_str().unwrap_or_default();
        ensure!(
            panel["type"] == "row" || description.ends_with('.'),
            "no sentence describes panel {}",
            panel["title"]
        );
    }
    Ok(())
}

#[drill(quick)]
fn metrics_follow_a_tunnel_and_are_as_documented() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.tables = TELEMETRY.into();
    let duo = Duo::start(&setup)?;
    let up = r#"child_up{connection="c1",child="c1",start_action="none"}"#;
    let handshakes = r#"handshakes_total{role="responder",kind="full"}"#;
    shows(
        &duo,
        &[(up, 0.0), (handshakes, 0.0), ("gateway_served", 1.0)],
    )?;
    duo.peer.initiate(C1, C1)?;
    let flow = duo.traffic(V4, 5)?;
    flow.runs(50, secs(20))?;
    flow.stop().is_lossless()?;
    let packets = duo.member.status()?["data_plane"]["packets_in"].as_f64();
    let packets = packets.context("no packets")?;
    let of_peer = r#"identity_packets_total{connection="c1",identity="peer1.test",direction="in"}"#;
    shows(
        &duo,
        &[
            (up, 1.0),
            (handshakes, 1.0),
            ("handshake_duration_seconds_count", 1.0),
            (r#"ike_sas{state="established"}"#, 1.0),
            (r#"esp_packets_total{direction="in"}"#, packets),
            ("sa_packets_total", packets),
            (of_peer, packets),
        ],
    )?;

    let metrics = scrape(&duo.lab, "gw")?;
    let file = duo.lab.dir().join("metrics");
    fs::write(&file, &metrics)?;
    let file = file.to_str().context("path")?;
    run(&["sh", "-c", "promtool check metrics <\"$0\"", file])?;
    let page = read("docs/reference/telemetry.md")?;
    let rows: Vec<&str> = page
        .lines()
        .filter(|line| line.starts_with("| `"))
        .collect();
    assert_eq!(names(&rows.join("\n")), names(&metrics));
    let used = read(ALERTS)? + &read(DASHBOARD)?;
    assert_eq!(&names(&used) - &names(&metrics), BTreeSet::new());

    duo.member.rekey_child(C1)?;
    let replaced = r#"sas_closed_total{sa="child",reason="rekeyed"}"#;
    shows(
        &duo,
        &[
            (r#"rekeys_total{sa="child"}"#, 1.0),
            (replaced, 1.0),
            (up, 1.0),
            (of_peer, packets),
        ],
    )?;
    duo.peer.terminate(C1)?;
    let deleted = r#"sas_closed_total{sa="ike",reason="deleted-by-peer"}"#;
    shows(&duo, &[(up, 0.0), (deleted, 1.0)])?;
    until(secs(20), "the series of the peer end", || {
        Ok(!scrape(&duo.lab, "gw")?.contains("peer1.test"))
    })?;
    duo.finish().map(drop)
}

#[drill]
fn prometheus_fires_for_a_tunnel_a_certificate_a_pool_and_refused_peers() -> Result<()> {
    let pki = Pki::new("root", Key::P256)?;
    let expired = pki.issue_expired("absent.test", Key::P256)?;
    let mut setup = Setup::new(V4);
    (setup.peer, setup.gateway) = roaming(1, &["0.0.0.0"]);
    setup.pools = pools("10.99.0.1/32", "fd00:99::/120");
    setup.gateway.tables = format!(
        "{TELEMETRY}[connections.absent]\nremote_addrs = [\"192.0.2.99\"]\n\
         remote = {{ auth = \"pubkey\", id = \"absent.test\", certs = [{:?}] }}\n\
         children.net = {{ remote_ts = [\"10.66.0.0/24\"], start_action = \"start\" }}\n",
        expired.own
    );
    let duo = Duo::start(&setup)?;
    let lab = &duo.lab;
    let target = "10.10.2.1:9451".to_owned();
    let prometheus = Prometheus::start(lab, "host", &[target])?;
    prometheus.fires(lab, &["AlertRaised", "TunnelDown", "CertificateExpiring"])?;
    let exhausted = "EvergatePoolNearlyExhausted".to_owned();
    assert!(!prometheus.firing(lab)?.contains(&exhausted));

    let mut wrong = setup.peer.clone();
    wrong.secret = "not the right one".into();
    duo.peer.load(&[wrong])?;
    refused(duo.peer.initiate_within(C1, 10))?;
    prometheus.fires(lab, &["HandshakesFailing", "TracesLost"])?;
    duo.peer.load(std::slice::from_ref(&setup.peer))?;
    duo.peer.initiate(C1, C1)?;
    prometheus.fires(lab, &["PoolNearlyExhausted"])?;
    drop(prometheus);
    duo.finish().map(drop)
}

#[drill]
fn prometheus_fires_for_packets_that_cannot_be_sent_and_a_full_disk() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.tables = TELEMETRY.into();
    let mut duo = Duo::start_with(&setup, &[(DISK, "size=16m,mode=0700")])?;
    duo.member.write_log_with_traffic()?;
    let prometheus = Prometheus::start(&duo.lab, "host", &["10.10.2.1:9451".into()])?;
    duo.peer.initiate(C1, C1)?;
    let flow = duo.traffic(V4, 10)?;
    until(
        secs(60),
        "Prometheus sees a healthy member with traffic",
        || {
            let busy = "rate(evergate_esp_packets_total[5s]) > 0 and on () evergate_healthy == 1";
            Ok(!prometheus.query(&duo.lab, busy)?.is_empty())
        },
    )?;
    let firing = prometheus.firing(&duo.lab)?.concat();
    ensure!(!firing.contains("Failed"), "{firing}");

    let firewall =
        "table ip t { chain out { type filter hook output priority 0; udp dport 4500 drop; }; }";
    duo.lab.exec("gw", &["nft", firewall])?;
    outage::is_reported(&duo.member, || outage::is_answered(&duo.lab))?;
    prometheus.fires(&duo.lab, &["PacketsDropped"])?;
    duo.member.fill_disk()?;
    prometheus.fires(&duo.lab, &["MemberFailed"])?;
    // The tunnel needs no disk.
    duo.lab.exec("gw", &["nft", "delete table ip t"])?;
    flow.runs(50, secs(10))?;
    drop((flow, prometheus));
    duo.member.kill9()?;
    duo.finish().map(drop)
}

#[drill]
fn prometheus_fires_for_members_with_slow_disks() -> Result<()> {
    let mut crowd = Crowd::start(Pace::Patient, |c| c.tables = TELEMETRY.into())?;
    let leader = crowd.place(true)?;
    let slow_down = |crowd: &mut Crowd, n: usize| {
        crowd.members[n % MEMBERS].stop()?;
        crowd.members[n % MEMBERS].start_again(&[("EVERGATE_SLOW_DISK", "300")])
    };
    slow_down(&mut crowd, leader + 1)?;
    let targets = [11, 12, 13].map(|n| format!("10.10.2.{n}:9451"));
    let prometheus = Prometheus::start(&crowd.lab, "host", &targets)?;
    let options = [
        "--count",
        "100000",
        "--concurrency",
        "2",
        "--timeout",
        "600",
    ];
    let handshakes = crowd.bench("handshake", &options)?;
    let name = format!("m{}", (leader + 1) % MEMBERS + 1);
    let fires = |lab: &_, alert: &str, labels: &str| {
        let query = format!("ALERTS{{alertname='Evergate{alert}', {labels}}}");
        Ok(!prometheus.query(lab, &query)?.is_empty())
    };
    until(secs(90), "it falls behind", || {
        fires(&crowd.lab, "ReplicationLag", &format!("member='{name}'"))
    })?;
    drop(handshakes);

    // The other two have committed without it. Now every majority has a slow disk.
    slow_down(&mut crowd, leader + 2)?;
    until(secs(90), "commits are slow", || {
        crowd.members[leader].ctl(&["drain", &name, "--undo"])?;
        fires(&crowd.lab, "CommitsSlow", "job='vpn'")
    })?;
    drop(prometheus);
    crowd.members.iter_mut().try_for_each(|m| m.kill9())?;
    crowd.lab.passed();
    Ok(())
}

#[drill]
fn prometheus_fires_as_members_die_and_answers_the_dashboard() -> Result<()> {
    let mut trio = Trio::start(Pace::Patient, Esp::InUdp, &[Gateway::usual()], |c| {
        c.tables = TELEMETRY.into();
    })?;
    let targets: Vec<String> = (0..MEMBERS)
        .map(|n| format!("10.10.2.{}:9451", 11 + n))
        .collect();
    let prometheus = Prometheus::start(&trio.lab, "host", &targets)?;
    let owner = place(&mut trio.members, "g1", false)?;
    trio.up("g1")?;
    until(secs(60), "every member reports the tunnel", || {
        Ok(prometheus.query(&trio.lab, "evergate_child_up == 1")?.len() == MEMBERS)
    })?;
    let of_members = ["MemberDown", "MemberUnreachable", "Takeover"];
    let of_cluster = ["NoMajority", "GatewayNotServed", "LeaseHeadroomLow"];
    until(secs(60), "no alert of these fires yet", || {
        let firing = prometheus.firing(&trio.lab)?.concat();
        ensure!(
            !of_members
                .iter()
                .chain(&of_cluster)
                .any(|name| firing.contains(name)),
            "{firing}"
        );
        Ok(true)
    })?;
    answers_the_dashboard(&prometheus, &trio)?;

    trio.members[owner].kill9()?;
    prometheus.fires(&trio.lab, &of_members)?;
    let successor = trio.active("g1")?;
    let third = (0..MEMBERS).find(|n| ![owner, successor].contains(n));
    trio.members[third.context("three members")?].kill9()?;
    prometheus.fires(&trio.lab, &["NoMajority"])?;
    // Holdover needs the gateway's links.
    trio.lab.ip(
        &evergate_cluster_tests::cluster::host(successor),
        "link set up0 down",
    )?;
    outage::is_reported(&trio.members[successor], || outage::is_answered(&trio.lab))?;
    prometheus.fires(&trio.lab, &of_cluster)?;
    drop(prometheus);
    trio.finish().map(drop)
}

/// Every query of the dashboard is valid, and those of its first row have an answer.
fn answers_the_dashboard(prometheus: &Prometheus, trio: &Trio) -> Result<()> {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)?)?;
    for panel in dashboard["panels"].as_array().context("no panels")? {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let query = target["expr"].as_str().context("no query")?;
            let query = query.replace("$namespace", ".*").replace("$job", "vpn");
            let query = query.replace("$__rate_interval", "1m");
            until(secs(20), &query, || {
                Ok(!prometheus.query(&trio.lab, &query)?.is_empty() || panel["type"] != "stat")
            })?;
        }
    }
    Ok(())
}
