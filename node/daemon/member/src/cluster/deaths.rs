//! The processes of other members whose fencers have proved them dead and fenced.

use super::{Coordinator, MemberContext};
use evergate_catalog::log;
use evergate_state::{Owner, State};
use evergate_sync::Mutex;
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};
use tracing::debug;

/// Time after a fence proof in which a takeover is expected.
const RECENT: Duration = Duration::from_millis(200);

/// The proven deaths that still matter. The set is not replicated: the fencer notifies each member,
/// and a leader that missed the fence proof waits for the leases to expire.
#[derive(Default)]
pub(super) struct Deaths(Mutex<KnownDeaths>);

#[derive(Default)]
struct KnownDeaths {
    dead: BTreeSet<Owner>,
    latest: Option<Instant>,
}

impl Deaths {
    /// The dead processes.
    pub(super) fn all(&self) -> BTreeSet<Owner> {
        self.0.lock().dead.clone()
    }

    /// Whether a fence proof has just arrived.
    pub(super) fn is_recent(&self) -> bool {
        self.0.lock().latest.is_some_and(|at| at.elapsed() < RECENT)
    }

    /// Records a fence proof, and returns its process if that process is in `processes` and was not
    /// known to be dead. Processes that are not in `processes` are forgotten, which bounds the set.
    fn note(&self, incarnation: u128, processes: &BTreeSet<Owner>) -> Option<Owner> {
        let dead = processes.iter().find(|p| p.incarnation == incarnation)?;
        let mut known = self.0.lock();
        known.dead.retain(|process| processes.contains(process));
        known.dead.insert(dead.clone()).then(|| {
            known.latest = Some(Instant::now());
            dead.clone()
        })
    }
}

/// Installs the handler for fence proofs.
pub(super) fn answer(context: &MemberContext) {
    // The cluster outlives the member, so this handler must not keep the member alive.
    let gateways = Arc::downgrade(&context.gateways);
    let of = Arc::downgrade(&context.coordinator);
    let handler = move |incarnation| {
        if let (Some(gateways), Some(coordinator)) = (gateways.upgrade(), of.upgrade()) {
            let mut others = gateways.parts.log.read(processes);
            others.remove(&coordinator.me);
            on_fence_proof(&coordinator, incarnation, &others);
        }
    };
    context.coordinator.cluster.on_death(Arc::new(handler));
}

/// The processes that are registered, or have been replaced by a newer process but still own a
/// gateway.
fn processes(state: &State) -> BTreeSet<Owner> {
    let registered = state.members().map(|(name, member)| Owner {
        member: name.to_owned(),
        incarnation: member.incarnation,
    });
    let owners = state.gateways().filter_map(|(_, g)| g.owner.clone());
    registered.chain(owners).collect()
}

fn on_fence_proof(coordinator: &Coordinator, incarnation: u128, others: &BTreeSet<Owner>) {
    let Some(dead) = coordinator.deaths.note(incarnation, others) else {
        debug!("a fence proof is forged, repeated or out of date");
        return;
    };
    coordinator.leader.replan();
    // The member's name is not enough, because its next process may be the leader by now. A grant
    // names the process.
    let term = coordinator
        .cluster
        .leader()
        .borrow()
        .as_ref()
        .map(|l| l.term);
    let led = term.filter(|term| coordinator.leases.former_leader(*term).as_ref() == Some(&dead));
    if let Some(term) = led {
        coordinator.cluster.replace_dead_leader(term);
    }
    log!(
        MemberDead,
        member = dead.member,
        led = led.is_some(),
        "member {} has died and is fenced",
        dead.member
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(incarnation: u128) -> Owner {
        let member = "m1".to_owned();
        Owner {
            member,
            incarnation,
        }
    }

    #[test]
    fn a_proof_counts_once_and_for_no_other_process_of_its_member() {
        let deaths = Deaths::default();
        let first = [process(1)].into();
        let second = [process(2)].into();
        assert_eq!(deaths.note(9, &first), None, "forged");
        assert!(!deaths.is_recent());
        assert_eq!(deaths.note(1, &first), Some(process(1)));
        assert_eq!(deaths.note(1, &first), None, "repeated");
        assert_eq!(deaths.note(1, &second), None, "out of date");
        assert_eq!(deaths.all(), first);
        assert_eq!(deaths.note(2, &second), Some(process(2)));
        assert_eq!(deaths.all(), second);
    }
}
