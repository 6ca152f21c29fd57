//! Notifications to systemd (`sd_notify(3)`): readiness, a status text and the watchdog.
//!
//! A process is ready once it has started, or once it knows what its start waits for. A member may
//! wait for its cluster without limit, which must hold up neither the boot nor `systemctl start`.

use std::{
    env,
    future::pending,
    io,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    process,
    sync::OnceLock,
    time::Duration,
};
use tokio::time::sleep;

/// The longest interval between two keep-alives for the watchdog, and the longest wait for a
/// service manager that does not read.
const INTERVAL: Duration = Duration::from_secs(1);

/// Begins the status text of an arbiter that is part of its cluster.
pub const ARBITER_HAS_LEADER: &str = "Arbiter; the leader is";

static MANAGER: OnceLock<ServiceManager> = OnceLock::new();

struct ServiceManager {
    socket: UnixDatagram,
    address: SocketAddr,
    /// The interval between keep-alives, if there is a watchdog.
    keep_alive: Option<Duration>,
}

/// Takes the service manager's variables out of the environment, so that no child inherits them.
/// Called before any thread is spawned.
///
/// # Errors
/// If `NOTIFY_SOCKET` is not the address of a socket.
pub fn connect() -> io::Result<()> {
    let [path, timeout, pid] = ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"].map(|name| {
        let value = env::var(name).ok();
        // SAFETY: the process has one thread, so nothing reads the environment meanwhile.
        #[allow(unsafe_code)]
        unsafe {
            env::remove_var(name);
        }
        value
    });
    let Some(path) = path else {
        return Ok(());
    };
    let address = match path.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&path)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(INTERVAL))?;
    let is_watched = pid.is_none_or(|pid| pid == process::id().to_string());
    let timeout = timeout.and_then(|micros| micros.parse::<u64>().ok());
    let timeout = timeout.filter(|micros| is_watched && *micros > 0);
    MANAGER.get_or_init(|| ServiceManager {
        socket,
        address,
        keep_alive: timeout.map(|micros| INTERVAL.min(Duration::from_micros(micros) / 4)),
    });
    Ok(())
}

/// Sends a notification, and returns whether a service manager has got it.
fn notify(message: &str) -> bool {
    let send = |to: &ServiceManager| to.socket.send_to_addr(message.as_bytes(), &to.address);
    MANAGER.get().is_some_and(|manager| send(manager).is_ok())
}

/// Reports that the process is ready, with a line for `systemctl status`. Returns whether a service
/// manager has got the report.
pub fn ready(status: &str) -> bool {
    notify(&format!("READY=1\nSTATUS={}", status.replace('\n', " ")))
}

/// Reports that the process has begun to stop.
pub fn stopping() {
    notify("STOPPING=1\nSTATUS=Stopping");
}

/// Waits until the next keep-alive is due, and sends it if the process `is_alive`.
pub async fn keep_alive(is_alive: impl FnOnce() -> bool) {
    match MANAGER.get().and_then(|manager| manager.keep_alive) {
        Some(interval) => sleep(interval).await,
        None => pending().await,
    }
    if is_alive() {
        notify("WATCHDOG=1");
    }
}

/// Whether a service manager takes notifications.
pub fn is_connected() -> bool {
    MANAGER.get().is_some()
}
