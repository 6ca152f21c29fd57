//! Answers the questions that the state machine cannot answer itself.

use super::{Worker, commit::WorkerCompletion, slot::QueuedInput};
use crate::{
    admission::counters::IkeDrop,
    dhcp,
    redirect::destinations::RedirectCandidate,
    service::{GatewayService, outer, peer_names},
    worker::logins,
};
use evergate_ike::{
    crypto::Group, identity::Identity, policy::AddressTerms, record::Phase, sa::Question,
};
use evergate_model::SaId;
use evergate_state::{CONTEST_WAIT, Command, Outcome, State, Topic};
use futures::FutureExt;
use std::{
    future::ready,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};
use tokio::time::timeout;

/// The address of each family that a peer requests, and whether the peer takes over the addresses
/// of its other SAs.
type RequestedAddresses = ([Option<IpAddr>; 2], bool);

impl Worker {
    /// Starts answering a question. The answer becomes an input of the SA.
    pub(super) fn ask(&mut self, id: SaId, question: Question) {
        let service = Arc::clone(&self.service);
        let policy = self.service.parts.policy.load_full();
        let authenticator = &self.service.parts.authenticator;
        let clock = &self.service.parts.local.clock;
        let answer = match question {
            Question::Addresses {
                connection,
                pools,
                identity,
                v4,
                v6,
                takes_over,
                mut terms,
            } => {
                let mut requested = ([v4, v6], takes_over);
                // This peer must not claim an address that another peer with the same identity
                // holds.
                terms.may_contest = !self.has_namesake(id, (&connection, &identity), [v4, v6]);
                if !terms.may_contest {
                    requested = ([v4, v6].map(|address| address.map(unspecified)), false);
                }
                return self.lease(id, identity, pools, requested, terms);
            }
            Question::Exists(other) => ready(self.exists(other)).boxed(),
            // The answer is given at once, before a timer of the other SA changes its record.
            Question::Replacement(by) => {
                let record = service.parts.log.read(|state| state.sa(by).cloned());
                return self.feed(id, QueuedInput::Replacement(record));
            }
            Question::Place(connection) => ready(self.place(id, &connection)).boxed(),
            Question::Locate {
                connection,
                gateway,
            } => {
                let pairs = outer::locate(service, connection, gateway);
                pairs.map(QueuedInput::Located).boxed()
            }
            Question::Recognize {
                remote,
                connections,
            } => {
                let own = peer_names::recognize(service, remote, connections);
                own.map(QueuedInput::Recognized).boxed()
            }
            Question::KeyExchange { group, theirs } => self.exchange(group, theirs).boxed(),
            Question::Verify(question) => {
                let verified = authenticator.verify(policy, clock.calendar(), *question);
                verified.map(QueuedInput::Verified).boxed()
            }
            Question::Revalidate(question) => {
                let valid = authenticator.revalidate(policy, clock.calendar(), question);
                valid.map(QueuedInput::Revalidated).boxed()
            }
            Question::Eap(question) => {
                let Some(slot) = self.slots.get(&id) else {
                    return;
                };
                let answer = logins::answer(service, slot.sa.record().path.remote.ip(), *question);
                answer.map(Box::new).map(QueuedInput::Eap).boxed()
            }
            Question::Sign {
                key,
                scheme,
                octets,
            } => {
                let signature = authenticator.sign(policy, key, scheme, octets);
                signature.map(QueuedInput::Signed).boxed()
            }
        };
        let answered = move |answer| WorkerCompletion::Answered { sa: id, answer };
        self.await_outcome(id, answer.map(answered).boxed());
    }

    /// Proposes a lease, which only the log can decide (invariant 6).
    fn lease(
        &mut self,
        sa: SaId,
        identity: Identity,
        pools: Vec<String>,
        ([v4, v6], takes_over): RequestedAddresses,
        mut terms: Box<AddressTerms>,
    ) {
        let service = &self.service;
        service.restrict(&service.parts.policy.load(), &identity, &mut terms);
        let epoch = service.epoch;
        let gateway = service.gateway;
        let peer = identity.clone();
        let command = move |terms| Command::LeaseAddresses {
            epoch,
            sa,
            gateway,
            identity: identity.clone(),
            pools: pools.clone(),
            v4,
            v6,
            takes_over,
            terms,
        };
        let first = service.parts.log.propose(command(terms.clone()));
        let service = Arc::clone(service);
        let leased = async move {
            let mut outcome = first.await;
            // The terms allow one contest and two queries to DHCP servers.
            loop {
                match &outcome {
                    Ok(Outcome::Contested(rivals)) if terms.may_contest => {
                        let _ = timeout(CONTEST_WAIT, ended(&service, rivals)).await;
                        terms.may_contest = false;
                    }
                    Ok(Outcome::NeedsDhcp { pool, slot }) if !terms.has_tried_dhcp => {
                        // Two devices of one identity may have asked for the same slot at the same
                        // time.
                        let is_second = terms.dhcp.is_some();
                        terms.dhcp = dhcp::acquire(&service, pool, &peer, *slot).await;
                        terms.has_tried_dhcp = is_second || terms.dhcp.is_none();
                    }
                    _ => break,
                }
                outcome = service.parts.log.propose(command(terms.clone())).await;
            }
            WorkerCompletion::Leased { sa, outcome }
        };
        self.await_outcome(sa, leased.boxed());
    }

    /// Whether another peer, which merely shares the identity, holds an address that this peer
    /// could take over.
    fn has_namesake(
        &self,
        id: SaId,
        (connection, identity): (&str, &Identity),
        requested: [Option<IpAddr>; 2],
    ) -> bool {
        let named: Vec<IpAddr> = requested.into_iter().flatten().collect();
        let log = &self.service.parts.log;
        log.read(|state| state.has_identity_conflict(id, connection, identity, &named))
    }

    fn exists(&self, other: SaId) -> QueuedInput {
        let exists = self.service.parts.log.read(|state| is_open(state, other));
        QueuedInput::Exists(other, exists)
    }

    /// The gateway that an SA's peer belongs at, if that is another gateway.
    fn place(&self, id: SaId, connection: &str) -> QueuedInput {
        let policy = self.service.parts.policy.load();
        let known = self.slots.get(&id).zip(policy.connection(connection));
        QueuedInput::Placed(known.and_then(|(slot, connection)| {
            let peer = RedirectCandidate::of(slot.sa.record(), connection);
            self.service.place(&peer, slot.sa.record().path.ends())
        }))
    }

    fn exchange(
        &self,
        group: Group,
        theirs: Vec<u8>,
    ) -> impl Future<Output = QueuedInput> + Send + use<> {
        let service = Arc::clone(&self.service);
        let exchange = self.service.parts.exchanges.additional(group, theirs);
        exchange.map(move |exchanged: Option<_>| {
            if exchanged.is_none() {
                service
                    .parts
                    .admission
                    .drops
                    .count(IkeDrop::UnauthenticatedBusy);
            }
            QueuedInput::Exchanged(exchanged)
        })
    }
}

fn is_open(state: &State, sa: SaId) -> bool {
    state
        .sa(sa)
        .is_some_and(|r| !matches!(r.phase, Phase::Closed(_)))
}

/// Waits until these SAs have ended, or the log has stopped.
async fn ended(service: &GatewayService, sas: &[SaId]) {
    let mut applied = service.follow(Topic::Sas);
    let any_is_open = |state: &State| sas.iter().any(|sa| is_open(state, *sa));
    while service.parts.log.read(any_is_open) && applied.changed().await.is_ok() {}
}

/// Returns the unspecified address of the same family.
fn unspecified(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}
