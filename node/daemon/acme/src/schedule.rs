//! Starts each order when it is due, if this process owns the first gateway.
//!
//! An owner is known to reach the outer network, and its epoch fences what it commits.

use crate::{
    advice::{self, Advice},
    attempt::{commit, failure},
    https::RetryAfter,
    order::Job,
};
use anyhow::anyhow;
use evergate_catalog::log;
use evergate_handle::MemberHandle;
use evergate_model::{GatewayId, UnixMillis};
use evergate_state::{AcmeAttempt, AcmeStep, Owner, State, Topic};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

evergate_catalog::limits! {
    /// Time for one ACME order. A CA usually takes seconds.
    const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
}

/// The pause after a result that could not be committed, and so has caused no pause itself.
const UNRECORDED_PAUSE: Duration = Duration::from_secs(60);

/// What a process does next.
enum Next {
    /// Nothing, until the state changes.
    Idle,
    /// Nothing for this time, unless the state or the CA's advice changes.
    Wait(Duration),
    /// Begins or continues an order.
    Order(Box<Job>),
}

/// Runs until the log ends.
pub(crate) async fn run(node: Arc<MemberHandle>) {
    let (advisor, advice) = watch::channel(Advice::new());
    tokio::select! {
        () = advice::follow(&node, &advisor) => {}
        () = order_when_due(&node, advice) => {}
    }
}

/// The gateway whose owner talks to the CA.
pub(crate) fn ordering_gateway(state: &State) -> GatewayId {
    let first = state.policy().gateways.first();
    first.map(|first| first.id).unwrap_or_default()
}

async fn order_when_due(node: &MemberHandle, mut advice: watch::Receiver<Advice>) {
    let mut applied = node.replica.follow(Topic::Cluster);
    loop {
        let me = &node.me;
        let clock = &node.clock;
        let now = clock.now();
        let calendar = clock.calendar();
        let next = node
            .replica
            .read(|state| next(state, me, &advice.borrow_and_update(), now, calendar));
        let changed = match next {
            Next::Idle => applied.changed().await,
            Next::Wait(left) => tokio::select! {
                changed = timeout(left, applied.changed()) => changed.unwrap_or(Ok(())),
                changed = advice.changed() => changed,
            },
            Next::Order(job) => {
                let attempt = job.attempt.clone();
                let is_over = move |state: &State| !state.is_current_attempt(&attempt);
                tokio::select! {
                    biased;
                    () = node.replica.until(Topic::Cluster, is_over) => {}
                    () = carry_out(node, &job) => {}
                }
                applied.changed().await
            }
        };
        if changed.is_err() {
            return;
        }
    }
}

fn next(state: &State, me: &Owner, advice: &Advice, now: UnixMillis, calendar: UnixMillis) -> Next {
    let all = state.acme().of(state.policy());
    let all = all.map(|(wanted, entry)| {
        let certificate = entry.certificate.as_ref();
        let advised = certificate.and_then(|issued| advice.get(&issued.chain).copied());
        (
            entry.due_as_advised_in(wanted, advised, now, calendar),
            wanted,
            entry,
        )
    });
    // An order in progress comes first, because its challenges keep a port open.
    let first = all.min_by_key(|(left, _, entry)| (*left, entry.order.is_none()));
    let Some((left, wanted, entry)) = first else {
        return Next::Idle;
    };
    let gateway = ordering_gateway(state);
    match state.epoch_of(gateway, me) {
        None => Next::Idle,
        Some(_) if !left.is_zero() => Next::Wait(left),
        Some(epoch) => Next::Order(Box::new(Job {
            attempt: AcmeAttempt {
                name: wanted.name.clone(),
                number: entry.attempt,
                gateway,
                epoch,
            },
            wanted: wanted.clone(),
            account: entry.account.clone(),
            former: entry.certificate.clone(),
            begun: entry.order.clone(),
        })),
    }
}

/// Runs an order, and commits its result.
async fn carry_out(node: &MemberHandle, job: &Job) {
    let name = job.wanted.name.as_str();
    let directory = job.wanted.directory.as_str();
    log!(
        AcmeOrdering,
        certificate = name,
        continued = job.begun.is_some(),
        "ordering ACME certificate {name} from {directory}"
    );
    let retry_after = RetryAfter::default();
    let ordered = timeout(ORDER_TIMEOUT, job.obtain(node, retry_after.clone())).await;
    let late = |_| Err(anyhow!("the order took more than {ORDER_TIMEOUT:?}"));
    let step = match ordered.unwrap_or_else(late) {
        Ok(certificate) => {
            let calendar = node.clock.calendar();
            let hours = certificate.not_after.since(calendar).as_secs() / 3600;
            log!(
                AcmeIssued,
                certificate = name,
                "ACME certificate {name} is issued, and expires in {hours} hours"
            );
            AcmeStep::Issued {
                certificate,
                calendar,
            }
        }
        Err(error) => failure(name, &error, retry_after.get()),
    };
    if commit(node, &job.attempt, step).await.is_err() {
        sleep(UNRECORDED_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_model::Secret;
    use evergate_state::{Command, Entry, Outcome};
    use std::path::Path;

    fn apply(state: &mut State, command: Command) {
        let at = UnixMillis(0);
        let commands = vec![command];
        let outcomes = state.apply(&Entry { at, commands });
        assert!(!matches!(outcomes[0], Outcome::Refused(_)), "{outcomes:?}");
    }

    /// Gives the gateway of a standalone member to a new process.
    fn restart(state: &mut State, incarnation: u128) -> Owner {
        let member = || "m".to_owned();
        let register = Command::RegisterMember {
            member: member(),
            incarnation,
        };
        let assign = Command::AssignGateway {
            gateway: GatewayId(0),
            member: member(),
            incarnation,
            expected_epoch: state.epoch(GatewayId(0)),
        };
        apply(state, register);
        apply(state, assign);
        Owner {
            member: member(),
            incarnation,
        }
    }

    #[test]
    fn only_the_owner_orders_and_its_successor_continues() {
        let text = "acme.gw = { names = ['vpn.example'], accept_terms = true }";
        let set = Command::unguarded_policy(
            0,
            Arc::new(evergate_config::parse(text, Path::new(".")).unwrap().policy),
        );
        let next = |state: &State, me: &Owner| {
            next(state, me, &Advice::new(), UnixMillis(0), UnixMillis(0))
        };
        let mut state = State::new();
        let first = restart(&mut state, 1);
        assert!(matches!(next(&state, &first), Next::Idle));
        apply(&mut state, set);
        let Next::Order(job) = next(&state, &first) else {
            panic!("no order is begun");
        };
        let begin = Box::new(AcmeStep::Begin(Secret::default()));
        apply(&mut state, Command::AdvanceOrder(job.attempt, begin));

        let second = restart(&mut state, 2);
        assert!(matches!(next(&state, &first), Next::Idle));
        let Next::Order(job) = next(&state, &second) else {
            panic!("the order is not continued");
        };
        assert!(job.begun.is_some());
        let hour = Duration::from_secs(3600);
        let failed = Box::new(failure("gw", &anyhow!("too many orders"), hour));
        apply(&mut state, Command::AdvanceOrder(job.attempt, failed));
        assert!(matches!(next(&state, &second), Next::Wait(left) if left == hour));
    }
}
