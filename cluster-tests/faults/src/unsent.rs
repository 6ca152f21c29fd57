//! Finds the IKE datagrams that wait for a proposal to be committed.
//!
//! A record holds its SA's responses and pending requests, so that a successor can repeat them.
//! Those that wait are in the proposed record but not in the committed one, and have not been sent:
//! liveness checks are sent without a commit, and reach the log with a later record.

use crate::plane;
use evergate_gateway::{log::ReplicatedLog, service::ServiceParts};
use evergate_ike::{
    record::{Phase, Record},
    wire::Header,
};
use evergate_model::Endpoints;
use evergate_state::Command;
use evergate_sync::Mutex;
use std::{collections::BTreeSet, sync::Arc};

/// A datagram that may leave once its proposal is committed.
pub(crate) struct UnsentDatagram {
    pub(crate) header: Header,
    pub(crate) ends: Endpoints,
    pub(crate) bytes: Vec<u8>,
}

/// Every IKE datagram that a member has sent. It only grows: a member with a fault is short-lived.
pub(crate) struct SendHistory(Arc<Mutex<BTreeSet<Vec<u8>>>>);

impl SendHistory {
    /// Starts to record what the data plane sends.
    pub(crate) fn record(parts: &mut ServiceParts) -> Self {
        let history = Self(Arc::default());
        let sent = Arc::clone(&history.0);
        plane::on_send(parts, move |plane, ends, message| {
            sent.lock().insert(message.to_vec());
            plane.send_ike(ends, message)
        });
        history
    }

    /// The datagrams that wait for a command, responses first.
    pub(crate) fn waiting_for(
        &self,
        command: &Command,
        log: &ReplicatedLog,
    ) -> Vec<UnsentDatagram> {
        let record = match command {
            // Further records are those of SAs that the first one has created.
            Command::PutSas { records, .. } => records.first().cloned(),
            Command::AdvanceHalfOpen { step, .. } => {
                log.read(|state| step.apply(state.sa(step.sa)?).map(Arc::new))
            }
            _ => None,
        };
        let Some(record) = &record else {
            return Vec::new();
        };
        let committed = log.read(|state| state.sa(record.id).cloned());
        let committed = committed.as_deref().map(datagrams).unwrap_or_default();
        datagrams(record)
            .into_iter()
            .filter(|bytes| !committed.contains(bytes) && !self.0.lock().contains(*bytes))
            .filter_map(|bytes| {
                Some(UnsentDatagram {
                    header: Header::parse(bytes).ok()?,
                    ends: record.path.ends(),
                    bytes: bytes.clone(),
                })
            })
            .collect()
    }
}

fn datagrams(record: &Record) -> Vec<&Vec<u8>> {
    let answered = record.inbound.answered.iter();
    let mut all: Vec<_> = answered.flat_map(|a| &a.response).collect();
    if let Phase::Established(established) = &record.phase {
        all.extend(established.sync_answer.iter().map(|a| &a.datagram));
        all.extend(established.sync_request.iter().map(|r| &r.datagram));
    }
    all.extend(record.outbound.pending.iter().flat_map(|p| &p.datagrams));
    all
}
