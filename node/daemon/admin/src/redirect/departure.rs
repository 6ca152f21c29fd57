//! Asks one peer to leave, and watches the replicated state for the peer's reaction.

use crate::forward;
use evergate_api::AdminError;
use evergate_gateway::operations::is_usable;
use evergate_ike::record::{ChildRecord, CloseReason, Phase, Record};
use evergate_member::cluster::MemberContext;
use evergate_model::UnixMillis;
use evergate_proto::{
    admin::{RedirectOutcome, RedirectedPeer},
    forward::RedirectPeer,
};
use evergate_state::State;
use std::{net::IpAddr, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// Interval at which the state is read, and a request that reached no owner is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout of one request, after which the gateway's owner is looked up again.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// One peer that is to leave.
pub(super) struct Departure {
    node: Arc<MemberContext>,
    /// The peer's IKE SA, as last seen in use.
    record: Arc<Record>,
    /// The time of an earlier redirect that the peer did not follow.
    earlier: Option<UnixMillis>,
    /// The gateway that the peer was told to go to.
    told: Option<String>,
    /// The problem that has prevented the redirect request; `None` once the request is sent.
    problem: Option<String>,
    /// The outcome if the wait ends now.
    so_far: RedirectOutcome,
}

impl Departure {
    pub(super) fn new(node: Arc<MemberContext>, record: Arc<Record>) -> Self {
        let earlier = record.redirect.sent().map(|(_, at)| at);
        let problem = Some("the peer was not reached".to_owned());
        Self {
            node,
            record,
            earlier,
            told: None,
            problem,
            so_far: RedirectOutcome::Stayed,
        }
    }

    /// Redirects the peer and waits for it to leave.
    pub(super) async fn run(mut self, to: Option<String>, wait: Duration) -> RedirectedPeer {
        let outcome = timeout(wait, self.outcome(to)).await;
        let outcome = outcome.unwrap_or(self.so_far);
        let remote_id = self.record.identities().map(|(_, id)| id.to_string());
        RedirectedPeer {
            ike: self.record.id.0,
            remote_id: remote_id.unwrap_or_default(),
            remote: self.record.path.remote.to_string(),
            outcome: outcome.into(),
            to: self.told,
            problem: self.problem,
        }
    }

    async fn outcome(&mut self, to: Option<String>) -> RedirectOutcome {
        let mut refused = false;
        loop {
            match self.node.replica.read(|state| present(state, &self.record)) {
                Some(record) if record.children().is_empty() && self.told.is_some() => {}
                Some(record) => self.record = record,
                None => return self.ending().await,
            }
            self.told = self.destination_in(&self.record);
            if self.told.is_some() {
                // Also if the member that committed the request died before it could reply.
                self.problem = None;
            } else if refused {
                return RedirectOutcome::Skipped;
            }
            if self.problem.is_some() {
                refused = self.ask(to.clone()).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Has the serving member ask the peer. Returns whether that member refused.
    async fn ask(&mut self, to: Option<String>) -> bool {
        let request = RedirectPeer {
            ike: self.record.id.0,
            to,
        };
        let Ok(asked) = timeout(ASK_TIMEOUT, forward::redirect(&self.node, request)).await else {
            return false;
        };
        self.problem = asked.as_ref().err().map(ToString::to_string);
        matches!(asked, Err(AdminError::Refused(_)))
    }

    /// The gateway that the peer was told to go to since it was selected.
    fn destination_in(&self, record: &Record) -> Option<String> {
        let (to, at) = record.redirect.sent()?;
        (Some(at) != self.earlier).then(|| to.to_string())
    }

    /// The outcome for a peer whose SA has ended. Waits for its Child SAs at the other gateway.
    async fn ending(&mut self) -> RedirectOutcome {
        let last = self.node.replica.read(|s| s.sa(self.record.id).cloned());
        let told = last.as_ref().and_then(|last| self.destination_in(last));
        self.told = told.or(self.told.take());
        let Some(told) = &self.told else {
            return RedirectOutcome::Closed;
        };
        self.problem = None;
        let policy = self.node.gateways.parts.policy.load_full();
        if !policy.gateway_addresses().any(|a| a.to_string() == *told) {
            return self.ending_elsewhere(last.as_deref());
        }
        self.so_far = RedirectOutcome::Lost;
        // A peer may delete the first Child SA that it gets, so one check is not enough.
        let mut before = Err(String::new());
        loop {
            let now = self.node.replica.read(|state| arrival(state, &self.record));
            self.problem = now.as_ref().err().cloned();
            if now.is_ok() && now == before {
                return RedirectOutcome::Left;
            }
            self.so_far = now
                .as_ref()
                .map_or(RedirectOutcome::Lost, |_| RedirectOutcome::Left);
            before = now;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The outcome for a peer that was sent to a gateway outside this cluster.
    fn ending_elsewhere(&mut self, last: Option<&Record>) -> RedirectOutcome {
        let by_peer = [CloseReason::Redirected, CloseReason::DeletedByPeer];
        match last.map(|last| &last.phase) {
            Some(Phase::Closed(closed)) if by_peer.contains(&closed.reason) => {
                self.problem =
                    Some("only that site can tell whether the peer has a tunnel".to_owned());
                RedirectOutcome::Left
            }
            _ => RedirectOutcome::Closed,
        }
    }
}

/// Our SPIs of the Child SAs that carry on those of an ended IKE SA at another gateway.
///
/// # Errors
/// A description of what the peer lacks at that gateway.
fn arrival(state: &State, old: &Record) -> Result<Vec<u32>, String> {
    let is_heir = |new: &&Arc<Record>| {
        new.gateway != old.gateway
            && new.created >= old.created
            && new.path.remote.ip() == old.path.remote.ip()
            && new.device().is_same(old.device())
            && is_usable(new)
    };
    let heirs: Vec<_> = state.tunnels_like(old).filter(is_heir).collect();
    if heirs.is_empty() {
        return Err("the peer has not arrived there".to_owned());
    }
    let has_family = |of: &&IpAddr| {
        let mut all = heirs.iter().flat_map(|new| new.peer_vips());
        all.any(|address| address.is_ipv4() == of.is_ipv4())
    };
    if let Some(lost) = old.peer_vips().iter().find(|of| !has_family(of)) {
        return Err(format!("the peer has no address there in place of {lost}"));
    }
    let children = || heirs.iter().flat_map(|new| new.children());
    let carries_on = |before: &ChildRecord| {
        children().any(|c| c.name == before.name || c.local_ts == before.local_ts)
    };
    match old.children().iter().find(|before| !carries_on(before)) {
        Some(lost) => Err(format!("the peer has no Child SA {:?} there", lost.name)),
        None => Ok(children().map(|child| child.spi_in).collect()),
    }
}

/// The peer's IKE SA on the same gateway: the known one, or what a rekey or a reauthentication has
/// replaced it with.
fn present(state: &State, known: &Record) -> Option<Arc<Record>> {
    if let Some(same) = state.sa(known.id).filter(|r| is_usable(r)) {
        return Some(Arc::clone(same));
    }
    let (local, remote) = known.identities()?;
    let mut others = state.between(local, remote).filter_map(|id| state.sa(id));
    let place = |r: &Record| (r.gateway, r.path.remote);
    others
        .find(|r| place(r) == place(known) && r.created > known.created)
        .cloned()
}
