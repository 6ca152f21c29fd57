//! Orders and renews the gateway's certificates by ACME (RFC 8555), with HTTP-01 challenges.
//!
//! The owner of the policy's first gateway talks to the CA (`schedule`, `order`). It commits each
//! step, so a successor continues the same order. The owner of each gateway answers the pending
//! challenges at that gateway's addresses (`responder`). The replicated state decides when an order
//! is due ([`AcmeEntry::due_in`](evergate_state::AcmeEntry::due_in)).

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod attempt;
mod certificate;
mod https;
mod listener;
mod log_events;
mod order;
mod responder;
mod schedule;

use evergate_member::running::RunningMember;
use evergate_tasks::Task;
use std::sync::Arc;

/// Starts the tasks of a member, which end when the member stops.
pub fn start(node: &Arc<RunningMember>) {
    let (stop, tasks) = (&node.stopping, &node.tasks);
    let orders = schedule::run(Arc::clone(node));
    Task::contained("acme-orders")
        .spawn_tracked(tasks, stop.clone().run_until_cancelled_owned(orders));
    let answers = responder::run(Arc::clone(node));
    Task::contained("acme-answers")
        .spawn_tracked(tasks, stop.clone().run_until_cancelled_owned(answers));
}
