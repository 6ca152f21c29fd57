//! The state of `top`: the latest sample, and values derived from the earlier ones.

use evergate_proto::admin::{ClusterGateway, Event, GetStatusResponse, Member, MemberTraffic};
use std::collections::{BTreeMap, VecDeque};

/// The kinds of event that are counted as handshakes; the first is success.
pub(super) const COUNTED: &[&str] = &["ike-up", "ike-failed", "authentication-refused"];
/// The families of event that are listed.
pub(super) const LOGGED: &[&str] = &["gateway", "lease", "member", "alert"];
/// Rates and events that are kept: more than fit on a screen.
const KEPT: usize = 512;

/// The answers of one member at one time.
#[derive(Clone, Default)]
pub(super) struct Sample {
    pub(super) status: GetStatusResponse,
    pub(super) members: Vec<Member>,
    pub(super) gateways: Vec<ClusterGateway>,
    /// The traffic of the members that have answered.
    pub(super) traffic: Vec<MemberTraffic>,
    /// The text of an outage that is observed.
    pub(super) outage: Option<String>,
    /// The events since the previous sample.
    pub(super) events: Vec<Event>,
}

/// A data plane's traffic per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Throughput {
    pub(super) bits_in: u64,
    pub(super) bits_out: u64,
    pub(super) drops: u64,
}

/// Amounts per second in the whole cluster, between two samples.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Rates {
    pub(super) traffic: Throughput,
    pub(super) handshakes: u64,
    pub(super) failures: u64,
    /// Whether events were missed, so that there may have been more of these two.
    pub(super) is_lower_bound: bool,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) latest: Sample,
    /// Newest first.
    pub(super) rates: VecDeque<Rates>,
    /// The latest throughput of each member that has answered twice, by name.
    pub(super) members: BTreeMap<String, Throughput>,
    /// Newest first.
    pub(super) log: VecDeque<Event>,
    /// The reason why the latest sample is stale.
    pub(super) failure: Option<String>,
}

impl State {
    pub(super) fn new(first: Sample) -> Self {
        let mut state = Self::default();
        state.update(first);
        state
    }

    pub(super) fn update(&mut self, sample: Sample) {
        let members = sample.traffic.iter().filter_map(|now| {
            let mut earlier = self.latest.traffic.iter();
            let before = earlier.find(|before| before.member == now.member)?;
            Some((now.member.clone(), throughput(before, now)?))
        });
        self.members = members.collect();
        match rates(&self.latest.status, &sample, &self.members) {
            Some(rates) => self.rates.push_front(rates),
            None => self.rates.clear(),
        }
        let is_logged = |event: &&Event| LOGGED.iter().any(|kind| event.kind.starts_with(kind));
        for event in sample.events.iter().filter(is_logged) {
            self.log.push_front(event.clone());
        }
        self.rates.truncate(KEPT);
        self.log.truncate(KEPT);
        (self.latest, self.failure) = (sample, None);
    }
}

/// An amount per second. It is rounded up, so that a single handshake shows.
fn per_second(amount: u64, millis: u64) -> u64 {
    amount.saturating_mul(1000).div_ceil(millis)
}

/// A member's throughput by its own clock; `None` unless both samples are of the same process.
fn throughput(before: &MemberTraffic, now: &MemberTraffic) -> Option<Throughput> {
    let millis = now.uptime_ms.checked_sub(before.uptime_ms);
    let millis = millis.filter(|millis| *millis > 0)?;
    let (old, new) = (before.data_plane.as_ref()?, now.data_plane.as_ref()?);
    let [old_drops, new_drops] = [old, new].map(|plane| plane.drops.values().sum::<u64>());
    Some(Throughput {
        bits_in: per_second(new.bytes_in.checked_sub(old.bytes_in)? * 8, millis),
        bits_out: per_second(new.bytes_out.checked_sub(old.bytes_out)? * 8, millis),
        drops: per_second(new_drops.checked_sub(old_drops)?, millis),
    })
}

/// The rates of the cluster; `None` unless both samples are of the same process.
fn rates(
    before: &GetStatusResponse,
    sample: &Sample,
    members: &BTreeMap<String, Throughput>,
) -> Option<Rates> {
    let now = &sample.status;
    let millis = now.uptime_ms.checked_sub(before.uptime_ms);
    let millis = millis.filter(|millis| *millis > 0 && now.member == before.member)?;
    let count = |kinds: &[&str]| {
        let events = sample.events.iter();
        events.filter(|event| kinds.contains(&&*event.kind)).count() as u64
    };
    let sum = |part: fn(&Throughput) -> u64| members.values().map(part).sum();
    Some(Rates {
        traffic: Throughput {
            bits_in: sum(|t| t.bits_in),
            bits_out: sum(|t| t.bits_out),
            drops: sum(|t| t.drops),
        },
        handshakes: per_second(count(&COUNTED[..1]), millis),
        failures: per_second(count(&COUNTED[1..]), millis),
        is_lower_bound: count(&["missed"]) > 0,
    })
}
