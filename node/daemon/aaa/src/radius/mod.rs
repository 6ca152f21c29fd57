//! The cluster as one NAS: relays EAP to RADIUS servers, sends them accounting records, and accepts
//! their Disconnect and CoA requests.
//!
//! No state in this module outlasts the process. What a successor needs is in an IKE SA's record,
//! or among the replicated sessions.
//!
//! Requests follow the policy like any packet: to a server behind a tunnel they take the tunnel.

mod accounting;
mod dae;
mod grant;
mod nas;
mod relay;

pub use dae::DaeResult;

use evergate_dns::names;
use evergate_gateway::{log::ReplicatedLog, service::ServiceParts};
use evergate_host::until_tick;
use evergate_ike::policy::{Policy, PublicCredential, RadiusGroup, RadiusServer};
use evergate_model::Secret;
use evergate_radius::{
    Client, ClientConfig, Network, ServerConfig, ServerStatus, TLS_SECRET, TlsConfig, is_local,
};
use evergate_state::{Command, MAX_ALERTS, Owner};
use evergate_sync::Mutex;
use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use std::{collections::BTreeMap, io, net::IpAddr, sync::Arc, time::Duration};
use tokio::{sync::watch, time::sleep};

/// Interval between checks of the policy and of unresponsive servers, while there are servers.
const DRIFT_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// This process's RADIUS clients.
pub struct Radius {
    me: Owner,
    groups: Mutex<BTreeMap<String, Arc<Group>>>,
    dae: dae::DaeStatus,
}

/// The clients of one `[radius.NAME]`. A server can fail at one port and work at the other.
struct Group {
    config: RadiusGroup,
    /// The private key for TLS, which the policy stores separately from the group.
    key: Option<Secret>,
    auth: Client,
    acct: Client,
}

/// The host's own resolver.
struct SystemResolver;

impl Network for SystemResolver {
    fn resolve(&self, name: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        async move { names::resolve(&name, 0).await }.boxed()
    }
}

/// The private key with which a group authenticates in TLS.
fn key_of<'p>(config: &RadiusGroup, policy: &'p Policy) -> Option<&'p Secret> {
    let key = policy.private_key(&config.tls.as_ref()?.credential.private_key)?;
    Some(&key.pkcs8)
}

/// The settings of the client for one of the servers' ports.
fn client_config(
    config: &RadiusGroup,
    key: Option<&Secret>,
    port: fn(&RadiusServer) -> u16,
) -> ClientConfig {
    let server = |server: &RadiusServer| ServerConfig {
        host: server.host.clone(),
        port: port(server),
        secret: server
            .secret
            .clone()
            .filter(|_| config.tls.is_none())
            .unwrap_or_else(|| Secret::new(TLS_SECRET.to_vec())),
    };
    let tls = config.tls.as_ref().map(|tls| TlsConfig {
        authorities: tls.authorities.clone(),
        chain: match &tls.credential.shown {
            PublicCredential::Chain(chain) => chain.clone(),
            PublicCredential::RawKey(_) => Vec::new(),
        },
        key: key.cloned().unwrap_or_default(),
        server_name: tls.server_name.clone(),
    });
    ClientConfig {
        servers: config.servers.iter().map(server).collect(),
        sources: config.source_addrs.clone(),
        tls,
        timeout: config.timeout,
        tries: config.tries,
        conversation_timeout: config.conversation_timeout,
        dead_time: config.dead_time,
        status: config.status_server.then(|| nas::identity(config)),
    }
}

impl Group {
    fn new(config: &RadiusGroup, key: Option<&Secret>) -> Self {
        let network: Arc<dyn Network> = Arc::new(SystemResolver);
        let client = |port| Client::new(client_config(config, key, port), &network);
        Self {
            auth: client(|server| server.auth_port),
            acct: client(|server| server.acct_port),
            config: config.clone(),
            key: key.cloned(),
        }
    }

    /// Whether a member needs a gateway's tunnel or address to reach the servers.
    fn needs_gateway(&self, policy: &Policy) -> bool {
        let servers = &self.config.servers;
        let sources = &self.config.source_addrs;
        let is_routed = |server: &RadiusServer| {
            let interfaces = policy.interfaces.iter();
            let mut networks = interfaces
                .flat_map(|i| [&i.routes, &i.blackholes, &i.addresses])
                .flatten();
            (server.host.parse::<IpAddr>())
                .is_ok_and(|address| networks.any(|net| net.contains(&address)))
        };
        let is_of_gateway = |source: &IpAddr| policy.gateway_addresses().any(|a| a == *source);
        servers
            .iter()
            .any(|s| policy.tunnel_to(s).is_some() || is_routed(s))
            || (sources.iter().any(is_of_gateway) && !sources.iter().copied().any(is_local))
    }

    /// The clients that the policy has a use for.
    fn clients(&self, policy: &Policy) -> Vec<&Client> {
        let mut connections = policy.connections.representatives();
        let is_named = connections.any(|c| c.accounting.as_ref() == Some(&self.config.name));
        let acct = (self.config.accounting || is_named).then_some(&self.acct);
        [&self.auth].into_iter().chain(acct).collect()
    }

    /// The servers that do not answer Status-Server, each with the reason.
    async fn probe(&self, policy: &Policy, within: Duration) -> Vec<(String, String)> {
        let probes = self.clients(policy).into_iter().map(|c| c.probe(within));
        let found = join_all(probes).await.into_iter().flatten();
        found
            .map(|(server, why)| (server, why.to_string()))
            .collect()
    }
}

impl Radius {
    /// Creates the clients of this process, which has no groups yet.
    pub fn new(me: Owner) -> Self {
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

    /// The names of the groups in which no server answers this process's logins.
    pub fn dead_groups(&self, policy: &Policy) -> Vec<String> {
        let mut groups = self.groups(policy);
        groups.retain(|group| group.auth.status().iter().all(|s| s.silence.is_some()));
        Vec::from_iter(groups.iter().map(|group| group.config.name.clone()))
    }

    /// Describes what keeps RADIUS from working here. Every server is probed, so that a member that
    /// the servers do not know is found before it has to take over. Servers that only a gateway's
    /// owner can reach are probed only if this member `serves` a gateway.
    pub async fn failures(&self, policy: &Policy, serves: bool, within: Duration) -> Vec<String> {
        let mut groups = self.groups(policy);
        let mut silent = BTreeMap::new();
        groups.retain(|group| serves || !group.needs_gateway(policy));
        let probed = join_all(groups.iter().map(|group| group.probe(policy, within))).await;
        for (group, found) in groups.iter().zip(probed) {
            for (server, why) in found {
                let advice =
                    "set status_server = false if the server does not support such requests";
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
        silent.chain(self.dae.failures()).collect()
    }

    /// The clients of a group. Requests that are under way when the group changes keep the old
    /// clients.
    fn group(&self, config: &RadiusGroup, policy: &Policy) -> Arc<Group> {
        let mut groups = self.groups.lock();
        let key = key_of(config, policy);
        match groups.get(&config.name) {
            Some(group) if group.config == *config && group.key.as_ref() == key => {
                Arc::clone(group)
            }
            _ => {
                let group = Arc::new(Group::new(config, key));
                groups.insert(config.name.clone(), Arc::clone(&group));
                group
            }
        }
    }

    fn groups(&self, policy: &Policy) -> Vec<Arc<Group>> {
        policy
            .radius
            .iter()
            .map(|g| self.group(g, policy))
            .collect()
    }

    /// Serves dynamic authorization and monitors unresponsive servers, forever. `changes` follows
    /// the policy in force.
    pub async fn run(self: Arc<Self>, parts: Arc<ServiceParts>, changes: watch::Receiver<()>) {
        let drift = async {
            loop {
                sleep(until_tick(DRIFT_CHECK_PERIOD)).await;
                let policy = parts.policy.load_full();
                self.groups
                    .lock()
                    .retain(|name, _| policy.radius_group(name).is_some());
                let has_reported = self.report_silent(&policy, &parts.log).await;
                let groups = self.groups(&policy);
                let clients = groups.iter().flat_map(|group| group.clients(&policy));
                let watches: Vec<_> = clients.map(Client::watch).collect();
                join_all(watches).await;
                if policy.radius.is_empty() && !has_reported {
                    parts
                        .until_policy(changes.clone(), |p| !p.radius.is_empty())
                        .await;
                }
            }
        };
        tokio::join!(drift, dae::run(&self, &parts, &changes));
    }

    /// Replicates which servers are unresponsive, for the leader's alerts. Returns whether the
    /// replicated list differed.
    async fn report_silent(&self, policy: &Policy, log: &ReplicatedLog) -> bool {
        let me = &self.me;
        let mut servers = self.servers(policy);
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
            // If the proposal fails, the next round finds the same difference and retries.
            let _ = log.propose(command).await;
        }
        is_news
    }
}
