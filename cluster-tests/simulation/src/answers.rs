//! The time for which requests wait for their responses (invariant 12).

use crate::{
    checks::violated,
    conductor::{self, MILLI, SECOND},
    world::World,
};
use evergate_ike::{
    record::{AnyPhase, RequestKind},
    wire::{ExchangeType, Header},
};
use evergate_model::SaId;
use evergate_state::State;
use std::collections::BTreeMap;

/// The duration of a hang in which each peer's rekey becomes due, and would be given up.
pub(crate) const HANG: u64 = 16 * SECOND;

/// The wait after which a request may be answered without a commit: 6 s on a clock that drifts.
const OVERDUE: u64 = 5950 * MILLI;

/// The time of an impatient peer's last transmission.
const LAST_TRANSMISSION: u64 = 7500 * MILLI;

/// The SA at the receiver of a request, the Message ID and the exchange.
type RequestName = (SaId, u32, u8);

/// The name of a request, from its own header or that of its response.
fn name_of(header: &Header) -> RequestName {
    let receiver = match header.from_initiator == header.is_response {
        true => header.initiator_spi,
        false => header.responder_spi,
    };
    (SaId(receiver), header.message_id, header.exchange.0)
}

struct Request {
    first_sent: u64,
    is_answered: bool,
}

/// All requests that were sent.
#[derive(Default)]
pub(crate) struct Requests(BTreeMap<RequestName, Request>);

impl Requests {
    /// Notes an outgoing message.
    pub(crate) fn see(&mut self, header: &Header) {
        let request = self.0.entry(name_of(header)).or_insert(Request {
            first_sent: conductor::now(),
            is_answered: false,
        });
        request.is_answered |= header.is_response;
    }

    /// Whether this is the response to a request that has waited too long for a commit.
    pub(crate) fn is_overdue(&self, response: &[u8]) -> bool {
        let header = Header::parse(response).ok().filter(|h| h.is_response);
        let request = header.and_then(|header| self.0.get(&name_of(&header)));
        request.is_some_and(|r| r.first_sent + OVERDUE <= conductor::now())
    }

    /// The receivers of the CREATE_CHILD_SA requests since `began` that have waited too long.
    fn late_since(&self, began: u64) -> Vec<SaId> {
        let early = began..conductor::now().saturating_sub(LAST_TRANSMISSION);
        let late = self.0.iter().filter(|((_, _, exchange), request)| {
            *exchange == ExchangeType::CREATE_CHILD_SA.0
                && !request.is_answered
                && early.contains(&request.first_sent)
        });
        late.map(|((sa, ..), _)| *sa).collect()
    }
}

/// Whether an SA must answer without a commit. The manual excepts an IKE rekey of our own that the
/// hang interrupts: its new SA is not committed, and a collision could not be undone.
fn must_answer(state: &State, sa: SaId) -> bool {
    state.sa(sa).is_some_and(|record| {
        let is_rekey = |task: &RequestKind| matches!(task, RequestKind::RekeyIke(_));
        record.phase.established().is_some() && !record.outbound.tasks().any(is_rekey)
    })
}

/// Checks that rekeys are answered in time throughout a [`HANG`] of all disks.
pub(crate) fn expect_in_time(world: &World, began: u64) {
    while conductor::now() < began + HANG {
        world.run_until(conductor::now() + 100 * MILLI);
        let late = world.scene().checks.requests.late_since(began);
        let running = world.running();
        for sa in late {
            let mut members = running.iter().map(|(member, _)| member);
            if members.any(|member| member.replica.read(|state| must_answer(state, sa))) {
                let what = format!("a rekey on IKE SA {sa} has no response");
                violated("12, an answer in time", &what);
            }
        }
        conductor::leak_foreign(running);
    }
}
