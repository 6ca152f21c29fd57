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
    let site = |n| {
        format!(
            "[connections.site{n}]\nlocal.id = 'client-{n}.test'\nremote.id = 'gw.test'\n\
             children.net.local_ts = ['{}']\nchildren.net.remote_ts = ['10.10.2.0/24']\n",
            sites::network_of(n)
        )
    };
    let all: String = (0..size).map(site).collect();
    let limits = Crowd::peers().limits;
    let file = format!("[limits]\n{limits}\n[secrets.all]\nsecret = '{SECRET}'\n{all}");
    let mut peer = standalone(&lab, &host, &file)?;
    let calling = format!(
        "remote_addrs = ['{}']\nchildren.net.start_action = 'start'\nencap",
        Family::V4.outer(1)
    );
    let file = sites::tables(size, 0..0).replace("encap", &calling);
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
