//! Starts the tasks that relay packets.

use super::{follow, receiver, sender};
use crate::cluster::MemberContext;
use evergate_tasks::Task;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Relays packets until `over` is cancelled, and then sends what is left. A standalone member lists
/// no Child SAs.
pub(crate) fn start(
    context: &MemberContext,
    is_standalone: bool,
    over: &CancellationToken,
    tasks: &TaskTracker,
) {
    receiver::answer(context);
    let following = follow::run(context.clone(), !is_standalone);
    Task::essential("relay-routes").spawn_until(tasks, over, following);
    let leading = keep_members_informed(context.clone());
    Task::essential("relay-leader")
        .spawn_tracked(tasks, over.clone().run_until_cancelled_owned(leading));
    let unsent = context.gateways.relays.unsent.lock().take();
    let context = context.clone();
    let over = over.clone();
    let senders = tasks.clone();
    Task::essential("relay-senders").spawn_tracked(tasks, async move {
        let Some(mut unsent) = unsent else { return };
        while let Some(Some((to, queue))) = over.run_until_cancelled(unsent.recv()).await {
            Task::essential("relay-sender").spawn_tracked(
                &senders,
                sender::run(context.clone(), to, queue, over.clone()),
            );
        }
    });
}

/// A router may send packets for a shared address to any member, which needs the log to relay them.
async fn keep_members_informed(context: MemberContext) {
    let is_wanted = || {
        let policy = context.gateways.parts.policy.load();
        policy.gateways.iter().any(|gateway| gateway.shared) && !context.coordinator.is_leaving()
    };
    let cluster = &context.coordinator.cluster;
    cluster.lead_during_partial_cuts(is_wanted).await;
}
