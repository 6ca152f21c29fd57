//! Other programs on the host, such as network managers that know only their own entries, remove
//! the member's kernel configuration. Protected traffic stays protected.

use anyhow::ensure;
use evergate_cluster_tests::duo::{C1, Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::lab::inside;
use evergate_cluster_tests::sa::Endpoint;
use evergate_cluster_tests::{Result, secs, until};
use std::net::UdpSocket;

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

#[drill(quick)]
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

/// The member is dead, so nothing is put back. Neither the source of the protected host nor that of
/// the gateway itself is named by a local selector other than everything, or by any.
#[drill]
fn nothing_leaks_without_the_routing_rule_whatever_the_local_selectors() -> Result<()> {
    for local_ts in [&["0.0.0.0/0", "::/0"][..], &[]] {
        let mut setup = Setup::new(V4);
        setup.gateway.local_ts = local_ts.iter().map(|&net| net.into()).collect();
        let mut duo = Duo::start(&setup)?;
        duo.member.kill9()?;
        let lab = &duo.lab;
        for command in [
            "route add 10.10.1.0/24 via 192.0.2.1",
            "-6 route add fd00:10:1::/64 via 2001:db8::1",
            "rule del priority 220",
            "-6 rule del priority 220",
        ] {
            lab.ip("gw", command)?;
        }
        let socket = |host| lab.on(host, || Ok(UdpSocket::bind("[::]:9")?));
        let peer = socket("peer1")?;
        let senders = [socket("gw")?, socket("host")?];
        let send = |payload: &[u8]| {
            for sender in &senders {
                for to in inside(1) {
                    // The gateway's own packets are refused at once.
                    let _ = sender.send_to(payload, (to.as_str(), 9));
                }
            }
        };
        send(b"secret");
        let table = "table inet evergate-clear-evergate0";
        until(secs(10), "two of each family are dropped", || {
            let rules = lab.exec("gw", &["nft", &format!("list {table}")])?;
            ensure!(rules.matches("packets 2 ").count() == 2, "{rules}");
            Ok(true)
        })?;
        // Without the table, the way is open.
        lab.exec("gw", &["nft", &format!("delete {table}")])?;
        send(b"open");
        peer.set_read_timeout(Some(secs(10)))?;
        assert_eq!(peer.recv(&mut [0; 9])?, "open".len());
        duo.lab.passed();
    }
    Ok(())
}
