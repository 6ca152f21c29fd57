//! The programs that the policy names: `updown` of children, and `hook` of gateways.

use crate::{
    gateways::{Gateways, ServedGateway},
    machine::Machine,
};
use evergate_config::MemberTable;
use evergate_confinement::HookLauncher;
use evergate_gateway::{events::Subscription, hooks::Hooks};
use evergate_route_hook::{Announcement, CHECK_INTERVAL, RouteHooks, Settings};
use evergate_tasks::Task;
use futures::{StreamExt, stream};
use std::sync::Arc;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The file in the state directory that lists the announced gateways.
const ANNOUNCED: &str = "announced.json";

/// The hooks of a member.
pub(crate) struct MemberHooks {
    updown: Hooks,
    pub(crate) routes: Arc<RouteHooks>,
    /// Why no hook is run, if that is so.
    pub(crate) refusal: Option<String>,
    over: CancellationToken,
    task: TaskTracker,
}

impl MemberHooks {
    /// Starts running hooks. The process must have locked its state directory, or it could withdraw
    /// the gateways of another.
    pub(crate) fn start(
        member: &MemberTable,
        machine: &dyn Machine,
        gateways: &Gateways,
        events: Subscription,
    ) -> Self {
        let none = || HookLauncher::Refused("this machine runs no programs".to_owned());
        let policy = gateways.parts.log.read(|state| Arc::clone(state.policy()));
        let launcher = machine
            .privileges()
            .map_or_else(none, |p| p.settle_hooks(&policy));
        let settings = Settings {
            launcher: launcher.clone(),
            member: Some(member.name.clone()),
            check: Some(CHECK_INTERVAL),
        };
        let routes = RouteHooks::new(member.state_dir.join(ANNOUNCED), settings);
        let mut served = gateways.served();
        served.mark_changed();
        let changes = stream::unfold(served, |mut served| async move {
            served.changed().await.ok()?;
            let now = announcements(&served.borrow_and_update());
            Some((now, served))
        });
        let over = CancellationToken::new();
        let task = TaskTracker::new();
        let changes = changes.take_until(over.clone().cancelled_owned());
        Task::essential("route-hooks")
            .spawn_tracked(&task, Arc::clone(&routes).run(changes.boxed()));
        let refusal = match &launcher {
            HookLauncher::Refused(why) => Some(why.clone()),
            HookLauncher::Confined(..) | HookLauncher::Trusted(_) => None,
        };
        Self {
            refusal,
            updown: Hooks::start(&gateways.parts, &member.name, events, launcher),
            routes,
            over,
            task,
        }
    }

    /// Withdraws all gateways, and waits, with a timeout, for the programs to exit.
    pub(crate) async fn finish(&self) {
        self.over.cancel();
        self.task.close();
        self.updown.finish().await;
        self.task.wait().await;
    }
}

/// The served gateways that have a hook.
fn announcements(served: &[ServedGateway]) -> Vec<Announcement> {
    let announcement = |served: &ServedGateway| {
        let config = served.config.as_ref()?;
        Some(Announcement {
            gateway: config.name.clone(),
            epoch: served.epoch,
            outer: config.outer.iter().map(ToString::to_string).collect(),
            inner: config.inner.iter().map(ToString::to_string).collect(),
            command: shlex::split(config.hook.as_ref()?).unwrap_or_default(),
        })
    };
    served.iter().filter_map(announcement).collect()
}
