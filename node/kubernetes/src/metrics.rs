//! The controller's metrics, in Prometheus' text format.

use crate::{api::ApiServer, exposure::hook::Hook};
use evergate_tasks::Task;
use hyper::{Response, header, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use prometheus_client::{
    encoding::prometheus_text::encode, metrics::gauge::Gauge, registry::Registry,
};
use std::{future::ready, sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    task::JoinSet,
    time::{sleep, timeout},
};

/// The most connections at a time. With `hostNetwork`, unauthenticated clients may reach the port.
const MAX_CONNECTIONS: usize = 16;

/// The longest life of a connection.
const CONNECTION_LIFE: Duration = Duration::from_secs(5);

/// The pause after a failure to accept, which is a shortage that takes time to pass.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The gauges of a controller.
pub(crate) struct Metrics {
    api: ApiServer,
    hook: Option<Hook>,
    registry: Registry,
    api_up: Gauge,
    policy_valid: Gauge,
    route_hook_up: Gauge,
}

impl Metrics {
    pub(crate) fn new(api: &ApiServer, hook: Option<Hook>) -> Self {
        let mut registry = Registry::with_prefix("evergate_controller");
        let mut gauge = |name: &str, help: &str| {
            let gauge = Gauge::default();
            gauge.set(1);
            registry.register(name, help, gauge.clone());
            gauge
        };
        let api_up = gauge("api_up", "Whether recent calls to the API server succeeded");
        let policy_valid = gauge("policy_valid", "Whether all policy objects are accepted");
        let route_hook_up = gauge("route_hook_up", "Whether the route hook succeeds, if any");
        Self {
            api: api.clone(),
            hook,
            registry,
            api_up,
            policy_valid,
            route_hook_up,
        }
    }

    /// The gauge that is 0 while this controller leads, and an object is not in force.
    pub(crate) fn policy_valid(&self) -> Gauge {
        self.policy_valid.clone()
    }

    /// Answers every request with the metrics, for ever.
    pub(crate) async fn serve(self, listener: TcpListener) {
        let metrics = Arc::new(self);
        let mut connections = JoinSet::new();
        loop {
            if connections.len() >= MAX_CONNECTIONS {
                connections.join_next().await;
            }
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let metrics = Arc::clone(&metrics);
            let service = service_fn(move |_| ready(metrics.response()));
            let served = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), service);
            Task::contained("scrape").spawn_in(&mut connections, timeout(CONNECTION_LIFE, served));
        }
    }

    fn response(&self) -> anyhow::Result<Response<String>> {
        self.api_up.set(self.api.works().into());
        let is_failing = self.hook.as_ref().is_some_and(Hook::is_failing);
        self.route_hook_up.set((!is_failing).into());
        let mut text = String::new();
        encode(&mut text, &self.registry)?;
        let response =
            Response::builder().header(header::CONTENT_TYPE, "text/plain; version=0.0.4");
        Ok(response.body(text)?)
    }
}
