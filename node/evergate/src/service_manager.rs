//! Notifications to systemd (`sd_notify(3)`): readiness, a status text and the watchdog.
//!
//! A process is ready once it has started, or once it knows what its start waits for. A member may
//! wait for its cluster without limit, which must hold up neither the boot nor `systemctl start`.

use evergate_cluster::Replica;
use evergate_member::running::RunningMember;
use std::{
    convert::Infallible,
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
use tokio::{sync::watch, time::sleep};

/// The longest interval between two keep-alives for the watchdog, and the longest wait for a
/// service manager that does not read.
const INTERVAL: Duration = Duration::from_secs(1);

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
pub(crate) fn connect() -> io::Result<()> {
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
pub(crate) fn ready(status: &str) -> bool {
    notify(&format!("READY=1\nSTATUS={}", status.replace('\n', " ")))
}

/// Reports that the process has begun to stop.
pub(crate) fn stopping() {
    notify("STOPPING=1\nSTATUS=Stopping");
}

/// The status that the service manager has.
#[derive(Default)]
struct Reported(String);

impl Reported {
    fn update(&mut self, status: String) {
        if status != self.0 && ready(&status) {
            self.0 = status;
        }
    }
}

/// Waits until the next keep-alive is due, and sends it if the process `is_alive`.
async fn keep_alive(is_alive: impl FnOnce() -> bool) {
    match MANAGER.get().and_then(|manager| manager.keep_alive) {
        Some(interval) => sleep(interval).await,
        None => pending().await,
    }
    if is_alive() {
        notify("WATCHDOG=1");
    }
}

/// Reports what a start waits for. `reason` is empty until that is known.
pub(crate) async fn report_start(mut reason: watch::Receiver<String>) -> Infallible {
    let mut reported = Reported::default();
    loop {
        let why = reason.borrow_and_update().clone();
        if !why.is_empty() {
            reported.update(format!("Not started yet: {why}"));
        }
        tokio::select! {
            Ok(()) = reason.changed() => {}
            () = keep_alive(|| true) => {}
        }
    }
}

/// Reports a member's role and gateways, and sends keep-alives unless the member hangs.
pub(crate) async fn report_member(member: &RunningMember) -> Infallible {
    if MANAGER.get().is_none() {
        return pending().await;
    }
    let (mut served, mut leader) = (member.gateways.served(), member.replica.cluster().leader());
    let mut reported = Reported::default();
    loop {
        reported.update(describe(member));
        tokio::select! {
            Ok(()) = served.changed() => {}
            Ok(()) = leader.changed() => {}
            () = keep_alive(|| !member.is_hung()) => {}
        }
    }
}

fn describe(member: &RunningMember) -> String {
    let coordinator = &member.coordinator;
    let role = if member.health.has_failed() {
        "Failed, see `evergate ctl doctor`"
    } else if coordinator.is_alone() {
        "Only member"
    } else if coordinator.quorum.lost_for().is_some() {
        "No majority"
    } else if coordinator.leads() {
        "Leader"
    } else {
        "Follower"
    };
    let served = member.gateways.served().borrow().clone();
    let configs = served.iter().map(|gateway| gateway.config.as_ref());
    let names = Vec::from_iter(configs.map(|c| c.map_or("default", |c| c.name.as_str())));
    match names.is_empty() {
        true => format!("{role}; standby"),
        false => format!("{role}; active for {}", names.join(", ")),
    }
}

/// Begins the status text of an arbiter that is part of its cluster.
pub(crate) const ARBITER_HAS_LEADER: &str = "Arbiter; the leader is";

/// Reports an arbiter's leader, and sends keep-alives while the arbiter's thread runs.
pub(crate) async fn report_arbiter(replica: &Replica) -> Infallible {
    let (mut leader, mut reported) = (replica.cluster().leader(), Reported::default());
    loop {
        let name = leader.borrow_and_update().as_ref().map(|l| l.name.clone());
        reported.update(match name {
            Some(name) => format!("{ARBITER_HAS_LEADER} {name}"),
            None => "Arbiter; there is no leader".to_owned(),
        });
        tokio::select! {
            Ok(()) = leader.changed() => {}
            () = keep_alive(|| true) => {}
        }
    }
}
