//! Numbers and times in words. Times are in UTC, like those of the log.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::{SystemTime, UNIX_EPOCH},
};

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

/// The addresses, the protocol and the ports of a traffic selector such as `10.0.0.1/32[tcp/443]`.
/// A part that is missing is empty, and a single host has no prefix length.
pub fn selector_parts(selector: &str) -> [&str; 3] {
    let whole = selector.trim_end_matches(']');
    let (network, service) = whole.split_once('[').unwrap_or((whole, ""));
    let (protocol, ports) = service.split_once('/').unwrap_or((service, ""));
    let one_host = if network.contains(':') { "/128" } else { "/32" };
    [network.trim_end_matches(one_host), protocol, ports]
}

/// A traffic selector for people who know none: `10.0.0.1: websites (port 443)`.
pub fn destination(selector: &str) -> String {
    let [network, protocol, ports] = selector_parts(selector);
    let prefix = network.split_once('/').and_then(|(address, length)| {
        Some((address.parse::<IpAddr>().ok()?, length.parse::<u32>().ok()?))
    });
    let hosts = match prefix {
        Some((IpAddr::V4(_), 0)) => "All IPv4 addresses".to_owned(),
        Some((IpAddr::V6(_), 0)) => "All IPv6 addresses".to_owned(),
        Some((IpAddr::V4(first), length)) => {
            let last = first | Ipv4Addr::from(u32::MAX.checked_shr(length).unwrap_or(0));
            format!("{first} to {last}")
        }
        Some((IpAddr::V6(first), length)) => {
            let last = first | Ipv6Addr::from(u128::MAX.checked_shr(length).unwrap_or(0));
            format!("{first} to {last}")
        }
        None => network.replace('-', " to "),
    };
    let service = match (protocol, ports) {
        ("", _) => return hosts,
        ("icmp" | "icmpv6" | "ipv6-icmp", _) => "ping".to_owned(),
        ("tcp", "80" | "443") => format!("websites (port {ports})"),
        ("tcp", "22") => "SSH".to_owned(),
        ("tcp", "445") => "shared folders".to_owned(),
        ("tcp", "3389") => "Remote Desktop".to_owned(),
        (_, "") => format!("only {}", protocol.to_uppercase()),
        _ => format!(
            "{} port {}",
            protocol.to_uppercase(),
            ports.replace('-', " to ")
        ),
    };
    format!("{hosts}: {service}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_has_no_prefix_length_and_no_brackets() {
        for (selector, words) in [
            ("10.0.0.1/32[tcp/443]", "10.0.0.1: websites (port 443)"),
            ("10.1.0.0/23", "10.1.0.0 to 10.1.1.255"),
            ("0.0.0.0/0[icmp]", "All IPv4 addresses: ping"),
            ("fd00::/120[udp/1-9]", "fd00:: to fd00::ff: UDP port 1 to 9"),
            ("10.0.0.3-10.0.0.9[gre]", "10.0.0.3 to 10.0.0.9: only GRE"),
        ] {
            assert_eq!(destination(selector), words);
        }
    }
}
