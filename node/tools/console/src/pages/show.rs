//! Numbers, times and states in words. Times are in UTC; the script puts them into the reader's
//! zone.

use evergate_proto::admin::{
    Certificate, ChangeKind, ChildSaState, IkePhase, IkeSa, Member, MemberStage, Observation, Role,
    Severity, TrafficState, TunnelState,
};
pub(super) use evergate_web::show::*;
use std::collections::{BTreeMap, HashMap};

/// A state in a word, and its class in the style sheet: `good`, `warn`, `bad` or `plain`.
pub(super) struct Badge {
    pub(super) text: &'static str,
    pub(super) tone: &'static str,
}

const fn badge(text: &'static str, tone: &'static str) -> Badge {
    Badge { text, tone }
}

/// A warning about the policy, without its place in a document that the person never sees.
pub(super) fn warning(text: &str) -> String {
    sentence(
        text.split_once("warning: ")
            .map_or(text, |(_, message)| message),
    )
}

/// A caller of the API, as the history and the audit log name one, in everyday words.
pub(super) fn author(caller: &str) -> String {
    match caller.split_once(' ') {
        Some(("person", name)) => name.to_owned(),
        Some(("token", name)) => format!("API token {name}"),
        Some(("uid", "0")) => "root, at a terminal".to_owned(),
        Some(("uid", number)) => format!("user {number}, at a terminal"),
        _ => caller.to_owned(),
    }
}

/// The product that a device's profile is for.
pub(super) fn device_kind(format: &str) -> &str {
    match format {
        "apple" => "Apple",
        "android" => "Android",
        "windows" => "Windows",
        "networkmanager" | "strongswan" => "Linux",
        other => other,
    }
}

/// All values of a form's field, between commas, and quoted where needed (RFC 4180 §2).
pub(super) fn listed(form: &super::fields::Fields, name: &str) -> String {
    let quoted = |item: &str| match item.contains([',', '"']) || item.trim() != item {
        true => format!("\"{}\"", item.replace('"', "\"\"")),
        false => item.to_owned(),
    };
    Vec::from_iter(form.all(name).map(quoted)).join(", ")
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

/// Only what was measured is green.
pub(super) fn observed(seen: Option<&Observation>) -> Badge {
    let (text, tone) = match seen.map(Observation::state).unwrap_or_default() {
        TrafficState::Unspecified => ("Traffic unknown", "plain"),
        TrafficState::Carrying => ("Carrying", "good"),
        TrafficState::Idle => ("Idle, answering", "plain"),
        TrafficState::OneWay => ("One way", "warn"),
        TrafficState::Blocked => ("Blocked", "bad"),
        TrafficState::Silent => ("Silent", "warn"),
        TrafficState::Down => ("Down", "warn"),
        TrafficState::Unconfirmed => ("Unconfirmed", "warn"),
        TrafficState::Partial => ("Partly up", "warn"),
    };
    badge(
        text,
        if seen.is_some_and(|seen| seen.outage) {
            "bad"
        } else {
            tone
        },
    )
}

/// The tone of an answer that may be unknown.
pub(super) fn tone(is_good: &Option<bool>) -> &'static str {
    is_good.map_or("plain", |is_good| if is_good { "good" } else { "bad" })
}

pub(super) fn sa_state(sa: &IkeSa) -> Badge {
    match sa.phase() {
        IkePhase::Established => observed(sa.observed.as_ref()),
        IkePhase::Connecting => badge("Connecting", "warn"),
        IkePhase::HalfOpen => badge("Half-open", "warn"),
        IkePhase::Replaced => badge("Replaced", "plain"),
        IkePhase::Closed | IkePhase::Unspecified => badge("Closed", "plain"),
    }
}

pub(super) fn child_state(state: ChildSaState) -> Badge {
    match state {
        ChildSaState::Live => badge("Live", "plain"),
        ChildSaState::Standby => badge("Standby", "plain"),
        ChildSaState::Replaced | ChildSaState::Unspecified => badge("Replaced", "plain"),
    }
}

/// Being down is a fault only if something has failed: most connections wait for their peers.
pub(super) fn tunnel_state(state: TunnelState, has_failed: bool) -> Badge {
    match state {
        TunnelState::Up => badge("Up", "plain"),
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
