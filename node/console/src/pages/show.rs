//! Numbers, times and states in words. Times are in UTC, like those of the log.

use evergate_proto::admin::{
    Certificate, ChangeKind, ChildSaState, IkePhase, IkeSa, Member, MemberStage, Role, Severity,
    TunnelState,
};
use std::{
    collections::{BTreeMap, HashMap},
    time::{SystemTime, UNIX_EPOCH},
};
use time::OffsetDateTime;

/// A number, behind however many references a template has put before it.
pub(super) trait Number {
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

/// A state in a word, and its class in the style sheet: `good`, `warn`, `bad` or `plain`.
pub(super) struct Badge {
    pub(super) text: &'static str,
    pub(super) tone: &'static str,
}

const fn badge(text: &'static str, tone: &'static str) -> Badge {
    Badge { text, tone }
}

/// Milliseconds since the Unix epoch.
pub(super) fn now() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}

/// A message of the API as a sentence. A first word that may be a name keeps its case.
pub(super) fn sentence(text: &str) -> String {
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

/// A warning about the policy, without its place in a document that the person never sees.
pub(super) fn warning(text: &str) -> String {
    sentence(
        text.split_once("warning: ")
            .map_or(text, |(_, message)| message),
    )
}

/// A number with commas between its thousands.
pub(super) fn count(number: impl Number) -> String {
    match number.get() {
        small @ ..1000 => small.to_string(),
        large => format!("{},{:03}", count(large / 1000), large % 1000),
    }
}

/// A number and a noun whose plural ends with "s".
pub(super) fn counted(number: impl Number, noun: &str) -> String {
    let plural = if number.get() == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", count(number))
}

/// Two or three significant digits, in the largest unit that leaves a whole part.
fn scaled(number: u64, step: f64, units: &[&str]) -> String {
    let (mut value, mut unit) = (number as f64, 0);
    while value >= step - 0.5 && unit + 1 < units.len() {
        (value, unit) = (value / step, unit + 1);
    }
    let decimals = usize::from(unit > 0 && value < 99.95);
    let digits = format!("{value:.decimals$}");
    format!("{}\u{a0}{}", digits.trim_end_matches(".0"), units[unit])
}

pub(super) fn bytes(number: impl Number) -> String {
    scaled(
        number.get(),
        1024.0,
        &["B", "KiB", "MiB", "GiB", "TiB", "PiB"],
    )
}

pub(super) fn rate(bits_per_second: impl Number) -> String {
    scaled(
        bits_per_second.get(),
        1000.0,
        &["bit/s", "kbit/s", "Mbit/s", "Gbit/s", "Tbit/s"],
    )
}

pub(super) fn micros(number: impl Number) -> String {
    scaled(number.get(), 1000.0, &["µs", "ms", "s"])
}

/// A duration in its largest unit.
pub(super) fn span(millis: impl Number) -> String {
    match millis.get() / 1000 {
        seconds @ ..120 => format!("{seconds}\u{a0}s"),
        seconds @ ..7200 => format!("{}\u{a0}min", seconds / 60),
        seconds @ ..172_800 => format!("{}\u{a0}h", seconds / 3600),
        seconds => format!("{}\u{a0}days", count(seconds / 86_400)),
    }
}

/// How far a time is from now. A time that is a little ahead is due to another member's clock.
pub(super) fn relative(unix_ms: impl Number) -> String {
    let (then, now) = (unix_ms.get(), now());
    match then.abs_diff(now) {
        ..2000 => "just now".to_owned(),
        distance if then < now => format!("{} ago", span(distance)),
        distance => format!("in {}", span(distance)),
    }
}

/// Date and time, to the second.
pub(super) fn moment(unix_ms: impl Number) -> String {
    let Ok(at) = OffsetDateTime::from_unix_timestamp((unix_ms.get() / 1000).cast_signed()) else {
        return "never".to_owned();
    };
    let (hour, minute, second) = at.to_hms();
    format!("{} {hour:02}:{minute:02}:{second:02} UTC", at.date())
}

pub(super) fn ike_spi(spi: impl Number) -> String {
    format!("{:016x}", spi.get())
}

pub(super) fn child_spi(spi: impl Number) -> String {
    format!("{:08x}", spi.get())
}

/// A name as one segment of a path, or as a value in a query.
pub(super) fn encoded(name: &str) -> String {
    String::from_iter(form_urlencoded::byte_serialize(name.as_bytes())).replace('+', "%20")
}

/// The entries of a map of the API, which has no order of its own.
pub(super) fn sorted<V>(map: &HashMap<String, V>) -> BTreeMap<&String, &V> {
    map.iter().collect()
}

/// The name under which an SA is listed.
pub(super) fn peer(sa: &IkeSa) -> &str {
    let names = [&sa.user, &sa.remote_id, &sa.remote];
    names
        .into_iter()
        .find(|name| !name.is_empty())
        .map_or("", |name| name)
}

/// When an SA's peer authenticated, or else when the SA was created.
pub(super) fn since(sa: &IkeSa) -> u64 {
    sa.authenticated_ms.unwrap_or(sa.created_ms)
}

/// The bytes that an SA's present Child SAs have received and sent, if their member has answered.
pub(super) fn traffic(sa: &IkeSa) -> Option<(u64, u64)> {
    let stats = sa.children.iter().filter_map(|child| child.stats.as_ref());
    let both = stats.map(|stats| (stats.bytes_in, stats.bytes_out));
    both.reduce(|sum, more| (sum.0.saturating_add(more.0), sum.1.saturating_add(more.1)))
}

pub(super) fn role(role: Role) -> &'static str {
    match role {
        Role::Unspecified => "none",
        Role::Reader => "reader",
        Role::Operator => "operator",
        Role::Administrator => "administrator",
    }
}

pub(super) fn phase(phase: IkePhase) -> Badge {
    match phase {
        IkePhase::Established => badge("Established", "good"),
        IkePhase::Connecting => badge("Connecting", "warn"),
        IkePhase::HalfOpen => badge("Half-open", "warn"),
        IkePhase::Replaced => badge("Replaced", "plain"),
        IkePhase::Closed | IkePhase::Unspecified => badge("Closed", "plain"),
    }
}

pub(super) fn child_state(state: ChildSaState) -> Badge {
    match state {
        ChildSaState::Live => badge("Live", "good"),
        ChildSaState::Standby => badge("Standby", "plain"),
        ChildSaState::Replaced | ChildSaState::Unspecified => badge("Replaced", "plain"),
    }
}

/// Being down is a fault only if something has failed: most connections wait for their peers.
pub(super) fn tunnel_state(state: TunnelState, has_failed: bool) -> Badge {
    match state {
        TunnelState::Up => badge("Up", "good"),
        TunnelState::Connecting => badge("Connecting", "warn"),
        TunnelState::Unresponsive => badge("Unresponsive", "bad"),
        TunnelState::Down | TunnelState::Unspecified if has_failed => badge("Down", "bad"),
        TunnelState::Down | TunnelState::Unspecified => badge("Down", "plain"),
    }
}

pub(super) fn severity(severity: Severity) -> Badge {
    match severity {
        Severity::Error => badge("Error", "bad"),
        Severity::Warning => badge("Warning", "warn"),
        Severity::Info | Severity::Unspecified => badge("Note", "plain"),
    }
}

pub(super) fn change(kind: ChangeKind) -> Badge {
    match kind {
        ChangeKind::Added => badge("Added", "good"),
        ChangeKind::Removed => badge("Removed", "bad"),
        ChangeKind::Changed | ChangeKind::Unspecified => badge("Changed", "warn"),
    }
}

/// `silent` has the members that have not answered this one.
pub(super) fn member(member: &Member, silent: &[String]) -> Badge {
    match member.stage() {
        MemberStage::Invited => badge("Invited", "plain"),
        MemberStage::Joining => badge("Joining", "warn"),
        MemberStage::Leaving => badge("Leaving", "warn"),
        MemberStage::Stopped => badge("Stopped", "bad"),
        MemberStage::Unspecified if silent.contains(&member.name) => badge("Unreachable", "bad"),
        MemberStage::Unspecified if member.draining => badge("Drained", "warn"),
        MemberStage::Unspecified if member.arbiter => badge("Arbiter", "plain"),
        MemberStage::Unspecified if member.gateways > 0 => badge("Active", "good"),
        MemberStage::Unspecified => badge("Standby", "plain"),
    }
}

/// A certificate expires soon in the last 30 days, or in the last quarter of a shorter life.
pub(super) fn validity(certificate: &Certificate) -> Badge {
    let life = certificate
        .not_after_ms
        .saturating_sub(certificate.not_before_ms);
    match certificate.not_after_ms.saturating_sub(now()) {
        0 => badge("Expired", "bad"),
        left if left < (life / 4).min(30 * 86_400_000) => badge("Expires soon", "warn"),
        _ => badge("Valid", "good"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_get_the_unit_that_suits_them() {
        let all = [
            count(1_002_003_u64),
            rate(999_u64),
            rate(999_950_u64),
            rate(12_340_000_u64),
            bytes(u64::MAX),
            micros(100_000_u64),
            moment(u64::MAX),
            moment(86_461_000_u64),
        ];
        let expected = [
            "1,002,003",
            "999 bit/s",
            "1 Mbit/s",
            "12.3 Mbit/s",
            "16384 PiB",
            "100 ms",
            "never",
            "1970-01-02 00:01:01 UTC",
        ];
        assert_eq!(all.map(|text| text.replace('\u{a0}', " ")), expected);
    }

    #[test]
    fn a_sentence_keeps_the_case_of_a_name() {
        let all = ["the disk is full", "m1 is down", "über", ""].map(sentence);
        assert_eq!(all, ["The disk is full.", "m1 is down.", "über.", ""]);
    }
}
