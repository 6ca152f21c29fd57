//! Ends SAs at an operator's request. The decision is committed wherever the call arrives, so it
//! holds even if the member that serves the SAs dies before it has acted.

use crate::{lookup, sas::pattern, unheard};
use evergate_api::{AdminError, walk};
use evergate_gateway::lifetimes::terminations;
use evergate_ike::{
    identity::IdPattern,
    policy::{barred_user, local_user},
    record::{AnyPhase, CloseReason, Deadline, Phase, Record},
};
use evergate_member::cluster::MemberContext;
use evergate_model::{GatewayId, SaId, UnixMillis};
use evergate_proto::admin::{TerminateRequest, TerminateResponse, terminate_request::Target};
use evergate_state::{Command, SaKey, State, Topic};
use evergate_tasks::Task;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The time that a call waits for a majority, and again for the owners of the SAs.
const PATIENCE: Duration = Duration::from_secs(5);

/// SAs in one command, which must fit into a log entry.
const AT_ONCE: usize = 32_768;

/// Maximum number of times that SAs are selected. A peer that has rekeyed between a selection and
/// its commit is found by the next.
const MAX_SELECTIONS: usize = 8;

/// The IKE SAs that a request selects.
enum Selector {
    /// This IKE SA, and the SAs that rekeys or resumptions have derived from it since this time.
    Session(Arc<Record>, UnixMillis),
    Connection(String),
    Identity(IdPattern),
    /// A user, under each of the names by which disabling it would end an SA.
    User(String),
}

impl Selector {
    /// Whether the selector matches an SA of a session that had begun `by` then. Later logins are
    /// not selected.
    fn selects(&self, record: &Record, by: UnixMillis) -> bool {
        let e = record.phase.established();
        let began = e.map_or(record.created, |e| e.authenticated);
        let is_named = match self {
            Self::Session(first, since) => {
                let login = |r: &Record| {
                    let e = r.phase.established()?;
                    Some((e.remote_id.clone(), e.authenticated))
                };
                let made = e
                    .and_then(|e| e.resumed)
                    .unwrap_or_default()
                    .max(record.created);
                let is_heir = || e.is_some() && login(record) == login(first);
                [Some(first.id), first.replaced_by()].contains(&Some(record.id))
                    || (made >= *since && is_heir())
            }
            Self::Connection(name) => record.connection == *name,
            Self::Identity(pattern) => e.is_some_and(|e| pattern.matches(&e.remote_id)),
            Self::User(name) => e.is_some_and(|e| {
                barred_user(&e.remote_id, e.login.as_deref(), &e.proof, |n| n == name).is_some()
            }),
        };
        is_named && began <= by && !matches!(record.phase, Phase::Closed(_))
    }
}

/// Ends the selected SAs, and waits until they are closed.
pub(super) async fn terminate(
    node: &Arc<MemberContext>,
    request: TerminateRequest,
) -> Result<TerminateResponse, AdminError> {
    match end_target(node, request).await {
        // An SA that the majority has closed may still exist at a former owner.
        Err(AdminError::NotFound(mut text)) => {
            if let Some(owner) = unheard::former_owners(node, |_| true).first() {
                text += &format!("; but {owner}: {}", unheard::ADVICE);
            }
            Err(AdminError::NotFound(text))
        }
        outcome => outcome,
    }
}

async fn end_target(
    node: &MemberContext,
    request: TerminateRequest,
) -> Result<TerminateResponse, AdminError> {
    let nothing = || AdminError::Invalid("specify what to terminate".into());
    let advice = advice(node, request.target.as_ref()).unwrap_or_default();
    let count = match request.target.ok_or_else(nothing)? {
        Target::Ike(id) => end_session(node, SaId(id)).await?,
        Target::Child(spi) => {
            let gateway = lookup::gateway_of_sa(node, lookup::owner(node, spi)?)?;
            decide(node, &[SaKey::Child(spi)]).await?;
            until_closed(node, &BTreeSet::from([gateway])).await?;
            1
        }
        Target::Connection(name) => {
            let what = format!("connection {name:?}");
            end_all(node, &Selector::Connection(name), &what).await?
        }
        Target::Identity(text) => {
            let selector = Selector::Identity(pattern(Some(&text))?.ok_or_else(nothing)?);
            end_all(node, &selector, &format!("identity {text:?}")).await?
        }
        Target::User(name) => {
            let what = format!("user {name:?}");
            end_all(node, &Selector::User(local_user(&name)), &what).await?
        }
    };
    Ok(TerminateResponse { count, advice })
}

/// Says that the tunnel of a connection with `always_up` will come back.
fn advice(node: &MemberContext, target: Option<&Target>) -> Option<String> {
    let policy = node.gateways.parts.policy.load();
    let of_sa = |sa| {
        node.replica
            .read(|state| Some(state.sa(sa)?.connection.clone()))
    };
    let name = match target? {
        Target::Ike(id) => of_sa(SaId(*id))?,
        Target::Child(spi) => of_sa(lookup::owner(node, *spi).ok()?)?,
        Target::Connection(name) => name.clone(),
        Target::Identity(text) => {
            let id = pattern(Some(text)).ok()??;
            policy
                .connections
                .iter()
                .find(|c| c.remote_id == id)?
                .name
                .clone()
        }
        Target::User(_) => return None,
    };
    policy.connection(&name)?.always_up.then(|| format!("connection {name:?} is meant to be up, and will come back; to keep it down, run `evergate ctl set connection {name} disabled=true`"))
}

/// Ends an IKE SA, or the one that has just taken its place.
async fn end_session(node: &MemberContext, sa: SaId) -> Result<u32, AdminError> {
    let (record, now) = node
        .replica
        .read(|state| (state.sa(sa).cloned(), state.clock()));
    let open = record.filter(|r| !matches!(r.phase, Phase::Closed(_)));
    let open = open.ok_or_else(|| {
        AdminError::NotFound(format!(
            "there is no IKE SA 0x{sa}; if it was rekeyed, select its peer by identity or user"
        ))
    })?;
    let selector = Selector::Session(open, now);
    end_all(node, &selector, &format!("SPI 0x{sa}")).await
}

/// Ends the IKE SAs of a selector, which is described as `what`. Returns their number.
async fn end_all(node: &MemberContext, selector: &Selector, what: &str) -> Result<u32, AdminError> {
    let began = node.clock.now();
    let began = began.max(node.replica.read(State::clock));
    let mut decided = BTreeSet::new();
    let mut gateways = BTreeSet::new();
    let mut count = None;
    for _ in 0..MAX_SELECTIONS {
        let mut found = Vec::new();
        let mut sessions = 0;
        walk::each_sa(node, |record| {
            if selector.selects(record, began) && decided.insert(record.id) {
                found.push(SaKey::Ike(record.id));
                gateways.insert(record.gateway);
                sessions += u32::from(record.replaced_by().is_none());
            }
        })
        .await;
        if found.is_empty() {
            break;
        }
        // An SA that was just replaced stands for its successor, which may be found only next.
        count.get_or_insert(sessions.max(1));
        decide(node, &found).await?;
    }
    let count = count.ok_or_else(|| AdminError::NotFound(format!("{what} has no IKE SA")))?;
    until_closed(node, &gateways).await?;
    Ok(count)
}

/// Commits that SAs end. Without a majority, those that this member serves end here all the same.
async fn decide(node: &MemberContext, sas: &[SaKey]) -> Result<(), AdminError> {
    let replica = node.replica.clone();
    let commands = Vec::from_iter(
        sas.chunks(AT_ONCE)
            .map(|some| Command::Terminate(some.to_vec())),
    );
    // The task outlasts the call, so that a successor too ends the SAs when the majority is back.
    let commit = Task::contained("termination").spawn(async move {
        for command in commands {
            replica.propose(vec![command]).await.ok()?;
        }
        Some(())
    });
    let has_majority = node.coordinator.quorum.lost_for().is_none();
    if has_majority && matches!(timeout(PATIENCE, commit).await, Ok(Ok(Some(())))) {
        return Ok(());
    }
    let effect = match cut_off(node, sas).await {
        0 => "the SAs may still carry traffic; try again at another member".to_owned(),
        count => format!(
            "it has cut off {count} of {} SAs itself; repeat the command at a member with a majority, \
             which may serve them too",
            sas.len()
        ),
    };
    Err(AdminError::Unavailable(format!(
        "the termination is not committed, because this member reaches no majority: {effect}"
    )))
}

/// Stops the packets of those SAs that this member serves, and returns their number.
async fn cut_off(node: &MemberContext, sas: &[SaKey]) -> usize {
    let now = node.clock.now();
    let deadline = Deadline::after_delete(now, CloseReason::DeletedByUs);
    let mut count = 0;
    for &key in sas {
        let record = node
            .replica
            .read(|state| state.sa(state.ike_sa_of(key)?).cloned());
        if let Some(record) = record
            && let Some(service) = node.gateways.get(record.gateway)
        {
            terminations::end(&service, record.id, key, deadline).await;
            count += 1;
        }
    }
    count
}

/// Waits until these gateways have closed the SAs that were terminated so far.
async fn until_closed(
    node: &MemberContext,
    gateways: &BTreeSet<GatewayId>,
) -> Result<(), AdminError> {
    let mut applied = node.replica.follow(Topic::Sas);
    let latest = node.replica.read(State::clock) + evergate_ike::record::DELETE_TIMEOUT;
    let late = || {
        node.replica.read(|state| {
            let mut open = state
                .endings()
                .filter(|(.., deadline)| deadline.at <= latest);
            open.find_map(|(_, _, gateway, _)| gateways.get(&gateway).copied())
        })
    };
    let closed = async { while late().is_some() && applied.changed().await.is_ok() {} };
    let _ = timeout(PATIENCE, closed).await;
    let Some(gateway) = late() else {
        return unheard::ensure_none(node, |gateway| gateways.contains(&gateway)).await;
    };
    let owner = node
        .replica
        .read(|s| Some(s.gateway(gateway)?.owner.as_ref()?.member.clone()));
    let name = lookup::name_of(node, gateway);
    let why = match owner {
        Some(member) => {
            format!(
                "the gateway's owner {member} cannot be reached, or does not answer, and may still forward"
            )
        }
        None => "the gateway has no owner".to_owned(),
    };
    Err(AdminError::Unavailable(format!(
        "the termination is committed, but gateway {name:?} has not confirmed it, because {why}; \
         the member that serves it next ends the SAs, and `evergate ctl terminate` on the owner's \
         host cuts a peer off at once"
    )))
}
