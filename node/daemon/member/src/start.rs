//! Member startup.
//!
//! The order matters: nothing is sealed or sent before this process owns the gateway's epoch, and
//! nothing is received before the SAs that peers may address are installed.

use crate::{
    balance::{self, ClusterDestinations},
    capabilities,
    cluster::{self, Coordinator, Realtime},
    connections::MemberConnections,
    decorator::PartDecorator,
    dispatch::{Dispatcher, ForeignMessages},
    failure,
    fencer::{FencerKeeper, FencerSource},
    gateways::Gateways,
    guard::{GuardSettings, fast_path_obstacles},
    health::Health,
    hooks::MemberHooks,
    kernel::LinuxMachine,
    key_file::KeyFile,
    keys,
    machine::{Machine, Plane},
    network, own_addresses, policy_file, pools,
    privileges::Privileges,
    process::{MemberLog, MemberProcess},
    reach,
    registration::{describe, put_in_place, register, take_all},
    relay::Relays,
    reload::{self, ReloadPaths},
    resolver,
    running::RunningMember,
    secrets, time, uplinks,
};
use anyhow::Context;
use arc_swap::ArcSwap;
use evergate_aaa::{credentials::MemberAuthenticator, radius::Radius};
use evergate_catalog::log;
use evergate_cluster::{Replica, raft::JoinError};
use evergate_config::{Config, MemberTable};
use evergate_dataplane::{DataPlane, random_bits};
use evergate_gateway::{
    admission::{AdmissionControl, exchanges::KeyExchangePool, half_open::HalfOpenConfig},
    children::protection::PrefixTracker,
    clock::ClusterClock,
    events::EventBus,
    log::ReplicatedLog,
    responder::InitResponder,
    service::{
        GatewayService, ServiceParts,
        local::{IkePorts, LocalContext},
    },
};
use evergate_ike::sa::IvCounter;
use evergate_ownership::lease::LeaseTiming;
use evergate_people::{enforcement::Enforcement, flow_log};
use evergate_state::{MemberPlacement, Owner, State, Topic};
use evergate_store::KeyRing;
use evergate_tasks::Task;
use std::{sync::Arc, thread};
use tokio::sync::{Notify, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

const NO_THREADS: &str = "cannot start the threads for new peers";

/// Starts a member on this machine, without the administration API. Reloadable files are checked
/// periodically and when `now` is notified. Only a member of a cluster uses a `fencer`.
///
/// # Errors
/// If the member's state cannot be opened, or the device or ports are unavailable.
pub async fn start(
    config: &Config,
    keys: KeyRing,
    now: Arc<Notify>,
    fencer: Option<FencerSource>,
    privileges: &Privileges,
    decorator: &dyn PartDecorator,
) -> anyhow::Result<Arc<RunningMember>> {
    let member = member_of(config)?;
    let kernel = LinuxMachine::new(config, member, privileges, fencer.is_some());
    let running = start_on(config, keys, &kernel, decorator).await?;
    let stop = &running.stopping;
    let tasks = &running.tasks;
    let tun = config.dataplane.tun.clone();
    pools::serve(&running, &tun);
    if let Some(path) = &config.telemetry.flow_log
        && let Err(error) = flow_log::start(&running, path, &tun)
    {
        // Tunnels matter more than their log.
        log!(FlowLogUnavailable, "no flows are logged: {error:#}");
    }
    let resolver = resolver::Resolver::new(
        member,
        &tun,
        privileges.resolver.clone(),
        running.resolver.clone(),
    );
    Task::essential("resolver").until(stop).spawn_tracked(
        tasks,
        resolver.keep(Arc::clone(&running.gateways), stop.clone()),
    );
    Task::essential("network-watch").spawn_tracked(
        tasks,
        network::watch((*running.context).clone(), tun, stop.clone()),
    );
    let cluster = running.coordinator.cluster.clone();
    let parts = &running.gateways.parts;
    let (found, others) = watch::channel(Vec::new());
    Task::essential("member-addresses")
        .until(stop)
        .spawn_tracked(
            tasks,
            reach::keep(cluster, parts.clone(), found, stop.clone()),
        );
    let guard = GuardSettings::of(config);
    let ports = guard.ports.clone();
    let guarding = guard.keep(Arc::clone(&running.gateways), others.clone());
    Task::essential("guard").spawn_until(tasks, stop, guarding);
    if let Some((source, fence_order)) = fencer.zip(kernel.into_fence_order()) {
        let keeper = FencerKeeper {
            source,
            fence_order,
            gateways: Arc::clone(&running.gateways),
            others,
        };
        Task::essential("fencer-orders")
            .spawn_tracked(tasks, stop.clone().run_until_cancelled_owned(keeper.keep()));
    }
    if config.cluster.is_some() {
        let me = running.coordinator.me.clone();
        let reports = own_addresses::report(Arc::clone(&running.gateways), me, ports);
        Task::essential("own-addresses").spawn_until(tasks, stop, reports);
    }
    let radius = Arc::clone(&running.radius).run(Arc::clone(parts), running.gateways.changes());
    Task::essential("radius").spawn_until(tasks, stop, radius);
    let applied = running.replica.follow(Topic::Cluster);
    let clock = Arc::clone(&parts.local.clock);
    let calendar = move || clock.calendar();
    let keeping = Arc::clone(&running.credentials).keep_revocations(applied, calendar);
    Task::essential("revocations").spawn_until(tasks, stop, keeping);
    let files = ReloadPaths::new(member, config.cluster.as_ref());
    let needs = (
        running.replica.clone(),
        Some(Arc::clone(&running.coordinator)),
    );
    Task::essential("file-reloads")
        .until(stop)
        .spawn_tracked(tasks, reload::watch(needs, files, now, stop.clone()));
    Ok(running)
}

fn member_of(config: &Config) -> anyhow::Result<&MemberTable> {
    let member = config.member.as_ref();
    member.context("the configuration has no [member] table")
}

/// Starts a member on a machine, without the host watchers and the administration API.
///
/// # Errors
/// If the member's state cannot be opened, or the machine refuses an operation.
pub async fn start_on(
    config: &Config,
    keys: KeyRing,
    machine: &dyn Machine,
    decorator: &dyn PartDecorator,
) -> anyhow::Result<Arc<RunningMember>> {
    let member = member_of(config)?;
    let (replica, me, timing, clock) = join_cluster(config, keys, machine, decorator).await?;
    let realtime = Realtime::new(config.realtime());
    let coordinator = Coordinator::new(&replica, me.clone(), timing, config.holdover(), realtime);
    let coordinator = Arc::new(coordinator);
    policy_file::at_start(&replica, config, member).await?;
    let cookies = secrets::at_start(&replica).await?;

    let (plane, from_plane) = plane(machine)?;
    describe(&replica, &me, plane.as_ref()).await?;
    let admission = AdmissionControl::new(limits(config), cookies);
    let own = MemberParts::new(config, &replica, &coordinator, &plane, machine)?;
    let parts = own.service_parts(member, plane, local(member, machine, clock), admission)?;
    let parts = decorator.parts(parts);
    let from_plane = decorator.plane_events(from_plane, &parts.log);
    // Subscribe before serving anything, so that hooks see every event.
    let events = parts.events.subscribe();
    let gateways = Gateways::new(parts, own.relays);
    let context = cluster::MemberContext::new(replica, coordinator, gateways, own.health);
    let dispatcher = Dispatcher {
        gateways: Arc::clone(&context.gateways),
        init_responder: InitResponder::start().context(NO_THREADS)?,
        health: context.health.clone(),
        foreign: ForeignMessages::default(),
    };
    let stop = context.stopping.clone();
    let tasks = context.tasks.clone();
    protect(&context, config);
    let parts = &context.gateways.parts;
    let enforcement = machine
        .carries_packets()
        .then(|| Enforcement::start(parts, &context.name, &context.drift));
    let settings = config.cluster.as_ref();
    let streams = machine.streams(&context.replica, parts, own.process.edges.clone());
    if settings.is_some() {
        uplinks::watch(&context, &streams, machine.link_sensor(), stop.clone());
    }
    let over = cluster::tasks::serve(
        &context, settings, &streams, machine, decorator, &stop, &tasks,
    )?;
    // Gateways may have to be handed over after `stop`.
    Task::essential("dispatcher").spawn_tracked(&tasks, dispatcher.run(from_plane, over));
    keep_up(&context, config, own.destinations, &stop, &tasks);
    let place = MemberPlacement {
        zone: member.zone.clone(),
        weight: member.weight,
    };
    let told = (parts.log.clone(), context.health.clone());
    Task::essential("placement-report")
        .spawn_tracked(&tasks, put_in_place(told, me, place, stop.clone()));
    Ok(Arc::new(RunningMember {
        hooks: MemberHooks::start(member, machine, &context.gateways, events),
        credentials: own.credentials,
        radius: own.radius,
        resolver: resolver::ResolverStatus::default(),
        streams,
        state_dir: member.state_dir.clone(),
        key_file: KeyFile::new(member.key_file.clone(), context.replica.clone()),
        context: Arc::new(context),
        keep_closed: config.dataplane.keep_closed,
        opening_permit: (member.admin_socket).with_file_name(evergate_config::OPENING_PERMIT),
        filters: enforcement.map(|enforcement| (enforcement, config.dataplane.tun.clone())),
    }))
}

/// Components that a member lends to its gateways behind traits, and uses itself by their concrete
/// types.
struct MemberParts {
    log: ReplicatedLog,
    destinations: Arc<ClusterDestinations>,
    credentials: Arc<MemberAuthenticator>,
    radius: Arc<Radius>,
    process: Arc<MemberProcess>,
    relays: Arc<Relays>,
    health: Health,
}

impl MemberParts {
    fn new(
        config: &Config,
        replica: &Replica,
        coordinator: &Coordinator,
        plane: &Arc<dyn DataPlane>,
        machine: &dyn Machine,
    ) -> anyhow::Result<Self> {
        let health = Health::default();
        let log = ReplicatedLog::new(MemberLog {
            replica: replica.clone(),
            health: health.clone(),
        });
        let radius = Arc::new(Radius::new(coordinator.me.clone()));
        let connections = Arc::new(MemberConnections(coordinator.cluster.clone()));
        let credentials = MemberAuthenticator::new(
            log.clone(),
            connections,
            config.limits.crl_bytes,
            member_of(config)?.state_dir.clone(),
            Arc::clone(&radius),
        );
        let relays = Arc::new(Relays::new(Arc::clone(plane)));
        let edges = machine.recent_edges(&log)?.map(Arc::new);
        Ok(Self {
            destinations: Arc::new(ClusterDestinations::new(log.clone())),
            log,
            credentials: Arc::new(credentials),
            radius,
            process: Arc::new(MemberProcess {
                cluster: coordinator.cluster.clone(),
                relays: Arc::clone(&relays),
                ruled: coordinator.ruled.subscribe(),
                topics: Topic::ALL.map(|topic| replica.follow(topic)),
                can_commit: coordinator.can_commit(),
                edges,
                dhcp: Arc::default(),
            }),
            relays,
            health,
        })
    }

    /// Combines these parts with the others that the gateways' services need.
    fn service_parts(
        &self,
        member: &MemberTable,
        plane: Arc<dyn DataPlane>,
        local: Arc<LocalContext>,
        admission: AdmissionControl,
    ) -> anyhow::Result<ServiceParts> {
        let policy = self
            .log
            .read(|s| capabilities::narrowed(&s.acme().added_to(s.policy()), s.capabilities()));
        let exchanges = KeyExchangePool::start().context(NO_THREADS)?;
        let admission = Arc::new(admission);
        let cpus = || thread::available_parallelism().map_or(1, usize::from);
        Ok(ServiceParts {
            log: self.log.clone(),
            destinations: Arc::clone(&self.destinations) as _,
            plane,
            protection: Arc::new(PrefixTracker::default()),
            rights: Arc::default(),
            policy: Arc::new(ArcSwap::new(policy)),
            local,
            events: Arc::new(EventBus::new(&admission)),
            admission,
            exchanges: Arc::new(exchanges),
            authenticator: Arc::clone(&self.credentials) as _,
            accounting: Arc::clone(&self.radius) as _,
            process: Arc::clone(&self.process) as _,
            ivs: |epoch| IvCounter::with_random_start(epoch, random_bits()),
            taken: GatewayService::is_taken,
            failed: self.health.halted().clone(),
            workers: member.workers.unwrap_or_else(cpus),
        })
    }
}

/// Joins the cluster, registers this process, and sets its clock from the replicated state.
async fn join_cluster(
    config: &Config,
    keys: KeyRing,
    machine: &dyn Machine,
    decorator: &dyn PartDecorator,
) -> anyhow::Result<(Replica, Owner, LeaseTiming, Arc<ClusterClock>)> {
    let member = member_of(config)?;
    let clock = Arc::new(decorator.clock(ClusterClock::unset()));
    let raft = cluster::raft_config(member, config.cluster.as_ref(), keys, &clock, machine)?;
    let replica = Replica::join(decorator.raft(raft)).await;
    let replica = replica.map_err(|error| match error {
        JoinError::Tls(_) | JoinError::Refused(_) | JoinError::FoundedBefore(_) => {
            anyhow::Error::from(error)
        }
        _ => {
            let directory = member.state_dir.display();
            anyhow::Error::from(error)
                .context(format!("cannot resume from the state in {directory}"))
        }
    })?;
    crate::founding::use_permit(member)?;
    let (me, timing) = match &config.cluster {
        Some(cluster) => {
            let (me, proof) = register(&replica, &member.name, cluster.lease.terms()).await?;
            machine.keep_fence_proof(proof);
            (me, cluster.lease)
        }
        None => (take_all(&replica, &member.name).await?, LeaseTiming::ALONE),
    };
    // All earlier writes are applied now. The clock stayed unset until here, because all members
    // would have followed this clock.
    clock.resume(replica.read(State::clock), config.cluster.is_none());
    Ok((replica, me, timing, clock))
}

/// This host's ports, addresses and clock.
fn local(
    member: &MemberTable,
    machine: &dyn Machine,
    clock: Arc<ClusterClock>,
) -> Arc<LocalContext> {
    Arc::new(LocalContext {
        ports: IkePorts {
            ike: member.ike_port,
            nat: member.nat_port,
        },
        addresses: ArcSwap::from_pointee(machine.addresses()),
        clock,
    })
}

/// Starts the data plane.
fn plane(machine: &dyn Machine) -> anyhow::Result<Plane> {
    let plane = machine.plane().map_err(|error| {
        // The most likely cause is another IKE daemon.
        let taken = machine.privileges().map_or(&[][..], |p| &p.port_holders);
        match taken.is_empty() {
            true => error.into(),
            false => anyhow::Error::from(error).context(taken.join(", ")),
        }
    });
    plane.context("cannot start the data plane")
}

/// Returns the configured limits on half-open IKE SAs.
fn limits(config: &Config) -> HalfOpenConfig {
    let limits = &config.limits;
    HalfOpenConfig {
        cookie_threshold: limits.cookie_threshold,
        cookie_threshold_ip: limits.cookie_threshold_ip,
        block_threshold: limits.block_threshold,
        half_open: limits.half_open,
        timeout: limits.half_open_timeout,
        shared_addresses: limits.shared_addresses.clone(),
    }
}

/// Protects the policy's prefixes, exempting the members, and guards the members' ports.
fn protect(context: &cluster::MemberContext, config: &Config) {
    let parts = &context.gateways.parts;
    let settings = GuardSettings::of(config);
    parts.plane.exempt(&settings.exemptions(parts, &[]));
    let members = reach::known_members(&context.coordinator.cluster);
    parts.protection.except(&parts.plane, members);
    let policy = parts.policy.load_full();
    crate::marked::follow_policy(&policy);
    parts
        .protection
        .set_policy(&parts.plane, &policy, &parts.log);
    parts.plane.restrict_fast_path(fast_path_obstacles(&policy));
    parts.plane.guard(&settings.rules(parts, &[]));
}

/// Starts the process-wide background tasks.
fn keep_up(
    context: &cluster::MemberContext,
    config: &Config,
    destinations: Arc<ClusterDestinations>,
    stop: &CancellationToken,
    tasks: &TaskTracker,
) {
    let replica = &context.replica;
    let parts = &context.gateways.parts;
    let me = context.coordinator.me.clone();
    Task::essential("secret-rotation")
        .spawn_tracked(tasks, secrets::rotate(context.clone(), stop.clone()));
    Task::essential("protection").until(stop).spawn_tracked(
        tasks,
        protect_for_all(replica.clone(), parts.clone(), stop.clone()),
    );
    Task::essential("log-watch").spawn_tracked(
        tasks,
        stop.clone()
            .run_until_cancelled_owned(failure::watch_log(context.clone())),
    );
    let reports = balance::report::run(Arc::clone(&context.gateways), me.clone());
    Task::essential("load-reports").spawn_until(tasks, stop, reports);
    let shedding = balance::shed::run(Arc::clone(&context.gateways), destinations);
    Task::essential("shedding").spawn_until(tasks, stop, shedding);
    let moving = balance::moves::run(Arc::clone(&context.gateways), config.dataplane.masquerade);
    Task::essential("sa-moves")
        .spawn_tracked(tasks, stop.clone().run_until_cancelled_owned(moving));
    Task::essential("key-report")
        .spawn_tracked(tasks, keys::announce(replica.clone(), me, stop.clone()));
    let log = parts.log.clone();
    let clock = Arc::clone(&parts.local.clock);
    Task::essential("clock")
        .until(stop)
        .spawn_tracked(tasks, time::keep(log, replica.clone(), clock, stop.clone()));
}

/// Updates the protected prefixes as SAs change, including those of other members.
async fn protect_for_all(replica: Replica, parts: Arc<ServiceParts>, stop: CancellationToken) {
    let mut applied = replica.follow(Topic::Sas);
    loop {
        parts.protection.follow(&parts.plane, &parts.log);
        tokio::select! {
            () = stop.cancelled() => return,
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}
