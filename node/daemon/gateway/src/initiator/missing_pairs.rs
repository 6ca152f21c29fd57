//! Children that are to stay up, but have Child SAs for only some of their pairs of networks: the
//! peer has closed or refused the others, or they were added to the policy.

use crate::{initiator::down::Target, operations::is_usable, service::GatewayService};
use evergate_ike::{
    policy::Policy,
    record::{AnyPhase, Established, Record},
    sa::{MissingPairs, SaCommand},
};
use evergate_tasks::Task;
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// Interval between checks. Pairs are requested only after two checks have found the same pairs
/// missing, because either end may still be setting them up.
const CHECK: Duration = Duration::from_secs(2);

evergate_catalog::limits! {
    /// Initial delay before refused pairs of networks are requested again. The delay doubles with
    /// each refusal.
    const FIRST_RETRY: Duration = Duration::from_secs(30);
    /// Maximum delay before refused pairs of networks are requested again. A corrected
    /// configuration of the peer is noticed within this time.
    const LONGEST_RETRY: Duration = Duration::from_secs(900);
}

/// The children that are only partly up.
#[derive(Debug, Default)]
pub(super) struct MissingPairRequests {
    checked: Option<Instant>,
    unchecked: HashSet<Target>,
    known: HashMap<Target, PairRequest>,
}

#[derive(Debug)]
struct PairRequest {
    missing: MissingPairs,
    /// The time of the next request, and the delay after that.
    next: (Instant, Duration),
}

impl PairRequest {
    /// Records which pairs are missing now. After our first request, the backoff is reset only when
    /// a pair is lost. Otherwise we would send requests forever to a peer that closes one pair for
    /// each pair that it grants.
    fn after(before: Option<Self>, missing: MissingPairs, now: Instant) -> Self {
        let goes_on = |p: &Self| {
            let has_asked = p.next.1 > FIRST_RETRY;
            p.missing == missing || (has_asked && missing.pairs.len() <= p.missing.pairs.len())
        };
        let next = before
            .filter(goes_on)
            .map_or((now + CHECK, FIRST_RETRY), |p| p.next);
        Self { missing, next }
    }

    /// Whether a request is due now; if so, doubles the delay.
    fn due(&mut self, now: Instant) -> bool {
        let (at, wait) = self.next;
        if at <= now {
            self.next = (now + wait, (wait * 2).min(LONGEST_RETRY));
        }
        at <= now
    }
}

impl MissingPairRequests {
    /// Has a child checked that is up, and whose SAs or settings may have changed.
    pub(super) fn note(&mut self, target: &Target) {
        self.unchecked.insert(target.clone());
    }

    /// Whether all children were checked, and none lacks a pair.
    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty() && self.unchecked.is_empty()
    }

    /// Makes the IKE SAs of the children that are wanted request the missing pairs, and records
    /// these pairs for operators.
    pub(super) fn complete(
        &mut self,
        service: &GatewayService,
        policy: &Policy,
        is_wanted: impl Fn(&Target) -> bool,
    ) {
        let now = Instant::now();
        if self.checked.is_some_and(|at| now < at + CHECK) {
            return;
        }
        self.checked = Some(now);
        let mut before = std::mem::take(&mut self.known);
        let mut targets = std::mem::take(&mut self.unchecked);
        targets.extend(before.keys().cloned());
        for target in targets.iter().filter(|target| is_wanted(target)) {
            let config = policy.connection(&target.0);
            let config = config.and_then(|c| c.child(&target.1));
            // A pair that was closed for inactivity is set up again when it has traffic.
            let Some(config) = config.filter(|c| c.inactivity.is_zero()) else {
                continue;
            };
            let records = with_child(service, target);
            let sas: Vec<&Established> = records
                .iter()
                .filter_map(|r| r.phase.established())
                .collect();
            let Some(missing) = MissingPairs::of(config, &sas) else {
                continue;
            };
            let mut partial = PairRequest::after(before.remove(target), missing, now);
            let own = records.iter().filter(|r| r.gateway == service.gateway);
            if let Some(record) = own.max_by_key(|r| r.created)
                && partial.due(now)
            {
                let command = SaCommand::CompleteChild(target.1.clone());
                Task::contained("sa-command").spawn(service.workers.command(record.id, command));
            }
            self.known.insert(target.clone(), partial);
        }
        let all = self.known.iter().map(|(target, p)| (target, &p.missing));
        service.initiator.incomplete.replace(all);
    }
}

/// The IKE SAs that have Child SAs of a child.
fn with_child(service: &GatewayService, (connection, child): &Target) -> Vec<Arc<Record>> {
    let has_it = |r: &&Arc<Record>| is_usable(r) && r.children().iter().any(|c| c.name == *child);
    service
        .parts
        .log
        .read(|state| state.sas_for(connection).filter(has_it).cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::sa::SelectorPair;
    use evergate_model::selector::TrafficSelector;

    fn missing(hosts: &[u8]) -> MissingPairs {
        let pair = |host: &u8| {
            let address = std::net::IpAddr::from([10, 0, 0, *host]);
            let local = TrafficSelector::addresses(address, address);
            let remote = local;
            SelectorPair { local, remote }
        };
        MissingPairs {
            child: String::new(),
            pairs: hosts.iter().map(pair).collect(),
        }
    }

    #[test]
    fn a_peer_that_trades_one_pair_for_another_is_left_in_peace_but_a_loss_is_mended() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut partial = PairRequest::after(None, missing(&[1]), start);
        assert!(partial.due(at(2)));
        let mut partial = PairRequest::after(Some(partial), missing(&[2]), at(4));
        assert!(!partial.due(at(6)));
        let mut partial = PairRequest::after(Some(partial), missing(&[2, 3]), at(8));
        assert!(partial.due(at(10)));
    }

    #[test]
    fn what_the_peer_keeps_refusing_is_asked_for_ever_less_often() {
        let start = Instant::now();
        let mut partial = PairRequest {
            missing: MissingPairs {
                child: String::new(),
                pairs: Vec::new(),
            },
            next: (start, FIRST_RETRY),
        };
        let asked = (0..3000).filter(|s| partial.due(start + Duration::from_secs(*s)));
        assert_eq!(
            asked.collect::<Vec<_>>(),
            [0, 30, 90, 210, 450, 930, 1830, 2730]
        );
    }
}
