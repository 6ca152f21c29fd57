//! The cluster as one NAS: relays EAP to RADIUS servers, sends them accounting records, and takes
//! their Disconnect and CoA requests.
//!
//! Nothing here outlasts the process. What a successor needs is in an IKE SA's record, or among the
//! replicated sessions.

mod accounting;
mod dae;
mod grant;
mod nas;
mod relay;

pub use dae::DaeResult;

use crate::marked;
use evergate_gateway::{log::Log, service::ServiceParts};
use evergate_ike::policy::{Policy, RadiusGroup};
use evergate_radius::{Client, ClientConfig, Network, ServerStatus};
use evergate_state::{Command, MAX_ALERTS, Owner};
use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use socket2::Socket;
use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::sleep;

/// Interval between looks at the policy and at silent servers.
const UPKEEP_PERIOD: Duration = Duration::from_secs(1);

/// This process's RADIUS clients.
pub struct Radius {
    me: Owner,
    groups: Mutex<BTreeMap<String, Arc<Group>>>,
    dae: dae::DaeStatus,
}

/// The clients of one `[radius.NAME]`. A server can fail at one port and work at the other.
struct Group {
    config: RadiusGroup,
    auth: Client,
    acct: Client,
}

/// Keeps RADIUS off protected routes: a login must not depend on a tunnel.
struct MarkedNetwork;

impl Network for MarkedNetwork {
    fn prepare(&self, socket: &Socket) {
        marked::mark(socket);
    }

    fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        async move { marked::resolve(&name).await }.boxed()
    }
}

impl Group {
    fn new(config: &RadiusGroup) -> Self {
        let network: Arc<dyn Network> = Arc::new(MarkedNetwork);
        let client = |port| {
            let config = ClientConfig {
                servers: config.servers.clone(),
                port,
                secret: config.secret.clone(),
                timeout: config.timeout,
                tries: config.tries,
                dead_time: config.dead_time,
            };
            Client::new(config, &network)
        };
        Self {
            auth: client(config.auth_port),
            acct: client(config.acct_port),
            config: config.clone(),
        }
    }

    /// The clients that the policy has a use for.
    fn clients(&self, policy: &Policy) -> Vec<&Client> {
        let mut connections = policy.connections.iter();
        let is_named = connections.any(|c| c.accounting.as_ref() == Some(&self.config.name));
        let acct = (self.config.accounting || is_named).then_some(&self.acct);
        [&self.auth].into_iter().chain(acct).collect()
    }

    /// The servers that do not answer Status-Server, each with the reason.
    async fn probe(&self, policy: &Policy, within: Duration) -> Vec<(String, String)> {
        let (identity, mut probes) = (nas::identity(&self.config), Vec::new());
        for client in self.clients(policy) {
            probes.extend(
                self.config
                    .status_server
                    .then(|| client.probe(&identity, within)),
            );
        }
        let found = join_all(probes).await.into_iter().flatten();
        found
            .map(|(server, why)| (server, why.to_string()))
            .collect()
    }

    async fn revive(&self) {
        if self.config.status_server {
            let identity = nas::identity(&self.config);
            tokio::join!(self.auth.revive(&identity), self.acct.revive(&identity));
        }
    }
}

impl Radius {
    pub(crate) fn new(me: Owner) -> Self {
        Self {
            me,
            groups: Mutex::default(),
            dae: dae::DaeStatus::default(),
        }
    }

    /// Returns this process's status of each server that the policy uses, with the name of its
    /// group.
    pub fn servers(&self, policy: &Policy) -> Vec<(String, ServerStatus)> {
        let mut all = Vec::new();
        for group in self.groups(policy) {
            let servers = group.clients(policy).into_iter().flat_map(Client::status);
            all.extend(servers.map(|server| (group.config.name.clone(), server)));
        }
        all
    }

    /// Describes what keeps RADIUS from working here. It asks every server, so that a member that
    /// they do not know is found before it has to take over.
    pub async fn troubles(&self, policy: &Policy, within: Duration) -> Vec<String> {
        let (groups, mut silent) = (self.groups(policy), BTreeMap::new());
        let probed = join_all(groups.iter().map(|group| group.probe(policy, within))).await;
        for (group, found) in groups.iter().zip(probed) {
            for (server, why) in found {
                let advice = "set status_server = false if it does not know such requests";
                let what = format!("Status-Server: {why} ({advice})");
                silent.insert((group.config.name.clone(), server), what);
            }
        }
        for (group, server) in self.servers(policy) {
            if let Some(why) = server.silence {
                silent.insert((group, server.name), format!("requests: {why}"));
            }
        }
        let silent = silent.into_iter().map(|((group, server), what)| {
            format!("server {server} of RADIUS group {group:?} does not answer {what}")
        });
        silent.chain(self.dae.troubles()).collect()
    }

    /// The clients of a group. Requests that are under way when it changes keep the old ones.
    fn group(&self, config: &RadiusGroup) -> Arc<Group> {
        let mut groups = lock(&self.groups);
        match groups.get(&config.name) {
            Some(group) if group.config == *config => Arc::clone(group),
            _ => {
                let group = Arc::new(Group::new(config));
                groups.insert(config.name.clone(), Arc::clone(&group));
                group
            }
        }
    }

    fn groups(&self, policy: &Policy) -> Vec<Arc<Group>> {
        policy.radius.iter().map(|g| self.group(g)).collect()
    }

    /// Serves dynamic authorization and looks after silent servers, forever.
    pub(crate) async fn run(self: Arc<Self>, parts: ServiceParts) {
        let upkeep = async {
            loop {
                sleep(UPKEEP_PERIOD).await;
                let policy = parts.policy.load_full();
                lock(&self.groups).retain(|name, _| policy.radius_group(name).is_some());
                self.report_silent(&policy, &parts.log).await;
                join_all(self.groups(&policy).iter().map(|group| group.revive())).await;
            }
        };
        tokio::join!(upkeep, dae::run(&self, &parts));
    }

    /// Replicates which servers are silent, for the leader's alerts.
    async fn report_silent(&self, policy: &Policy, log: &Log) {
        let (me, mut servers) = (&self.me, self.servers(policy));
        servers.retain(|(_, server)| server.silence.is_some());
        servers.truncate(MAX_ALERTS);
        let servers: Vec<String> = servers.into_iter().map(|(_, s)| s.name).collect();
        let is_news = log.read(|state| {
            let member = state.member(&me.member).filter(|_| state.is_current(me));
            member.is_some_and(|member| member.silent_servers != servers)
        });
        if is_news {
            let command = Command::ReportSilentServers {
                member: me.member.clone(),
                incarnation: me.incarnation,
                servers,
            };
            // If that fails, it is still news in the next round.
            let _ = log.propose(command).await;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
