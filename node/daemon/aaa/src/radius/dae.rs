//! Serves Disconnect and CoA requests (RFC 5176).
//!
//! Every member knows every session, so the member that receives a request finds the matching
//! sessions and commits a change, which the sessions' owners carry out. The log also remembers the
//! request, so a repeated or replayed request gets the same answer from any member, and has no
//! effect.

use super::{DRIFT_CHECK_PERIOD, Group, Radius, grant::MAX_CLASSES, nas::NasPort};
use aws_lc_rs::digest::{Context, SHA256};
use evergate_catalog::log;
use evergate_gateway::{clock::calendar, log::ReplicatedLog, service::ServiceParts};
use evergate_host::until_tick;
use evergate_ike::policy::{DynamicAuthorization, Policy};
use evergate_limiter::RateLimit;
use evergate_model::Secret;
use evergate_radius::{
    Attribute, Code, Datagram, Listener, Packet, PacketError,
    dynamic::{Changes, Criterion, ErrorCause, Request, respond},
};
use evergate_state::{
    AUTHORIZATION_WINDOW, AuthorizationChange, Command, SessionKey, SessionTerms, State,
};
use evergate_sync::Mutex;
use evergate_tasks::Task;
use futures::{StreamExt, stream::FuturesUnordered};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::sleep,
};

evergate_catalog::limits! {
    /// Disconnect and CoA requests that are served at once on one port. Each waits for a commit;
    /// further ones wait in the socket.
    const MAX_SERVED: usize = 64;
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DaeResult {
    /// The request was carried out.
    Ack,
    /// The request was refused.
    Nak,
    /// The request got no answer, because it was not authentic or not current.
    Ignored,
}

/// The status of the listeners.
#[derive(Default)]
pub(super) struct DaeStatus {
    counts: [AtomicU64; 3],
    /// The ports that cannot be opened, with the reasons.
    closed: Mutex<BTreeMap<u16, String>>,
}

impl DaeStatus {
    pub(super) fn failures(&self) -> Vec<String> {
        self.closed.lock().values().cloned().collect()
    }
}

impl Radius {
    /// Returns the number of Disconnect and CoA requests that have had this result here.
    pub fn dae_requests(&self, result: DaeResult) -> u64 {
        self.dae.counts[result as usize].load(Ordering::Relaxed)
    }
}

/// The reason why a datagram gets no answer.
#[derive(Debug, thiserror::Error)]
enum Ignored {
    #[error(transparent)]
    Packet(#[from] PacketError),
    #[error("the sender is not among dae_clients, which are the servers by default")]
    Sender,
    #[error("the request's Event-Timestamp is missing, or too far from this host's time")]
    Stale,
    #[error("the log has failed")]
    Log,
}

/// The tasks that listen, by port and by whether they do so for IPv6.
#[derive(Default)]
struct Listeners {
    tasks: JoinSet<()>,
    open: BTreeMap<(u16, bool), AbortHandle>,
}

/// Keeps the ports open that the policy names, forever.
pub(super) async fn run(
    radius: &Arc<Radius>,
    parts: &Arc<ServiceParts>,
    changes: &tokio::sync::watch::Receiver<()>,
) {
    let mut listeners = Listeners::default();
    loop {
        listeners.follow_policy(radius, parts);
        sleep(until_tick(DRIFT_CHECK_PERIOD)).await;
        if listeners.open.is_empty() && radius.dae.closed.lock().is_empty() {
            let has_ports = |policy: &Policy| policy.radius.iter().any(|g| g.dae.is_some());
            parts.until_policy(changes.clone(), has_ports).await;
        }
    }
}

impl Listeners {
    fn follow_policy(&mut self, radius: &Arc<Radius>, parts: &Arc<ServiceParts>) {
        let policy = parts.policy.load();
        let all = policy.radius.iter().filter_map(|group| group.dae.as_ref());
        let ports: Vec<u16> = all.map(|dae| dae.port).collect();
        for (_, task) in self
            .open
            .extract_if(.., |(port, _), _| !ports.contains(port))
        {
            task.abort();
        }
        while self.tasks.try_join_next().is_some() {}
        let mut closed = radius.dae.closed.lock();
        let before = std::mem::take(&mut *closed);
        for (port, ipv6) in ports.iter().flat_map(|p| [(*p, false), (*p, true)]) {
            if self.open.contains_key(&(port, ipv6)) {
                continue;
            }
            match Listener::bind(ipv6, port) {
                Ok(listener) => {
                    let server = DaeServer {
                        radius: Arc::clone(radius),
                        parts: parts.clone(),
                        port,
                        listener,
                        log_limit: RateLimit::per_second(1),
                    };
                    self.open.insert(
                        (port, ipv6),
                        Task::contained("radius-requests").spawn_in(&mut self.tasks, async move {
                            evergate_tasks::restarting("radius-requests", || server.run()).await
                        }),
                    );
                }
                Err(why) if ipv6 && why.raw_os_error() == Some(nix::libc::EAFNOSUPPORT) => {}
                Err(why) => {
                    let what = "for Disconnect and CoA requests";
                    closed.insert(port, format!("cannot open UDP port {port} {what}: {why}"));
                }
            }
        }
        for (port, text) in closed.iter().filter(|(port, _)| !before.contains_key(port)) {
            log!(DaeListenFailed, port, "{text}");
        }
    }
}

struct DaeServer {
    radius: Arc<Radius>,
    parts: Arc<ServiceParts>,
    port: u16,
    listener: Listener,
    log_limit: RateLimit,
}

impl DaeServer {
    async fn run(&self) {
        let mut serving = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(()) = serving.next() => {}
                received = self.listener.receive(), if serving.len() < MAX_SERVED => {
                    if let Ok(datagram) = received {
                        serving.push(self.serve(datagram));
                    }
                }
            }
        }
    }

    async fn serve(&self, datagram: Datagram) {
        let from = datagram.from;
        let result = self.answer(&datagram).await.unwrap_or_else(|why| {
            if self.log_limit.pass(Instant::now()).is_some() {
                log!(DaeIgnored, %from, "a Disconnect or CoA request is ignored: {why}");
            }
            DaeResult::Ignored
        });
        self.radius.dae.counts[result as usize].fetch_add(1, Ordering::Relaxed);
    }

    async fn answer(&self, datagram: &Datagram) -> Result<DaeResult, Ignored> {
        let packet = Packet::parse(&datagram.bytes)?;
        let from = datagram.from;
        let kind = match packet.code() {
            Code::DisconnectRequest => "Disconnect-Request",
            Code::CoaRequest => "CoA-Request",
            other => return Err(PacketError::Code(other as u8).into()),
        };
        let policy = self.parts.policy.load_full();
        let (groups, secret) = self.senders(&policy, &packet, from).await?;
        let result = match Request::read(&packet) {
            Ok(request) => carry_out(&self.parts.log, &groups, request, id(&packet, from)).await?,
            Err(cause) => Err(cause),
        };
        let response = respond(&packet, result, &secret)?;
        // If the response is lost, the request comes again.
        let _ = self.listener.reply(datagram, &response.to_bytes());
        let user = packet.attributes().first(Attribute::USER_NAME);
        let user = &*String::from_utf8_lossy(user.unwrap_or_default());
        Ok(match result {
            Ok(()) => {
                log!(DaeAck, %from, user, "a {kind} is carried out");
                DaeResult::Ack
            }
            Err(cause) => {
                log!(DaeNak, %from, user, "a {kind} is refused: {cause}");
                DaeResult::Nak
            }
        })
    }

    /// The RADIUS groups that a request's sender belongs to (at least one), and the request's
    /// secret.
    async fn senders(
        &self,
        policy: &Policy,
        packet: &Packet,
        from: SocketAddr,
    ) -> Result<(Vec<Arc<Group>>, Secret), Ignored> {
        let mut groups = Vec::new();
        let mut result = Err(Ignored::from(PacketError::Forged));
        for config in &policy.radius {
            let Some(dae) = config.dae.as_ref().filter(|dae| dae.port == self.port) else {
                continue;
            };
            let group = self.radius.group(config, policy);
            match group.secret_of_sender(dae, packet, from.ip()).await {
                Ok(secret) if is_current(packet, dae) => {
                    result = Ok(secret);
                    groups.push(group);
                }
                Err(Ignored::Packet(_)) => {}
                refused => result = result.or(refused.and(Err(Ignored::Stale))),
            }
        }
        result.map(|secret| (groups, secret))
    }
}

impl Group {
    /// The secret that a request was made with, if it is the secret of a sender that is permitted
    /// at that address.
    async fn secret_of_sender(
        &self,
        dae: &DynamicAuthorization,
        packet: &Packet,
        from: IpAddr,
    ) -> Result<Secret, Ignored> {
        let fits = |secret: &&Secret| packet.verify_request(secret).is_ok();
        let is_listed = dae.clients.iter().any(|net| net.contains(&from));
        let common = self.config.secret.as_ref().filter(fits);
        let mut result = match common {
            Some(secret) if is_listed => return Ok(secret.clone()),
            Some(_) => Ignored::Sender,
            None => PacketError::Forged.into(),
        };
        for server in &self.config.servers {
            let Some(secret) = server.secret.as_ref().filter(fits) else {
                continue;
            };
            let may_send = is_listed || dae.clients.is_empty();
            if may_send && self.auth.has_server_at(&server.host, from).await {
                return Ok(secret.clone());
            }
            result = Ignored::Sender;
        }
        Err(result)
    }
}

/// RFC 5176 §6.3.
fn is_current(packet: &Packet, dae: &DynamicAuthorization) -> bool {
    match packet.attributes().integer(Attribute::EVENT_TIMESTAMP) {
        Some(sent) => (calendar().0 / 1000).abs_diff(sent.into()) < AUTHORIZATION_WINDOW.as_secs(),
        None => !dae.require_timestamp,
    }
}

/// Returns the key by which a request is remembered. With a timestamp, the request's content is
/// unique, whatever its source. Without a timestamp, a new request for the same thing may differ in
/// nothing but its source port.
fn id(packet: &Packet, from: SocketAddr) -> [u8; 16] {
    let mut hash = Context::new(&SHA256);
    hash.update(packet.authenticator());
    if packet
        .attributes()
        .first(Attribute::EVENT_TIMESTAMP)
        .is_none()
    {
        hash.update(from.to_string().as_bytes());
    }
    let digest = hash.finish();
    digest.as_ref().first_chunk().copied().unwrap_or_default()
}

async fn carry_out(
    log: &ReplicatedLog,
    groups: &[Arc<Group>],
    request: Request<'_>,
    id: [u8; 16],
) -> Result<Result<(), ErrorCause>, Ignored> {
    let names_us = |group: &Arc<Group>| {
        let ours = group.config.nas_identifier.as_bytes();
        let is_other = |c: &Criterion<'_>| matches!(c, Criterion::NasIdentifier(n) if *n != ours);
        !request.criteria.iter().any(is_other)
    };
    if !groups.iter().any(names_us) {
        return Ok(Err(ErrorCause::NasIdentificationMismatch));
    }
    if log.read(|state| state.authorization_result(&id)).is_none() {
        let change = AuthorizationChange {
            id,
            sessions: log.read(|state| matching(state, groups, &request.criteria)),
            terms: request.changes.map(terms),
        };
        let committed = log.propose(Command::AuthorizeSessions(change)).await;
        committed.map_err(|_| Ignored::Log)?;
    }
    Ok(match log.read(|state| state.authorization_result(&id)) {
        Some(true) => Ok(()),
        Some(false) => Err(ErrorCause::SessionContextNotFound),
        None => Err(ErrorCause::ResourcesUnavailable),
    })
}

/// The open sessions that meet all criteria. A RADIUS group can only affect the sessions that it
/// knows.
fn matching(state: &State, groups: &[Arc<Group>], criteria: &[Criterion<'_>]) -> Vec<SessionKey> {
    let found = state.sessions().filter(|((_, id), session)| {
        let port = NasPort::of(*id, session);
        let known_to = [&session.accepted_by, &session.accounted_by];
        let mut configs = groups.iter().map(|group| &group.config);
        let is_meant = configs.any(|group| {
            known_to
                .iter()
                .any(|name| name.as_ref() == Some(&group.name))
                && criteria
                    .iter()
                    .all(|c| port.meets(*c, group, &session.addresses))
        });
        is_meant && session.is_open()
    });
    found.map(|(key, _)| key).collect()
}

fn terms(mut changes: Changes) -> SessionTerms {
    changes.class.truncate(MAX_CLASSES);
    SessionTerms {
        session_timeout: changes.session_timeout,
        idle_timeout: changes.idle_timeout,
        interim_interval: changes.interim_interval,
        class: (!changes.class.is_empty()).then_some(changes.class),
    }
}
