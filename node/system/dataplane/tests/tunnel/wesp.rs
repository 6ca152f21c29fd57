//! Wrapped ESP (RFC 5840).

use crate::{
    gateways::{Case, Pair, assert_silent, eventually, exchange},
    sizes::{arrives, discover, send_until_refused},
};
use evergate_dataplane::{ChildSa, DataPlane, DropReason, Encryption};
use evergate_netns::privileged;
use std::time::Duration;

const ESP: u8 = 50;
const WESP: u8 = 141;

fn gmac(case: Case) -> Case {
    let cipher = Encryption::AesGmac { key_bits: 128 }.into();
    Case { cipher, ..case }
}

/// Installs the two ends of a Child SA, and says of each whether it is wrapped.
fn connect(pair: &Pair, spi: u32, case: Case, wrapped: [bool; 2]) {
    for ((gateway, n), wesp) in [(&pair.a, 1), (&pair.b, 2)].into_iter().zip(wrapped) {
        let end = case.end(n, spi);
        gateway.plane.install(ChildSa { wesp, ..end }).unwrap();
    }
}

#[test]
fn every_carrier_carries_both_families_both_ways() {
    carry_all(false);
}

#[test]
fn helpers_carry_both_families_by_every_carrier() {
    carry_all(true);
}

fn carry_all(has_helpers: bool) {
    privileged(move || {
        let pair = Pair::spreading(has_helpers);
        let a = &pair.a.host;
        let b = &pair.b.host;
        let a4 = a.udp("10.1.0.1:0");
        let b4 = b.udp("10.2.0.1:0");
        let a6 = a.udp("[fd01::1]:0");
        let b6 = b.udp("[fd02::1]:0");
        for i in 0..8 {
            let case = Case {
                outer_v6: i & 1 != 0,
                encapsulated: i & 2 != 0,
                ..if i & 4 != 0 {
                    gmac(Case::PLAIN)
                } else {
                    Case::PLAIN
                }
            };
            let spi = 0x1000 + 2 * i;
            connect(&pair, spi, case, [true; 2]);
            for (from, to) in [(&a4, &b4), (&b4, &a4), (&a6, &b6), (&b6, &a6)] {
                exchange(from, to, 40);
            }
            for (gateway, spi) in [(&pair.a, spi), (&pair.b, spi + 1)] {
                assert_eq!(gateway.stats(spi).drops.total(), 0, "{case:?}");
                gateway.plane.remove(spi, Duration::ZERO).unwrap();
            }
        }
    });
}

#[test]
fn a_wrapper_that_misleads_is_refused() {
    privileged(|| {
        let pair = Pair::new();
        let case = gmac(Case::PLAIN);
        let from = pair.a.host.udp("10.1.0.1:0");
        let to = pair.b.host.udp("10.2.0.1:0");
        // An SA that is not wrapped takes no WESP, so this packet stays unused.
        connect(&pair, 0x1000, case, [true, false]);
        let wire = pair.a.host.capture("wire");
        from.send_to(b"readable", to.local_addr().unwrap()).unwrap();
        let packet = wire.first(|p| p.len() > 20 && p[0] == 0x45 && p[9] == WESP);
        assert_eq!(packet[20..24], [4, 20, 16, 0]);
        assert_eq!(&packet[20 + 20 + 28..][..8], b"readable");
        let refused = || pair.b.stats(0x1001).drops.get(DropReason::WespMismatch);
        eventually("the refusal", || refused() == 1);

        pair.b.plane.remove(0x1001, Duration::ZERO).unwrap();
        let end = case.end(2, 0x1000);
        pair.b.plane.install(ChildSa { wesp: true, ..end }).unwrap();
        for (at, value) in [(20, 6), (21, 24), (22, 20), (23, 0x20), (23, 0x40)] {
            let mut changed = packet.clone();
            changed[at] = value;
            pair.a.host.inject(&changed);
        }
        // The kernel corrects the length.
        let mut bare = [&packet[..20], &packet[24..]].concat();
        bare[9] = ESP;
        pair.a.host.inject(&bare);
        eventually("six refusals", || refused() == 6);
        assert_silent(&to);
        // None of them has used up the sequence number.
        pair.a.host.inject(&packet);
        eventually("the true one", || pair.b.stats(0x1001).packets_in == 1);
    });
}

#[test]
fn the_wrapper_counts_against_the_path_mtu() {
    privileged(|| {
        let plain_v6 = Case {
            outer_v6: true,
            ..Case::PLAIN
        };
        // Outer headers and the wrapper; ESP adds 34 bytes.
        for (case, outer) in [
            (Case::PLAIN, 20 + 4),
            (Case::IN_UDP, 28 + 8),
            (plain_v6, 40 + 8),
        ] {
            let pair = Pair::routed(1380);
            connect(&pair, 0x1000, gmac(case), [true; 2]);
            let from = pair.a.host.udp("10.1.0.1:0");
            let to = pair.b.host.udp("10.2.0.1:0");
            discover(&from, true);
            send_until_refused(&from, &to, 1340);
            from.connect(to.local_addr().unwrap()).unwrap();
            let most = 1380 - outer - 34 - 28;
            arrives(&from, &to, most).unwrap();
            let refused = arrives(&from, &to, most + 1).unwrap_err();
            assert_eq!(refused.raw_os_error(), Some(libc::EMSGSIZE), "{case:?}");
        }
    });
}
