//! The cost of initiating to all sites at a start. One other member stands for all sites.

use super::{Args, PATIENCE, settle, sites, standalone, until_serving};
use crate::measure::{
    ms,
    results::{Line, Results, Turn},
};
use evergate_cluster_tests::connection::SECRET;
use evergate_cluster_tests::crowd::Crowd;
use evergate_cluster_tests::lab::{Family, Lab};
use evergate_cluster_tests::{Result, secs, until};
use evergate_testkit::usage::Usage;
use std::{thread::sleep, time::Instant};

/// The outer addresses of all sites.
const ADDRESSES: &str = "100.64.0.0/10";

pub(super) fn measure(args: &Args, results: &mut Results) -> Vec<Line> {
    let sizes = &args.sites;
    let cases = Vec::from_iter(sizes.iter().map(|size| format!("calling {size} sites")));
    results.rounds(args.rounds, &cases, |turn| round(sizes[turn.case], turn));
    let lines = cases.iter().map(|c| results.lines(c, Some(&cases[0])));
    lines.flatten().collect()
}

fn round(size: u32, turn: &mut Turn<'_>) -> Result<()> {
    let mut lab = Lab::new(1500)?;
    let host = lab.add_peer(1)?;
    // The peer answers at each site's address, which is also that site's identity.
    lab.ip(&host, &format!("route add local {ADDRESSES} dev lo"))?;
    lab.ip(
        "gw",
        &format!("route add {ADDRESSES} via {}", Family::V4.outer(1)),
    )?;
    let secret = format!("[secrets.all]\nsecret = '{SECRET}'\n");
    let file = format!(
        "[limits]\n{}\n{secret}[connections.all]\nremote.id = 'gw.test'\n\
         children.net.local_ts = ['10.128.0.0/9']\nchildren.net.remote_ts = ['10.10.2.0/24']\n",
        Crowd::peers().limits
    );
    let mut peer = standalone(&lab, &host, &file)?;
    let site = |n| {
        let (address, network) = (sites::address_of(n), sites::network_of(n));
        format!(
            "[connections.site{n}]\nremote_addrs = ['{address}']\nremote.id = '{address}'\n\
             local.id = 'gw.test'\nchildren.net.start_action = 'start'\n\
             children.net.local_ts = ['10.10.2.0/24']\nchildren.net.remote_ts = ['{network}']\n"
        )
    };
    let file = secret + &String::from_iter((0..size).map(site));
    let mut hub = standalone(&lab, "gw", &file)?;
    for member in [&mut peer, &mut hub] {
        member.spawn(&[])?;
        until_serving(member)?;
    }
    let pids = [hub.process()?.pid()];
    let before = Usage::of(&pids)?.cpu;
    let began = Instant::now();
    until(PATIENCE, "all sites are up", || {
        sleep(secs(1) / 2);
        Ok(hub.status()?["children"] == size)
    })?;
    turn.add("until all are up, s", began.elapsed().as_secs_f64())?;
    let used = settle(&pids)?.cpu - before;
    turn.add("CPU ms for each", ms(used) / f64::from(size))?;
    lab.passed();
    Ok(())
}
