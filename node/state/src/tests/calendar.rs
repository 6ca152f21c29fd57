//! Outages and steps of the clocks.

use super::{administration::token, enrolments::invite, user_records::upgraded, *};
use crate::{RecordOrder, limits::MAX_CALENDAR_CORRECTIONS};

pub(super) fn set_offset(offset: i64, since: u64) -> Command {
    let since = UnixMillis(since);
    Command::OrderRecords(Box::new(RecordOrder::SetCalendarOffset { offset, since }))
}

#[test]
fn tokens_keep_their_dates_and_no_expired_one_returns() {
    let state = &mut upgraded();
    for command in [
        token("long", 9000),
        token("short", 3000),
        invite("m4", 3000),
    ] {
        assert_eq!(apply_at(state, 1000, command), Outcome::Applied);
    }
    for offset in [5000, -100_000, 5000] {
        apply(state, set_offset(offset, 1000));
        let valid = state
            .api_tokens()
            .filter(|(_, token)| token.until > state.clock());
        let dates = valid.map(|(name, token)| (name, state.calendar_time(token.until).0));
        assert_eq!(Vec::from_iter(dates), [("long", 9000)]);
        assert!(state.enrolment("m4").unwrap().has_expired(state.clock()));
    }
}

#[test]
fn the_past_keeps_its_dates_however_many_small_corrections_follow() {
    let mut state = upgraded();
    apply(&mut state, set_offset(50_000, 100));
    apply(&mut state, set_offset(90_000, 200));
    for n in 0..2 * MAX_CALENDAR_CORRECTIONS as u64 {
        apply(&mut state, set_offset(90_000 + n.cast_signed(), 300 + n));
    }
    let restored = State::from_snapshot(&state.next_generation().to_snapshot()).unwrap();
    let dates = [99, 100, 1000].map(|at| restored.former_calendar_time(UnixMillis(at)));
    assert_eq!(
        dates,
        [Some(UnixMillis(99)), Some(UnixMillis(50_100)), None]
    );
}
