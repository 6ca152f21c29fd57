//! The state of one tunnel, from its evidence. No I/O.

use crate::{condition::unix_ms_before, echoes::MISSED_ECHOES, losses::Loss, sites::DOWN_FOR};
use evergate_model::selector::TrafficSelector;
use evergate_proto::admin::{Observation, TrafficState};
use std::{
    borrow::Cow,
    sync::Arc,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Age up to which a packet counts as traffic. The kernel's data plane reports 15 s late.
    const RECENT_TRAFFIC: Duration = Duration::from_secs(20);
    /// Time since our last request after which the peer of a wanted tunnel is probed. A dead peer
    /// is then found within 30 s.
    pub(crate) const PROBE_AFTER: Duration = Duration::from_secs(11);
    /// Time without a response after which a peer is silent. It gets four transmissions.
    const SILENT_AFTER: Duration = Duration::from_secs(11);
    /// Age up to which an IKE message shows that an idle site answers. Among many sites, each is
    /// probed less often.
    const RECENT_ANSWER: Duration = Duration::from_secs(120);
}

/// The time in which a peer normally responds, and after which it has heard nothing of us if it
/// still sends.
const ROUND_TRIP: Duration = Duration::from_secs(2);

/// The visits in a row at which a device must send without responding. A device that is back in
/// coverage responds to the first repetition of our request.
const DEAF_VISITS: u8 = 4;

const SILENT: &str = "the peer sends nothing, and has not answered our IKE requests";

/// How much is expected of a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PeerKind {
    /// The peer comes and goes, and may be asleep.
    #[default]
    Device,
    /// The peer has a configured address, and its tunnel is wanted while there is traffic.
    OnDemand,
    /// The tunnel is always wanted.
    Site,
}

/// What is known of a tunnel. Durations are ages.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    pub(crate) peer: PeerKind,
    pub(crate) has_child: bool,
    /// The last ESP packets.
    pub(crate) received: Option<Duration>,
    pub(crate) sent: Option<Duration>,
    /// The peer's last IKE message.
    pub(crate) heard: Option<Duration>,
    /// Our last request, and whether its response is missing.
    pub(crate) asked: Duration,
    pub(crate) is_waiting: bool,
    /// The last answer to a probe through the tunnel, and the probes that were missed since.
    pub(crate) echoed: Option<Duration>,
    pub(crate) missed_echoes: u8,
    /// Whether the last such probe has had no answer, for whatever reason.
    pub(crate) is_echo_missing: bool,
    /// Whether small probes are answered, and large ones no longer.
    pub(crate) loses_large: bool,
    /// A kind of packet that has not passed for some time.
    pub(crate) loss: Option<Arc<Loss>>,
    /// For a site from which no ESP has ever arrived: since when this member watches it.
    pub(crate) unconfirmed: Option<Duration>,
    /// A network of the site that no Child SA carries.
    pub(crate) missing: Option<Box<TrafficSelector>>,
}

impl Evidence {
    fn last_sign(&self) -> Option<Duration> {
        self.received.into_iter().chain(self.heard).min()
    }

    /// Whether there were packets in both directions within this time.
    pub(crate) fn is_busy_within(&self, time: Duration) -> bool {
        [self.received, self.sent]
            .iter()
            .all(|age| age.is_some_and(|age| age < time))
    }

    /// Whether a probe has lately passed the tunnel in both directions.
    pub(crate) fn is_proven(&self) -> bool {
        !self.is_echo_missing && self.echoed.is_some_and(|age| age < RECENT_ANSWER)
    }

    /// Whether the peer goes on sending, but does not respond.
    fn is_deaf(&self) -> bool {
        self.is_waiting
            && self
                .last_sign()
                .is_some_and(|age| age < RECENT_TRAFFIC && age + ROUND_TRIP < self.asked)
    }
}

pub(crate) fn is_recent(age: Option<Duration>) -> bool {
    age.is_some_and(|age| age < RECENT_TRAFFIC)
}

/// An IKE SA as it was at its last visit.
#[derive(Clone, Debug)]
pub(crate) struct Tunnel {
    pub(crate) connection: String,
    pub(crate) evidence: Evidence,
    pub(crate) visited: Instant,
    pub(crate) probed: Option<Instant>,
    deaf_visits: u8,
    /// The time since which a network is missing.
    partial_since: Option<Instant>,
}

/// The state of a tunnel, with its reason.
pub(crate) struct Verdict<'a> {
    pub(crate) state: TrafficState,
    pub(crate) is_outage: bool,
    text: Cow<'a, str>,
    age: Option<Duration>,
}

impl Tunnel {
    pub(crate) fn new(connection: &str, evidence: Evidence, before: Option<&Self>) -> Self {
        // A device that has sent its last packet is gone, not deaf.
        let still_sends = evidence
            .last_sign()
            .is_some_and(|age| age < 2 * crate::PERIOD);
        let deaf_visits = match (evidence.is_deaf(), before) {
            (true, Some(before)) => before.deaf_visits.saturating_add(still_sends.into()),
            _ => 0,
        };
        let partial_since = before.and_then(|before| before.partial_since);
        Self {
            connection: connection.to_owned(),
            partial_since: (evidence.missing.as_ref()).and(partial_since.or(Some(Instant::now()))),
            evidence,
            visited: Instant::now(),
            probed: before.and_then(|before| before.probed),
            deaf_visits,
        }
    }

    pub(crate) fn verdict(&self) -> Verdict<'_> {
        use TrafficState as State;
        let e = &self.evidence;
        let is_device = e.peer == PeerKind::Device;
        let verdict = |state, is_outage, text, age| Verdict {
            state,
            is_outage,
            text: Cow::Borrowed(text),
            age,
        };
        if let Some(loss) = &e.loss {
            return verdict(loss.state, true, &loss.text[..], Some(Duration::ZERO));
        }
        if e.is_waiting && e.asked >= SILENT_AFTER {
            return match e.is_deaf() {
                true => verdict(
                    State::OneWay,
                    !is_device || self.deaf_visits >= DEAF_VISITS,
                    "the peer's packets arrive, but it answers none of our IKE requests",
                    e.last_sign(),
                ),
                false => verdict(State::Silent, !is_device, SILENT, Some(e.asked)),
            };
        }
        if e.has_child && e.missed_echoes >= MISSED_ECHOES {
            return match e.is_waiting && !e.is_deaf() {
                true => verdict(State::Silent, true, SILENT, e.echoed),
                false => verdict(
                    State::OneWay,
                    true,
                    "the peer is there, but no longer answers probes through the tunnel: the path drops ESP, or the peer has lost the Child SA or filters its packets",
                    e.echoed,
                ),
            };
        }
        if e.loses_large {
            return verdict(
                State::OneWay,
                true,
                "small probes pass the tunnel, but large ones no longer: the path drops large packets without ICMP",
                e.echoed,
            );
        }
        if let Some((network, since)) = e.missing.as_ref().zip(self.partial_since) {
            // The peer may still be setting up one Child SA for each network.
            let is_outage = self.visited.saturating_duration_since(since) >= DOWN_FOR;
            return Verdict {
                text: format!("no Child SA carries the network {network}").into(),
                ..verdict(State::Partial, is_outage, "", Some(Duration::ZERO))
            };
        }
        let answers = !is_device && e.heard.is_some_and(|age| age < RECENT_ANSWER);
        let (state, text, age) = match (is_recent(e.received), is_recent(e.sent)) {
            _ if !e.has_child => (State::Down, "there is no Child SA", Some(Duration::ZERO)),
            (_, true) if e.unconfirmed.is_some() => (
                State::Unconfirmed,
                "sent, nothing came back, and no ESP has ever arrived from the peer",
                e.sent,
            ),
            _ if e.unconfirmed.is_some() => (
                State::Unconfirmed,
                "no ESP has ever arrived from the peer",
                Some(Duration::ZERO),
            ),
            (true, true) => (
                State::Carrying,
                "packets pass in both directions",
                e.received.max(e.sent),
            ),
            (false, true) => (State::OneWay, "sent, nothing came back", e.sent),
            (true, false) => (State::OneWay, "received, nothing went back", e.received),
            _ if e.is_proven() => (
                State::Idle,
                "no packets; the peer answers probes through the tunnel",
                e.echoed,
            ),
            _ if answers => (
                State::Idle,
                "no packets; the peer answers IKE, which proves nothing of ESP",
                e.heard,
            ),
            _ => (State::Unspecified, "no packets lately", e.last_sign()),
        };
        verdict(state, false, text, age)
    }

    pub(crate) fn observation(&self) -> Observation {
        let verdict = self.verdict();
        Observation {
            state: verdict.state.into(),
            outage: verdict.is_outage,
            text: verdict.text.into_owned(),
            evidence_ms: verdict
                .age
                .map(|age| unix_ms_before(age + self.visited.elapsed())),
        }
    }

    /// Whether this is a site that no longer hears us, whether or not it still sends.
    pub(crate) fn is_cut_off(&self) -> bool {
        let e = &self.evidence;
        e.peer != PeerKind::Device
            && ((e.is_waiting && e.asked >= SILENT_AFTER)
                || self.verdict().state == TrafficState::Silent)
    }

    /// Whether the tunnel is unconfirmed, although a packet could have arrived by now.
    pub(crate) fn is_long_unconfirmed(&self) -> bool {
        self.evidence.unconfirmed >= Some(RECENT_TRAFFIC)
            && self.verdict().state == TrafficState::Unconfirmed
    }

    /// Whether a probe would tell anything. A device that may be asleep is never woken.
    pub(crate) fn wants_probe(&self) -> bool {
        let e = &self.evidence;
        match (e.peer, e.is_waiting) {
            (PeerKind::Device, _) => e.is_deaf(),
            (_, true) => e.asked >= ROUND_TRIP,
            _ if e.is_proven() => false,
            (peer, false) => {
                e.asked >= PROBE_AFTER && (peer == PeerKind::Site || is_recent(e.sent))
            }
        }
    }

    /// Whether there is a reason to doubt the tunnel, which puts its probe first.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.evidence.is_waiting
            || self.evidence.is_echo_missing
            || self.verdict().state == TrafficState::OneWay
    }
}

#[cfg(test)]
mod tests {
    use super::{PeerKind::*, TrafficState::*, *};

    /// The ages are in seconds: of the last packets in and out, and of an unanswered request.
    fn evidence(peer: PeerKind, received: u64, sent: u64, waiting: Option<u64>) -> Evidence {
        let secs = Duration::from_secs;
        Evidence {
            peer,
            has_child: true,
            received: Some(secs(received)),
            sent: Some(secs(sent)),
            heard: Some(secs(60)),
            asked: secs(waiting.unwrap_or(60)),
            is_waiting: waiting.is_some(),
            ..Evidence::default()
        }
    }

    #[test]
    fn only_evidence_of_a_fault_is_an_outage() {
        for (evidence, expected) in [
            (evidence(Site, 1, 1, None), (Carrying, false, true)),
            (evidence(Site, 99, 1, None), (OneWay, false, true)),
            (evidence(Site, 99, 99, None), (Idle, false, true)),
            (evidence(Site, 15, 1, Some(12)), (Silent, true, true)),
            (evidence(Site, 1, 1, Some(12)), (OneWay, true, true)),
            (evidence(OnDemand, 99, 99, None), (Idle, false, false)),
            (evidence(Device, 99, 99, None), (Unspecified, false, false)),
            (evidence(Device, 99, 1, Some(50)), (Silent, false, false)),
        ] {
            let tunnel = Tunnel::new("c", evidence, None);
            let verdict = tunnel.verdict();
            assert_eq!(
                (verdict.state, verdict.is_outage, tunnel.wants_probe()),
                expected,
                "{tunnel:?}"
            );
        }
    }

    #[test]
    fn a_device_that_gets_none_of_our_packets_is_an_outage_only_while_it_sends() {
        for (ages, is_outage) in [([1, 1, 1, 1, 1], true), ([1, 4, 7, 10, 13], false)] {
            let visit = |before: Option<Tunnel>, age| {
                Some(Tunnel::new(
                    "c",
                    evidence(Device, age, 1, Some(30)),
                    before.as_ref(),
                ))
            };
            let last = ages.into_iter().fold(None, visit).unwrap();
            assert_eq!(last.verdict().is_outage, is_outage);
        }
    }
}
