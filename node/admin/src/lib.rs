//! A member's administration API: gRPC on a Unix socket and over TLS, packet captures and
//! diagnostics ([`check`], `ctl doctor`).

mod access;
mod arguments;
mod audit;
mod background;
mod backup;
mod blocked;
mod capture;
mod certificates;
pub mod check;
mod client_settings;
mod cluster;
mod config;
mod connections;
mod doctor;
mod error;
mod events;
mod forward;
pub mod health;
mod host;
mod listing;
mod log_events;
mod log_filter;
mod losses;
mod members;
mod operations;
mod pools;
mod redirect;
mod reload;
mod sas;
mod served;
mod server;
mod service;
mod subject;
mod terminate;
mod troubles;
mod users;
mod walk;

pub use access::role_to_proto;
pub use doctor::HostEnvironment;
pub use error::AdminError;
pub use log_filter::LogFilter;
pub use reload::ReloadSignals;
pub use server::{Listeners, serve};

use evergate_member::running::RunningMember;
use evergate_proto::admin::{
    AddMemberRequest, RemoveMemberRequest, TerminateRequest, terminate_request::Target,
};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Handles operator requests forwarded by other members. [`serve`] does this too.
pub fn answer_others(node: &Arc<RunningMember>) {
    forward::answer_others(node, &Arc::default());
}

/// Invites a member, optionally as a replacement for another. Returns its join token.
///
/// # Errors
/// If the leader refuses or does not answer.
pub async fn add_member(
    node: &Arc<RunningMember>,
    name: &str,
    address: &str,
    replaces: Option<&str>,
) -> Result<String, AdminError> {
    let request = AddMemberRequest {
        name: name.to_owned(),
        address: address.to_owned(),
        replaces: replaces.unwrap_or_default().to_owned(),
        ..AddMemberRequest::default()
    };
    let added = members::add(node, request).await;
    added.map(|a| a.token)
}

/// Removes a member.
///
/// # Errors
/// If the leader refuses or does not answer; it may still happen.
pub async fn remove_member(node: &Arc<RunningMember>, name: &str) -> Result<(), AdminError> {
    let request = RemoveMemberRequest {
        name: name.to_owned(),
        ..RemoveMemberRequest::default()
    };
    let removed = members::remove(node, request).await;
    removed.map(drop)
}

/// Ends the IKE SAs whose peers have this identity.
///
/// # Errors
/// If there are none, or their end is not confirmed; it may still happen.
pub async fn terminate_identity(
    node: &Arc<RunningMember>,
    identity: &str,
) -> Result<(), AdminError> {
    let target = Some(Target::Identity(identity.to_owned()));
    let terminated = terminate::terminate(node, TerminateRequest { target }).await;
    terminated.map(drop)
}

/// Runs work whose time grows with the policy on another thread than those of the IKE workers.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, AdminError> {
    // Handshakes sign and verify on the same pool. The turn is held by the work, not by the call,
    // since the work goes on when its call is cancelled.
    static TURNS: Semaphore = Semaphore::const_new(2);
    let turn = TURNS.acquire().await;
    let work = move || {
        let _turn = turn;
        work()
    };
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| AdminError::Internal(error.to_string()))
}
