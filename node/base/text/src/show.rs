//! Numbers and times in words. Times are in UTC, like those of the log.

use std::time::{SystemTime, UNIX_EPOCH};

/// A number, behind however many references a template has put before it.
pub trait Number {
    /// The number.
    fn get(&self) -> u64;
}

impl Number for u64 {
    fn get(&self) -> u64 {
        *self
    }
}

impl Number for u32 {
    fn get(&self) -> u64 {
        (*self).into()
    }
}

impl Number for usize {
    fn get(&self) -> u64 {
        *self as u64
    }
}

impl<T: Number> Number for &T {
    fn get(&self) -> u64 {
        (**self).get()
    }
}

/// Milliseconds since the Unix epoch.
pub fn now() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}

/// A message of the API as a sentence. A first word that may be a name keeps its case.
pub fn sentence(text: &str) -> String {
    let mut sentence = text.trim().to_owned();
    let first = sentence.split(' ').next().unwrap_or_default();
    if !first.is_empty() && first.bytes().all(|byte| byte.is_ascii_lowercase()) {
        sentence[..1].make_ascii_uppercase();
    }
    if !sentence.is_empty() && !sentence.ends_with(['.', '?']) {
        sentence.push('.');
    }
    sentence
}

/// A number with commas between its thousands.
pub fn count(number: impl Number) -> String {
    match number.get() {
        small @ ..1000 => small.to_string(),
        large => format!("{},{:03}", count(large / 1000), large % 1000),
    }
}

/// A number and a noun whose plural ends with "s".
pub fn counted(number: impl Number, noun: &str) -> String {
    crate::counted(count(number), noun)
}

/// Two or three significant digits, in the largest unit that leaves a whole part.
fn scaled(number: u64, step: f64, units: &[&str]) -> String {
    let mut value = number as f64;
    let mut unit = 0;
    while value >= step - 0.5 && unit + 1 < units.len() {
        (value, unit) = (value / step, unit + 1);
    }
    let decimals = usize::from(unit > 0 && value < 99.95);
    let digits = format!("{value:.decimals$}");
    format!("{}\u{a0}{}", digits.trim_end_matches(".0"), units[unit])
}

/// A size, in binary units.
pub fn bytes(number: impl Number) -> String {
    scaled(
        number.get(),
        1024.0,
        &["B", "KiB", "MiB", "GiB", "TiB", "PiB"],
    )
}

/// A rate, in decimal units.
pub fn rate(bits_per_second: impl Number) -> String {
    scaled(
        bits_per_second.get(),
        1000.0,
        &["bit/s", "kbit/s", "Mbit/s", "Gbit/s", "Tbit/s"],
    )
}

/// A short duration, given in microseconds.
pub fn micros(number: impl Number) -> String {
    scaled(number.get(), 1000.0, &["µs", "ms", "s"])
}

/// A duration in its largest unit, rounded.
pub fn span(millis: impl Number) -> String {
    match millis.get() / 1000 {
        seconds @ ..120 => format!("{seconds}\u{a0}s"),
        seconds @ ..7200 => format!("{}\u{a0}min", (seconds + 30) / 60),
        seconds @ ..172_800 => format!("{}\u{a0}h", (seconds + 1800) / 3600),
        seconds => format!("{}\u{a0}days", count((seconds + 43_200) / 86_400)),
    }
}

/// How far a time is from now. A time that is a little ahead is due to another member's clock.
pub fn relative(unix_ms: impl Number) -> String {
    let then = unix_ms.get();
    let now = now();
    match then.abs_diff(now) {
        ..2000 => "just now".to_owned(),
        distance if then < now => format!("{} ago", span(distance)),
        distance => format!("in {}", span(distance)),
    }
}

/// Date and time, to the second.
pub fn moment(unix_ms: impl Number) -> String {
    crate::moment(unix_ms.get())
        .replace('T', " ")
        .replace('Z', " UTC")
}
