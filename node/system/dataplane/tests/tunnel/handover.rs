//! Packets that are held back, and go through later or elsewhere.

use crate::gateways::{Case, Gateway, Pair, assert_silent, eventually, uninterrupted};
use evergate_dataplane::{
    ChildSa, DataPlane, DatagramKind, DropReason, HeldPacket, Hold, HoldScope, OuterDatagram,
    PlaneEvent,
};
use evergate_model::Endpoints;
use evergate_netns::privileged;
use std::{
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

const OUTER: [IpAddr; 2] = [
    IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2)),
    IpAddr::V6(std::net::Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 2)),
];

fn hold(gateway: &Gateway) -> Arc<Hold> {
    let hold = gateway.plane.queue();
    gateway.plane.hold(&HoldScope::of_addresses(&OUTER), &hold);
    hold
}

fn send(from: &UdpSocket, to: SocketAddr, numbers: std::ops::Range<u8>) {
    for n in numbers {
        from.send_to(&[n], to).unwrap();
    }
}

fn arrive(at: &UdpSocket, numbers: std::ops::Range<u8>) {
    for n in numbers {
        let mut buffer = [0; 16];
        let len = uninterrupted(|| at.recv(&mut buffer)).unwrap();
        assert_eq!(buffer[..len], [n]);
    }
}

#[test]
fn nothing_passes_in_either_direction_without_a_lease() {
    privileged(|| {
        let pair = Pair::new();
        let at_b = Case::PLAIN.end(2, 0x1000);
        let gate = Arc::clone(&at_b.gate);
        pair.a.plane.install(Case::PLAIN.end(1, 0x1000)).unwrap();
        pair.b.plane.install(at_b).unwrap();
        let a = pair.a.host.udp("10.1.0.1:0");
        let b = pair.b.host.udp("10.2.0.1:0");
        let to_a = a.local_addr().unwrap();
        let to_b = b.local_addr().unwrap();
        gate.close();
        send(&a, to_b, 0..1);
        send(&b, to_a, 0..1);
        let dropped = || pair.b.stats(0x1001).drops.get(DropReason::NoLease);
        eventually("both packets are dropped", || dropped() == 2);
        assert_eq!(pair.b.stats(0x1001).replay_edge, 0, "nothing was opened");
        gate.open_until(Duration::MAX);
        send(&a, to_b, 1..2);
        arrive(&b, 1..2);
    });
}

#[test]
fn what_is_held_back_goes_through_in_its_order_later() {
    privileged(|| {
        for (encapsulated, outer_v6) in [(true, false), (false, false), (false, true)] {
            let pair = Pair::new();
            let case = Case {
                encapsulated,
                outer_v6,
                ..Case::PLAIN
            };
            pair.connect(0x1000, case);
            let a = pair.a.host.udp("10.1.0.1:0");
            let b = pair.b.host.udp("10.2.0.1:0");
            let to_a = a.local_addr().unwrap();
            let to_b = b.local_addr().unwrap();
            send(&a, to_b, 0..1);
            arrive(&b, 0..1);
            let edge = pair.b.stats(0x1001).replay_edge;
            let hold = hold(&pair.b);
            send(&a, to_b, 1..40);
            send(&b, to_a, 1..40);
            eventually("all was sent", || pair.a.stats(0x1000).packets_out == 40);
            assert_silent(&b);
            assert_silent(&a);
            let stats = pair.b.stats(0x1001);
            assert_eq!(stats.replay_edge, edge, "nothing was opened");
            assert_eq!(stats.packets_out, 0, "nothing was sealed");
            pair.b.plane.resume(&HoldScope::of_addresses(&OUTER), &hold);
            arrive(&b, 1..40);
            arrive(&a, 1..40);
            send(&a, to_b, 40..50);
            arrive(&b, 40..50);
            assert_eq!(pair.b.plane.totals().drops.total(), 0);
            // A packet is counted after it is written to the kernel, so the application may see
            // it first.
            eventually("the count", || pair.b.stats(0x1001).packets_in == 50);
        }
    });
}

#[test]
fn another_plane_goes_on_with_what_was_held_back() {
    privileged(|| {
        let pair = Pair::new();
        let case = Case::IN_UDP;
        pair.connect(0x1000, case);
        let a = pair.a.host.udp("10.1.0.1:0");
        let b = pair.b.host.udp("10.2.0.1:0");
        let to_a = a.local_addr().unwrap();
        let to_b = b.local_addr().unwrap();
        send(&a, to_b, 0..1);
        arrive(&b, 0..1);
        let hold = hold(&pair.b);
        send(&a, to_b, 1..20);
        send(&b, to_a, 1..20);
        let mut held = Vec::new();
        eventually("all is held back", || {
            std::thread::sleep(Duration::from_millis(1));
            pair.a.stats(0x1000).packets_out == 20
        });
        while held.len() < 38 {
            held.extend(hold.take(100));
            std::thread::yield_now();
        }
        // Simulate a successor with the same SAs, the previous replay edge and its own
        // reservation.
        let edge = pair.b.stats(0x1001).replay_edge;
        pair.b.plane.unhold(&HoldScope::of_addresses(&OUTER), &hold);
        pair.b.plane.remove(0x1001, Duration::ZERO).unwrap();
        let successor = ChildSa {
            replay_edge: Some(edge),
            reservation: 1000..2000,
            ..case.end(2, 0x1000)
        };
        pair.b.plane.install(successor).unwrap();
        pair.b.plane.feed(held.clone());
        arrive(&b, 1..20);
        arrive(&a, 1..20);
        assert_eq!(pair.b.stats(0x1001).next_sequence, Some(1019));
        // Replayed copies do not get through.
        let outer = |p: &HeldPacket| matches!(p, HeldPacket::Outer(_));
        held.retain(outer);
        pair.b.plane.feed(held);
        eventually("copies are dropped", || {
            pair.b.plane.totals().drops.get(DropReason::Replay) == 19
        });
        assert_silent(&b);
    });
}

#[test]
fn ike_is_held_back_and_fed_too() {
    privileged(|| {
        let mut pair = Pair::new();
        let hold = hold(&pair.b);
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let message = [7; 40];
        for port in [500, 4500] {
            let from = SocketAddr::new(at("192.0.2.1:0").ip(), port);
            let ends = Endpoints::udp(from, SocketAddr::new(OUTER[0], port));
            pair.a.plane.send_ike(ends, &message).unwrap();
        }
        let mut held = Vec::new();
        while held.len() < 2 {
            held.extend(hold.take(usize::MAX));
            std::thread::yield_now();
        }
        assert!(pair.b.events_now().is_empty());
        let ike = |port| {
            HeldPacket::Outer(OuterDatagram {
                kind: DatagramKind::Ike,
                local: SocketAddr::new(OUTER[0], port),
                remote: SocketAddr::new(at("192.0.2.1:0").ip(), port),
                traffic_class: 0,
                bytes: message.to_vec(),
                via: None,
            })
        };
        held.sort_by_key(|p| *p != ike(500));
        assert_eq!(held, [ike(500), ike(4500)]);
        pair.b.plane.unhold(&HoldScope::of_addresses(&OUTER), &hold);
        pair.b.plane.feed(held);
        for port in [500, 4500] {
            pair.b.event(|event| {
                matches!(event, PlaneEvent::Ike { ends, bytes }
                    if ends.local.port() == port && *bytes == message)
            });
        }
    });
}
