//! The fast path by AF_XDP.

use crate::{
    gateways::{Case, Gateway, Pair, eventually, exchange, protected},
    guard::member_at,
    sizes::{arrives, discover, send_until_refused},
    streams::{ample, stream},
};
use evergate_dataplane::{
    CaptureFilter, ChildSa, DataPlane, DropReason, FastPathObstacles, PlaneConfig, PlaneEvent,
    TapSide,
};
use evergate_model::HeaderPolicy;
use evergate_netns::{Host, PATIENCE, wire};
use std::{
    collections::HashSet,
    net::{TcpListener, TcpStream, UdpSocket},
    pin::pin,
    process::Command,
    task::{Context, Poll, Waker},
};

/// Runs the body of a test that needs root. No user namespace may load BPF programs.
pub(crate) fn as_root(body: impl FnOnce()) {
    assert!(nix::unistd::geteuid().is_root(), "the fast path needs root");
    body();
}

fn config(devices: &[&str]) -> PlaneConfig {
    PlaneConfig {
        fast_path: devices.iter().map(|d| (*d).to_owned()).collect(),
        ..PlaneConfig::default()
    }
}

/// Drops ESP in the IP stack, so that only the fast path can carry it.
fn close_ip(host: &Host) {
    nft(
        host,
        "add table inet closed; \
         add chain inet closed in { type filter hook input priority 0; }; \
         add chain inet closed out { type filter hook output priority 0; }; \
         add rule inet closed in udp dport 4500 drop; \
         add rule inet closed out udp dport 4500 drop; \
         add rule inet closed in meta l4proto esp drop; \
         add rule inet closed out meta l4proto esp drop",
    );
}

fn open_ip(host: &Host) {
    nft(host, "delete table inet closed");
}

fn nft(host: &Host, command: &'static str) {
    host.run(move || {
        let output = Command::new("nft").arg(command).output();
        let output = output.expect("nftables is installed");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "nft {command}: {error}");
    });
}

/// Has the IP stack resolve the neighbours, so that later packets can bypass it.
fn acquaint(pair: &Pair) {
    let from = pair.a.host.udp("10.1.0.1:0");
    let to = pair.b.host.udp("10.2.0.1:0");
    exchange(&from, &to, 1);
    exchange(&to, &from, 1);
    close_ip(&pair.a.host);
    close_ip(&pair.b.host);
    // The test's own rules drop packets until the next hop is looked up again, so wait for that.
    pass_soon(&from, &to);
}

/// Waits until datagrams pass in both directions. Some may still be on their way.
fn pass_soon(from: &UdpSocket, to: &UdpSocket) {
    for (near, far) in [(from, to), (to, from)] {
        far.set_nonblocking(true).unwrap();
        eventually("a packet without IP", || {
            near.send_to(b"?", far.local_addr().unwrap()).unwrap();
            far.recv(&mut [0; 16]).is_ok()
        });
    }
}

/// Two gateways with a host behind each, and the hosts' addresses.
struct Sites {
    pair: Pair,
    hosts: [Host; 2],
}

const HOSTS: [[&str; 2]; 2] = [
    ["10.1.1.2:0", "10.2.1.2:0"],
    ["[fd01:1::2]:0", "[fd02:1::2]:0"],
];

impl Sites {
    /// The inner interfaces appear after the planes have started.
    fn start(case: Case, always_spreads: bool) -> Self {
        let pair = Pair::with(PlaneConfig {
            workers: 2,
            always_spreads,
            fast_path_inner: vec!["lan".into()],
            ..config(&["wire"])
        });
        assert!(pair.a.plane.fast_path()[1].failure.is_some());
        ample(&pair, 0x1000, case);
        let hosts = [Host::new(), Host::new()];
        let sites = Self { pair, hosts };
        sites.plug_in();
        sites
    }

    /// Connects the hosts, and then has the gateways' kernels drop all that they would forward.
    fn plug_in(&self) {
        let gateways = [&self.pair.a.host, &self.pair.b.host];
        for (n, (gateway, host)) in (1..).zip(gateways.into_iter().zip(&self.hosts)) {
            wire(gateway, "lan", host, "lan");
            for (end, last) in [(gateway, 1), (host, 2)] {
                end.address(&format!("10.{n}.1.{last}/24"), "lan");
                end.address(&format!("fd0{n}:1::{last}/64"), "lan");
            }
            host.ip(&format!("route add default via 10.{n}.1.1"));
            host.ip(&format!("-6 route add default via fd0{n}:1::1"));
            gateway.sysctl("ipv4/ip_forward", "1");
            gateway.sysctl("ipv6/conf/all/forwarding", "1");
            nft(gateway, "add table inet closed; flush table inet closed");
        }
        self.wait_for_traffic();
        for gateway in gateways {
            nft(
                gateway,
                "add chain inet closed pass { type filter hook forward priority 0; }; add rule inet closed pass drop",
            );
        }
        self.wait_for_traffic();
    }

    fn wait_for_traffic(&self) {
        for family in 0..2 {
            let (near, far) = self.sockets(family);
            pass_soon(&near, &far);
        }
    }

    fn sockets(&self, family: usize) -> (UdpSocket, UdpSocket) {
        let [near, far] = HOSTS[family];
        (self.hosts[0].udp(near), self.hosts[1].udp(far))
    }

    /// Sends a datagram to the host behind `b`, and returns whether it bypasses the kernel of `b`.
    fn bypasses(&self) -> bool {
        let (near, far) = self.sockets(0);
        let b = &self.pair.b;
        let counts = || (b.stats(0x1001).bytes_in, b.plane.fast_path()[1].inner[1]);
        let before = counts();
        near.send_to(&[0; 1000], far.local_addr().unwrap()).unwrap();
        eventually("its delivery", || counts().0 > before.0 + 1000);
        counts().1 > before.1
    }
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn hosts_behind_inner_interfaces_reach_each_other_without_the_kernel() {
    as_root(|| {
        for (case, has_helpers) in [
            (Case::PLAIN, false),
            (Case::IN_UDP, false),
            (Case::PLAIN, true),
        ] {
            let sites = Sites::start(case, has_helpers);
            for (family, [_, server]) in HOSTS.into_iter().enumerate() {
                let (near, far) = sites.sockets(family);
                exchange(&near, &far, 100);
                exchange(&far, &near, 100);
                // The hosts leave checksums and segmentation to their interfaces.
                let listener = sites.hosts[1].run(move || TcpListener::bind(server).unwrap());
                let at = listener.local_addr().unwrap();
                let client = sites.hosts[0].run(move || TcpStream::connect_timeout(&at, PATIENCE));
                let client = client.unwrap();
                let (server, _) = listener.accept().unwrap();
                server.set_read_timeout(Some(PATIENCE)).unwrap();
                stream(&client, &server);
            }
            let status = sites.pair.b.plane.fast_path();
            assert!(status.iter().all(|s| s.failure.is_none()), "{status:?}");
            let counts = [status[0].outer, status[1].inner].concat();
            assert!(counts.iter().all(|count| *count >= 200), "{status:?}");

            sites.pair.a.host.ip("link del lan");
            sites.pair.b.host.ip("link del lan");
            sites.plug_in();
        }
    });
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn the_kernel_gets_what_its_firewall_must_see() {
    as_root(|| {
        let sites = Sites::start(Case::IN_UDP, false);
        let b = &sites.pair.b;
        eventually("the fast path", || sites.bypasses());

        let inner = Some("a pool is masqueraded".to_owned());
        b.plane.restrict_fast_path(FastPathObstacles {
            outer: None,
            inner: inner.clone(),
        });
        eventually("the obstacle", || !sites.bypasses());
        assert_eq!(b.plane.fast_path()[1].failure, inner);
        b.plane.restrict_fast_path(FastPathObstacles::default());
        eventually("the fast path", || sites.bypasses());

        b.plane.guard(&member_at(["10.2.1.2", "fd02:1::2"]));
        assert!(!sites.bypasses(), "the guard");
        b.plane.guard(&member_at(["10.2.1.3", "fd02:1::3"]));
        eventually("the fast path", || sites.bypasses());

        b.plane.protect_more(&protected(&["10.2.1.2/32"])).unwrap();
        b.host.ip("route del 10.2.1.2/32 table 220");
        b.host.ip("route del 10.2.1.2/32 table 220");
        assert!(!sites.bypasses(), "the leak filter");
    });
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn a_capture_has_the_packets_of_both_sides() {
    capture_both_sides(false);
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn a_capture_has_the_packets_that_helpers_handle() {
    capture_both_sides(true);
}

fn capture_both_sides(has_helpers: bool) {
    as_root(|| {
        let sites = Sites::start(Case::IN_UDP, has_helpers);
        let filter = CaptureFilter {
            children: [0x1000].into(),
            ike: HashSet::new(),
        };
        let mut capture = sites.pair.a.plane.capture(filter, 2000).unwrap();
        let (near, far) = sites.sockets(0);
        // One worker has finished with a packet before it sends the next.
        for _ in 0..2 {
            exchange(&near, &far, 1);
            exchange(&far, &near, 1);
        }
        let mut seen = Vec::new();
        let mut context = Context::from_waker(Waker::noop());
        while let Poll::Ready(Some(frame)) = pin!(capture.next()).poll(&mut context) {
            seen.push((frame.side, frame.outbound));
        }
        for side in [TapSide::Clear, TapSide::Encrypted] {
            assert!(
                seen.contains(&(side, true)) && seen.contains(&(side, false)),
                "{seen:?}"
            );
        }
    });
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn packets_pass_both_ways_and_ip_does_not_see_them() {
    as_root(|| {
        for outer_v6 in [false, true] {
            for (workers, case) in [(1, Case::PLAIN), (3, Case::PLAIN), (3, Case::IN_UDP)] {
                let pair = Pair::with(PlaneConfig {
                    workers,
                    ..config(&["wire"])
                });
                pair.connect(0x1000, Case { outer_v6, ..case });
                acquaint(&pair);
                let drops = || (pair.a.stats(0x1000).drops, pair.b.stats(0x1001).drops);
                let before = drops();
                for (near, far) in [("10.1.0.1:0", "10.2.0.1:0"), ("[fd01::1]:0", "[fd02::1]:0")] {
                    let near = pair.a.host.udp(near);
                    let far = pair.b.host.udp(far);
                    exchange(&near, &far, 100);
                    exchange(&far, &near, 100);
                }
                assert_eq!(drops(), before);
            }
        }
    });
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn more_than_the_ring_holds_goes_through_it() {
    as_root(|| {
        let pair = Pair::with(config(&["wire"]));
        pair.connect(0x1000, Case::PLAIN);
        acquaint(&pair);
        let from = pair.a.host.udp("10.1.0.1:0");
        let to = pair.b.host.udp("10.2.0.1:0");
        exchange(&from, &to, 5000);
        exchange(&to, &from, 5000);
    });
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn packets_that_exceed_a_frame_take_the_ordinary_path() {
    as_root(|| {
        let pair = Pair::with(PlaneConfig {
            tun_mtu: 3500,
            ..config(&["wire"])
        });
        for gateway in [&pair.a, &pair.b] {
            gateway.host.ip("link set wire mtu 4000");
        }
        pair.connect(0x1000, Case::PLAIN);
        acquaint(&pair);
        open_ip(&pair.a.host);
        open_ip(&pair.b.host);
        let from = pair.a.host.udp("10.1.0.1:0");
        let to = pair.b.host.udp("10.2.0.1:0");
        for _ in 0..100 {
            arrives(&from, &to, 3000).unwrap();
            arrives(&from, &to, 100).unwrap();
            arrives(&to, &from, 3000).unwrap();
        }
        assert_eq!(pair.b.plane.totals().drops.total(), 0);
    });
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn a_neighbour_with_another_address_is_followed() {
    as_root(|| {
        let pair = Pair::with(config(&["wire"]));
        pair.connect(0x1000, Case::PLAIN);
        acquaint(&pair);
        pair.b.host.ip("link set wire address 02:00:00:00:00:77");
        pair.a
            .host
            .ip("neigh replace 192.0.2.2 lladdr 02:00:00:00:00:77 dev wire nud stale");
        let from = pair.a.host.udp("10.1.0.1:0");
        let to = pair.b.host.udp("10.2.0.1:0");
        to.set_nonblocking(true).unwrap();
        eventually("a packet to the new address", || {
            from.send_to(b"?", to.local_addr().unwrap()).unwrap();
            to.recv(&mut [0; 16]).is_ok()
        });
        // The kernel must probe the neighbour even though nothing else uses it.
        eventually("the kernel's look at the neighbour", || {
            from.send_to(b"?", to.local_addr().unwrap()).unwrap();
            let neighbour = pair.a.host.ip_output("neigh show 192.0.2.2 dev wire");
            neighbour.contains("02:00:00:00:00:77") && !neighbour.contains("STALE")
        });
    });
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn fragments_are_left_to_ip() {
    as_root(|| {
        let pair = Pair::with(config(&["wire"]));
        for (gateway, n) in [(&pair.a, 1), (&pair.b, 2)] {
            let end = ChildSa {
                headers: HeaderPolicy {
                    df: false,
                    ..HeaderPolicy::default()
                },
                ..Case::PLAIN.end(n, 0x1000)
            };
            gateway.plane.install(end).unwrap();
        }
        pair.a.host.ip("link set wire mtu 1300");
        let from = pair.a.host.udp("10.1.0.1:0");
        let to = pair.b.host.udp("10.2.0.1:0");
        arrives(&from, &to, 100).unwrap();
        arrives(&from, &to, 1350).unwrap();
        arrives(&from, &to, 100).unwrap();
    });
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn a_narrower_path_is_noticed() {
    as_root(|| {
        for (outer_v6, case) in [
            (false, Case::PLAIN),
            (true, Case::PLAIN),
            (false, Case::IN_UDP),
        ] {
            let pair = Pair::routed_with(1300, config(&["wire"]));
            let case = Case { outer_v6, ..case };
            pair.connect(0x1000, case);
            acquaint(&pair);
            let from = pair.a.host.udp("10.1.0.1:0");
            let to = pair.b.host.udp("10.2.0.1:0");
            discover(&from, true);
            arrives(&from, &to, 100).unwrap();
            // A router drops the packet and notifies the host; then the plane answers the sender.
            let before = pair.a.stats(0x1000);
            assert_eq!(before.path_mtu, Some(1500));
            let sent = send_until_refused(&from, &to, 1330);
            let after = pair.a.stats(0x1000);
            assert_eq!(after.path_mtu, Some(1300));
            let lost = after.packets_out - before.packets_out;
            let told = after.drops.get(DropReason::TooBig);
            assert!(
                lost >= 1 && told >= 1 && sent < 10,
                "{lost} lost, {told} told of {sent}"
            );
            arrives(&from, &to, 1150).unwrap();
        }
    });
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn esp_that_is_forwarded_is_not_taken() {
    as_root(|| {
        let pair = Pair::routed(1500);
        pair.connect(0x1000, Case::PLAIN);
        let router = pair.router.as_ref().unwrap();
        let (plane, mut events) =
            router.run(|| evergate_dataplane::Userspace::start(config(&["to1", "to2"])).unwrap());
        plane.protect(protected(&["10.9.0.0/16"])).unwrap();
        let from = pair.a.host.udp("10.1.0.1:0");
        let to = pair.b.host.udp("10.2.0.1:0");
        exchange(&from, &to, 50);
        exchange(&to, &from, 50);
        assert_eq!(plane.totals().drops.get(DropReason::UnknownSpi), 0);
        let told = std::iter::from_fn(|| events.try_recv().ok());
        assert!(
            !told
                .into_iter()
                .any(|e| matches!(e, PlaneEvent::UnknownSpi { .. }))
        );
        plane.shutdown();
    });
}

#[test]
#[cfg_attr(not(feature = "drills"), ignore = "needs root")]
fn when_the_plane_ends_ip_has_its_packets_again() {
    as_root(|| {
        let Pair { a, b, .. } = {
            let pair = Pair::with(config(&["wire"]));
            pair.connect(0x1000, Case::PLAIN);
            acquaint(&pair);
            pair
        };
        open_ip(&a.host);
        open_ip(&b.host);
        let a = Gateway::start(a.end(), PlaneConfig::default());
        let b = Gateway::start(b.end(), PlaneConfig::default());
        a.plane.protect(protected(&["10.2.0.0/16"])).unwrap();
        b.plane.protect(protected(&["10.1.0.0/16"])).unwrap();
        a.plane.install(Case::PLAIN.end(1, 0x1000)).unwrap();
        b.plane.install(Case::PLAIN.end(2, 0x1000)).unwrap();
        let from = a.host.udp("10.1.0.1:0");
        let to = b.host.udp("10.2.0.1:0");
        exchange(&from, &to, 10);
        exchange(&to, &from, 10);
    });
}
