//! The line of a member or an arbiter in `systemctl status`, and its keep-alives for the watchdog.

use evergate_cluster::Replica;
use evergate_member::running::RunningMember;
use evergate_process::service_manager::{ARBITER_HAS_LEADER, is_connected, keep_alive, ready};
use std::future::pending;
use tokio::sync::watch;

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

/// Reports what a start waits for. `reason` is empty until that is known.
pub(crate) async fn report_start(mut reason: watch::Receiver<String>) -> ! {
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
pub(crate) async fn report_member(member: &RunningMember) -> ! {
    if !is_connected() {
        pending::<!>().await;
    }
    let mut served = member.gateways.served();
    let mut leader = member.replica.cluster().leader();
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

/// Reports an arbiter's leader, and sends keep-alives while the arbiter's thread runs.
pub(crate) async fn report_arbiter(replica: &Replica) -> ! {
    let mut leader = replica.cluster().leader();
    let mut reported = Reported::default();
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
