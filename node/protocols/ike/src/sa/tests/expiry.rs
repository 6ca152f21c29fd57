//! An SA ends with its peer's certificate, unless the peer has a new one by then (invariant 20).

use super::{bench::Pair, certificates::equip};
use crate::{
    certificate::{
        CertificateError,
        testing::{Issued, root},
    },
    sa::{Failure, IkeEvent, SaCommand},
    signature::KeyKind,
};
use evergate_model::UnixMillis;
use std::time::Duration;

const LEFT: Duration = Duration::from_secs(7200);
const SECOND: Duration = Duration::from_secs(1);

fn certify(pair: &mut Pair, ca: &Issued, at_b: bool, year: i32) -> UnixMillis {
    let name = if at_b { "b.test" } else { "a.test" };
    let own = ca.issue_with(KeyKind::P256, &[name], |params| {
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
    });
    let not_after = own.certificate().not_after;
    pair.end(at_b).policy.private_keys.clear();
    equip(pair, at_b, own, &[]);
    pair.end(at_b).policy.authorities = vec![ca.authority()];
    not_after
}

/// A connected pair in which the certificate of one end has the time [`LEFT`].
fn expiring(ca: &Issued, at_b: bool) -> Pair {
    let mut pair = Pair::new();
    certify(&mut pair, ca, !at_b, 2040);
    let not_after = certify(&mut pair, ca, at_b, 2030);
    pair.end(!at_b).tickets.calendar = UnixMillis(not_after.0 - 7_200_000);
    pair.connect();
    pair
}

/// Lets time pass, also on the calendar of one end.
fn pass(pair: &mut Pair, at_b: bool, time: Duration) {
    for _ in 0..time.as_secs() {
        let tickets = &mut pair.end(at_b).tickets;
        tickets.calendar = tickets.calendar + SECOND;
        pair.pass(SECOND);
    }
}

fn has_complained(pair: &mut Pair, at_b: bool) -> bool {
    pair.end(at_b).events.iter().any(|event| {
        matches!(event, IkeEvent::Failed { what: Failure::Certificate { error, .. } }
            if **error == CertificateError::Expired)
    })
}

#[test]
fn an_sa_ends_with_the_certificate_across_rekeys_and_takeovers() {
    for at_b in [false, true] {
        let mut pair = expiring(&root("root"), at_b);
        pair.command(true, SaCommand::RekeyIke);
        pair.settle();
        let now = pair.now;
        pair.end(!at_b).take_over(now);
        pass(&mut pair, !at_b, LEFT - 2 * SECOND);
        assert!(!pair.end(!at_b).plane.is_empty() && !has_complained(&mut pair, !at_b));
        pass(&mut pair, !at_b, 6 * SECOND);
        assert!(pair.end(!at_b).plane.is_empty() && has_complained(&mut pair, !at_b));
    }
}

#[test]
fn a_renewed_certificate_loses_nothing() {
    for at_b in [false, true] {
        let ca = root("root");
        let mut pair = expiring(&ca, at_b);
        let old = pair.a.established().id;
        certify(&mut pair, &ca, at_b, 2035);
        for _ in 0..2 * LEFT.as_secs() {
            pass(&mut pair, !at_b, SECOND);
            assert!(!pair.a.plane.is_empty() && !pair.b.plane.is_empty());
        }
        assert_ne!(pair.a.established().id, old);
        assert!(!has_complained(&mut pair, !at_b));
    }
}

#[test]
fn a_calendar_that_jumps_after_the_login_ends_nothing() {
    let mut pair = expiring(&root("root"), false);
    let old = pair.b.established().id;
    pair.b.tickets.calendar = UnixMillis(u64::MAX / 2);
    pair.pass(LEFT / 2);
    assert_eq!(pair.b.established().id, old);
}
