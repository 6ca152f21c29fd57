//! Workers with helpers: what holds for a packet also holds while a helper has it.

use crate::{
    gateways::{Case, Pair, assert_silent, eventually, exchange, uninterrupted},
    streams::ample,
};
use evergate_dataplane::{
    ChildSa, DataPlane, DropReason, HeldPacket, HoldScope, ThreadLoad, WorkerLoad,
};
use evergate_model::rights::Rights;
use evergate_netns::privileged;
use std::{
    net::UdpSocket,
    sync::{Arc, Barrier},
    thread,
    time::Duration,
};

/// Datagrams that fit every queue on the path.
const BURST: u32 = 64;

/// Sockets behind both gateways, whose workers have helpers for this flow.
fn flow(pair: &Pair) -> (UdpSocket, UdpSocket) {
    let a = pair.a.host.udp("10.1.0.1:0");
    let b = pair.b.host.udp("10.2.0.1:0");
    a.connect(b.local_addr().unwrap()).unwrap();
    b.connect(a.local_addr().unwrap()).unwrap();
    let has_written = |thread: fn(&WorkerLoad) -> ThreadLoad| {
        let workers = pair.b.plane.totals().workers;
        workers.iter().any(|w| thread(w).write > Duration::ZERO)
    };
    eventually("helpers write in both directions", || {
        exchange(&a, &b, 2);
        exchange(&b, &a, 2);
        has_written(|w| w.inbound) && has_written(|w| w.outbound)
    });
    (a, b)
}

fn send_burst(from: &UdpSocket) {
    for n in 0..BURST {
        from.send(&n.to_be_bytes()).unwrap();
    }
}

fn receive_burst(at: &UdpSocket) {
    for n in 0..BURST {
        let mut buffer = [0; 4];
        uninterrupted(|| at.recv(&mut buffer)).expect("nothing is lost");
        assert_eq!(u32::from_be_bytes(buffer), n);
    }
}

#[test]
fn a_hold_in_the_middle_of_a_burst_leaves_no_packet_with_a_helper() {
    privileged(|| {
        let pair = Pair::spreading(true);
        ample(&pair, 0x1000, Case::PLAIN);
        let (a, b) = flow(&pair);
        let scope = HoldScope::of_children(vec![0x1001]);
        let first = pair.b.stats(0x1001);
        for round in 1..=50 {
            let hold = pair.b.plane.queue();
            let start = Barrier::new(3);
            let held = thread::scope(|threads| {
                for end in [&a, &b] {
                    threads.spawn(|| {
                        start.wait();
                        send_burst(end);
                    });
                }
                start.wait();
                (0..round % 10).for_each(|_| thread::yield_now());
                pair.b.plane.hold(&scope, &hold);
                pair.b.stats(0x1001)
            });
            // Each number that was taken is sent, and each packet that was accepted is delivered.
            assert_eq!(held.next_sequence, Some(held.packets_out + 1));
            assert_eq!(held.replay_edge, held.packets_in);
            let passed = held.replay_edge + held.packets_out;
            let all = first.replay_edge + first.next_sequence.unwrap() - 1;
            let all = all + 2 * u64::from(BURST) * round;
            eventually("the rest is held", || passed + hold.count() as u64 == all);
            pair.b.plane.resume(&scope, &hold);
            receive_burst(&b);
            receive_burst(&a);
        }
    });
}

#[test]
fn helpers_refuse_replays_and_forgeries() {
    privileged(|| {
        let pair = Pair::spreading(true);
        ample(&pair, 0x1000, Case::IN_UDP);
        let (a, b) = flow(&pair);
        // A hold yields a packet that the window has not seen.
        let scope = HoldScope::of_children(vec![0x1001]);
        let hold = pair.b.plane.queue();
        pair.b.plane.hold(&scope, &hold);
        a.send(b"once").unwrap();
        eventually("the packet is held", || hold.count() == 1);
        pair.b.plane.unhold(&scope, &hold);
        let Some(HeldPacket::Outer(datagram)) = hold.take(usize::MAX).pop() else {
            panic!("no ESP is held");
        };
        let mut forged = datagram.bytes.clone();
        forged[20] ^= 1;
        // Coalesced, the copies share a batch, and all pass the check before decryption.
        let copies = [&forged[..], &datagram.bytes, &datagram.bytes].concat();
        let outsider = pair.a.host.udp("192.0.2.1:0");
        let size = i32::try_from(forged.len()).unwrap();
        nix::sys::socket::setsockopt(&outsider, nix::sys::socket::sockopt::UdpGsoSegment, &size)
            .unwrap();
        outsider.send_to(&copies, datagram.local).unwrap();
        assert_eq!(uninterrupted(|| b.recv(&mut [0; 16])).unwrap(), 4);
        eventually("the others are dropped", || {
            let drops = pair.b.stats(0x1001).drops;
            [DropReason::NotAuthentic, DropReason::Replay].map(|r| drops.get(r)) == [1, 1]
        });
        assert_silent(&b);
    });
}

#[test]
fn helpers_pass_nothing_without_a_lease_or_against_the_rights() {
    privileged(|| {
        let pair = Pair::spreading(true);
        let end = |n| ChildSa {
            reservation: 1..1_000_000,
            ..Case::PLAIN.end(n, 0x1000)
        };
        let at_b = end(2);
        let gate = Arc::clone(&at_b.gate);
        pair.a.plane.install(end(1)).unwrap();
        pair.b.plane.install(at_b).unwrap();
        let (a, b) = flow(&pair);
        let refuses_all = |reason| {
            send_burst(&a);
            send_burst(&b);
            let dropped = || pair.b.stats(0x1001).drops.get(reason);
            eventually("all is dropped", || dropped() == 2 * u64::from(BURST));
            assert_silent(&a);
            assert_silent(&b);
        };
        let edge = pair.b.stats(0x1001).replay_edge;
        gate.close();
        refuses_all(DropReason::NoLease);
        assert_eq!(pair.b.stats(0x1001).replay_edge, edge);
        gate.open_until(Duration::MAX);
        let none = Arc::new(Rights::default());
        pair.b.plane.set_rights(&[(0x1001, Some(none))]);
        refuses_all(DropReason::AccessDenied);
    });
}
