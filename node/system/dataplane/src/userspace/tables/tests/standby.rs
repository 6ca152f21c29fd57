//! Preinstalled Child SAs beside installed ones.

use super::*;
use crate::Activation;

fn activation(defer_for: Duration) -> Activation {
    Activation {
        reservation: 500..600,
        replay_edge: Some(40),
        defer_for,
    }
}

#[test]
fn a_preinstalled_one_exists_for_nobody_until_it_is_activated() {
    let tables = SaTables::default();
    let now = Instant::now();
    tables.install(&child_sa(0x1000), now).unwrap();
    let mut narrower = child_sa(0x1001);
    narrower.remote_ts = net("10.2.0.1", "10.2.0.1");
    (
        narrower.remote_ts[0].start_port,
        narrower.remote_ts[0].end_port,
    ) = (2, 2);
    tables.preinstall(narrower.clone()).unwrap();
    let by_ports = || tables.depends_on_ports(Lane::default(), &packet("10.1.0.1", "10.2.0.1"));
    assert_eq!((sender(&tables), by_ports()), (Some(0x1000), false));
    assert!(tables.inbound(0x1001).is_none() && tables.live(0x1001).is_err());
    assert!(tables.set_outbound(0x1001, true).is_err() && tables.remove(0x1001, now).is_err());
    assert!(tables.preinstall(narrower).is_err() && tables.preinstall(child_sa(0x1000)).is_err());
    assert_eq!(tables.preinstalled(), 1);

    tables
        .activate(0x1001, activation(Duration::ZERO), now)
        .unwrap();
    assert_eq!((sender(&tables), by_ports()), (Some(0x1001), true));
    let stats = tables.inbound(0x1001).unwrap().stats();
    assert_eq!(
        (stats.next_sequence, stats.remaining, stats.replay_edge),
        (Some(500), 100, 40)
    );
    assert!(
        tables
            .activate(0x1001, activation(Duration::ZERO), now)
            .is_err()
    );
    tables.discard(0x1001);
    assert_eq!((sender(&tables), tables.preinstalled()), (Some(0x1001), 0));
}

#[test]
fn nobody_defers_to_a_preinstalled_one_but_it_defers_once_activated() {
    let tables = SaTables::default();
    let now = Instant::now();
    let wait = Duration::from_secs(5);
    let newer = ChildSa {
        created_at: 9,
        ..child_sa(0x1001)
    };
    tables.preinstall(newer).unwrap();
    let deferring = ChildSa {
        defer_for: wait,
        ..child_sa(0x1000)
    };
    tables.install(&deferring, now).unwrap();
    assert_eq!(sender(&tables), Some(0x1000));
    tables.activate(0x1001, activation(wait), now).unwrap();
    assert_eq!(sender(&tables), Some(0x1000));
    tables.sweep(now + wait);
    assert_eq!(sender(&tables), Some(0x1001));
}

#[test]
fn discarding_leaves_nothing_and_so_does_installing_the_same_spi() {
    let tables = SaTables::default();
    tables.preinstall(child_sa(0x1000)).unwrap();
    tables.discard(0x1000);
    assert!(tables.sad.is_empty() && tables.policies.is_empty());
    tables.preinstall(child_sa(0x1000)).unwrap();
    tables.install(&child_sa(0x1000), Instant::now()).unwrap();
    assert_eq!(
        tables.inbound(0x1000).unwrap().stats().next_sequence,
        Some(1)
    );
    assert_eq!((tables.writer().spd.len(), tables.preinstalled()), (1, 0));
}
