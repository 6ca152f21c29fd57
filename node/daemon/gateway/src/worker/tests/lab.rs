//! In-process gateways with real workers, in-memory logs, and a fake network and data planes.

use super::{net::Net, plane::Plane};
use crate::{
    accounting::record::{Accounting, AccountingRecord, RecordKind},
    admission::{AdmissionControl, exchanges::KeyExchangePool, half_open},
    clock::{ClusterClock, calendar},
    dhcp::query::{DhcpError, DhcpGrant, DhcpQuery},
    events::EventBus,
    log::{LogFailed, Replicated, ReplicatedLog},
    redirect::destinations::{Destinations, RedirectCandidate},
    responder::InitResponder,
    routing::route,
    serve::prepare,
    service::{
        GatewayService, Process, ServiceParts,
        authenticator::Authenticator,
        local::{IkePorts, LocalContext},
    },
    takeover::{RecentEdge, standby::WarmStandby},
};
use arc_swap::ArcSwap;
use evergate_config::{LimitsTable, parse};
use evergate_dataplane::{DataPlane, PlaneEvent};
use evergate_ike::{
    certificate::{CertificateError, Revalidation, Verification, VerifiedIdentity},
    eap::{EapAnswer, RelayAnswer, RelayRequest, TlsStep},
    policy::Policy,
    record::{Phase, Record},
    sa::CookieSecrets,
    signature::Scheme,
};
use evergate_model::{Endpoints, GatewayId, SaId, Secret, UnixMillis};
use evergate_state::{Command, Entry, FormatVersion, Outcome, SecretPurpose, State, Topic};
use evergate_sync::{Mutex, RwLock};
use futures::{FutureExt, future::BoxFuture};
use std::{
    collections::BTreeMap,
    future::Future,
    io,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::{mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(super) const A: &str = "192.0.2.1";
pub(super) const B: &str = "192.0.2.2";

/// An in-memory log that outlives its writers.
#[derive(Clone, Default)]
pub(super) struct Disk(Arc<OnDisk>);

#[derive(Default)]
struct OnDisk {
    state: RwLock<State>,
    is_full: AtomicBool,
    panics: AtomicBool,
    hangs: watch::Sender<bool>,
    applied: watch::Sender<u64>,
    rival: Mutex<Option<Command>>,
    last_put: Mutex<Option<Command>>,
}

impl Disk {
    /// Lets the wait for the next proposal panic.
    pub(super) fn panic_once(&self) {
        self.0.panics.store(true, Ordering::Relaxed);
    }

    /// Lets a command into the log just ahead of the next record of an established SA.
    pub(super) fn overtake_with(&self, rival: Command) {
        *self.0.rival.lock() = Some(rival);
    }

    /// Leaves all further proposals undecided.
    pub(super) fn hang(&self) {
        self.0.hangs.send_replace(true);
    }

    /// Commits the records that were proposed last, without telling their proposer.
    pub(super) fn commit_last_put(&self) {
        let put = self.0.last_put.lock().take().unwrap();
        assert_eq!(self.commit(put).unwrap(), Outcome::Applied);
    }

    /// The number of proposals that wait for a disk that hangs.
    pub(super) fn awaited(&self) -> usize {
        self.0.hangs.receiver_count()
    }

    /// The number of tasks that wait for entries.
    pub(super) fn watchers(&self) -> usize {
        self.0.applied.receiver_count()
    }

    /// Makes all further writes fail.
    pub(super) fn fill(&self) {
        self.0.is_full.store(true, Ordering::Relaxed);
    }

    pub(super) fn commit(&self, command: Command) -> Result<Outcome, LogFailed> {
        if self.0.is_full.load(Ordering::Relaxed) {
            let full = io::Error::from(io::ErrorKind::StorageFull);
            return Err(LogFailed::Proposal(Arc::new(full)));
        }
        let entry = Entry {
            at: calendar(),
            commands: vec![command],
        };
        let outcome = self.0.state.write().apply(&entry).remove(0);
        self.0.applied.send_modify(|index| *index += 1);
        Ok(outcome)
    }

    /// Assigns the gateway to a new process of a member and returns its epoch.
    pub(super) fn take(&self, member: &str) -> u32 {
        let epoch = self.0.state.read().epoch(GATEWAY);
        let member = member.to_owned();
        let incarnation = u128::from(epoch) + 1;
        let commands = [
            Command::RegisterMember {
                member: member.clone(),
                incarnation,
            },
            Command::AnnounceFormatVersion {
                member: member.clone(),
                incarnation,
                version: FormatVersion::LATEST,
            },
            Command::AssignGateway {
                gateway: GATEWAY,
                member,
                incarnation,
                expected_epoch: epoch,
            },
        ];
        for command in commands {
            let outcome = self.commit(command).unwrap();
            assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        }
        epoch + 1
    }
}

impl Replicated for Disk {
    fn propose(&self, command: Command) -> BoxFuture<'static, Result<Outcome, LogFailed>> {
        if matches!(command, Command::PutSas { .. }) {
            *self.0.last_put.lock() = Some(command.clone());
        }
        let disk = self.clone();
        let written = async move {
            assert!(!disk.0.panics.swap(false, Ordering::Relaxed), "planted");
            drop(disk.0.hangs.subscribe().wait_for(|hangs| !hangs).await);
            if let Command::PutSas { records, .. } = &command
                && matches!(records[0].phase, Phase::Established(_))
                && let Some(rival) = disk.0.rival.lock().take()
            {
                disk.commit(rival)?;
            }
            let outcome = disk.commit(command);
            // Simulate write latency, to expose code that does not wait for the commit.
            tokio::time::sleep(Duration::from_millis(1)).await;
            outcome
        };
        written.boxed()
    }

    fn show(&self, to: &mut dyn FnMut(&State)) {
        to(&self.0.state.read());
    }
}

/// An authenticator without certificates.
struct Nobody;

impl Authenticator for Nobody {
    fn backlog(&self) -> usize {
        0
    }

    fn sign(
        &self,
        _: Arc<Policy>,
        _: String,
        _: Scheme,
        _: Vec<u8>,
    ) -> BoxFuture<'static, Option<Vec<u8>>> {
        std::future::ready(None).boxed()
    }

    fn verify(
        &self,
        _: Arc<Policy>,
        _: UnixMillis,
        _: Verification,
    ) -> BoxFuture<'static, Result<Box<VerifiedIdentity>, CertificateError>> {
        let nobody = CertificateError::Chain("nobody has one".into());
        std::future::ready(Err(nobody)).boxed()
    }

    fn revalidate(
        &self,
        _: Arc<Policy>,
        _: UnixMillis,
        _: Revalidation,
    ) -> BoxFuture<'static, Result<(), CertificateError>> {
        std::future::ready(Err(CertificateError::Missing)).boxed()
    }

    fn recheck(
        &self,
        _: Arc<Policy>,
        _: UnixMillis,
        _: Arc<Record>,
    ) -> BoxFuture<'static, Result<(), CertificateError>> {
        std::future::ready(Ok(())).boxed()
    }

    fn reloads(&self) -> watch::Receiver<()> {
        watch::Sender::default().subscribe()
    }

    fn held_crls(
        &self,
        _: &Policy,
    ) -> BoxFuture<'static, Vec<Arc<evergate_ike::certificate::Crl>>> {
        std::future::ready(Vec::new()).boxed()
    }

    fn fetched_crls(&self) -> watch::Receiver<crate::service::authenticator::FetchedCrls> {
        watch::Sender::default().subscribe()
    }

    fn follow_crls(&self, _: Vec<String>, _: UnixMillis) -> BoxFuture<'static, ()> {
        std::future::pending().boxed()
    }

    fn tls(&self, step: TlsStep) -> BoxFuture<'static, EapAnswer> {
        std::future::ready(step.run()).boxed()
    }

    fn relay(&self, _: Arc<Policy>, _: RelayRequest) -> BoxFuture<'static, RelayAnswer> {
        std::future::ready(RelayAnswer::Silence).boxed()
    }
}

/// The rules for pools, which a test can hold up.
#[derive(Default)]
pub(super) struct Rules {
    /// Whether somebody has waited for them.
    pub(super) are_awaited: AtomicBool,
    /// Cancelled once they are made.
    pub(super) made: CancellationToken,
    /// The accounting records that were sent, with `None` for Accounting-On.
    pub(super) booked: Mutex<Vec<Option<RecordKind>>>,
    /// The host names that resolve.
    pub(super) hosts: Mutex<BTreeMap<String, IpAddr>>,
    /// The host names that were looked up.
    pub(super) lookups: Mutex<Vec<String>>,
    can_commit: watch::Sender<bool>,
    disk: Disk,
}

impl Process for Rules {
    fn rules_cover(&self, _: u64) -> BoxFuture<'static, ()> {
        self.are_awaited.store(true, Ordering::Relaxed);
        self.made.clone().cancelled_owned().boxed()
    }

    fn follow(&self, _: Topic) -> watch::Receiver<u64> {
        self.disk.0.applied.subscribe()
    }

    fn can_commit(&self) -> watch::Receiver<bool> {
        self.can_commit.subscribe()
    }

    fn is_member(&self, _: IpAddr) -> bool {
        false
    }

    fn share_edges(
        &self,
        _: GatewayId,
        _: Vec<(u32, Option<RecentEdge>)>,
    ) -> BoxFuture<'static, bool> {
        std::future::ready(false).boxed()
    }

    fn recent_edge(&self, _: u32) -> Option<RecentEdge> {
        None
    }

    fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        let found = self.hosts.lock().get(&name).map(|address| vec![*address]);
        self.lookups.lock().push(name);
        std::future::ready(found.ok_or(io::ErrorKind::NotFound.into())).boxed()
    }

    fn ask_dhcp(&self, _: DhcpQuery) -> BoxFuture<'static, Result<DhcpGrant, DhcpError>> {
        std::future::ready(Err(DhcpError::Silent)).boxed()
    }

    fn hold_back(&self, _: GatewayId, _: Endpoints, message: Vec<u8>) -> Option<Vec<u8>> {
        Some(message)
    }
}

/// RADIUS servers that acknowledge every record but Accounting-On.
impl Accounting for Rules {
    fn announce(&self, _: Arc<Policy>, _: &str, _: IpAddr) -> BoxFuture<'static, bool> {
        self.booked.lock().push(None);
        std::future::pending().boxed()
    }

    fn send(&self, _: Arc<Policy>, record: AccountingRecord) -> BoxFuture<'static, bool> {
        self.booked.lock().push(Some(record.kind));
        std::future::ready(true).boxed()
    }
}

/// A process without other gateways.
struct Alone;

impl Destinations for Alone {
    fn for_new_peer(&self, _: &RedirectCandidate<'_>) -> Option<IpAddr> {
        None
    }

    fn address_of(&self, _: GatewayId, _: &RedirectCandidate<'_>) -> Option<IpAddr> {
        None
    }

    fn for_evacuee(&self, _: &RedirectCandidate<'_>) -> Option<IpAddr> {
        None
    }
}

const GATEWAY: GatewayId = GatewayId(0);

/// A process that does not serve the gateway yet.
pub(super) struct Spare {
    pub(super) parts: Arc<ServiceParts>,
    pub(super) plane: Arc<Plane>,
    pub(super) standby: WarmStandby,
    disk: Disk,
    rules: Arc<Rules>,
    address: &'static str,
    text: String,
}

impl Spare {
    fn new(net: &Arc<Net>, address: &'static str, text: &str, disk: Disk, limit: usize) -> Self {
        let config = parse(text, std::path::Path::new(".")).unwrap();
        let log = ReplicatedLog::new(disk.clone());
        let policy = Arc::new(config.policy);
        let plane = Arc::new(Plane {
            net: Arc::clone(net),
            ..Plane::default()
        });
        let ip: IpAddr = address.parse().unwrap();
        let secret = || Secret::new(vec![7; 32]);
        let cookies = CookieSecrets {
            current: secret(),
            previous: secret(),
        };
        let admission = Arc::new(AdmissionControl::new(
            half_open_limits(&config.limits),
            cookies,
        ));
        let rules = Arc::new(Rules {
            disk: disk.clone(),
            ..Rules::default()
        });
        rules.can_commit.send_replace(true);
        let parts = ServiceParts {
            log,
            plane: Arc::clone(&plane) as Arc<dyn DataPlane>,
            protection: Arc::default(),
            rights: Arc::default(),
            policy: Arc::new(ArcSwap::new(policy)),
            local: Arc::new(LocalContext {
                ports: IkePorts {
                    ike: 500,
                    nat: 4500,
                },
                addresses: ArcSwap::from_pointee(vec![ip]),
                clock: Arc::new(ClusterClock::new()),
            }),
            events: Arc::new(EventBus::new(&admission)),
            admission,
            exchanges: Arc::new(KeyExchangePool::start().unwrap()),
            authenticator: Arc::new(Nobody),
            accounting: Arc::clone(&rules) as _,
            destinations: Arc::new(Alone),
            process: Arc::clone(&rules) as _,
            ivs: evergate_ike::sa::IvCounter::new,
            taken: GatewayService::is_taken,
            failed: CancellationToken::new(),
            workers: 3,
        };
        let parts = Arc::new(parts);
        Self {
            standby: WarmStandby::new(&parts, limit),
            parts,
            plane,
            disk,
            rules,
            address,
            text: text.to_owned(),
        }
    }

    /// Catches up with the log, and returns the SPIs of the preinstalled Child SAs.
    pub(super) fn follow(&mut self) -> Vec<u32> {
        self.standby.follow(&[GATEWAY].into());
        let all = self.plane.preinstalled.lock();
        all.keys().copied().collect()
    }

    pub(super) fn take_over(self, net: &Net) -> Host {
        let epoch = self.disk.take("m");
        let rotate = Command::RotateSecret {
            purpose: SecretPurpose::QcdTokens,
            expected: 0,
            secret: Secret::new(self.address.into()),
        };
        self.disk.commit(rotate).unwrap();
        let set = Command::unguarded_policy(
            self.parts.log.read(State::policy_version),
            self.parts.policy.load_full(),
        );
        assert_eq!(self.disk.commit(set).unwrap(), Outcome::Applied);
        let (sender, events) = mpsc::channel(1024);
        let ip: IpAddr = self.address.parse().unwrap();
        net.ends.lock().insert(ip, sender);
        let host = self.serve((GATEWAY, epoch));
        host.hear(events);
        host
    }

    /// Serves a gateway in an epoch, without receiving messages.
    pub(super) fn serve(mut self, (gateway, epoch): (GatewayId, u32)) -> Host {
        let preinstalled = self.standby.take(gateway);
        let service = preinstalled.new_service(&self.parts, gateway, epoch);
        service.gate.open_until(Duration::MAX);
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        prepare(&service, preinstalled).run(&stop, &tasks);
        Host {
            service,
            plane: self.plane,
            disk: self.disk,
            rules: self.rules,
            address: self.address,
            text: self.text,
            stop,
            tasks,
        }
    }
}

/// A gateway, and the process that serves it.
pub(super) struct Host {
    pub(super) service: Arc<GatewayService>,
    pub(super) plane: Arc<Plane>,
    pub(super) disk: Disk,
    pub(super) rules: Arc<Rules>,
    address: &'static str,
    text: String,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Host {
    /// Receives the messages for its address from now on.
    pub(super) fn listen(&self, net: &Net) {
        let (sender, events) = mpsc::channel(1024);
        let ip: IpAddr = self.address.parse().unwrap();
        net.ends.lock().insert(ip, sender);
        self.hear(events);
    }

    fn hear(&self, events: mpsc::Receiver<PlaneEvent>) {
        let service = Arc::clone(&self.service);
        self.tasks.spawn(hear(service, events, self.stop.clone()));
    }

    /// Holds all proposals back and tells the workers so, or lets the proposals through again.
    pub(super) fn set_majority(&self, is_there: bool) {
        self.disk.0.hangs.send_replace(!is_there);
        self.rules.can_commit.send_replace(is_there);
    }

    /// Starts a gateway with a configuration, on an empty disk.
    pub(super) async fn start(net: &Arc<Net>, address: &'static str, text: &str) -> Self {
        Self::on(net, address, text, Disk::default())
    }

    fn on(net: &Arc<Net>, address: &'static str, text: &str, disk: Disk) -> Self {
        Spare::new(net, address, text, disk, 0).take_over(net)
    }

    /// Starts another process on the same log, with room for so many preinstalled Child SAs.
    pub(super) fn spare(&self, net: &Arc<Net>, limit: usize) -> Spare {
        Spare::new(net, self.address, &self.text, self.disk.clone(), limit)
    }

    /// Commits the policy of another configuration, and puts it in force.
    pub(super) async fn apply(&self, text: &str) {
        let policy = Arc::new(parse(text, std::path::Path::new(".")).unwrap().policy);
        let set = Command::unguarded_policy(
            self.service.parts.log.read(State::policy_version),
            Arc::clone(&policy),
        );
        assert_eq!(self.disk.commit(set).unwrap(), Outcome::Applied);
        self.service.parts.policy.store(policy);
        self.service.policy_changed(None).await;
    }

    /// Kills the member.
    pub(super) async fn kill(&self, net: &Net) {
        // Simulate death: the old process can no longer commit, and nothing it sends arrives.
        net.ends.lock().remove(&self.address.parse().unwrap());
        self.service.passive.cancel();
        self.stop().await;
    }

    /// Stops the member in an orderly way, as before another one serves the gateway.
    pub(super) async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Kills the member and starts it again: only what is on its disk remains.
    pub(super) async fn killed_and_started(self, net: &Arc<Net>) -> Self {
        self.kill(net).await;
        Self::on(net, self.address, &self.text, self.disk)
    }

    /// The records of established SAs.
    pub(super) fn established(&self) -> Vec<Arc<Record>> {
        let usable =
            |r: &&Arc<Record>| matches!(&r.phase, Phase::Established(e) if e.replaced_by.is_none());
        let log = &self.service.parts.log;
        log.read(|s| s.sas().filter(usable).cloned().collect())
    }

    /// The only established SA, and its only child's SPI.
    pub(super) fn only(&self) -> (SaId, u32) {
        let all = self.established();
        assert_eq!(all.len(), 1, "{all:?}");
        assert_eq!(all[0].children().len(), 1, "{all:?}");
        (all[0].id, all[0].children()[0].spi_in)
    }

    /// SPIs in and out of the Child SAs that are installed and send.
    pub(super) fn sending(&self) -> Vec<(u32, u32)> {
        let children = self.plane.children.lock();
        children
            .values()
            .filter(|c| c.outbound_active)
            .map(|c| (c.spi_in, c.spi_out))
            .collect()
    }
}

/// Routes messages to their gateway.
async fn hear(
    service: Arc<GatewayService>,
    mut events: mpsc::Receiver<PlaneEvent>,
    stop: CancellationToken,
) {
    let responder = InitResponder::start().unwrap();
    while let Some(Some(event)) = stop.run_until_cancelled(events.recv()).await {
        if let PlaneEvent::Ike { ends, bytes } = event {
            route(&service, &responder, ends, bytes);
        }
    }
}

fn half_open_limits(limits: &LimitsTable) -> half_open::HalfOpenConfig {
    half_open::HalfOpenConfig {
        cookie_threshold: limits.cookie_threshold,
        cookie_threshold_ip: limits.cookie_threshold_ip,
        block_threshold: limits.block_threshold,
        half_open: limits.half_open,
        timeout: limits.half_open_timeout,
        shared_addresses: limits.shared_addresses.clone(),
    }
}

/// Builds one end's configuration from the local and remote addresses.
pub(super) fn config(local: &str, remote: &str, more: &str) -> String {
    let (id, peer) = if local == A {
        ("a.test", "b.test")
    } else {
        ("b.test", "a.test")
    };
    format!(
        "[connections.c]\nlocal_addrs = ['{local}']\nremote_addrs = ['{remote}']\nproposals = ['aes256gcm16-prfsha256-x25519']\n\
         local.id = '{id}'\nremote.id = '{peer}'\n{more}\n\
         [connections.c.children.x]\nlocal_ts = ['{local}']\nremote_ts = ['{remote}']\n\
         [secrets.s]\nids = ['a.test', 'b.test']\nsecret = 'secret'\n"
    )
}

/// Limits of half-open SAs.
pub(super) fn limits(cookie_threshold: usize, block_threshold: usize) -> String {
    let all = LimitsTable::default().half_open;
    format!(
        "[limits]\ncookie_threshold = {cookie_threshold}\ncookie_threshold_ip = 0\nblock_threshold = {block_threshold}\nhalf_open = {all}\n"
    )
}

/// Waits until something holds.
#[track_caller]
pub(super) fn until(
    what: &'static str,
    mut holds: impl FnMut() -> bool,
) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    async move {
        let deadline = Instant::now() + Duration::from_secs(20);
        while !holds() {
            assert!(
                Instant::now() < deadline,
                "{caller}: not within 20 s: {what}"
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
