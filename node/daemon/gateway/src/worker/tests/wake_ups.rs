//! Tasks that sleep until the state, the policy or the time gives them work.

use super::{
    down,
    lab::{A, B, config, until},
    pair, tunnel,
};
use crate::lifetimes::terminations::enforce_deadlines;
use evergate_state::{Command, SaKey, State};
use futures::poll;
use std::{cell::Cell, pin::pin, time::Duration};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_burst_of_entries_costs_few_evaluations_and_its_last_entry_is_seen() {
    let (_net, a, _b) = pair("", "").await;
    let last = a.service.parts.log.read(State::policy_version) + 50;
    let evaluations = Cell::new(0);
    let mut waiting = pin!(a.service.wait_for(None, |state| {
        evaluations.set(evaluations.get() + 1);
        state.policy_version() == last
    }));
    for _ in 0..50 {
        assert!(poll!(&mut waiting).is_pending());
        a.apply(&config(A, B, "")).await;
    }
    timeout(TIMEOUT, waiting).await.unwrap();
    assert!(evaluations.get() <= 10, "{evaluations:?}");
}

#[tokio::test]
async fn a_wait_ends_at_its_deadline_without_any_entry() {
    let (_net, a, _b) = pair("", "").await;
    let clock = &a.service.parts.local.clock;
    let deadline = clock.now() + Duration::from_millis(50);
    timeout(TIMEOUT, a.service.wait_for(Some(deadline), |_| false))
        .await
        .unwrap();
    assert!(clock.now() >= deadline);
}

#[tokio::test]
async fn a_new_policy_wakes_an_idle_initiator() {
    let (_net, a, _b) = tunnel().await;
    down(&a).await;
    until("the tunnel is down", || a.sending().is_empty()).await;
    a.apply(&config(A, B, "").replace("local_ts", "start_action = 'start'\nlocal_ts"))
        .await;
    until("the tunnel is up", || !a.sending().is_empty()).await;
}

#[tokio::test]
async fn many_sites_are_called_in_turn_and_the_dead_ones_stop_no_other() {
    const DEAD: usize = 600;
    let (_net, a, _b) = pair("", "").await;
    let dead = (0..DEAD).map(|n| {
        format!(
            "[connections.a{n}]\nlocal_addrs = ['{A}']\nremote_addrs = ['198.18.{}.{}']\n\
             children.x.start_action = 'start'\n",
            n / 200,
            n % 200 + 1
        )
    });
    let live = config(A, B, "").replace("local_ts", "start_action = 'start'\nlocal_ts");
    a.apply(&(live + &String::from_iter(dead))).await;
    until("the tunnel is up", || !a.sending().is_empty()).await;
    let begun = |state: &State| Vec::from_iter(state.sas().map(|record| record.created));
    let all = || a.service.parts.log.read(begun);
    until("all are called", || all().len() > DEAD).await;
    let times = all();
    let took = times
        .iter()
        .max()
        .unwrap()
        .since(*times.iter().min().unwrap());
    assert!(took >= Duration::from_millis(900), "{took:?}");
    let down = &a.service.initiator.down;
    until("the dead ones are reported", || down.all().len() == DEAD).await;
    a.apply(&config(A, B, "")).await;
    until("they are forgotten", || down.all().is_empty()).await;
}

/// Invariant 11 during a handover.
#[tokio::test]
async fn a_deadline_that_is_decided_after_the_workers_have_ended_stops_the_packets() {
    let (_net, _a, b) = tunnel().await;
    let sa = SaKey::Ike(b.only().0);
    b.stop().await;
    let script = async {
        until("it waits for a distant deadline", || b.disk.watchers() == 1).await;
        b.disk.commit(Command::Terminate(vec![sa])).unwrap();
        until("the packets stop", || b.sending().is_empty()).await;
    };
    tokio::select! {
        () = enforce_deadlines(&b.service, Duration::ZERO) => unreachable!("it never returns"),
        () = script => {}
    }
    let deadline = b.service.parts.log.read(|state| state.ending(sa)).unwrap();
    assert!(b.service.parts.local.clock.now() >= deadline.at);
}
