//! Measures whether a member's tunnels carry traffic (invariant 16).
//!
//! In each round the monitor reads the data plane's times of the last packets, the answers to
//! probes by IKE and through tunnels, and samples of packets that were followed through the host.
//! The result stays in memory, apart from what it has learnt of each site. The doctor, alerts,
//! metrics and lists are views of it.

mod condition;
mod connections;
mod echoes;
mod flow;
mod host;
mod inherited;
mod logins;
mod losses;
mod networks;
mod round;
mod samples;
mod sites;
mod standby;
pub mod trace;
mod tunnel;

pub use condition::{AlertKind, Symptom};

use condition::Conditions;
use evergate_config::Config;
use evergate_host::until_tick;
use evergate_member::{cluster::MemberContext, running::RunningMember};
use evergate_model::SaId;
use evergate_proto::{
    admin::Observation,
    forward::{ObserveRequest, Observed},
};
use evergate_sync::Mutex;
use host::Host;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};
use tunnel::Tunnel;

/// The interval between two rounds.
pub const PERIOD: Duration = Duration::from_secs(3);

/// The age at which the result of a round is no evidence any more.
const STALE: Duration = Duration::from_secs(15);

/// A member's observations. The default is for a member without a host, as in a simulation.
#[derive(Default)]
pub struct Monitor {
    host: Option<Mutex<Host>>,
    /// The MTU of the tunnel device.
    mtu: u32,
    view: Mutex<View>,
    reported: Mutex<BTreeMap<AlertKind, Symptom>>,
}

/// The result of the rounds so far.
#[derive(Default)]
struct View {
    at: Option<Instant>,
    tunnels: BTreeMap<SaId, Tunnel>,
    /// The connections that are in doubt. The states of the others are derived on demand.
    connections: HashMap<String, Observation>,
    /// The number of tunnels in each state.
    counts: HashMap<i32, u32>,
    conditions: Conditions,
    inherited: inherited::Inherited,
    unexamined: Vec<String>,
}

impl Monitor {
    /// Creates the monitor of the member on this host. Changes nothing yet.
    pub fn on_host(config: &Config) -> Self {
        Self {
            host: Some(Mutex::new(Host::new(config))),
            mtu: config.dataplane.mtu.into(),
            ..Self::default()
        }
    }

    /// Observes a member until it stops.
    pub async fn run(self: Arc<Self>, node: Arc<RunningMember>) {
        let mut rounds = round::Rounds::default();
        while !node.stopping.is_cancelled() {
            // Observing never harms a tunnel. Without a result, the states become unknown.
            evergate_tasks::contain_future("monitor", rounds.next(&self, &node)).await;
            let pause = tokio::time::sleep(until_tick(PERIOD));
            node.stopping.run_until_cancelled(pause).await;
        }
        if let Some(host) = &self.host {
            host.lock().release();
        }
    }

    /// Sets or clears a symptom that another part of the member has found.
    pub fn report(&self, kind: AlertKind, subject: &str, text: Option<String>) {
        let mut reported = self.reported.lock();
        match text {
            Some(text) => reported.insert(kind, kind.of(subject, text)),
            None => reported.remove(&kind),
        };
    }

    /// Describes the sites that have had their time, and from which no ESP has ever arrived.
    pub fn unconfirmed_sites(&self) -> Vec<String> {
        let view = self.view.lock();
        let overdue = view.tunnels.values().filter(|t| t.is_long_unconfirmed());
        let names = BTreeSet::from_iter(overdue.map(|tunnel| &tunnel.connection));
        let describe = |name| {
            format!(
                "connection {name:?} is unconfirmed: it has a Child SA, but no ESP has ever arrived \
                 from its peer; if the site has traffic, the path may drop ESP"
            )
        };
        names.into_iter().map(describe).collect()
    }

    /// Returns what is known now, without any work on the host.
    pub fn observed(&self, node: &MemberContext, request: &ObserveRequest) -> Observed {
        let mut forwarding = node.gateways.all();
        forwarding.retain(|service| service.may_send());
        let view = self.view.lock();
        let pending = view.inherited.pending(node).into_iter();
        let pending =
            pending.map(|(kind, alert)| kind.of(&alert.subject, alert.text).after(Duration::ZERO));
        let mut observed = Observed {
            conditions: view
                .conditions
                .lasting()
                .into_iter()
                .chain(pending)
                .collect(),
            gateways: forwarding.iter().map(|service| service.name()).collect(),
            unexamined: view.unexamined.clone(),
            ..Observed::default()
        };
        if view.at.is_none_or(|at| at.elapsed() > STALE) {
            observed
                .unexamined
                .push("its tunnels, for lack of a recent measurement".into());
        } else if !forwarding.is_empty() {
            let of_sa = |sa: &u64| Some((*sa, view.tunnels.get(&SaId(*sa))?.observation()));
            let of_connection =
                |name: &String| Some((name.clone(), connections::observation(&view, node, name)?));
            observed.tunnels.clone_from(&view.counts);
            observed.sas = request.sas.iter().filter_map(of_sa).collect();
            observed.connections = request
                .connections
                .iter()
                .filter_map(of_connection)
                .collect();
        }
        observed
    }
}
