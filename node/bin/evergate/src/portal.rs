//! `evergate portal`: the portal of one member, as a process of its own.

use evergate_process::logging::LogFormat;
use evergate_web::process::{self, Settings};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

/// The interval at which the portal looks whether it is still wanted.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Arguments of `evergate portal`.
#[derive(Debug, clap::Args)]
pub(crate) struct PortalArgs {
    /// The address and port for HTTPS; the default is every address of both families
    #[arg(
        long,
        value_name = "ADDR:PORT",
        env = "EVERGATE_PORTAL_LISTEN",
        default_value = "[::]:443"
    )]
    listen: SocketAddr,
    /// The socket that the member is given with `--portal`
    #[arg(
        long,
        value_name = "PATH",
        env = "EVERGATE_PORTAL_SOCKET",
        default_value = "/run/evergate-portal/api.sock"
    )]
    socket: PathBuf,
    /// The directory for the self-signed certificate and its key
    #[arg(
        long,
        value_name = "DIR",
        env = "EVERGATE_PORTAL_STATE",
        default_value = "/var/lib/evergate-portal"
    )]
    state: PathBuf,
    /// A certificate and its issuers in PEM, in place of the self-signed one; read again when it
    /// changes
    #[arg(long, value_name = "FILE", env = "EVERGATE_PORTAL_CERT")]
    cert: Option<PathBuf>,
    /// The private key of that certificate in PEM
    #[arg(long, value_name = "FILE", env = "EVERGATE_PORTAL_KEY")]
    key: Option<PathBuf>,
    /// Networks of load balancers, such as 192.0.2.7/32, which must name each client by the PROXY
    /// protocol
    #[arg(
        long,
        value_name = "NETWORK",
        env = "EVERGATE_PORTAL_PROXY_FROM",
        value_delimiter = ','
    )]
    proxy_from: Vec<ipnet::IpNet>,
    /// Log format
    #[arg(long, value_enum, default_value_t = LogFormat::Human)]
    log_format: LogFormat,
    /// Log filter, such as "info" or "debug"
    #[arg(long, env = "EVERGATE_LOG", default_value = "info")]
    log: String,
}

/// Runs a portal until SIGTERM or SIGINT, or until the policy has none any more.
pub(crate) fn run(arguments: &PortalArgs) -> ExitCode {
    let settings = Settings {
        listen: arguments.listen,
        state: &arguments.state,
        cert: arguments.cert.as_deref(),
        key: arguments.key.as_deref(),
        log_format: arguments.log_format,
        log: &arguments.log,
    };
    process::run(&settings, |listener, tls| async {
        let serving = evergate_portal::serve(
            listener,
            arguments.socket.clone(),
            tls,
            arguments.proxy_from.clone(),
        );
        tokio::select! {
            biased;
            ended = serving => ended,
            () = until_unwanted(&arguments.socket) => Ok(()),
        }
    })
}

/// Waits until the member's marker has been there, and is gone.
async fn until_unwanted(socket: &Path) {
    let marker = socket.with_file_name(evergate_proto::PORTAL_MARKER);
    for awaited in [true, false] {
        while marker.exists() != awaited {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
