//! `[telemetry]`: metrics and traces.

use crate::{
    schema::{Shape, Textual, Value, numbers, table},
    validator::Validator,
};
use std::{
    fmt,
    net::{Ipv6Addr, SocketAddr},
    path::PathBuf,
};
use toml::Spanned;

/// The port of OTLP over gRPC.
const OTLP_PORT: u16 = 4317;

/// The most that `traffic_limit` may be: a scrape is built in memory, 1 KiB for each Child SA.
const MAX_TRAFFIC_LIMIT: usize = 100_000;

table! {
    /// `[telemetry]`: metrics, traces and flow logs. All are off by default.
    pub struct TelemetryTable {
        /// Where Prometheus scrapes `/metrics`, such as `"[::]:9451"`.
        metrics: Option<SocketAddr>,
        /// Whether metrics include the traffic of each Child SA.
        traffic_per_sa: bool,
        /// Whether metrics include the traffic of each peer identity.
        traffic_per_identity: bool,
        /// Maximum number of Child SAs whose traffic is included. With the kernel's data plane,
        /// each Child SA costs a scrape two requests to the kernel.
        #[default(1000)]
        #[range(numbers(1..=MAX_TRAFFIC_LIMIT))]
        traffic_limit: usize,
        /// The collector that traces are sent to by OTLP over gRPC, without TLS:
        /// `"http://HOST:4317"`.
        otlp: Option<OtlpEndpoint>,
        /// Maximum number of handshakes that are traced in a second. Takeovers are always traced.
        #[default(10)]
        handshake_traces_per_second: u32,
        /// The file of the [flow log](telemetry.md#flow-logs), such as
        /// `"/var/log/evergate/flows.json"`. The member may write to the file's whole directory.
        flow_log: Option<PathBuf>,
    }
}

impl Default for TelemetryTable {
    fn default() -> Self {
        Self::absent().expect("no key is required")
    }
}

/// The address of an OpenTelemetry collector that speaks OTLP over gRPC, without TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtlpEndpoint {
    /// A name or an address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl fmt::Display for OtlpEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "http://[{}]:{}", self.host, self.port),
            false => write!(f, "http://{}:{}", self.host, self.port),
        }
    }
}

impl Textual for OtlpEndpoint {
    const SHAPE: Shape = Shape::Text(["URL", "URLs"]);
    const EXPECTED: &'static str = "a URL such as \"http://collector.example:4317\"";

    // The text is not shown: a URL can hold a password.
    fn parse(text: &str) -> Result<Self, String> {
        if text.starts_with("https://") {
            return Err("TLS to the collector is not supported".to_owned());
        }
        let rest = text
            .strip_prefix("http://")
            .ok_or("the URL has no http://")?;
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)),
            None => (rest, Some(OTLP_PORT)),
        };
        let bracketed = host.strip_circumfix('[', ']');
        let in_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        let host = match bracketed {
            Some(address) => Some(address).filter(|a| a.parse::<Ipv6Addr>().is_ok()),
            None => Some(host).filter(|name| !name.is_empty() && name.chars().all(in_name)),
        };
        let (host, port) = host
            .zip(port)
            .ok_or("the URL is not just a host and a port")?;
        let host = host.to_owned();
        Ok(Self { host, port })
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

impl Validator<'_> {
    pub(crate) fn telemetry(&mut self, table: &Spanned<TelemetryTable>) {
        let span = table.span();
        let table = table.get_ref();
        if table.metrics.is_none() && (table.traffic_per_sa || table.traffic_per_identity) {
            let what = "traffic is to be exported, but metrics is not set, expected an address";
            self.error(span, what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_is_a_host_and_a_port() {
        let read = |text| OtlpEndpoint::parse(text).map(|endpoint| endpoint.to_string());
        for (text, meant) in [
            ("http://otel.example:55680/", "http://otel.example:55680"),
            ("http://10.0.0.1", "http://10.0.0.1:4317"),
            ("http://[::1]", "http://[::1]:4317"),
            ("http://[::1]:9", "http://[::1]:9"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(meant));
        }
        for wrong in [
            "otel:4317",
            "https://otel",
            "http://",
            "http://::1",
            "http://otel:0",
            "http://otel:4318/v1/traces",
            "http://user:hunter2@otel",
        ] {
            assert!(!read(wrong).unwrap_err().contains("hunter2"));
        }
    }
}
