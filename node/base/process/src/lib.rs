//! What `evergate` and `evergated` both need as processes: the log, systemd, exit statuses, the
//! turn for a restart, and the commands that the one hands over to the other.

pub mod daemon;
pub mod exit;
mod journal;
mod log_events;
mod log_queue;
pub mod logging;
pub mod restart;
pub mod secrecy;
pub mod service_manager;

/// The configuration file that is used unless another is named.
pub const DEFAULT_CONFIG: &str = "/etc/evergate/evergate.toml";

/// Runs a future of a command that is otherwise synchronous.
///
/// # Errors
/// If the system has no resources for a runtime.
pub fn block_on<T>(future: impl Future<Output = T>) -> std::io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(runtime.block_on(future))
}
