//! Dates and times in the form of RFC 3339.

use time::{Date, Month, OffsetDateTime};

/// A time in UTC, to the second, as in RFC 3339.
pub fn moment(unix_ms: u64) -> String {
    let Ok(at) = OffsetDateTime::from_unix_timestamp((unix_ms / 1000).cast_signed()) else {
        return "never".to_owned();
    };
    let (hour, minute, second) = at.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", at.date())
}

/// A time in UTC, to the millisecond, as in RFC 3339.
pub fn precise_moment(unix_ms: u64) -> String {
    moment(unix_ms).replace('Z', &format!(".{:03}Z", unix_ms % 1000))
}

/// Reads a date, or a date and a time as in RFC 3339, into milliseconds since the Unix epoch. What
/// is left out is zero, and the zone is UTC.
///
/// # Errors
/// The expected form, if the text has another.
pub fn parse_moment(text: &str) -> Result<u64, &'static str> {
    let seconds_of = |clock: &str| {
        let mut parts = clock.split(':').map(|part| part.parse::<u8>().ok());
        let mut next = |limit: u8| parts.next().unwrap_or(Some(0)).filter(|n| *n < limit);
        let [hour, minute, second] = [next(24)?, next(60)?, next(60)?].map(i64::from);
        parts
            .next()
            .is_none()
            .then_some(hour * 3600 + minute * 60 + second)
    };
    let read = || {
        let (date, rest) = text.split_once(['T', ' ']).unwrap_or((text, "0"));
        let (year, month_and_day) = date.split_once('-').filter(|(year, _)| year.len() == 4)?;
        let (month, day) = month_and_day.split_once('-')?;
        let month = Month::try_from(month.parse::<u8>().ok()?).ok()?;
        let date = Date::from_calendar_date(year.parse().ok()?, month, day.parse().ok()?).ok()?;
        let rest = rest.strip_suffix('Z').unwrap_or(rest);
        let (clock, zone) = rest.split_once(['+', '-']).unwrap_or((rest, "0"));
        let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
        let millis = format!("{fraction:0<3.3}").parse::<u64>().ok()?;
        let ahead = seconds_of(zone)? * if rest.contains('-') { -1 } else { 1 };
        let seconds = date.midnight().assume_utc().unix_timestamp() + seconds_of(clock)? - ahead;
        Some(u64::try_from(seconds).ok()? * 1000 + millis)
    };
    read().ok_or("expected a date such as 2027-03-01, or a time such as 2027-03-01T14:30:00Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_in_utc() {
        assert_eq!(moment(1_000_000_000_999), "2001-09-09T01:46:40Z");
        assert_eq!(precise_moment(7), "1970-01-01T00:00:00.007Z");
        assert_eq!(moment(u64::MAX), "never");
    }

    #[test]
    fn dates_and_times_are_read() {
        for (text, unix_ms) in [
            ("2001-09-09", 999_993_600_000),
            ("2001-09-09T01:46:40Z", 1_000_000_000_000),
            ("2001-09-09 03:46:40.25+02:00", 1_000_000_000_250),
            ("2001-09-08T20:46-05:00", 999_999_960_000),
        ] {
            assert_eq!(parse_moment(text), Ok(unix_ms), "{text}");
        }
        for text in [
            "",
            "01-09-09",
            "2001-02-30",
            "2001-09-09T24:00",
            "1969-01-01",
        ] {
            assert!(parse_moment(text).is_err(), "{text}");
        }
    }
}
