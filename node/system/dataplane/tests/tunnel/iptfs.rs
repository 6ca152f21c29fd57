//! IP-TFS (RFC 9347) between two planes.

use crate::{
    gateways::{Case, Pair, assert_silent, eventually, exchange, range, uninterrupted},
    sizes::{arrives, discover, send_until_refused},
};
use evergate_dataplane::{ChildSa, DataPlane, DropReason, HeldPacket};
use evergate_model::{IptfsSettings, Mode};
use evergate_netns::privileged;
use std::{
    io::{Read, Write},
    net::{IpAddr, TcpListener, TcpStream, UdpSocket},
    time::{Duration, Instant},
};

const A: [u8; 4] = [192, 0, 2, 1];

fn end(case: Case, n: u8, spi: u32, settings: IptfsSettings) -> ChildSa {
    ChildSa {
        mode: Mode::Iptfs(settings),
        reservation: 1..1 << 30,
        ..case.end(n, spi)
    }
}

/// Connects the planes, with these settings at `a` and the usual ones at `b`.
fn connect(pair: &Pair, case: Case, spi: u32, settings: IptfsSettings) {
    let usual = end(case, 2, spi, IptfsSettings::default());
    pair.b.plane.install(usual).unwrap();
    pair.a.plane.install(end(case, 1, spi, settings)).unwrap();
}

fn sockets(pair: &Pair) -> (UdpSocket, UdpSocket) {
    (pair.a.host.udp("10.1.0.1:0"), pair.b.host.udp("10.2.0.1:0"))
}

fn paced(kbit_per_second: u32) -> IptfsSettings {
    IptfsSettings {
        packet_size: 1000,
        kbit_per_second,
        max_queue_size: 32_000,
        ..IptfsSettings::default()
    }
}

/// Makes `a` process what `send` sends as one batch, however busy the machine is.
fn at_once(pair: &Pair, count: usize, send: impl FnOnce()) {
    let hold = pair.a.plane.queue();
    let outer = evergate_dataplane::HoldScope::of_addresses(&[IpAddr::from(A)]);
    pair.a.plane.hold(&outer, &hold);
    send();
    let held = std::cell::RefCell::<Vec<HeldPacket>>::default();
    eventually("all is held back", || {
        held.borrow_mut().extend(hold.take(usize::MAX));
        held.borrow().len() == count
    });
    held.take().into_iter().for_each(|packet| hold.push(packet));
    pair.a.plane.resume(&outer, &hold);
}

#[test]
fn packets_of_any_size_pass_a_narrow_tunnel() {
    privileged(|| {
        let narrow = IptfsSettings {
            packet_size: 400,
            ..IptfsSettings::default()
        };
        for (case, has_helpers) in [
            (Case::PLAIN, false),
            (Case::IN_UDP, false),
            (Case::PLAIN, true),
        ] {
            let pair = Pair::spreading(has_helpers);
            connect(&pair, case, 0x1000, narrow);
            let (a, b) = sockets(&pair);
            discover(&a, true);
            exchange(&a, &b, 100);
            exchange(&b, &a, 100);
            let six = (
                pair.a.host.udp("[fd01::1]:0"),
                pair.b.host.udp("[fd02::1]:0"),
            );
            exchange(&six.0, &six.1, 100);
            eventually("inner packets are counted", || {
                (
                    pair.a.stats(0x1000).packets_out,
                    pair.b.stats(0x1001).packets_in,
                ) == (200, 200)
            });
            assert!(pair.a.stats(0x1000).next_sequence > Some(300));

            let listener = pair.b.host.run(|| TcpListener::bind("10.2.0.1:7").unwrap());
            let mut stream = pair
                .a
                .host
                .run(|| TcpStream::connect("10.2.0.1:7").unwrap());
            let sent: Vec<u8> = (0..=250).cycle().take(300_000).collect();
            let mut received = Vec::new();
            std::thread::scope(|scope| {
                let sent = &sent;
                scope.spawn(move || stream.write_all(sent).unwrap());
                let (mut stream, _) = listener.accept().unwrap();
                stream
                    .set_read_timeout(Some(Duration::from_secs(30)))
                    .unwrap();
                stream.read_to_end(&mut received).unwrap();
            });
            assert!(received == sent, "{case:?}");
        }
    });
}

#[test]
fn packets_share_an_outer_one_and_each_is_checked() {
    privileged(|| {
        let pair = Pair::new();
        let usual = IptfsSettings::default();
        pair.a.host.address("10.1.0.2/32", "lo");
        pair.a
            .plane
            .install(end(Case::PLAIN, 1, 0x1000, usual))
            .unwrap();
        let strict = ChildSa {
            remote_ts: vec![range("10.1.0.1", "10.1.0.1")],
            ..end(Case::PLAIN, 2, 0x1000, usual)
        };
        pair.b.plane.install(strict).unwrap();
        let (good, to) = sockets(&pair);
        let bad = pair.a.host.udp("10.1.0.2:0");
        socket2::SockRef::from(&good).set_tos_v4(0xba).unwrap();
        let wire = pair.a.host.capture("wire");
        at_once(&pair, 10, || {
            for from in [&good, &bad].repeat(5) {
                from.send_to(&[7; 72], to.local_addr().unwrap()).unwrap();
            }
        });
        for _ in 0..5 {
            let (_, from) = uninterrupted(|| to.recv_from(&mut [0; 100])).unwrap();
            assert_eq!(from, good.local_addr().unwrap());
        }
        eventually("the others are refused", || {
            pair.b.stats(0x1001).drops.get(DropReason::SelectorMismatch) == 5
        });
        assert_silent(&to);
        assert_eq!(pair.a.stats(0x1000).next_sequence, Some(2));
        let outer = wire.first(|p| p[9] == 50 && p[12..16] == A);
        assert_eq!(outer[1], 0, "neither DSCP nor ECN is copied");
    });
}

#[test]
fn without_fragmentation_the_sender_is_told() {
    privileged(|| {
        let pair = Pair::new();
        let whole = IptfsSettings {
            packet_size: 1380,
            fragmentation: false,
            ..IptfsSettings::default()
        };
        connect(&pair, Case::PLAIN, 0x1000, whole);
        let (from, to) = sockets(&pair);
        discover(&from, true);
        // 1380, less the outer IP header, ESP, the AGGFRAG header, and the inner IP and UDP header.
        let most = 1380 - 20 - 34 - 4 - 28;
        assert!(send_until_refused(&from, &to, most + 1) > 0);
        arrives(&from, &to, most).unwrap();
    });
}

#[test]
fn a_paced_tunnel_shows_one_size_and_rate() {
    privileged(|| {
        let pair = Pair::new();
        let wire = pair.a.host.capture("wire");
        let began = Instant::now();
        // A packet every 2 ms.
        connect(&pair, Case::PLAIN, 0x1000, paced(4000));
        let is_ours = |p: &&Vec<u8>| p[9] == 50 && p[12..16] == A;
        let mut seen = wire.until(|all| all.iter().filter(is_ours).count() >= 10);
        assert!(seen.iter().filter(is_ours).count() >= 10, "it pads");
        assert_eq!(pair.b.stats(0x1001).packets_in, 0);
        assert_eq!(pair.b.stats(0x1001).drops.total(), 0);
        let (from, to) = sockets(&pair);
        exchange(&from, &to, 48);
        seen.extend(wire.until(|all| all.iter().filter(is_ours).count() >= 40));
        assert!(seen.iter().filter(is_ours).all(|p| p.len() == 1000));

        eventually("the queue overflows", || {
            for _ in 0..50 {
                from.send_to(&[0; 1000], "10.2.0.1:9").unwrap();
            }
            pair.a.stats(0x1000).drops.get(DropReason::IptfsQueueFull) > 0
        });
        let sent = pair.a.stats(0x1000).next_sequence.unwrap() - 1;
        assert!(u128::from(sent) <= began.elapsed().as_millis() / 2 + 1);
    });
}

#[test]
fn what_waits_for_the_pacer_takes_the_next_child_sa() {
    privileged(|| {
        let pair = Pair::new();
        // It has no sequence number, so all that it takes waits.
        let stuck = ChildSa {
            reservation: 1..1,
            ..end(Case::PLAIN, 1, 0x1000, paced(4000))
        };
        pair.a.plane.install(stuck).unwrap();
        let (from, to) = sockets(&pair);
        for fill in 0..33 {
            from.send_to(&[fill; 972], to.local_addr().unwrap())
                .unwrap();
        }
        eventually("the last finds the queue full", || {
            pair.a.stats(0x1000).drops.get(DropReason::IptfsQueueFull) == 1
        });
        connect(&pair, Case::PLAIN, 0x2000, paced(4000));
        pair.a
            .plane
            .remove(0x1000, Duration::from_secs(60))
            .unwrap();
        for fill in 0..32 {
            let mut buffer = [0; 972];
            uninterrupted(|| to.recv(&mut buffer)).unwrap();
            assert_eq!(buffer, [fill; 972]);
        }
    });
}

#[test]
fn the_modes_do_not_mix() {
    privileged(|| {
        let pair = Pair::new();
        let iptfs = end(Case::PLAIN, 1, 0x1000, IptfsSettings::default());
        pair.a.plane.install(iptfs).unwrap();
        pair.b.plane.install(Case::PLAIN.end(2, 0x1000)).unwrap();
        let (a, b) = sockets(&pair);
        for (from, to, gateway, spi) in [(&a, &b, &pair.b, 0x1001), (&b, &a, &pair.a, 0x1000)] {
            from.send_to(b"x", to.local_addr().unwrap()).unwrap();
            eventually("it is dropped", || {
                gateway.stats(spi).drops.get(DropReason::MalformedPayload) == 1
            });
            assert_silent(to);
        }
    });
}
