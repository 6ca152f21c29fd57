//! Other programs on the host, such as network managers that know only their own entries, remove
//! the member's kernel configuration. Protected traffic stays protected.

use anyhow::ensure;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};

/// Lists the kernel rules and routes that keep protected packets from leaking.
fn protection(duo: &Duo) -> Result<String> {
    let mut all = String::new();
    for family in ["-4", "-6"] {
        for what in [&["rule"][..], &["route", "show", "table", "220"]] {
            let command = [&["ip", family], what].concat();
            all += &duo.lab.exec("gw", &command)?;
        }
    }
    Ok(all)
}

#[test]
fn what_another_program_removes_is_put_back() -> Result<()> {
    let duo = Duo::start(&Setup::new(V4))?;
    // Most hosts have such a route. Without protection, packets would leak through it.
    let way = "route add 10.10.1.0/24 via 192.0.2.1";
    duo.lab.ip("gw", way)?;
    duo.peer.initiate(C1, C1)?;
    let spis = duo.agree(1)?;
    let before = protection(&duo)?;
    ensure!(before.contains("lookup 220") && before.contains("blackhole"));
    // Run traffic throughout: nothing may leak before the configuration is restored either.
    let flow = duo.traffic(V4, 1)?;
    flow.runs(50, secs(10))?;
    for removes in [
        "rule del priority 220",
        "-6 rule del priority 220",
        "route flush table 220",
        "link set evergate0 down",
    ] {
        duo.lab.ip("gw", removes)?;
        until(secs(10), &format!("it is back after {removes}"), || {
            let now = protection(&duo)?;
            ensure!(now == before, "{before}\nnow:\n{now}");
            Ok(true)
        })?;
    }
    flow.runs(50, secs(10))?;
    flow.stop().has_no_duplicate()?;
    let log = duo.member.log()?;
    let said = log.matches("event=\"kernel-restored\"").count();
    ensure!((1..=3).contains(&said), "said {said} times: {log}");
    // Repeated interference is reported.
    until(secs(10), "the doctor says so", || {
        let told = duo.member.ctl(&["doctor"]);
        let told = told.unwrap_or_else(|e| e.to_string());
        ensure!(told.contains("repeatedly removed"), "{told}");
        Ok(true)
    })?;
    duo.keeps(&spis)?;
    duo.finish().map(drop)
}
