//! `evergate console`: the web console of one member, as a process of its own.

use evergate_console::{Options, serve};
use evergate_process::logging::LogFormat;
use evergate_web::process::{self, Settings};
use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

/// Arguments of `evergate console`.
#[derive(Debug, clap::Args)]
pub(crate) struct ConsoleArgs {
    /// The address and port for HTTPS
    #[arg(
        long,
        value_name = "ADDR:PORT",
        env = "EVERGATE_CONSOLE_LISTEN",
        default_value = "127.0.0.1:8443"
    )]
    listen: SocketAddr,
    /// The socket that the member is given with `--console`
    #[arg(
        long,
        value_name = "PATH",
        env = "EVERGATE_CONSOLE_SOCKET",
        default_value = "/run/evergate-console/api.sock"
    )]
    socket: PathBuf,
    /// The directory for the self-signed certificate and its key
    #[arg(
        long,
        value_name = "DIR",
        env = "EVERGATE_CONSOLE_STATE",
        default_value = "/var/lib/evergate-console"
    )]
    state: PathBuf,
    /// A certificate and its issuers in PEM, in place of the self-signed one; read again when it
    /// changes
    #[arg(long, value_name = "FILE", env = "EVERGATE_CONSOLE_CERT")]
    cert: Option<PathBuf>,
    /// The private key of that certificate in PEM
    #[arg(long, value_name = "FILE", env = "EVERGATE_CONSOLE_KEY")]
    key: Option<PathBuf>,
    /// Log format
    #[arg(long, value_enum, default_value_t = LogFormat::Human)]
    log_format: LogFormat,
    /// Log filter, such as "info" or "debug"
    #[arg(long, env = "EVERGATE_LOG", default_value = "info")]
    log: String,
}

/// Runs a console until SIGTERM or SIGINT.
pub(crate) fn run(arguments: &ConsoleArgs) -> ExitCode {
    let settings = Settings {
        listen: arguments.listen,
        state: &arguments.state,
        cert: arguments.cert.as_deref(),
        key: arguments.key.as_deref(),
        log_format: arguments.log_format,
        log: &arguments.log,
    };
    process::run(&settings, |listener, tls| {
        let options = Options {
            sockets: vec![arguments.socket.clone()],
            tls: Some(tls),
            demo: None,
        };
        serve(listener, options)
    })
}
