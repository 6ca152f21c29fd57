//! Orders and renews the gateway's certificates by ACME (RFC 8555), with HTTP-01 challenges.
//!
//! The owner of the policy's first gateway talks to the CA (`schedule`, `order`). It commits each
//! step, so a successor continues the same order. The owner of each gateway answers the pending
//! challenges at that gateway's addresses (`responder`). The replicated state decides when an order
//! is due ([`AcmeEntry::due_in`](evergate_state::AcmeEntry::due_in)), unless the CA advises an
//! earlier time (`advice`).

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod advice;
mod attempt;
mod certificate;
mod https;
mod listener;
mod log_events;
mod order;
mod responder;
mod schedule;

use evergate_handle::MemberHandle;
use evergate_tasks::{Task, restarting};
use std::sync::Arc;

/// Starts the tasks of a member, which end when the member stops.
pub fn start(node: &Arc<MemberHandle>) {
    let stop = &node.stopping;
    let tasks = &node.tasks;
    let own = Arc::clone(node);
    let orders = restarting("acme-orders", move || schedule::run(Arc::clone(&own)));
    Task::contained("acme-orders").spawn_until(tasks, stop, orders);
    let own = Arc::clone(node);
    let answers = restarting("acme-answers", move || responder::run(Arc::clone(&own)));
    Task::contained("acme-answers").spawn_until(tasks, stop, answers);
}
