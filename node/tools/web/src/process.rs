//! The process of a console or a portal: it opens its port, gives up its privileges, and serves.

use crate::server::{CertificateSource, ServerError, listen};
use anyhow::Context;
use evergate_catalog::log;
use evergate_confinement::{calls, capabilities::keep_only, files};
use evergate_process::{
    exit::UnusableFile,
    logging::{self, LogFormat},
    secrecy::keep_secrets,
    service_manager,
};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::{
    fs,
    net::{SocketAddr, TcpListener},
    path::{self, Path, PathBuf},
    process::ExitCode,
};
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
};
use tracing::debug;

/// Threads that serve requests, and further threads for parsing. The member needs the other CPUs.
const THREADS: usize = 2;

/// The arguments that both commands have.
pub struct Settings<'a> {
    /// The address and port for HTTPS.
    pub listen: SocketAddr,
    /// The directory for the self-signed certificate.
    pub state: &'a Path,
    /// A certificate in PEM, in place of the self-signed one.
    pub cert: Option<&'a Path>,
    /// The private key of that certificate.
    pub key: Option<&'a Path>,
    /// The form of the log's lines.
    pub log_format: LogFormat,
    /// The filter of the log.
    pub log: &'a str,
}

/// Runs the server that `serve` makes until SIGTERM or SIGINT.
pub fn run<F>(
    arguments: &Settings<'_>,
    serve: impl FnOnce(TcpListener, CertificateSource) -> F,
) -> ExitCode
where
    F: Future<Output = Result<(), ServerError>>,
{
    let ended = prepare(arguments).and_then(|(listener, source)| {
        let status = format!("Listening at https://{}/", listener.local_addr()?);
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .max_blocking_threads(THREADS)
            .enable_all()
            .build()?;
        runtime.block_on(serve_until_stopped(serve(listener, source), &status))
    });
    logging::exit_code(arguments.log_format, ended.map(|()| ExitCode::SUCCESS))
}

/// Does all that needs a privilege, and confines the process.
fn prepare(arguments: &Settings<'_>) -> anyhow::Result<(TcpListener, CertificateSource)> {
    keep_secrets()?;
    logging::start(arguments.log_format, arguments.log, None).map_err(UnusableFile)?;
    service_manager::connect().context("NOTIFY_SOCKET")?;
    let source = certificate_source(arguments).map_err(UnusableFile)?;
    // A low port needs a capability. A failure is not final: the address may yet appear.
    let address = arguments.listen;
    let listener = listen(address)
        .with_context(|| format!("cannot listen at {address}, which is the value of --listen"))?;
    // Each connection is an open file, and the usual soft limit is 1024.
    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, files, files) {
        debug!(%error, "cannot raise the limit on open files");
    }
    confine(&source)?;
    logging::use_queue()?;
    Ok((listener, source))
}

async fn serve_until_stopped(
    server: impl Future<Output = Result<(), ServerError>>,
    status: &str,
) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stopped = async {
        service_manager::ready(status);
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        service_manager::stopping();
    };
    tokio::select! {
        // The first poll of the server loads the certificate, so that precedes the report.
        biased;
        ended = server => ended.map_err(|e| UnusableFile(e.into()).into()),
        () = stopped => Ok(()),
    }
}

fn certificate_source(arguments: &Settings<'_>) -> anyhow::Result<CertificateSource> {
    match (arguments.cert, arguments.key) {
        (Some(cert), Some(key)) => Ok(CertificateSource::Files {
            cert: path::absolute(cert)?,
            key: path::absolute(key)?,
        }),
        (None, None) => {
            let state = arguments.state;
            fs::create_dir_all(state).with_context(|| {
                format!(
                    "cannot create {}, which is the value of --state",
                    state.display()
                )
            })?;
            Ok(CertificateSource::SelfSigned(state.to_owned()))
        }
        _ => anyhow::bail!("give both --cert and --key, or neither for a self-signed certificate"),
    }
}

/// Leaves the process no capability, no program to run, no network but its listener, and no files
/// but its certificate's. Called before any thread is spawned. Landlock does not govern connections
/// to the member's socket.
fn confine(source: &CertificateSource) -> anyhow::Result<()> {
    keep_only(&[]).context("cannot give up privileges")?;
    let mut readable = vec![PathBuf::from("/dev/urandom")];
    let mut writable = Vec::new();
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
        log!(
            ServerUnconfined,
            "the server's access to files is not limited: {error}"
        );
    }
    // Common kernels still lack this, and the filter of system calls leaves only a detour.
    if let Err(error) = files::deny_tcp() {
        debug!(%error, "the server could reuse a client's socket for another connection");
    }
    let filters = [
        calls::deny_unneeded,
        calls::deny_programs,
        calls::deny_network,
    ];
    if let Err(error) = filters.into_iter().try_for_each(|deny| deny()) {
        log!(
            ServerUnconfined,
            "the server can open connections and run programs: {error}"
        );
    }
    Ok(())
}
