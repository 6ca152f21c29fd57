//! Carries out the [`Holdover`] of this process's gateways: watches for successors while leases are
//! late, and determines how long each gateway may send.

use crate::{
    machine::{Conflict, ConflictDetector},
    uplinks::Surveys,
};
use evergate_catalog::log;
use evergate_gateway::service::GatewayService;
use evergate_model::GatewayId;
use evergate_ownership::{
    lease::{BootTime, Holdover, HoldoverFacts, LeaseTiming, Permission, Watch},
    survey::Role,
};
use futures::{FutureExt, future::BoxFuture};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    sync::Arc,
    task::Poll,
    time::Duration,
};

/// The holdover of each served gateway, by gateway and epoch.
pub(super) struct Holdovers {
    timing: LeaseTiming,
    limit: Duration,
    detector: Option<Box<dyn ConflictDetector>>,
    gateways: BTreeMap<(GatewayId, u32), GatewayHoldover>,
}

struct GatewayHoldover {
    rules: Holdover,
    watch: Option<BoxFuture<'static, Conflict>>,
    /// What has ended the last watch.
    conflict: Option<Conflict>,
    permission: Permission,
    /// Whether the watch has turned out to be unable to detect a successor.
    is_unwatchable: bool,
    /// Whether the gateway sends without a lease.
    is_active: bool,
    /// Whether the gateway has given way to another member, and has not been announced since.
    has_given_way: bool,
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
        surveys: &Surveys,
    ) -> Permission {
        let gateway = self.gateways.entry((service.gateway, service.epoch));
        let gateway = gateway.or_insert_with(|| GatewayHoldover {
            rules: Holdover::new(self.timing, self.limit),
            watch: None,
            conflict: None,
            permission: Permission::Silent,
            is_unwatchable: false,
            is_active: false,
            has_given_way: false,
        });
        let verdict = surveys.verdict(service.gateway, gateway.role());
        let facts = HoldoverFacts {
            lease,
            promised,
            verdict,
        };
        gateway.decide(now, facts, || {
            let policy = service.parts.policy.load();
            let is_announced = !policy.is_forwarded(service.gateway);
            let config = policy.gateway(service.gateway).filter(|_| is_announced)?;
            self.detector.as_mut()?.watch(config)
        });
        gateway.log_change(service, lease);
        gateway.permission
    }

    /// The surveys that are needed, given the gateways that the leader has called `contested`.
    pub(super) fn roles(&self, contested: &BTreeSet<GatewayId>) -> BTreeMap<GatewayId, Role> {
        let mut roles: BTreeMap<_, _> = contested.iter().map(|id| (*id, Role::Standby)).collect();
        let own = self.gateways.iter().map(|((id, _), g)| (*id, g.role()));
        roles.extend(own.filter(|(id, role)| *role == Role::FormerOwner || contested.contains(id)));
        roles
    }

    /// Returns, once, the gateways that may send again after they had given way to another member.
    pub(super) fn take_resumed(&mut self) -> impl Iterator<Item = GatewayId> {
        self.gateways.iter_mut().filter_map(|((id, _), g)| {
            let sends = g.permission.span().is_some() && g.role() != Role::FormerOwner;
            (sends && std::mem::take(&mut g.has_given_way)).then_some(*id)
        })
    }

    /// Whether an attempt to watch for a successor has shown that a gateway needs promises.
    pub(super) fn is_any_unwatchable(&self) -> bool {
        self.gateways.values().any(|g| g.is_unwatchable)
    }

    /// Whether a gateway sends without a lease, or may do so in a moment.
    pub(super) fn is_any_active(&self) -> bool {
        let mut all = self.gateways.values();
        all.any(|g| {
            g.is_active || g.permission == Permission::Probing || g.role() == Role::FormerOwner
        })
    }

    /// Waits until a watch ends, which changes its gateway's permission.
    pub(super) async fn conflict(&mut self) {
        poll_fn(|context| {
            let mut found = Poll::Pending;
            for gateway in self.gateways.values_mut() {
                if let Some(watch) = &mut gateway.watch
                    && let Poll::Ready(conflict) = watch.poll_unpin(context)
                {
                    match conflict {
                        Conflict::InUse(_) => gateway.rules.saw_successor(),
                        Conflict::Blind(_) => gateway.rules.went_blind(super::now()),
                    }
                    gateway.watch = None;
                    gateway.conflict = Some(conflict);
                    found = Poll::Ready(());
                }
            }
            found
        })
        .await;
    }
}

impl GatewayHoldover {
    fn role(&self) -> Role {
        match self.rules.watch() {
            Watch::Yielded => Role::FormerOwner,
            _ => Role::Successor,
        }
    }

    /// Evaluates the holdover rules, and starts or ends the watch that the result depends on.
    fn decide(
        &mut self,
        now: BootTime,
        facts: HoldoverFacts,
        start: impl FnOnce() -> Option<BoxFuture<'static, Conflict>>,
    ) {
        self.permission = self.rules.permission(now, facts, || {
            self.watch = start();
            self.conflict = None;
            self.is_unwatchable = self.watch.is_none();
            self.watch.is_some()
        });
        if self.rules.watch() != Watch::On {
            self.watch = None;
        }
        self.has_given_way |=
            self.permission == Permission::Withdrawn || self.role() == Role::FormerOwner;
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
        let why = match (&self.conflict, self.permission) {
            _ if !lease.is_zero() => "the lease is renewed".to_owned(),
            (_, Permission::Withdrawn) => "this member is cut off".to_owned(),
            (Some(conflict), _) => conflict.to_string(),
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
