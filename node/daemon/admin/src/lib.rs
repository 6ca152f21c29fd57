//! A member's administration API: gRPC on a Unix socket and over TLS, packet captures and
//! diagnostics ([`check`], `ctl doctor`).

mod access;
mod acme;
mod algorithms;
mod arguments;
mod backup;
mod blocked;
mod capture;
mod certificates;
pub mod check;
mod cluster;
mod compromise;
mod config;
mod connections;
mod doctor;
pub mod enrolment;
mod environment;
mod events;
mod failures;
mod forward;
mod forwarded;
pub mod health;
mod history;
mod host;
mod keys;
mod listing;
mod log_events;
mod log_filter;
mod lookup;
mod members;
mod observed;
mod operations;
mod own_file;
mod peer_settings;
mod pki;
mod pools;
mod portal_marker;
mod portal_socket;
mod redirect;
mod reload;
mod sas;
mod served;
mod server;
mod service;
mod socket;
mod subject;
mod terminate;
mod unheard;
mod upgrade;

pub use environment::HostEnvironment;
pub use evergate_api::AdminError;
pub use own_file::OwnFile;
pub use reload::ReloadSignals;
pub use server::{Listeners, serve};

use evergate_member::running::RunningMember;
use evergate_proto::admin::{
    AddMemberRequest, RemoveMemberRequest, TerminateRequest, terminate_request::Target,
};
use std::sync::Arc;

/// Handles operator requests forwarded by other members. [`serve`] does this too.
pub fn answer_others(node: &Arc<RunningMember>) {
    forwarded::answer_others(node, &Arc::default());
}

/// Invites a member, optionally as a replacement for another or as a learner. Returns its join
/// token.
///
/// # Errors
/// If the leader refuses or does not answer.
pub async fn add_member(
    node: &Arc<RunningMember>,
    name: &str,
    address: &str,
    replaces: Option<&str>,
    learner: bool,
) -> Result<String, AdminError> {
    let request = AddMemberRequest {
        name: name.to_owned(),
        address: address.to_owned(),
        replaces: replaces.unwrap_or_default().to_owned(),
        learner,
        ..AddMemberRequest::default()
    };
    let added = members::add(&node.context, request).await;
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
    let removed = members::remove(&node.context, request).await;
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
    let terminated = terminate::terminate(&node.context, TerminateRequest { target }).await;
    terminated.map(drop)
}
