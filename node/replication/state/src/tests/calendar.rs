//! Outages and steps of the clocks.

use super::{administration::token, enrolments::invite, user_records::upgraded, *};
use crate::{RecordCommand, limits::MAX_CALENDAR_CORRECTIONS};

pub(super) fn set_offset(offset: i64, since: u64) -> Command {
    let since = UnixMillis(since);
    Command::ChangeRecords(Box::new(RecordCommand::SetCalendarOffset { offset, since }))
}

#[test]
fn tokens_end_by_their_dates_and_a_wrong_date_leaves_no_trace() {
    let state = &mut upgraded();
    for command in [token("long", 9000), invite("m4", 3000)] {
        assert_eq!(apply_at(state, 1000, command), Outcome::Applied);
    }
    for (now, offset, expected) in [
        (1000, 5000, [true, false]),
        (1000, 100_000, [false, false]),
        (1000, 5000, [true, false]),
        (1000, 0, [true, true]),
        (3000, -100_000, [true, false]),
        (9000, -200_000, [false, false]),
    ] {
        apply_at(state, now, set_offset(offset, now));
        *state = restored(state);
        let valid = [
            state
                .api_tokens()
                .any(|(_, token)| token.until > state.clock()),
            !state.enrolment("m4").unwrap().has_expired(state.clock()),
        ];
        assert_eq!(valid, expected, "at {now}, with the offset {offset}");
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
    let dates = [100, 101, 1000].map(|at| restored.former_calendar_time(UnixMillis(at)));
    assert_eq!(
        dates,
        [Some(UnixMillis(100)), Some(UnixMillis(50_101)), None]
    );
}
