//! A day with the timers of the built-in clients (docs/internals/devices.md).

use super::bench::Pair;
use crate::{
    policy::{Connection, RetransmitPolicy},
    sa::IkeEvent,
};
use std::time::Duration;

/// Sets the seconds until a rekey of the Child SA and of the IKE SA.
fn rekeys(connection: &mut Connection, child: u64, ike: u64) {
    connection.message_id_sync = false;
    connection.rekey_time = Duration::from_secs(ike);
    connection.over_time = connection.rekey_time / 10;
    let own = &mut connection.children[0];
    own.rekey_time = Duration::from_secs(child);
    own.life_time = own.rekey_time * 11 / 10;
}

#[test]
fn one_login_lasts_a_day_in_which_a_takeover_hides_a_request_each_hour() {
    for (device, (liveness, child, ike), (timeout_ms, growth_percent, tries)) in [
        ("Android", (120, 3600, 7200), (500, 200, 4)),
        ("Apple", (600, 1440, 2880), (1000, 100, 5)),
        ("Windows", (45, 3420, 27360), (1000, 200, 5)),
    ] {
        let mut pair = Pair::with(|c| rekeys(c, child, ike), |c| rekeys(c, 3600, 4 * 3600));
        pair.a.policy.connections[0].dpd_delay = Duration::from_secs(liveness);
        let timeout = Duration::from_millis(timeout_ms);
        pair.a.policy.retransmit = RetransmitPolicy {
            timeout,
            growth_percent,
            tries,
        };
        pair.connect();
        for _ in 0..24 {
            pair.pass(Duration::from_secs(3600));
            pair.b.dead = true;
            for _ in 0..=liveness {
                if pair
                    .a
                    .sas
                    .values()
                    .all(|sa| sa.record().outbound.pending.is_empty())
                {
                    pair.pass(Duration::from_secs(1));
                }
            }
            pair.b.dead = false;
            pair.b.take_over(pair.now);
        }
        pair.pass(Duration::from_secs(30));
        pair.check_agreement();
        let rekeyed = pair
            .a
            .events
            .iter()
            .filter(|e| matches!(e, IkeEvent::IkeRekeyed { .. }));
        assert!(rekeyed.count() >= 5 && !pair.b.plane.is_empty(), "{device}");
    }
}
