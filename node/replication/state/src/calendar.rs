//! The relation between the cluster's clock and the calendar.
//!
//! The cluster's clock stands still while all members are down, and ignores steps of the system
//! clocks. The difference is therefore committed whenever it changes.

use crate::{limits::MAX_CALENDAR_CORRECTIONS, people::TokenDigest, state::State};
use evergate_model::UnixMillis;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The milliseconds by which the calendar is and was ahead of the cluster's clock.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Calendar {
    pub(crate) offset: i64,
    /// Oldest first.
    former: Vec<Period>,
    /// The expiry times of each token that is older than the last correction, as they were issued.
    issued: BTreeMap<TokenDigest, Vec<Period>>,
}

/// A token, and its expiry times on the cluster's clock.
pub(crate) type TokenExpiries<'a> = (TokenDigest, Vec<&'a mut UnixMillis>);

/// A time of the cluster's clock, and an offset that held up to that time.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    until: UnixMillis,
    offset: i64,
}

impl Calendar {
    /// A calendar that has always had this offset.
    pub(crate) fn at(offset: i64) -> Self {
        Self {
            offset,
            ..Self::default()
        }
    }

    /// Returns the previous offset.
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
        before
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
        let period = former.find(|period| at <= period.until)?;
        Some(UnixMillis(at.0.saturating_add_signed(period.offset)))
    }

    /// Sets the offset. A token ends when its date has come, or when its lifetime has passed on the
    /// cluster's clock. A wrong date thus lengthens no lifetime, and its correction restores each
    /// token that is still stored.
    pub(crate) fn correct_calendar(&mut self, offset: i64, since: UnixMillis) {
        let body = &mut self.body;
        let calendar = &mut body.people.records.calendar;
        let before = calendar.correct(offset, since);
        let mut known = std::mem::take(&mut calendar.issued);
        let of_api = body.api_tokens.values_mut();
        let tokens = of_api
            .map(|token| (token.digest, vec![&mut token.until]))
            .chain(body.enrolments.token_expiries())
            .chain(body.console.token_expiries())
            .chain(body.people.token_expiries());
        let mut issued = BTreeMap::new();
        for (digest, expiries) in tokens {
            let uncorrected = expiries.iter().map(|until| Period {
                until: **until,
                offset: before,
            });
            let periods = known
                .remove(&digest)
                .unwrap_or_else(|| uncorrected.collect());
            for (until, period) in expiries.into_iter().zip(&periods) {
                let lost = period.offset.saturating_sub(offset).min(0);
                until.0 = period.until.0.saturating_add_signed(lost);
            }
            issued.insert(digest, periods);
        }
        body.people.records.calendar.issued = issued;
    }
}
