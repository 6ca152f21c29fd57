//! Numbers, sizes and times as text. The functions here are for terminals, files and logs, which
//! scripts read too. Those of [`show`] are for web pages.

mod dates;
pub mod show;

pub use dates::{moment, parse_moment, precise_moment};

use std::fmt::Display;

/// Returns a number with a noun, which gets an "s" unless the number is one.
pub fn counted(number: impl Display, noun: &str) -> String {
    match number.to_string().as_str() {
        "1" => format!("1 {noun}"),
        number => format!("{number} {noun}s"),
    }
}

/// Formats milliseconds with the two largest units.
pub fn duration(ms: u64) -> String {
    let s = ms / 1000;
    match (s / 86_400, s / 3600 % 24, s / 60 % 60, s % 60) {
        (0, 0, 0, s) => format!("{s}s"),
        (0, 0, m, s) => format!("{m}m {s}s"),
        (0, h, m, _) => format!("{h}h {m}m"),
        (d, h, ..) => format!("{d}d {h}h"),
    }
}
