//! Handling of IKE_SA_INIT requests (RFC 7296 §1.2).

use super::CookieTimes;
use crate::{
    admission::{counters::IkeDrop, half_open::Permit, inits::InitClaim},
    clock::SystemEntropy,
    events::trace::HandshakeTrace,
    service::{
        GatewayService,
        mailbox::{NewSa, WorkerMessage},
    },
};
use evergate_ike::{
    env::Entropy,
    record::{Phase, Role},
    sa::{Env, Failure, InitAnswer, SpiSource, answer_init, screen_init},
    wire::MAX_INIT,
};
use evergate_model::{Endpoints, SaId};
use std::{sync::Arc, time::Instant};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// A received IKE_SA_INIT request.
pub(crate) struct IncomingInit {
    /// The gateway service that the request is addressed to.
    pub(crate) service: Arc<GatewayService>,
    /// The message.
    pub(crate) bytes: Vec<u8>,
    /// The initiator's SPI.
    pub(crate) initiator_spi: u64,
    /// Whether this is an IKE_SESSION_RESUME request, which needs no key exchange.
    pub(crate) resumes: bool,
    /// Local address, remote address and transport.
    pub(crate) ends: Endpoints,
    /// The time when the request was queued.
    pub(crate) arrived: Instant,
}

/// A request admitted to the key exchange.
struct AcceptedInit {
    request: IncomingInit,
    sa: SaId,
    turn: OwnedSemaphorePermit,
    permit: Permit,
    claim: InitClaim,
    trace: HandshakeTrace,
}

/// An SPI source that returns the SPI already chosen for an SA.
struct ChosenSpi(SaId);

impl SpiSource for ChosenSpi {
    fn ike(&mut self, _: &mut dyn Entropy) -> SaId {
        self.0
    }

    /// Unused, as IKE_SA_INIT creates no Child SA. Avoids the SPIs reserved by RFC 4303 §2.1.
    fn child(&mut self, rng: &mut dyn Entropy) -> u32 {
        rng.next_u32() | 0x100
    }
}

/// Generates a random SPI, which determines the SA's worker. As with SPIs chosen by workers, the
/// upper half is never zero.
fn random_spi() -> SaId {
    loop {
        let spi = SystemEntropy.next_u64();
        if spi >> 32 != 0 {
            return SaId(spi);
        }
    }
}

impl IncomingInit {
    /// Whether the request is too long to accept: it would be stored in a record.
    pub(crate) fn is_too_long(&self) -> bool {
        self.bytes.len() > MAX_INIT
    }

    /// Counts the request as dropped.
    pub(crate) fn dropped(&self, reason: IkeDrop, why: &dyn std::fmt::Display) {
        let admission = &self.service.parts.admission;
        admission.dropped(reason, self.ends.local, self.ends.remote, why);
    }

    /// Sends cheap responses immediately, and queues requests that need a key exchange.
    pub(super) fn screen(self, asked: &mut CookieTimes) {
        let service = Arc::clone(&self.service);
        if service.workers.are_closed() {
            return service.pass_on_message(self.ends, self.bytes);
        }
        let key = (self.ends.remote, self.initiator_spi);
        if let Some((sa, may_repeat)) = service.inits.find(key, Instant::now()) {
            return self.retransmitted(sa, may_repeat);
        }
        // A redirect is cheaper than a cookie, so it comes first even under load.
        if let Some(redirect) =
            service.redirect_new_peer(&self.bytes, self.ends, self.initiator_spi)
        {
            return self.send(&redirect);
        }
        let now = service.parts.local.clock.now();
        let admission = &service.parts.admission;
        let under_load = admission.half_open.wants_cookie(self.ends.remote.ip());
        let asked = match under_load {
            true => asked.at(key, now),
            false => now,
        };
        let answer = screen_init(
            &self.bytes,
            self.ends,
            under_load,
            &admission.cookies.load(),
            &service.parts.policy.load(),
            asked,
        );
        let Some(asked) = self.half_open(answer) else {
            return;
        };
        let waited = now.since(asked);
        if !self.resumes && !service.parts.exchanges.have_room() {
            return self.dropped(
                IkeDrop::UnauthenticatedBusy,
                &"too many key exchanges are queued",
            );
        }
        let Some(turn) = admission.take_turn(service.parts.authenticator.backlog()) else {
            let why = "earlier handshakes are still being completed";
            return self.dropped(IkeDrop::UnauthenticatedBusy, &why);
        };
        let sa = random_spi();
        let evict = service.evictor(sa);
        let permit = admission
            .half_open
            .admit(self.ends.remote, waited, evict, Instant::now());
        let Some(permit) = permit else {
            let why = "too many half-open IKE SAs or failures from this source";
            return self.dropped(IkeDrop::HalfOpenLimit, &why);
        };
        admission.half_open.make_room();
        let Some(claim) = service.inits.claim(key, sa) else {
            return;
        };
        let mut trace = service.parts.events.sampler.begin(
            (sa, Role::Responder),
            self.ends.remote,
            self.arrived,
        );
        trace.phase("queue");
        let accepted = AcceptedInit {
            trace,
            request: self,
            sa,
            turn,
            permit,
            claim,
        };
        if accepted.request.resumes {
            accepted.compute();
        } else if !service.parts.exchanges.first(move || accepted.compute()) {
            admission.drops.count(IkeDrop::UnauthenticatedBusy);
        }
    }

    /// Answers a retransmitted request with the same response, until the peer is past IKE_SA_INIT
    /// (RFC 7296 §2.1). A response still being computed or committed will be sent anyway.
    fn retransmitted(&self, sa: SaId, may_repeat: bool) {
        let record = may_repeat.then(|| self.service.parts.log.read(|state| state.sa(sa).cloned()));
        let record = record.flatten();
        let answer = record.as_deref().and_then(|record| match &record.phase {
            Phase::HalfOpen(h) if h.negotiated.init_request == self.bytes => {
                Some(&h.negotiated.init_response)
            }
            _ => None,
        });
        match answer {
            Some(datagram) => self.send(datagram),
            None => {
                let why = "an IKE_SA_INIT request that is late or retransmitted too often";
                self.dropped(IkeDrop::LateInit, &why);
            }
        }
    }

    /// Handles stateless responses and drops. Otherwise returns the half-open SA.
    fn half_open<S>(&self, answer: InitAnswer<S>) -> Option<S> {
        match answer {
            InitAnswer::Stateless { datagram, failure } => {
                if let Some(failure) = failure {
                    self.refused(&failure);
                }
                self.send(&datagram);
                None
            }
            InitAnswer::HalfOpen(sa) => Some(sa),
            InitAnswer::Silent(failure) => {
                self.dropped(IkeDrop::BadInit, &failure);
                None
            }
        }
    }

    fn refused(&self, failure: &Failure) {
        if let Failure::Ticket(why) = failure {
            self.service.parts.admission.drops.count((*why).into());
        }
        let parts = &self.service.parts;
        let limit = &parts.admission.unauth_log_limit;
        parts
            .events
            .init_refused(failure, &parts.policy.load(), self.ends, limit);
    }

    fn send(&self, datagram: &[u8]) {
        self.service.send_message(self.ends, datagram);
    }
}

impl AcceptedInit {
    /// Creates the SA and its keys, and passes the SA to its worker.
    fn compute(mut self) {
        self.trace.phase("key_exchange");
        let service = Arc::clone(&self.request.service);
        let policy = service.parts.policy.load_full();
        let addresses = service.outer_addresses(&policy);
        let mut env = Env {
            now: service.parts.local.clock.now(),
            ivs: &service.ivs,
            qcd_secret: None,
            policy: &policy,
            rng: &mut SystemEntropy,
            spis: &mut ChosenSpi(self.sa),
            nat_port: service.parts.local.ports.nat,
            addresses: &addresses,
            tickets: &*service,
            taken: &|_| false, // nobody asks before there is a Child SA
        };
        let answer = answer_init(
            &self.request.bytes,
            self.request.ends,
            service.gateway,
            false, // it was asked for all that a load asks for
            service.parts.admission.half_open.timeout(),
            &service.parts.admission.cookies.load(),
            &mut env,
        );
        let worker = service.workers.of(self.sa);
        let Some((record, worker)) = self.request.half_open(answer).zip(worker) else {
            return;
        };
        self.trace.phase("queue");
        let new_sa = NewSa {
            record: *record,
            turn: self.turn,
            permit: self.permit,
            claim: self.claim,
            trace: self.trace,
        };
        let sent = worker.blocking_send(WorkerMessage::NewSa(Box::new(new_sa)));
        if let Err(mpsc::error::SendError(message)) = sent {
            service.pass_on(message);
        }
    }
}
