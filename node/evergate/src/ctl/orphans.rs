//! SAs that a new policy does not provide for: what `ctl config` says of them, and
//! `--close-removed`.

use super::{Client, CtlArgs, error::CtlError, error_message, timed};
use evergate_proto::admin::{
    OrphanKind, Orphans, RekeyRequest, TerminateRequest, rekey_request, terminate_request::Target,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tonic::{Code, Status};

/// Calls under way at a time. Each waits for a peer, which may be gone.
const AT_ONCE: usize = 32;

/// A line for each group, and one that says what becomes of them.
pub(super) fn text(all: &[Orphans], are_closed: bool) -> String {
    let mut text: String = all.iter().map(|o| line(o) + "\n").collect();
    text += match (all.is_empty(), are_closed) {
        (true, _) => "",
        (false, true) => "these were closed, or rekeyed to the networks that remain\n",
        (false, false) => "these stay up until their next rekey; --close-removed ends that now\n",
    };
    text
}

fn line(orphans: &Orphans) -> String {
    let Orphans {
        connection,
        child,
        count,
        ..
    } = orphans;
    let of_child = || format!("{count} Child SAs of child {child:?} of connection {connection:?}");
    match orphans.kind() {
        OrphanKind::Connection | OrphanKind::Unspecified => {
            format!("{count} IKE SAs of connection {connection:?}, which is not configured")
        }
        OrphanKind::Child => format!("{}, which is not configured", of_child()),
        OrphanKind::Selectors => format!("{} carry networks that it does not have", of_child()),
    }
}

/// A group in JSON.
pub(super) fn object(orphans: &Orphans) -> Value {
    let removed = match orphans.kind() {
        OrphanKind::Connection | OrphanKind::Unspecified => "connection",
        OrphanKind::Child => "child",
        OrphanKind::Selectors => "selectors",
    };
    json!({
        "removed": removed, "connection": orphans.connection, "child": orphans.child,
        "count": orphans.count, "spis": orphans.spis,
    })
}

/// The action taken on orphans.
enum Remedy {
    Close(Target),
    Rekey(u32),
}

fn remedies(orphans: &Orphans) -> Vec<Remedy> {
    let spis = orphans.spis.iter().copied();
    match orphans.kind() {
        OrphanKind::Connection => {
            let name = orphans.connection.clone();
            vec![Remedy::Close(Target::Connection(name))]
        }
        OrphanKind::Child => spis.map(|spi| Remedy::Close(Target::Child(spi))).collect(),
        OrphanKind::Selectors => spis.map(Remedy::Rekey).collect(),
        OrphanKind::Unspecified => Vec::new(),
    }
}

/// Closes the SAs of what was removed, and rekeys those that have lost networks. All are tried,
/// whichever fail.
pub(super) async fn close(
    client: &Client,
    arguments: &CtlArgs,
    all: &[Orphans],
) -> Result<(), CtlError> {
    let mut waiting = all.iter().flat_map(remedies);
    let (mut calls, mut failed) = (JoinSet::new(), Vec::new());
    loop {
        for remedy in waiting.by_ref().take(AT_ONCE - calls.len()) {
            start(&mut calls, client.clone(), arguments, remedy);
        }
        match calls.join_next().await {
            // An SA that is not found has ended by itself.
            Some(Ok(Err(status))) if status.code() != Code::NotFound => failed.push(status),
            Some(_) => {}
            None => break,
        }
    }
    failed.first().map_or(Ok(()), |first| {
        Err(CtlError::Refused(format!(
            "the policy is in force, but {} of the calls that end its former SAs failed: {}",
            failed.len(),
            error_message(arguments, first)
        )))
    })
}

fn start(
    calls: &mut JoinSet<Result<(), Status>>,
    mut client: Client,
    arguments: &CtlArgs,
    remedy: Remedy,
) {
    match remedy {
        Remedy::Close(target) => {
            let target = Some(target);
            let request = timed(arguments, TerminateRequest { target });
            calls.spawn(async move { client.terminate(request).await.map(drop) });
        }
        Remedy::Rekey(spi) => {
            let request = RekeyRequest {
                target: Some(rekey_request::Target::Child(spi)),
                reauth: false,
            };
            let request = timed(arguments, request);
            calls.spawn(async move { client.rekey(request).await.map(drop) });
        }
    }
}
