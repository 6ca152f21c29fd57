use super::*;
use crate::{DatagramKind, HoldScope};
use evergate_model::Endpoints;
use std::time::Instant;

const SHARED: &str = "192.0.2.2";

fn gateway() -> Arc<GatewayQueue> {
    Arc::new(GatewayQueue::new(Arc::default()))
}

fn selectors(network: &str) -> Vec<TrafficSelector> {
    vec![TrafficSelector::network(
        network.parse::<ipnet::IpNet>().unwrap(),
    )]
}

fn child(spi_in: u32, gateway: &Arc<GatewayQueue>, local: &str, remote: &str) -> ListedChild {
    ListedChild {
        spi_in,
        local: local.parse().unwrap(),
        gateway: Arc::clone(gateway),
        traffic: Some(ListedTraffic {
            lane: Lane::default(),
            local_ts: selectors("10.1.0.0/16").into(),
            remote_ts: selectors(remote).into(),
            priority: 0,
            created_at: u64::from(spi_in),
            defers_until: Duration::from_secs(5),
        }),
    }
}

fn datagram() -> OuterDatagram {
    let ends = Endpoints::udp(
        "192.0.2.2:4500".parse().unwrap(),
        "192.0.2.1:4500".parse().unwrap(),
    );
    OuterDatagram::esp(ends, vec![0; 40])
}

/// Offers a packet for 10.2.0.9 at a time, and returns whether a queue took it.
fn diverts(all: &Directory, installed: Option<u32>, holds: &Holds, is_fed: bool, at: u64) -> bool {
    let packet = PacketSelectors {
        source: "10.1.0.1".parse().unwrap(),
        destination: "10.2.0.9".parse().unwrap(),
        protocol: 17,
        ports: Some((1, 2)),
    };
    let now = Duration::from_secs(at);
    let queue = all.queue_for(Lane::default(), &packet, installed, holds, is_fed, now);
    queue
        .inspect(|queue| queue.push(HeldPacket::Clear(vec![1])))
        .is_some()
}

fn queued(hold: &Hold) -> usize {
    hold.take(usize::MAX).len()
}

#[test]
fn packets_go_to_the_queue_of_their_gateway_unless_it_is_served_here() {
    let all = Directory::default();
    let other = gateway();
    let none = Holds::default();
    all.insert(child(300, &other, SHARED, "10.2.0.0/24"));
    assert!(all.relay_esp(300, &none, datagram) && diverts(&all, None, &none, false, 0));
    assert!(!all.relay_esp(301, &none, datagram), "an unknown SPI");
    assert_eq!(queued(&other.packets), 2);
    all.set_served(&other, true);
    assert!(!all.relay_esp(300, &none, datagram) && !diverts(&all, None, &none, false, 0));
    all.set_served(&other, false);
    all.remove(300);
    assert!(!all.relay_esp(300, &none, datagram) && !diverts(&all, None, &none, false, 0));
}

#[test]
fn a_relayed_packet_is_passed_on_only_by_a_hold() {
    let all = Directory::default();
    let other = gateway();
    let mut holds = Holds::default();
    all.insert(child(300, &other, SHARED, "10.2.0.0/24"));
    assert!(!diverts(&all, None, &holds, true, 0));
    let hold = Arc::default();
    holds.insert(&HoldScope::of_children(vec![300]), &hold);
    assert!(diverts(&all, None, &holds, true, 0));
    assert_eq!((queued(&hold), queued(&other.packets)), (1, 0));
}

#[test]
fn an_installed_sa_yields_to_a_narrower_one_and_to_a_newer_one_at_the_same_address() {
    let all = Directory::default();
    let own = gateway();
    let other = gateway();
    let none = Holds::default();
    all.set_served(&own, true);
    all.insert(child(300, &own, SHARED, "10.2.0.0/24"));
    all.insert(child(301, &other, "192.0.2.3", "10.2.0.0/16"));
    all.insert(child(302, &other, "192.0.2.3", "10.2.0.0/24"));
    assert!(!diverts(&all, Some(300), &none, false, 9), "redundant");
    all.insert(child(303, &other, SHARED, "10.2.0.0/24"));
    assert!(!diverts(&all, Some(300), &none, false, 4), "it defers");
    assert!(diverts(&all, Some(300), &none, false, 5));
    all.insert(child(299, &other, "192.0.2.3", "10.2.0.9/32"));
    assert!(diverts(&all, Some(300), &none, false, 0), "narrower");
}

#[test]
fn unknown_spis_wait_within_a_bound_for_their_sa() {
    let all = Directory::default();
    let other = gateway();
    let none = Holds::default();
    let now = Instant::now();
    assert!(!all.keep_stray(300, now, datagram), "nobody to relay to");
    all.set_has_others(true);
    let kept = (300..2000).filter(|spi| all.keep_stray(*spi, now, datagram));
    assert_eq!(kept.count(), 512);
    all.insert(child(305, &other, SHARED, "10.2.0.0/24"));
    assert_eq!(all.expire_strays(now, &none), 0);
    assert_eq!(all.expire_strays(now + Duration::from_secs(1), &none), 511);
    assert_eq!(queued(&other.packets), 1);
}

#[test]
fn a_flow_is_answered_through_its_member_until_it_arrives_directly() {
    let paths = ReturnPaths::default();
    let member = Arc::<Hold>::default();
    let ends = datagram().ends().unwrap();
    assert!(!paths.send(ends, datagram));
    paths.learn(ends, None, &member);
    assert!(paths.send(ends, datagram));
    let sent = member.take(usize::MAX);
    assert!(matches!(&sent[..], [HeldPacket::Reply(d)] if d.kind == DatagramKind::EspInUdp));
    paths.forget(ends);
    assert!(!paths.send(ends, datagram));
}

#[test]
fn a_detour_names_the_member_until_the_packets_arrive_directly() {
    let all = Directory::default();
    all.note_arrival(300, all.via("east"));
    all.note_arrival(301, all.via("west"));
    all.note_arrival(302, all.via("east"));
    all.note_arrival(301, None);
    let members: Vec<_> = all.detours().into_iter().map(|d| d.member).collect();
    assert_eq!(members, ["east", "east"]);
}
