mod standby;

use super::*;
use crate::userspace::child::tests::{child_sa, ip, net};
use zeroize::Zeroizing;

fn packet(source: &str, destination: &str) -> PacketSelectors {
    PacketSelectors {
        source: ip(source),
        destination: ip(destination),
        protocol: 17,
        ports: Some((1, 2)),
    }
}

fn sender(tables: &SaTables) -> Option<u32> {
    let packet = packet("10.1.0.1", "10.2.0.1");
    tables
        .outbound(Lane::default(), &packet)
        .map(|child| child.spi_in)
}

#[test]
fn the_last_that_was_activated_sends() {
    let tables = SaTables::default();
    assert_eq!(sender(&tables), None);
    tables.install(&child_sa(0x1000), Instant::now()).unwrap();
    let standby = ChildSa {
        outbound_active: false,
        ..child_sa(0x1001)
    };
    tables.install(&standby, Instant::now()).unwrap();
    assert_eq!(sender(&tables), Some(0x1000));
    tables.set_outbound(0x1001, true).unwrap();
    assert_eq!(sender(&tables), Some(0x1001));
    // Already active, so nothing changes.
    tables.set_outbound(0x1000, true).unwrap();
    assert_eq!(sender(&tables), Some(0x1001));
    tables.set_outbound(0x1001, false).unwrap();
    assert_eq!(sender(&tables), Some(0x1000));
    tables.set_outbound(0x1000, false).unwrap();
    assert_eq!(sender(&tables), None);
    assert!(tables.inbound(0x1000).is_some());
}

#[test]
fn a_removed_one_receives_for_its_grace_only() {
    let now = Instant::now();
    let second = Duration::from_secs(1);
    let tables = SaTables::default();
    tables.install(&child_sa(0x1000), Instant::now()).unwrap();
    assert!(tables.remove(0x1000, now + second * 2).unwrap().is_some());
    assert_eq!(sender(&tables), None);
    assert!(tables.inbound(0x1000).is_some());
    assert!(matches!(
        tables.install(&child_sa(0x1000), Instant::now()),
        Err(PlaneError::SpiInUse(0x1000))
    ));
    assert!(tables.set_outbound(0x1000, true).is_err());
    assert!(tables.live(0x1000).is_err());
    // Later calls only bring the end forward.
    assert!(tables.remove(0x1000, now + second * 9).unwrap().is_none());
    assert!(!tables.is_due(now + second));
    assert!(tables.is_due(now + second * 2));
    tables.sweep(now + second * 2);
    assert!(tables.inbound(0x1000).is_none());
    tables.install(&child_sa(0x1000), Instant::now()).unwrap();
    assert_eq!(sender(&tables), Some(0x1000));
}

#[test]
fn impossible_ones_are_refused_and_leave_nothing() {
    let tables = SaTables::default();
    let mut short = child_sa(0x1000);
    short.key_out = Zeroizing::new(vec![2; 35]);
    assert!(matches!(
        tables.install(&short, Instant::now()),
        Err(PlaneError::Key)
    ));
    assert!(matches!(
        tables.install(&child_sa(255), Instant::now()),
        Err(PlaneError::SpiReserved(255))
    ));
    for reservation in [0..5, 1..(1 << 32) + 1] {
        let sa = ChildSa {
            reservation,
            ..child_sa(0x1000)
        };
        assert!(matches!(
            tables.install(&sa, Instant::now()),
            Err(PlaneError::Reservation(_))
        ));
    }
    assert!(tables.inbound(0x1000).is_none());
    assert!(matches!(
        tables.remove(0x1000, Instant::now()),
        Err(PlaneError::NoSuchChild(0x1000))
    ));
}

/// A deferring SA with the same selectors as the others here.
fn modest(spi_in: u32) -> ChildSa {
    ChildSa {
        defer_for: Duration::from_secs(10),
        ..child_sa(spi_in)
    }
}

#[test]
fn one_that_gives_way_sends_once_the_other_is_gone() {
    let tables = SaTables::default();
    let now = Instant::now();
    tables.install(&child_sa(0x1000), now).unwrap();
    tables.install(&modest(0x1001), now).unwrap();
    assert_eq!(sender(&tables), Some(0x1000));
    tables.remove(0x1000, now).unwrap();
    assert_eq!(sender(&tables), Some(0x1001));
    tables.sweep(now + Duration::from_secs(20));
    assert_eq!(sender(&tables), Some(0x1001));
    tables.remove(0x1001, now).unwrap();
    assert_eq!(sender(&tables), None);
    assert!(tables.writer().spd.is_empty() && tables.writer().sending.is_empty());
}

#[test]
fn it_gives_way_for_a_time_and_until_its_peer_uses_it() {
    let now = Instant::now();
    let tables = SaTables::default();
    tables.install(&child_sa(0x1000), now).unwrap();
    tables.install(&modest(0x1001), now).unwrap();
    tables.sweep(now + Duration::from_secs(9));
    assert_eq!(sender(&tables), Some(0x1000));
    assert!(tables.is_due(now + Duration::from_secs(10)));
    tables.sweep(now + Duration::from_secs(10));
    assert_eq!(sender(&tables), Some(0x1001));

    tables.install(&modest(0x1002), now).unwrap();
    let child = tables.live(0x1002).unwrap();
    assert!(child.confirm_by_peer() && !child.confirm_by_peer());
    tables.promote(&child);
    assert_eq!(sender(&tables), Some(0x1002));
    // An SA with different selectors does not defer.
    let narrow = ChildSa {
        remote_ts: net("10.2.0.0", "10.2.0.255"),
        ..modest(0x1003)
    };
    tables.install(&narrow, now).unwrap();
    assert_eq!(sender(&tables), Some(0x1003));
}

/// A successor installs the existing SAs in any order.
#[test]
fn of_several_the_youngest_sends_in_whatever_order_they_come() {
    let of = |made: u64| ChildSa {
        created_at: made,
        ..child_sa(0x1000 + u32::try_from(made).unwrap())
    };
    for order in [[1, 2, 3], [3, 2, 1], [2, 3, 1]] {
        let tables = SaTables::default();
        for made in order {
            tables.install(&of(made), Instant::now()).unwrap();
        }
        assert_eq!(sender(&tables), Some(0x1003), "{order:?}");
        tables.remove(0x1003, Instant::now()).unwrap();
        assert_eq!(sender(&tables), Some(0x1002), "{order:?}");
    }
}

/// The peer has rekeyed an SA, and its Delete does not arrive (RFC 7296 §2.8).
#[test]
fn one_that_does_not_send_yet_does_once_its_peer_sends_on_it() {
    let now = Instant::now();
    let tables = SaTables::default();
    tables.install(&child_sa(0x1000), now).unwrap();
    let standby = |spi_in, gives_way| {
        let sa = ChildSa {
            outbound_active: false,
            defer_for: Duration::from_secs(gives_way),
            ..child_sa(spi_in)
        };
        tables.install(&sa, now).unwrap();
        tables.live(spi_in).unwrap()
    };
    // A replaced SA only receives the packets still in flight.
    assert!(!standby(0x1001, 0).confirm_by_peer());
    let new = standby(0x1002, 5);
    tables.sweep(now + Duration::from_secs(60));
    assert_eq!(sender(&tables), Some(0x1000));
    assert!(new.confirm_by_peer());
    tables.promote(&new);
    assert_eq!(sender(&tables), Some(0x1002));
    tables.set_outbound(0x1002, true).unwrap();
    tables.set_outbound(0x1000, false).unwrap();
    assert_eq!(sender(&tables), Some(0x1002));
    // A late packet does not revive an SA that is being removed.
    let late = standby(0x1003, 5);
    tables.remove(0x1003, now + Duration::from_secs(5)).unwrap();
    tables.promote(&late);
    assert!(!late.confirm_by_peer());
    assert_eq!(sender(&tables), Some(0x1002));
}

/// During a rekey, lookups always find a sender and never block.
#[test]
fn packets_find_a_sender_all_the_time() {
    let now = Instant::now();
    let tables = SaTables::default();
    tables.install(&child_sa(0x1000), now).unwrap();
    let done = AtomicBool::new(false);
    // Both begin together, however slow this machine is.
    let begin = std::sync::Barrier::new(2);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            begin.wait();
            loop {
                assert!(sender(&tables).is_some());
                if done.load(Ordering::Relaxed) {
                    break;
                }
            }
        });
        begin.wait();
        for spi in 0x1001..0x2000 {
            let child = ChildSa {
                defer_for: Duration::from_secs(u64::from(spi % 2) * 10),
                ..child_sa(spi)
            };
            tables.install(&child, now).unwrap();
            tables.sweep(now + Duration::from_secs(10));
            tables.remove(spi - 1, now).unwrap();
        }
        done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn each_worker_sends_on_its_own_sa_or_on_the_fallback() {
    let tables = SaTables::new(3);
    let now = Instant::now();
    let member = |spi_in: u32, cpu| ChildSa {
        per_cpu: Some(evergate_model::PerCpu { group: 7, cpu }),
        created_at: spi_in.into(),
        ..child_sa(spi_in)
    };
    let senders = || {
        let packet = packet("10.1.0.1", "10.2.0.1");
        let of = |worker| tables.outbound_for(worker, Lane::default(), &packet);
        [0, 1, 2].map(|worker| of(worker).map_or(0, |child| child.spi_in))
    };
    for (spi_in, cpu) in [(1000, None), (1001, Some(0)), (1009, Some(9))] {
        tables.install(&member(spi_in, cpu), now).unwrap();
    }
    let mut unproven = member(1002, Some(1));
    unproven.defer_for = Duration::from_secs(5);
    tables.install(&unproven, now).unwrap();
    assert_eq!(senders(), [1001, 1000, 1000]);
    tables.sweep(now + unproven.defer_for);
    assert_eq!(senders(), [1001, 1002, 1000]);
    let mut rekeyed = member(1010, Some(0));
    rekeyed.outbound_active = false;
    tables.install(&rekeyed, now).unwrap();
    assert_eq!(senders(), [1001, 1002, 1000]);
    tables.set_outbound(1010, true).unwrap();
    assert_eq!(senders(), [1010, 1002, 1000]);
    let receiver = |spi| tables.inbound(spi)?.per_cpu.as_ref().map(|m| m.receiver());
    assert!(receiver(1001) == receiver(1010) && receiver(1001) != receiver(1002));
    for spi_in in [1001, 1010, 1000] {
        tables.remove(spi_in, now).unwrap();
    }
    assert_eq!(
        senders(),
        [1009, 1002, 1009],
        "without a fallback, any will do"
    );
    assert!(tables.spreads_inbound());
    for spi_in in [1002, 1009] {
        tables.remove(spi_in, now).unwrap();
    }
    tables.sweep(now);
    assert!(senders() == [0; 3] && !tables.spreads_inbound());
}
