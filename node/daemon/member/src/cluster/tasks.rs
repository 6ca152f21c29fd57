//! Starts the tasks that take, serve and release virtual gateways.

use super::{MemberContext, deaths, leader, lease, supervisor};
use crate::{decorator::PartDecorator, machine::Machine, relay, streamed::Streams};
use evergate_config::ClusterConfig;
use evergate_gateway::takeover::standby::WarmStandby;
use evergate_tasks::Task;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Serves the virtual gateways assigned to this process until cancelled, and keeps Child SAs of the
/// others preinstalled. The returned token is cancelled once all are released.
///
/// # Errors
/// If addresses cannot be moved, or there is no dead-man switch.
pub(crate) fn serve(
    context: &MemberContext,
    config: Option<&ClusterConfig>,
    streams: &Streams,
    machine: &dyn Machine,
    decorator: &dyn PartDecorator,
    stop: &CancellationToken,
    tasks: &TaskTracker,
) -> anyhow::Result<CancellationToken> {
    let policy = context.gateways.parts.policy.load_full();
    let (address_manager, switch) =
        machine.address_control(&policy, context.coordinator.is_alone())?;
    let switch = switch.map(|switch| decorator.switch(switch));
    let realtime = context.coordinator.realtime.clone();
    realtime.lock_memory();
    context
        .coordinator
        .cluster
        .on_lease_heartbeat_thread(move || realtime.raise_thread());
    leader::answer(context);
    deaths::answer(context);
    // Leases are renewed and granted until all gateways are released.
    let over = CancellationToken::new();
    let ended = CancellationToken::new();
    relay::tasks::start(context, config.is_none(), &over, tasks);
    let (warm_standby, rebalance) = config.map_or((0, false), |c| (c.warm_standby, c.rebalance));
    let detector = machine.conflict_detector();
    lease::spawn(context, switch, detector, rebalance, &over, &ended)?;
    if config.is_some() {
        let following = lease::follow_measurements(context.clone());
        Task::essential("cluster-watch")
            .spawn_tracked(tasks, stop.clone().run_until_cancelled_owned(following));
    }
    let standby = WarmStandby::new(&context.gateways.parts, warm_standby);
    let followed = supervisor::run(
        context.clone(),
        address_manager,
        standby,
        streams.clone(),
        stop.clone(),
    );
    let guard = over.clone().drop_guard();
    Task::essential("supervisor")
        .until(stop)
        .spawn_tracked(tasks, async move {
            followed.await;
            drop(guard);
            ended.cancelled().await;
        });
    Ok(over)
}
