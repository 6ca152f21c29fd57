//! Messages between members.

use crate::{
    log::{Change, Log},
    setup::{MemberId, Setup, others},
    time::Tick,
};
use evergate_ownership::{
    Promise,
    leadership::HandOver,
    lease::{Grant, RenewalRequest},
    placement::UplinkHealth,
    survey::Verdicts,
};
use evergate_state::Owner;
use std::time::Duration;

#[derive(Clone, Debug, Hash)]
pub(crate) enum Body {
    /// A lease heartbeat and Raft's replication in one.
    Heartbeat {
        sent: Tick,
        log: Log,
        committed: Log,
    },
    /// The answer to a heartbeat.
    VoteHeld {
        term: u64,
        sent: Tick,
        stored: Log,
        promises: Vec<(String, Duration)>,
    },
    /// The answer to a heartbeat of a term before this one.
    LaterTerm(u64),
    Propose(Change),
    Request(RenewalRequest, UplinkHealth, Verdicts),
    /// A grant, an order, and whether the gateway is contested.
    Renewal(Grant, Option<HandOver>, bool),
    /// A request for a promise, with its time and the owner's promise to itself.
    AskPromise(Tick, Option<Promise>),
    Promised(Tick, Option<Promise>, Promise),
    FenceProof(Owner),
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Message {
    pub(crate) from: MemberId,
    pub(crate) to: MemberId,
    /// The earliest time of arrival.
    pub(crate) due: Tick,
    pub(crate) body: Body,
}

/// The inputs and outputs of one step of a member.
pub(crate) struct Context {
    pub(crate) setup: Setup,
    pub(crate) id: MemberId,
    pub(crate) now: Tick,
    pub(crate) sent: Vec<(MemberId, Body)>,
}

impl Context {
    pub(crate) fn send(&mut self, to: MemberId, body: Body) {
        self.sent.push((to, body));
    }

    pub(crate) fn broadcast(&mut self, body: &Body) {
        others(self.id).for_each(|to| self.send(to, body.clone()));
    }
}
