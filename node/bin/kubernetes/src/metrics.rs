//! The controller's metrics, in Prometheus' text format.

use crate::{api::ApiServer, exposure::hook::Hook};
use evergate_http::server::{Response, Server, StatusCode, response};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use prometheus_client::{
    encoding::prometheus_text::encode, metrics::gauge::Gauge, registry::Registry,
};
use std::{sync::Arc, time::Duration};
use tokio::net::TcpListener;

/// With `hostNetwork`, unauthenticated clients may reach the port.
const SERVER: Server = Server {
    name: "scrape",
    max_connections: 16,
    timeout: Duration::from_secs(5),
    accept_pause: None,
};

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
        SERVER
            .serve(listener, Arc::new(move |_| self.response()))
            .await;
    }

    fn response(&self) -> Response {
        self.api_up.set(self.api.works().into());
        let is_failing = self.hook.as_ref().is_some_and(Hook::is_failing);
        self.route_hook_up.set((!is_failing).into());
        let mut text = String::new();
        let status = match encode(&mut text, &self.registry) {
            Ok(()) => StatusCode::OK,
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let mut response = response(status, text.into());
        let kind = HeaderValue::from_static("text/plain; version=0.0.4");
        response.headers_mut().insert(CONTENT_TYPE, kind);
        response
    }
}
