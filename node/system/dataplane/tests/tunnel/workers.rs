//! Several workers: packets are spread over them, and none overtakes another of its flow.

use crate::fast_path::as_root;
use crate::gateways::{Case, Gateway, Pair, eventually, exchange, range, uninterrupted};
use evergate_dataplane::{ChildSa, DataPlane, DropReason, PlaneConfig};
use evergate_model::PerCpu;
use evergate_netns::privileged;
use std::{collections::HashMap, net::UdpSocket, ops::Range, path::PathBuf, thread};

const WORKERS: usize = 4;
const FLOWS: u16 = 16;
/// Bursts per flow.
const BURSTS: u32 = 30;
const BURST: u32 = 16;

fn several(always_spreads: bool) -> Pair {
    Pair::with(PlaneConfig {
        workers: WORKERS,
        always_spreads,
        ..PlaneConfig::default()
    })
}

/// The network namespace of a gateway, and of its plane's threads.
fn namespace(gateway: &Gateway) -> PathBuf {
    let ours = || std::fs::read_link("/proc/thread-self/ns/net").unwrap();
    gateway.host.run(ours)
}

/// Returns the CPU time in nanoseconds of these gateways' threads with this name prefix. Excludes
/// the planes of concurrent tests.
fn worked(pair: &Pair, name: &str) -> HashMap<String, u64> {
    let namespaces = [namespace(&pair.a), namespace(&pair.b)];
    let is_ours = |namespace| namespaces.contains(&namespace);
    let mut worked = HashMap::new();
    for task in std::fs::read_dir("/proc/self/task").unwrap().flatten() {
        if !std::fs::read_link(task.path().join("ns/net")).is_ok_and(is_ours) {
            continue;
        }
        let read = |file| std::fs::read_to_string(task.path().join(file)).unwrap_or_default();
        let comm = read("comm");
        let stat = read("schedstat");
        let time = stat.split_whitespace().next().and_then(|n| n.parse().ok());
        if comm.starts_with(name) {
            let all: &mut u64 = worked.entry(comm.trim().to_owned()).or_default();
            *all += time.unwrap_or(0);
        }
    }
    worked
}

/// Returns the baseline CPU times, once every worker has started and set its name.
fn worked_before(pair: &Pair, name: &str) -> HashMap<String, u64> {
    eventually("the workers begin", || worked(pair, name).len() == WORKERS);
    worked(pair, name)
}

/// Returns the number of workers that used more CPU time than startup takes.
fn busy(before: &HashMap<String, u64>, after: &HashMap<String, u64>) -> usize {
    let grew = |(name, worked): &(&String, &u64)| **worked > before[*name] + 300_000;
    after.iter().filter(grew).count()
}

/// Sends numbers in bursts that fit every queue on the path. Each is echoed on the same flow.
fn talk(near: &UdpSocket, far: &UdpSocket) {
    for burst in 0..BURSTS {
        let numbers = burst * BURST..(burst + 1) * BURST;
        for n in numbers.clone() {
            near.send(&n.to_be_bytes()).unwrap();
        }
        for n in numbers.clone() {
            assert_eq!(next(far), n);
            far.send(&n.to_be_bytes()).unwrap();
        }
        for n in numbers {
            assert_eq!(next(near), n);
        }
    }
}

/// Talks on these flows at once.
fn talk_on_flows(pair: &Pair, flows: Range<u16>) {
    thread::scope(|scope| {
        for flow in flows {
            let near = pair.a.host.udp(&format!("10.1.0.1:{}", 5000 + flow));
            let far = pair.b.host.udp(&format!("10.2.0.1:{}", 6000 + flow));
            near.connect(far.local_addr().unwrap()).unwrap();
            far.connect(near.local_addr().unwrap()).unwrap();
            scope.spawn(move || talk(&near, &far));
        }
    });
}

fn next(socket: &UdpSocket) -> u32 {
    let mut buffer = [0; 4];
    let received = uninterrupted(|| socket.recv(&mut buffer));
    assert_eq!(received.expect("nothing is lost"), 4);
    u32::from_be_bytes(buffer)
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn the_queues_of_the_fast_path_are_spread_over_the_workers() {
    as_root(|| {
        let pair = Pair::with_queues(PlaneConfig {
            workers: WORKERS,
            fast_path: vec!["wire".into()],
            ..PlaneConfig::default()
        });
        // One peer after the other, each with an address of its own inside and outside.
        let peers = 101..=132;
        for (i, n) in peers.clone().enumerate() {
            let inside = format!("10.1.0.{n}");
            let outside = format!("192.0.2.{n}");
            pair.a.host.address(&format!("{inside}/32"), "lo");
            pair.a.host.address(&format!("{outside}/24"), "wire");
            let spi = 0x1000 + 2 * u32::try_from(i).unwrap();
            let peer = vec![range(&inside, &inside)];
            let mut near = Case::PLAIN.end(1, spi);
            near.outer.local.set_ip(outside.parse().unwrap());
            near.local_ts.clone_from(&peer);
            pair.a.plane.install(near).unwrap();
            let mut far = Case::PLAIN.end(2, spi);
            far.outer.remote.set_ip(outside.parse().unwrap());
            far.remote_ts = peer;
            pair.b.plane.install(far).unwrap();
        }
        let before = worked_before(&pair, "evergate-in");
        for n in peers {
            let near = pair.a.host.udp(&format!("10.1.0.{n}:0"));
            exchange(&near, &pair.b.host.udp("10.2.0.1:0"), 100);
        }
        assert!(busy(&before, &worked(&pair, "evergate-in")) >= 2);
    });
}

#[test]
fn flows_are_spread_and_none_is_reordered() {
    privileged(|| {
        for (case, has_helpers) in [Case::PLAIN, Case::IN_UDP]
            .into_iter()
            .flat_map(|case| [(case, false), (case, true)])
        {
            let pair = several(has_helpers);
            // All flows share one Child SA with the smallest window, which detects any packet
            // overtaken by 64 others.
            for (gateway, n) in [(&pair.a, 1), (&pair.b, 2)] {
                let end = ChildSa {
                    replay_window: 64,
                    reservation: 1..1_000_000,
                    ..case.end(n, 0x1000)
                };
                gateway.plane.install(end).unwrap();
            }
            let before = worked_before(&pair, "evergate-out");
            talk_on_flows(&pair, 0..FLOWS);
            assert!(busy(&before, &worked(&pair, "evergate-out")) >= 2);
            for gateway in [&pair.a, &pair.b] {
                let drops = gateway.plane.totals().drops;
                assert_eq!(drops.get(DropReason::Replay), 0, "{case:?}");
            }
        }
    });
}

#[test]
fn per_cpu_sas_put_one_peer_on_all_workers_in_order() {
    privileged(|| {
        for (case, fast_path) in [
            (Case::PLAIN, vec![]),
            (Case::IN_UDP, vec![]),
            (Case::PLAIN, vec!["wire".into()]),
        ] {
            let pair = Pair::with(PlaneConfig {
                workers: WORKERS,
                fast_path,
                ..PlaneConfig::default()
            });
            let cpus = [None, Some(0), Some(1), Some(2), Some(3)];
            let spis = [0x1000, 0x1002, 0x1004, 0x1006, 0x1008];
            for (spi, cpu) in spis.into_iter().zip(cpus) {
                for (gateway, n) in [(&pair.a, 1), (&pair.b, 2)] {
                    let mut end = case.end(n, spi);
                    end.per_cpu = Some(PerCpu { group: 7, cpu });
                    (end.replay_window, end.reservation) = (64, 1..1_000_000);
                    gateway.plane.install(end).unwrap();
                }
            }
            // Until the next hop is known, packets take another way than later ones.
            exchange(
                &pair.a.host.udp("10.1.0.1:0"),
                &pair.b.host.udp("10.2.0.1:0"),
                100,
            );
            let before = worked_before(&pair, "evergate-in");
            let carried = |spi: u32| pair.a.stats(spi).packets_out >= (BURSTS * BURST).into();
            // The kernel's hash decides which worker gets a flow.
            let all_carry = (0..8).any(|round| {
                talk_on_flows(&pair, round * FLOWS..(round + 1) * FLOWS);
                spis[1..].iter().copied().all(carried)
            });
            assert!(all_carry, "{case:?}");
            assert_eq!(pair.a.stats(spis[0]).packets_out, 0, "the fallback");
            assert_eq!(
                busy(&before, &worked(&pair, "evergate-in")),
                WORKERS,
                "{case:?}"
            );
        }
    });
}
