//! Additional Child SAs after narrowing. Packets that match a child but none of its Child SAs,
//! because the peer narrowed them, trigger more Child SAs in the same IKE SA (RFC 7296 §2.9).

use crate::initiator::down::Target;
use evergate_ike::{
    record::{ChildRecord, RequestScope},
    sa::TriggerFlow,
};
use evergate_model::{GatewayId, SaId};
use evergate_state::State;
use std::{
    collections::HashMap,
    net::IpAddr,
    time::{Duration, Instant},
};

evergate_catalog::limits! {
    /// Initial backoff for an address pair that has triggered an additional Child SA. If the same
    /// pair triggers again, the peer granted nothing that carries the pair's traffic, and the
    /// backoff doubles.
    const FIRST_REST: Duration = Duration::from_secs(5);
    /// Maximum backoff for an address pair that has triggered an additional Child SA. The peer has
    /// by then refused the pair more than ten times.
    const LONGEST_REST: Duration = Duration::from_secs(3600);

    /// Initial backoff for a whole child after a request that gained nothing. The peer may reject
    /// many address pairs; the backoff doubles.
    const FIRST_PAUSE: Duration = Duration::from_secs(1);
    /// Maximum backoff for a whole child. Each attempt costs an exchange, plus one for the useless
    /// Child SA.
    const LONGEST_PAUSE: Duration = Duration::from_secs(60);

    /// Address pairs remembered per child as having triggered additional Child SAs. Older ones may
    /// trigger again.
    const MAX_ASKED: usize = 64;
}

/// The time of the next permitted attempt, and the delay leading up to it.
type Wait = (Instant, Duration);

/// Returns the next backoff if the current one has elapsed. A quiet period as long as the maximum
/// backoff implies success and resets it.
fn next(
    before: Option<Wait>,
    (first, longest): (Duration, Duration),
    now: Instant,
) -> Option<Wait> {
    let wait = match before {
        Some((until, _)) if until > now => return None,
        Some((until, wait)) if now < until + longest => (wait * 2).min(longest),
        _ => first,
    };
    Some((now + wait, wait))
}

/// Backoff state for one child's requests for additional Child SAs.
#[derive(Debug, Default)]
pub(crate) struct AcquireBackoff {
    pairs: HashMap<(IpAddr, IpAddr), Wait>,
    pause: Option<Wait>,
    /// Number of Child SAs at the last request.
    child_sas: usize,
}

impl AcquireBackoff {
    /// Picks a packet that may trigger a request now, if any, and starts its backoff.
    pub(crate) fn choose(&mut self, left: &UnmatchedFlows, now: Instant) -> Option<TriggerFlow> {
        if left.child_sas > self.child_sas {
            self.pause = None;
        }
        let pause = next(self.pause, (FIRST_PAUSE, LONGEST_PAUSE), now)?;
        let flow = left.flows.iter().find(|flow| self.may_ask(flow, now))?;
        self.pause = Some(pause);
        self.child_sas = left.child_sas;
        Some(*flow)
    }

    fn may_ask(&mut self, flow: &TriggerFlow, now: Instant) -> bool {
        let pair = (flow.local.start, flow.remote.start);
        let before = self.pairs.get(&pair).copied();
        let Some(rest) = next(before, (FIRST_REST, LONGEST_REST), now) else {
            return false;
        };
        let oldest = self.pairs.iter().min_by_key(|(_, (until, _))| *until);
        if let Some(oldest) = oldest.map(|(pair, _)| *pair)
            && before.is_none()
            && self.pairs.len() >= MAX_ASKED
        {
            self.pairs.remove(&oldest);
        }
        self.pairs.insert(pair, rest);
        true
    }
}

/// Packets that none of a child's Child SAs carries.
#[derive(Debug)]
pub(crate) struct UnmatchedFlows {
    flows: Vec<TriggerFlow>,
    /// Number of existing Child SAs.
    child_sas: usize,
    /// An IKE SA of the gateway in which another Child SA can be requested now.
    pub(crate) ike_sa: Option<SaId>,
}

/// Returns those of a child's packets that none of its Child SAs carries; `None` if there are no
/// packets, or no Child SAs.
pub(crate) fn unmatched_flows(
    state: &State,
    gateway: GatewayId,
    (connection, child): &Target,
    flows: &[TriggerFlow],
) -> Option<UnmatchedFlows> {
    flows.first()?;
    let mut found = None;
    for record in state
        .sas_for(connection)
        .filter(|r| r.identities().is_some())
    {
        let alike = record.children().iter().filter(|c| c.name == *child);
        let alike: Vec<&ChildRecord> = alike.collect();
        if alike.is_empty() {
            continue;
        }
        let left = found.get_or_insert_with(|| UnmatchedFlows {
            flows: flows.to_vec(),
            child_sas: 0,
            ike_sa: None,
        });
        let is_carried = |flow: &TriggerFlow| alike.iter().any(|child| flow.is_carried_by(child));
        left.flows.retain(|flow| !is_carried(flow));
        left.child_sas += alike.len();
        let may_ask = record.outbound.admits(&RequestScope::child(child, None));
        left.ike_sa = left
            .ike_sa
            .or((may_ask && record.gateway == gateway).then_some(record.id));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_model::selector::TrafficSelector;
    use ipnet::IpNet;

    fn flow(to: [u8; 4]) -> TriggerFlow {
        let host = |ip: [u8; 4]| TrafficSelector::network(IpNet::from(IpAddr::from(ip)));
        TriggerFlow {
            local: host([10, 2, 0, 1]),
            remote: host(to),
        }
    }

    fn left(flows: Vec<TriggerFlow>, alike: usize) -> UnmatchedFlows {
        UnmatchedFlows {
            flows,
            child_sas: alike,
            ike_sa: None,
        }
    }

    #[test]
    fn who_asks_in_vain_rests_longer_each_time() {
        let mut asked = AcquireBackoff::default();
        let one = flow([10, 1, 0, 1]);
        let mut now = Instant::now();
        for rest in [5, 10, 20, 40] {
            // Other requests have succeeded in the meantime.
            asked.child_sas = 0;
            assert_eq!(asked.choose(&left(vec![one], 1), now), Some(one));
            now += Duration::from_secs(rest) - Duration::from_millis(1);
            asked.child_sas = 0;
            assert_eq!(asked.choose(&left(vec![one], 1), now), None);
            now += Duration::from_millis(1);
        }
        // The request succeeded. The SA ends much later, and again soon after that.
        now += LONGEST_REST;
        for _ in 0..2 {
            asked.child_sas = 0;
            assert_eq!(asked.choose(&left(vec![one], 1), now), Some(one));
            now += FIRST_REST;
        }
    }

    #[test]
    fn all_have_a_pause_while_nothing_comes_of_it() {
        let mut asked = AcquireBackoff::default();
        let start = Instant::now();
        let mut times = 0;
        for second in 0..3600 {
            let now = start + Duration::from_secs(second);
            let [high, low] = u16::try_from(second).unwrap().to_be_bytes();
            let another = left(vec![flow([10, 3, high, low])], 1);
            times += usize::from(asked.choose(&another, now).is_some());
        }
        assert_eq!(times, 65);
        assert_eq!(asked.pairs.len(), MAX_ASKED);
        let now = start + Duration::from_secs(3600);
        let another = |alike| left(vec![flow([10, 4, 0, 1])], alike);
        assert_eq!(asked.choose(&another(1), now), None);
        assert!(asked.choose(&another(2), now).is_some());
    }
}
