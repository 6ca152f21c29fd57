//! Gateways that no ARP moves, with the files of packaging/examples/routed.

use anyhow::{Context, ensure};
use evergate_cluster_tests::cluster::{Gateway, MEMBERS, Trio, host};
use evergate_cluster_tests::lab::{Family, Lab};
use evergate_cluster_tests::member::WITH_FENCER;
use evergate_cluster_tests::process::{Process, run};
use evergate_cluster_tests::prometheus::Prometheus;
use evergate_cluster_tests::strongswan::Esp;
use evergate_cluster_tests::{Result, secs, until};
use nix::sys::signal::Signal;
use std::fs;

const G: &str = "g1";
const TESTS: &str = env!("CARGO_MANIFEST_DIR");
const ROUTER: &str = "peer9";

fn example(name: &str) -> String {
    format!("{TESTS}/../packaging/examples/routed/{name}")
}

/// The path of a file in a host's directory.
fn file(lab: &Lab, host: &str, name: &str) -> Result<String> {
    Ok(lab.dir_of(host)?.join(name).display().to_string())
}

fn bird(lab: &Lab, host: &str, configuration: &str) -> Result<Process> {
    let path = file(lab, host, "bird.conf")?;
    let socket = file(lab, host, "bird.ctl")?;
    fs::write(&path, configuration)?;
    let namespace = lab.namespace(host);
    let line = format!("ip netns exec {namespace} bird -f -c {path} -s {socket}");
    let log = lab.dir_of(host)?.join("bird.out");
    Process::start(&Vec::from_iter(line.split(' ')), &[], &log)
}

/// Gives each member a segment of its own behind a router, which also leads to the protected
/// network, and starts BIRD on all four.
fn behind_router(lab: &mut Lab) -> Result<Vec<Process>> {
    lab.add_peer(9)?;
    lab.sysctl(ROUTER, &["net.ipv4.ip_forward=1"])?;
    let link = |device: &str, other: &str, name: &str| {
        let other = lab.namespace(other);
        let add = format!("link add {device} up type veth peer name {name} netns {other}");
        lab.ip(ROUTER, &add)
    };
    link("in0", "gw", "router")?;
    lab.ip("gw", "link set router master inner up")?;
    lab.ip(ROUTER, "addr add 10.10.2.9/24 dev in0")?;
    lab.ip("host", "route add 10.10.1.0/24 via 10.10.2.9")?;
    lab.ip("peer1", "route add 203.0.113.0/24 via 192.0.2.9")?;
    let shipped = fs::read_to_string(example("bird.conf"))?;
    let mut birds = Vec::new();
    for n in 0..MEMBERS {
        let [router, own] = [1, 2].map(|last| format!("198.51.100.{}", 4 * n + last));
        let host = host(n);
        lab.ip(&host, "link del up0")?;
        link(&format!("seg{n}"), &host, "up0")?;
        lab.ip(ROUTER, &format!("addr add {router}/30 dev seg{n}"))?;
        lab.ip(&host, &format!("addr add {own}/30 dev up0"))?;
        lab.ip(&host, "link set up0 gso_max_segs 1 up")?;
        lab.ip(&host, &format!("route add default via {router}"))?;
        let configuration = shipped
            .replace("id 198.51.100.2", &format!("id {own}"))
            .replace("neighbor 198.51.100.1", &format!("neighbor {router}"));
        birds.push(bird(lab, &host, &configuration)?);
    }
    let shipped = fs::read_to_string(example("router-bird.conf"))?;
    birds.push(bird(lab, ROUTER, &shipped)?);
    Ok(birds)
}

/// Waits until the router hears of the gateway from exactly one member, which is not `former`.
fn sole_announcer(lab: &Lab, former: Option<usize>) -> Result<usize> {
    let socket = file(lab, ROUTER, "bird.ctl")?;
    let mut found = 0;
    until(secs(20), "one member announces the gateway", || {
        let routes = run(&["birdc", "-s", &socket, "show route 203.0.113.1/32"])?;
        let announces = |n: &usize| routes.contains(&format!("[m{} ", n + 1));
        let all: Vec<usize> = (0..MEMBERS).filter(announces).collect();
        ensure!(all.len() == 1 && Some(all[0]) != former, "{routes}");
        found = all[0];
        Ok(true)
    })?;
    Ok(found)
}

#[drill]
fn a_former_owner_stops_attracting_traffic_however_it_fails() -> Result<()> {
    let gateway = Gateway {
        outer: vec!["203.0.113.1/32".into()],
        inner: Vec::new(),
        ..Gateway::usual()
    };
    let mut trio = Trio::unstarted(Esp::InUdp, gateway, |c| c.remote = "203.0.113.1".into())?;
    let birds = behind_router(&mut trio.lab)?;
    trio.start_members(&[WITH_FENCER])?;
    let first = sole_announcer(&trio.lab, None)?;
    let sas = trio.up(G)?;
    let flow = trio.traffic(Family::V4, 20)?;
    let successor = |trio: &Trio, former: usize| -> Result<usize> {
        let owner = sole_announcer(&trio.lab, Some(former))?;
        flow.runs(10, secs(10))?;
        Ok(owner)
    };

    trio.members[first].kill9()?;
    let second = successor(&trio, first)?;
    // This process has no fencer, so it dies as if the fencer were killed too.
    trio.start_again(first)?;
    trio.move_to(second, G, first)?;
    ensure!(successor(&trio, second)? == first, "it has not moved");
    trio.members[first].kill9()?;
    let stopped = successor(&trio, first)?;
    trio.start_again(first)?;
    trio.has_caught_up(first)?;

    trio.signal(stopped, Signal::SIGSTOP)?;
    let cut = successor(&trio, stopped)?;
    trio.signal(stopped, Signal::SIGCONT)?;
    trio.has_caught_up(stopped)?;

    trio.cut(cut, true)?;
    let unplugged = successor(&trio, cut)?;
    trio.cut(cut, false)?;
    trio.has_caught_up(cut)?;

    // The members still reach each other, so only the owner's own check can move the gateway.
    trio.lab
        .ip(ROUTER, &format!("link set seg{unplugged} down"))?;
    let dead = successor(&trio, unplugged)?;

    // A host that dies withdraws nothing. Without BFD its route would stay for four minutes.
    birds[dead].signal(Signal::SIGSTOP)?;
    trio.members[dead].kill9()?;
    successor(&trio, dead)?;
    drop((flow, birds));
    trio.keeps(G, &sas)?;
    trio.finish().map(drop)
}

/// Starts moto on the protected host, and returns the hook's command.
fn aws(lab: &Lab) -> Result<(Process, String)> {
    let python = run(&[&format!("{TESTS}/scripts/moto")])?;
    let namespace = lab.namespace("host");
    let script = format!("{TESTS}/tests/drills/scaling/aws.py");
    let command = ["ip", "netns", "exec", &namespace, python.trim(), &script];
    let log = lab.dir_of("host")?.join("aws.out");
    let moto = Process::start(&command, &[("no_proxy", "*")], &log)?;
    let mut options = String::new();
    until(secs(60), "moto has started", || {
        let said = fs::read_to_string(&log)?;
        let found = said.lines().find_map(|line| line.strip_prefix("options: "));
        options.push_str(found.with_context(|| said.clone())?);
        Ok(true)
    })?;
    let urls = "--endpoint http://10.10.2.10:5000 --metadata http://10.10.2.10";
    Ok((moto, format!("{} {urls} {options}", example("aws"))))
}

fn ask_aws(lab: &Lab, path: &str) -> Result<String> {
    let url = format!("http://127.0.0.1/{path}");
    lab.exec("host", &["curl", "-fsS", "--noproxy", "*", &url])
}

/// Waits until the Elastic IP and the route lead to member `n`.
fn aws_leads_to(lab: &Lab, n: usize) -> Result<()> {
    until(secs(30), "AWS leads to the owner", || {
        let owners = ask_aws(lab, "owners")?;
        ensure!(owners.trim() == format!("m{0} m{0}", n + 1), "{owners}");
        Ok(true)
    })
}

#[drill]
fn the_hook_for_aws_follows_the_gateway_and_undoes_a_late_call() -> Result<()> {
    let mut trio = Trio::unstarted(Esp::InUdp, Gateway::usual(), |_| {})?;
    let (moto, hook) = aws(&trio.lab)?;
    let table = format!("[gateways.g1]\nhook = '{hook}'\n");
    for member in &trio.members {
        member.reconfigure("[gateways.g1]\n", &table)?;
    }
    trio.serve_metrics()?;
    trio.start_members(&[WITH_FENCER])?;
    let sas = trio.up(G)?;
    let first = trio.active(G)?;
    aws_leads_to(&trio.lab, first)?;

    let withdrawals = |trio: &Trio| -> Result<usize> {
        let log = trio.members[first].log()?;
        Ok(log.matches("withdraw for gateway g1").count())
    };
    trio.members[first].kill9()?;
    let before = withdrawals(&trio)?;
    let second = trio.active(G)?;
    aws_leads_to(&trio.lab, second)?;
    ask_aws(&trio.lab, &format!("give/{}", first + 1))?;
    trio.start_again(first)?;
    until(secs(20), "the next process withdraws", || {
        Ok(withdrawals(&trio)? > before)
    })?;
    aws_leads_to(&trio.lab, second)?;

    drop(moto);
    trio.move_to(second, G, first)?;
    trio.doctor_says(first, &["announce for gateway g1 failed", "curl"])?;
    let target = format!("10.10.2.{}:9451", 11 + first);
    Prometheus::start(&trio.lab, "host", &[target])?.fires(&trio.lab, &["RouteHookFailing"])?;
    trio.traffic(Family::V4, 10)?.runs(20, secs(10))?;
    trio.keeps(G, &sas)?;
    trio.finish().map(drop)
}
