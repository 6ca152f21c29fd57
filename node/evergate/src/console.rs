//! `evergate console`: the web console of one member, as a process of its own.

use crate::{
    logging::{self, LogFormat},
    run::UnusableFile,
    secrecy::keep_secrets,
    service_manager,
};
use anyhow::Context;
use evergate_confinement::{calls, capabilities::keep_only, files};
use evergate_console::{CertificateSource, Options, serve};
use std::{
    fs,
    net::{SocketAddr, TcpListener},
    path::{self, PathBuf},
    process::ExitCode,
};
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
};
use tracing::debug;

/// Threads that serve requests, and further threads for parsing. The member needs the other CPUs.
const THREADS: usize = 2;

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
    let ended = start(arguments).map(|()| ExitCode::SUCCESS);
    logging::exit_code(arguments.log_format, ended)
}

fn start(arguments: &ConsoleArgs) -> anyhow::Result<()> {
    keep_secrets()?;
    logging::start(arguments.log_format, &arguments.log, None).map_err(UnusableFile)?;
    service_manager::connect().context("NOTIFY_SOCKET")?;
    let source = certificate_source(arguments).map_err(UnusableFile)?;
    // A low port needs a capability. A failure is not final: the address may yet appear.
    let address = arguments.listen;
    let listener = TcpListener::bind(address)
        .with_context(|| format!("cannot listen at {address}, which is the value of --listen"))?;
    confine(&source)?;
    logging::use_queue()?;
    let options = Options {
        sockets: vec![arguments.socket.clone()],
        tls: Some(source),
        demo: None,
    };
    let runtime = Builder::new_multi_thread()
        .worker_threads(THREADS)
        .max_blocking_threads(THREADS)
        .enable_all()
        .build()?;
    runtime.block_on(serve_until_stopped(listener, options))
}

async fn serve_until_stopped(listener: TcpListener, options: Options) -> anyhow::Result<()> {
    let status = format!("Listening at https://{}/", listener.local_addr()?);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stopped = async {
        service_manager::ready(&status);
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        service_manager::stopping();
    };
    tokio::select! {
        // The first poll of the server loads the certificate, so that precedes the report.
        biased;
        ended = serve(listener, options) => ended.map_err(|e| UnusableFile(e.into()).into()),
        () = stopped => Ok(()),
    }
}

fn certificate_source(arguments: &ConsoleArgs) -> anyhow::Result<CertificateSource> {
    match (&arguments.cert, &arguments.key) {
        (Some(cert), Some(key)) => Ok(CertificateSource::Files {
            cert: path::absolute(cert)?,
            key: path::absolute(key)?,
        }),
        (None, None) => {
            let state = &arguments.state;
            fs::create_dir_all(state).with_context(|| {
                format!(
                    "cannot create {}, which is the value of --state",
                    state.display()
                )
            })?;
            Ok(CertificateSource::SelfSigned(state.clone()))
        }
        _ => anyhow::bail!("give both --cert and --key, or neither for a self-signed certificate"),
    }
}

/// Leaves the process no capability, no program to run, and no files but its certificate's. Called
/// before any thread is spawned. Landlock does not govern connections to the member's socket.
fn confine(source: &CertificateSource) -> anyhow::Result<()> {
    keep_only(&[]).context("cannot give up privileges")?;
    let (mut readable, mut writable) = (vec![PathBuf::from("/dev/urandom")], Vec::new());
    match source {
        CertificateSource::SelfSigned(state) => writable.push(state.clone()),
        // A renewal replaces the files, or the targets of their links, so the rules are for the
        // directories of both.
        CertificateSource::Files { cert, key } => {
            let targets = [cert, key].into_iter().flat_map(fs::canonicalize);
            let all = targets.chain([cert.clone(), key.clone()]);
            readable.extend(all.filter_map(|file| file.parent().map(PathBuf::from)));
        }
    }
    if let Err(error) = files::use_only(&readable, &writable) {
        debug!(%error, "the console is not confined by Landlock");
    }
    if let Err(error) = calls::deny_unneeded().and_then(|()| calls::deny_programs()) {
        debug!(%error, "the console is not confined by seccomp");
    }
    Ok(())
}
