//! Operator commands on SAs, and waiting for their completion.

use crate::{
    events::OutcomeWatcher,
    initiator::initiation,
    redirect::destinations::RedirectCandidate,
    service::{GatewayService, mailbox::WorkerMessage},
};
use evergate_ike::{
    policy::{ChildConfig, Policy, RedirectPolicy},
    record::{AnyPhase, ChildState, CloseReason, Record},
    sa::{Failure, IkeEvent, MissingPairs, SaCommand},
    wire::NotifyType,
};
use evergate_model::SaId;
use std::{sync::Arc, time::Duration};
use tokio::{sync::oneshot, time::timeout};

evergate_catalog::limits! {
    /// Maximum duration of an API call that waits for a peer. Requests to a peer time out sooner.
    pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(300);
}

/// The reason an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// No such connection is configured.
    #[error("there is no connection {0:?}")]
    NoConnection(String),
    /// The connection has no such child.
    #[error("connection {connection:?} has no child {child:?}")]
    NoChild {
        /// The connection.
        connection: String,
        /// The child.
        child: String,
    },
    /// The gateway does not have the IKE SA, or too many operations on it are pending.
    #[error("there is no IKE SA 0x{0}, or too many requests are queued for it")]
    NoSa(SaId),
    /// The IKE SA cannot perform the operation, or the peer refused it.
    #[error("{0}")]
    Failed(Failure),
    /// There is nowhere to redirect the peer to.
    #[error("no other gateway can take the peer")]
    NoDestination,
    /// The IKE SA ended before the operation completed.
    #[error("the IKE SA was closed")]
    IkeClosed,
    /// The peer has set up an IKE SA of its own, which replaces the one of the operation.
    #[error("the peer has set up another IKE SA meanwhile")]
    Displaced,
    /// The Child SA ended before the operation completed.
    #[error("the Child SA was closed")]
    ChildClosed,
    /// This process does not serve the IKE SA any more.
    #[error("the SA is no longer served")]
    Lost,
    /// The workers are shutting down.
    #[error("the member is stopping")]
    Stopping,
    /// The peer has not answered yet.
    #[error("the peer has not answered yet; still trying")]
    TimedOut,
}

/// The refusal of a further per-CPU Child SA, which no operation has asked for.
const ENOUGH_CPUS: Failure = Failure::PeerRefused(NotifyType::TS_MAX_QUEUE);

/// The result of an operation.
type OperationResult<T> = Result<T, OperationError>;

/// A pending operation.
pub struct PendingOperation<T>(oneshot::Receiver<OperationResult<T>>);

impl<T> PendingOperation<T> {
    /// Waits until the operation is done.
    ///
    /// # Errors
    /// If the operation fails, times out or loses its SA.
    pub async fn done(self) -> OperationResult<T> {
        match timeout(OPERATION_TIMEOUT, self.0).await {
            Ok(Ok(decided)) => decided,
            Ok(Err(_)) => Err(OperationError::Lost),
            Err(_) => Err(OperationError::TimedOut),
        }
    }
}

/// Sets up a Child SA in the connection's existing IKE SA on this gateway, or in a new one. `child`
/// defaults to the connection's first. Returns the IKE SA and our SPI of the Child SA.
///
/// # Errors
/// If the child is not configured, or setup fails.
pub async fn initiate(
    service: &Arc<GatewayService>,
    connection: &str,
    child: Option<&str>,
) -> OperationResult<(SaId, u32)> {
    let policy = service.parts.policy.load_full();
    let config = child_of(&policy, connection, child)?;
    if let Some(up) = complete_in_parts(service, connection, config) {
        return Ok(up);
    }
    let child = config.name.clone();
    let name = child.clone();
    let (watcher, outcome) = OutcomeWatcher::new(move |sa, event: &IkeEvent| match event {
        IkeEvent::ChildEstablished {
            name: n,
            spi_in,
            replaces: None,
            ..
        } if *n == name => Some(Ok((sa, *spi_in))),
        IkeEvent::Failed {
            what: Failure::Uncovered(missing) | Failure::SingleChildSa(missing),
        } if missing.child != name => None,
        IkeEvent::Failed { what } if *what == ENOUGH_CPUS => None,
        IkeEvent::Failed { what } => Some(Err(OperationError::Failed(what.clone()))),
        IkeEvent::IkeClosed {
            reason: CloseReason::Displaced,
        } => Some(Err(OperationError::Displaced)),
        IkeEvent::IkeClosed { .. } => Some(Err(OperationError::IkeClosed)),
        _ => None,
    });
    match established(service, connection) {
        Some(sa) => command(service, sa, SaCommand::CreateChild(child), watcher).await?,
        None => {
            let begun = initiation::begin(service, connection, &child, Some(watcher)).await;
            begun
                .ok_or(OperationError::Stopping)?
                .map_err(OperationError::Failed)?;
        }
    }
    match PendingOperation(outcome).done().await {
        Err(error @ OperationError::Displaced) => service.parts.log.read(|state| {
            let mut usable = state.sas_for(connection).filter(|record| is_usable(record));
            let up = usable.find_map(|record| {
                let child = record
                    .children()
                    .iter()
                    .find(|child| child.name == config.name)?;
                Some((record.id, child.spi_in))
            });
            up.ok_or(error)
        }),
        result => result,
    }
}

/// The IKE SA and first Child SA of a child that already has a Child SA for each of its pairs of
/// networks or CPUs. Another request would only duplicate one of these SAs.
fn complete_in_parts(
    service: &GatewayService,
    connection: &str,
    config: &ChildConfig,
) -> Option<(SaId, u32)> {
    let sa = established(service, connection)?;
    let record = service.parts.log.read(|state| state.sa(sa).cloned())?;
    let e = record.phase.established()?;
    let children = e.children.iter();
    let mut parts = children.filter(|c| c.name == config.name && c.state == ChildState::Live);
    let first = parts.next()?;
    let has_parts = first.per_cpu.is_some()
        || parts.any(|c| c.local_ts != first.local_ts || c.remote_ts != first.remote_ts);
    (has_parts && MissingPairs::of(config, &[e]).is_none()).then_some((sa, first.spi_in))
}

/// Looks up the requested child. Bypass children have nothing to set up and are skipped.
fn child_of<'p>(
    policy: &'p Policy,
    connection: &str,
    child: Option<&str>,
) -> OperationResult<&'p ChildConfig> {
    let none = || OperationError::NoConnection(connection.to_owned());
    let config = policy.connection(connection).ok_or_else(none)?;
    let mut real = config.children.iter().filter(|c| !c.is_pass());
    let found = match child {
        Some(name) => real.find(|c| c.name == name),
        None => real.next(),
    };
    found.ok_or_else(|| OperationError::NoChild {
        connection: connection.to_owned(),
        child: child.unwrap_or_default().to_owned(),
    })
}

/// Whether another Child SA can be created in an IKE SA: the IKE SA is established, and not
/// scheduled to end.
pub fn is_usable(record: &Record) -> bool {
    let stays = record
        .phase
        .established()
        .is_some_and(|e| e.deadline.is_none());
    stays && record.identities().is_some()
}

fn established(service: &GatewayService, connection: &str) -> Option<SaId> {
    let is_one = |r: &&Arc<Record>| r.gateway == service.gateway && is_usable(r);
    service.parts.log.read(|state| {
        let mut all = state.sas_for(connection);
        all.find(is_one).map(|r| r.id)
    })
}

/// The way to replace an SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RekeyKind {
    /// Rekey the IKE SA.
    Rekey,
    /// Reauthenticate with a new IKE SA.
    Reauthenticate,
    /// Rekey this Child SA.
    Child(u32),
}

/// Replaces an SA. Returns our SPI of the new SA, or zero if the peer was asked to create it.
///
/// # Errors
/// If the gateway does not have the SA, or the SA is not replaced.
pub async fn renew(service: &GatewayService, sa: SaId, renewal: RekeyKind) -> OperationResult<u64> {
    let (wanted, old) = match renewal {
        RekeyKind::Rekey => (SaCommand::RekeyIke, None),
        RekeyKind::Reauthenticate => (SaCommand::Reauthenticate, None),
        RekeyKind::Child(spi) => (SaCommand::RekeyChild(spi), Some(spi)),
    };
    let (watcher, outcome) = OutcomeWatcher::new(move |_, event: &IkeEvent| match (event, old) {
        (IkeEvent::IkeRekeyed { by } | IkeEvent::Reauthenticating { by }, None) => Some(Ok(by.0)),
        (IkeEvent::AskedToReauthenticate, None) => Some(Ok(0)),
        (
            IkeEvent::ChildEstablished {
                spi_in, replaces, ..
            },
            Some(_),
        ) if *replaces == old => Some(Ok(u64::from(*spi_in))),
        (IkeEvent::ChildClosed { spi_in, .. }, Some(old)) if *spi_in == old => {
            Some(Err(OperationError::ChildClosed))
        }
        (IkeEvent::Failed { what }, _) if *what == ENOUGH_CPUS => None,
        (IkeEvent::Failed { what }, _)
            if !matches!(what, Failure::Uncovered(_) | Failure::SingleChildSa(_)) =>
        {
            Some(Err(OperationError::Failed(what.clone())))
        }
        (IkeEvent::IkeClosed { .. }, _) => Some(Err(OperationError::IkeClosed)),
        _ => None,
    });
    command(service, sa, wanted, watcher).await?;
    PendingOperation(outcome).done().await
}

/// Asks an established peer to go to another gateway. Completes once the request is committed.
///
/// # Errors
/// If the gateway does not have the SA, or the peer cannot be redirected there.
pub async fn redirect(
    service: &GatewayService,
    sa: SaId,
    to: &RedirectPolicy,
) -> OperationResult<()> {
    let record = service.parts.log.read(|state| state.sa(sa).cloned());
    let record = record.ok_or(OperationError::NoSa(sa))?;
    let allowed = record.check_redirectable(service.parts.local.clock.now());
    allowed.map_err(|why| OperationError::Failed(why.into()))?;
    let policy = service.parts.policy.load_full();
    let gone = || OperationError::Failed(Failure::Unconfigured(record.connection.clone()));
    let connection = policy.connection(&record.connection).ok_or_else(gone)?;
    let to = service.destination(to, &RedirectCandidate::of(&record, connection));
    let to = to.ok_or(OperationError::NoDestination)?;
    let (watcher, outcome) = OutcomeWatcher::new(|_, event: &IkeEvent| match event {
        IkeEvent::RedirectSent { .. } => Some(Ok(())),
        IkeEvent::Failed {
            what: what @ (Failure::NotRedirectable(_) | Failure::Command(_)),
        } => Some(Err(OperationError::Failed(what.clone()))),
        IkeEvent::IkeClosed { .. } => Some(Err(OperationError::IkeClosed)),
        _ => None,
    });
    command(service, sa, SaCommand::Redirect(to), watcher).await?;
    PendingOperation(outcome).done().await
}

async fn command(
    service: &GatewayService,
    sa: SaId,
    command: SaCommand,
    watcher: OutcomeWatcher,
) -> OperationResult<()> {
    let (reply, answer) = oneshot::channel();
    let worker = service.workers.of(sa).ok_or(OperationError::Stopping)?;
    let message = WorkerMessage::Command {
        sa,
        command,
        watcher: Some(watcher),
        reply: Some(reply),
    };
    let sent = worker.send(message).await;
    sent.map_err(|_| OperationError::Stopping)?;
    match answer.await {
        Ok(true) => Ok(()),
        Ok(false) => Err(OperationError::NoSa(sa)),
        Err(_) => Err(OperationError::Stopping),
    }
}
