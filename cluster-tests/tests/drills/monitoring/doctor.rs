//! The doctor reports configuration and host problems that affect tunnels, without any need to
//! inspect packets.

use anyhow::ensure;
use evergate_cluster_tests::duo::{Duo, Setup};
use evergate_cluster_tests::lab::Family::V4;
use evergate_cluster_tests::outage;
use evergate_cluster_tests::{Result, secs, until};
use std::fs;

/// Waits until the doctor's output contains all of `parts`.
fn says(duo: &Duo, parts: &[&str]) -> Result<()> {
    until(secs(60), "the doctor says what is wrong", || {
        let told = duo.member.ctl(&["doctor"])?;
        let missing = parts.iter().find(|part| !told.contains(**part));
        ensure!(missing.is_none(), "{missing:?} is not in:\n{told}");
        Ok(true)
    })
}

#[drill]
fn what_keeps_a_tunnel_from_working_is_found() -> Result<()> {
    let mut setup = Setup::new(V4);
    setup.gateway.actions = "start_action = \"start\"".into();
    setup.peer.secret = "not what the gateway has".into();
    let duo = Duo::start(&setup)?;
    outage::is_reported(&duo.member, || outage::is_answered(&duo.lab))?;
    says(
        &duo,
        &[
            "error: m1: traffic: child \"c1\" of connection \"c1\" should be up",
            "AUTHENTICATION_FAILED",
        ],
    )?;
    // Problems caused by the host's network and other programs.
    for args in [
        "route add 10.10.1.0/24 via 192.0.2.1",
        "rule add to 10.10.1.0/24 lookup main priority 100",
        "route add 192.0.2.1/32 dev in0",
    ] {
        duo.lab.ip("gw", args)?;
    }
    let settings = ["net.ipv4.ip_forward=0", "net.ipv4.conf.up0.rp_filter=1"];
    duo.lab
        .exec("gw", &[&["sysctl", "-qw"], &settings[..]].concat())?;
    // An operator's mistake in the file.
    let file = duo.member.dir().join("evergate.toml");
    fs::write(&file, fs::read_to_string(&file)? + "[conections]\n")?;
    says(
        &duo,
        &[
            "routing: packets for 10.10.1.1/32 are routed via",
            "rp_filter: traffic for 192.0.2.2 on up0",
            "forwarding: net.ipv4.ip_forward is 0",
            "error: m1: file: a restart would fail",
        ],
    )?;
    duo.finish().map(drop)
}
