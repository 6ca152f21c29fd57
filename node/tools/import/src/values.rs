//! Values as strongSwan and Libreswan write them.

use base64ct::{Base64Unpadded, Encoding};
use evergate_model::Secret;
use std::time::Duration;

const TIME_UNITS: [(&str, u32); 4] = [("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)];

pub(crate) fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "true" | "enabled" | "on" | "1" => Some(true),
        "no" | "false" | "disabled" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Whether a value switches its setting off.
pub(crate) fn is_off(text: &str) -> bool {
    matches!(text, "no" | "false" | "none" | "0" | "0s" | "000000")
}

/// Whether two values are the same, be it in different words for yes or no.
pub(crate) fn are_same(a: &str, b: &str) -> bool {
    a == b || boolean(a).is_some_and(|a| boolean(b) == Some(a))
}

/// A time in seconds, from a decimal number with an optional unit.
pub(crate) fn seconds(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text);
    let unit = match unit.as_str() {
        "" => 1,
        unit => TIME_UNITS.iter().find(|(name, _)| *name == unit)?.1,
    };
    let time = Duration::try_from_secs_f64(number.parse::<f64>().ok()? * f64::from(unit));
    Some(time.ok()?.as_secs())
}

/// Writes seconds in the largest unit that divides them.
pub(crate) fn duration(seconds: u64) -> String {
    let divides = |(_, size): &(&str, u32)| seconds > 0 && seconds.is_multiple_of((*size).into());
    match TIME_UNITS.into_iter().find(divides) {
        Some((unit, size)) => format!("{}{unit}", seconds / u64::from(size)),
        None => "0".to_owned(),
    }
}

/// A number with an optional binary multiple, such as `500M` or `2GiB`.
pub(crate) fn amount(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text);
    let unit = unit.trim_end_matches('b').trim_end_matches('i');
    let units = ["", "k", "m", "g", "t", "p", "e"];
    let power = units.iter().position(|name| *name == unit)?;
    let amount = number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))?;
    // TOML's integers are signed.
    Some(amount.min(i64::MAX.unsigned_abs()))
}

fn split_unit(text: &str) -> (&str, String) {
    let is_unit = |c: char| !c.is_ascii_digit() && c != '.';
    let (number, unit) = text.split_at(text.find(is_unit).unwrap_or(text.len()));
    (number, unit.trim().to_ascii_lowercase())
}

/// A secret: literal, or `0x` and hexadecimal digits, or `0s` and Base64.
pub(crate) fn secret(text: &str) -> Option<Secret> {
    let bytes = match text.split_at_checked(2) {
        Some(("0x" | "0X", hex)) => {
            base16ct::mixed::decode_vec(hex.replace([':', '_'], "")).ok()?
        }
        Some(("0s" | "0S", base64)) => {
            let mut bytes = vec![0; base64.len()];
            let decoded = Base64Unpadded::decode(base64.trim_end_matches('='), &mut bytes);
            decoded.ok()?.to_vec()
        }
        // The original bytes were lost in reading.
        _ if text.contains(char::REPLACEMENT_CHARACTER) => return None,
        _ => text.as_bytes().to_vec(),
    };
    (!bytes.is_empty()).then(|| Secret::new(bytes))
}

/// Writes bytes as `0x` and hexadecimal digits.
pub(crate) fn hex(bytes: &[u8]) -> String {
    format!("0x{}", base16ct::lower::encode_string(bytes))
}
