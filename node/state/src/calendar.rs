//! The relation between the cluster's clock and the calendar.
//!
//! The cluster's clock stands still while all members are down, and ignores steps of the system
//! clocks. The difference is therefore committed whenever it changes.

use crate::{limits::MAX_CALENDAR_CORRECTIONS, state::State};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};

/// The milliseconds by which the calendar is and was ahead of the cluster's clock.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Calendar {
    pub(crate) offset: i64,
    /// Oldest first.
    former: Vec<Period>,
}

/// An offset that held before a time of the cluster's clock.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    until: UnixMillis,
    offset: i64,
}

impl Calendar {
    /// Returns the milliseconds by which the calendar has moved ahead.
    fn correct(&mut self, offset: i64, since: UnixMillis) -> i64 {
        let before = std::mem::replace(&mut self.offset, offset);
        let former = &mut self.former;
        former.push(Period {
            until: since,
            offset: before,
        });
        let step = |n: &usize| former[*n].offset.abs_diff(former[n + 1].offset);
        if former.len() > MAX_CALENDAR_CORRECTIONS
            && let Some(smallest) = (0..MAX_CALENDAR_CORRECTIONS).min_by_key(step)
        {
            former.remove(smallest);
        }
        offset.saturating_sub(before)
    }
}

impl State {
    /// The calendar time at which the cluster's clock reads `at`, by the present offset.
    pub fn calendar_time(&self, at: UnixMillis) -> UnixMillis {
        UnixMillis(at.0.saturating_add_signed(self.records().calendar.offset))
    }

    /// The calendar time at which the cluster's clock read `at`, if the offset has changed since.
    pub fn former_calendar_time(&self, at: UnixMillis) -> Option<UnixMillis> {
        let mut former = self.records().calendar.former.iter();
        let period = former.find(|period| at < period.until)?;
        Some(UnixMillis(at.0.saturating_add_signed(period.offset)))
    }

    /// Sets the offset. Every valid token keeps its expiry date, and no expired one returns.
    pub(crate) fn correct_calendar(&mut self, offset: i64, since: UnixMillis) {
        let body = &mut self.body;
        let step = body.people.records.calendar.correct(offset, since);
        let expiries = (body.api_tokens.values_mut().map(|token| &mut token.until))
            .chain(body.enrolments.token_expiries())
            .chain(body.console.token_expiries())
            .chain(body.people.token_expiries());
        for until in expiries.filter(|until| step > 0 || **until > body.clock) {
            until.0 = until.0.saturating_add_signed(step.saturating_neg());
        }
    }
}
