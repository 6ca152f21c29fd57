//! Carries out the [`Holdover`] of this process's gateways: watches for successors while leases are
//! late, and determines how long each gateway may send.

use crate::machine::{Conflict, ConflictDetector};
use evergate_catalog::log;
use evergate_gateway::service::GatewayService;
use evergate_model::GatewayId;
use evergate_ownership::lease::{BootTime, Holdover, LeaseTiming, Permission};
use futures::{FutureExt, future::BoxFuture};
use std::{collections::BTreeMap, future::poll_fn, sync::Arc, task::Poll, time::Duration};

/// Pause before a link that could not be watched is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// The holdover of each served gateway, by gateway and epoch.
pub(super) struct Holdovers {
    timing: LeaseTiming,
    limit: Duration,
    detector: Option<Box<dyn ConflictDetector>>,
    gateways: BTreeMap<(GatewayId, u32), GatewayHoldover>,
}

struct GatewayHoldover {
    rules: Holdover,
    watch: Watch,
    permission: Permission,
    /// Whether the watch has turned out to be unable to detect a successor.
    is_unwatchable: bool,
    /// Whether the gateway sends without a lease.
    is_active: bool,
}

/// The watch for a gateway's successor.
enum Watch {
    Off,
    On(BoxFuture<'static, Conflict>),
    Ended(Conflict, BootTime),
}

impl Holdovers {
    pub(super) fn new(
        timing: LeaseTiming,
        limit: Duration,
        detector: Option<Box<dyn ConflictDetector>>,
    ) -> Self {
        Self {
            timing,
            limit,
            detector,
            gateways: BTreeMap::new(),
        }
    }

    /// Forgets the gateways that are not served any more.
    pub(super) fn retain(&mut self, services: &[Arc<GatewayService>]) {
        self.gateways.retain(|id, _| {
            let mut running = services.iter().filter(|s| !s.passive.is_cancelled());
            running.any(|s| (s.gateway, s.epoch) == *id)
        });
    }

    /// Returns what a service may do from `now` on, given the time left of its `lease` and of the
    /// time that voters have `promised`.
    pub(super) fn permission(
        &mut self,
        service: &GatewayService,
        now: BootTime,
        (lease, promised): (Duration, Duration),
    ) -> Permission {
        let gateway = self.gateways.entry((service.gateway, service.epoch));
        let gateway = gateway.or_insert_with(|| GatewayHoldover {
            rules: Holdover::new(self.timing, self.limit),
            watch: Watch::Off,
            permission: Permission::Silent,
            is_unwatchable: false,
            is_active: false,
        });
        gateway.permission = gateway.decide(now, lease, || {
            let policy = service.parts.policy.load();
            let is_announced = !policy.is_forwarded(service.gateway);
            let config = policy.gateway(service.gateway).filter(|_| is_announced)?;
            self.detector.as_mut()?.watch(config)
        });
        if matches!(gateway.watch, Watch::Off)
            && let Some(permission) = gateway.rules.by_promises(now, lease, promised)
        {
            gateway.permission = permission;
        }
        gateway.log_change(service, lease);
        gateway.permission
    }

    /// Whether an attempt to watch for a successor has shown that a gateway needs promises.
    pub(super) fn is_any_unwatchable(&self) -> bool {
        self.gateways.values().any(|g| g.is_unwatchable)
    }

    /// Whether a gateway sends without a lease, or may do so in a moment.
    pub(super) fn is_any_active(&self) -> bool {
        let mut all = self.gateways.values();
        all.any(|g| g.is_active || g.permission == Permission::Probing)
    }

    /// Waits until a watch ends, which changes its gateway's permission.
    pub(super) async fn conflict(&mut self) {
        poll_fn(|context| {
            let mut found = Poll::Pending;
            for gateway in self.gateways.values_mut() {
                if let Watch::On(watch) = &mut gateway.watch
                    && let Poll::Ready(conflict) = watch.poll_unpin(context)
                {
                    if matches!(conflict, Conflict::InUse(_)) {
                        gateway.rules.rule_out();
                    }
                    gateway.watch = Watch::Ended(conflict, super::now());
                    found = Poll::Ready(());
                }
            }
            found
        })
        .await;
    }
}

impl GatewayHoldover {
    /// Evaluates the holdover rules, and starts or ends the watch that the result depends on.
    fn decide(
        &mut self,
        now: BootTime,
        lease: Duration,
        start: impl FnOnce() -> Option<BoxFuture<'static, Conflict>>,
    ) -> Permission {
        let permission = self.rules.permission(now, lease);
        let needs_watch = matches!(permission, Permission::Watched(_) | Permission::Probing);
        match &self.watch {
            Watch::Ended(..) if permission == Permission::Silent => {}
            _ if !needs_watch => self.watch = Watch::Off,
            Watch::On(_) => {}
            Watch::Ended(_, at) if now < at.after(RETRY) => {
                return match lease.is_zero() {
                    true => Permission::Probing,
                    false => Permission::Lease(lease),
                };
            }
            Watch::Off | Watch::Ended(..) => {
                let watch = start();
                self.is_unwatchable = watch.is_none();
                match watch {
                    Some(watch) => self.watch = Watch::On(watch),
                    None => self.rules.rule_out(),
                }
                self.rules.probe_again(now);
                return self.rules.permission(now, lease);
            }
        }
        permission
    }

    fn log_change(&mut self, service: &GatewayService, lease: Duration) {
        let is_active = lease.is_zero()
            && matches!(
                self.permission,
                Permission::Watched(_) | Permission::Promised(_)
            );
        if std::mem::replace(&mut self.is_active, is_active) == is_active {
            return;
        }
        let gateway = service.name();
        let epoch = service.epoch;
        if is_active {
            return log!(
                Holdover,
                gateway,
                epoch,
                "gateway {gateway} has no lease: established tunnels go on until a successor appears; new tunnels and rekeys wait"
            );
        }
        let why = match (&self.watch, self.permission) {
            _ if !lease.is_zero() => "the lease is renewed".to_owned(),
            (Watch::Ended(conflict, _), _) => conflict.to_string(),
            (_, Permission::Probing) => "this process was suspended".to_owned(),
            _ if self.is_unwatchable => {
                "too few voters promise that the gateway has no successor, or holdover_time is over"
                    .to_owned()
            }
            _ => "holdover_time is over".to_owned(),
        };
        log!(
            HoldoverEnded,
            gateway,
            epoch,
            "the holdover of gateway {gateway} has ended: {why}"
        );
    }
}
