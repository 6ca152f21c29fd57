//! A member's process: its timer, its messages, and its part as a voter.

use crate::{
    host::Host,
    keeper::Service,
    leader::Leading,
    link::Inquiry,
    log::{Change, Log},
    message::{Body, Context},
    setup::{MemberId, NAMES},
    time::{TIMING, Tick},
};
use evergate_ownership::{Promise, Promises, VOTE_HOLDS_PER_PROMISE, VoteHold, lease::Holder};
use evergate_state::Owner;
use std::{collections::BTreeSet, time::Duration};

/// The duration of a promise, for which a restarted member waits.
pub(crate) const PROMISE: Duration = TIMING
    .election_timeout_max
    .saturating_mul(VOTE_HOLDS_PER_PROMISE);

/// A member. Only `host`, `term` and `log` outlast its process.
#[derive(Clone, Hash)]
pub(crate) struct Member {
    pub(crate) host: Host,
    pub(crate) term: u64,
    pub(crate) log: Log,
    pub(crate) me: Owner,
    pub(crate) applied: Log,
    pub(crate) leader: Option<MemberId>,
    pub(crate) leading: Option<Leading>,
    pub(crate) vote_hold: VoteHold,
    pub(crate) promises: Promises,
    pub(crate) fenced: BTreeSet<Owner>,
    pub(crate) holder: Holder,
    /// The time of the leader's last answer to a request for leases.
    pub(crate) answered: Tick,
    pub(crate) service: Option<Service>,
    /// Whether the leader has asked for a survey.
    pub(crate) is_contested: bool,
    pub(crate) inquiry: Option<Inquiry>,
}

impl Member {
    pub(crate) fn new(me: Owner, host: Host, term: u64, log: Log, now: Tick) -> Self {
        Self {
            host,
            term,
            log,
            applied: Log::default(),
            leader: None,
            leading: None,
            vote_hold: VoteHold::new(TIMING.election_timeout_max, term),
            promises: Promises::new(now.instant()),
            fenced: BTreeSet::new(),
            holder: Holder::new(TIMING, me.clone()),
            answered: now,
            service: None,
            is_contested: false,
            inquiry: None,
            me,
        }
    }

    /// Discards all that is in memory. The next process has a new incarnation.
    pub(crate) fn reset(&mut self, now: Tick) {
        let mut me = self.me.clone();
        me.incarnation += 1;
        *self = Self::new(me, self.host.clone(), self.term, self.log.clone(), now);
    }

    pub(crate) fn tick(&mut self, cx: &mut Context) {
        if cx.setup.is_arbiter(cx.id) {
            return;
        }
        if self.leading.is_some() {
            self.heartbeat(cx);
            self.place(cx);
        }
        if !self.applied.state.is_current(&self.me) {
            self.propose(Change::Register(self.me.clone()), cx);
        }
        self.keep_leases(cx);
    }

    pub(crate) fn propose(&self, change: Change, cx: &mut Context) {
        if let Some(leader) = self.leader {
            cx.send(leader, Body::Propose(change));
        }
    }

    pub(crate) fn receive(&mut self, from: MemberId, body: Body, cx: &mut Context) -> Option<()> {
        match body {
            Body::Heartbeat {
                sent,
                log,
                committed,
            } => self.follow(from, sent, (&log, &committed), cx),
            Body::VoteHeld { term, .. } if term != self.term => {}
            Body::VoteHeld {
                sent,
                stored,
                promises,
                ..
            } => {
                for (member, left) in promises {
                    self.promises.learn(&member, left, cx.now.instant());
                }
                self.acked(sent, &stored, cx);
            }
            Body::LaterTerm(term) => self.enter(term),
            Body::Propose(change) => self.append(change, cx),
            Body::Request(request, health, verdicts) => {
                self.grant(from, (&request, health), verdicts, cx)?
            }
            Body::Renewal(grant, order, is_contested) => {
                self.is_contested = is_contested;
                self.renewed(&grant, order, cx);
            }
            Body::AskPromise(asked, own) => {
                let promise = self.promise(from, cx)?;
                cx.send(from, Body::Promised(asked, own, promise));
            }
            Body::Promised(asked, own, promise) => {
                self.promised(asked, own, (from, promise), cx)?
            }
            Body::FenceProof(dead) => {
                if self.holder.former_leader(self.term).as_ref() == Some(&dead) {
                    self.vote_hold.release(self.term);
                }
                self.fenced.insert(dead);
                self.place(cx);
            }
        }
        Some(())
    }

    pub(crate) fn may_vote(&self, now: Tick) -> bool {
        self.host.runs(now) && !self.host.is_disk_hung && !self.vote_hold.binds(now.instant())
    }

    /// Votes in a term, or learns of it.
    pub(crate) fn enter(&mut self, term: u64) {
        if term > self.term {
            self.term = term;
            self.leader = None;
            self.leading = None;
            self.vote_hold.voted(term);
            self.holder.follow();
        }
    }

    pub(crate) fn hold_vote(&mut self, term: u64, since: Tick, cx: &Context) -> Option<()> {
        let until = self.vote_hold.give(term, since.instant())?;
        self.promises.vote_held(term, until, cx.now.instant());
        Some(())
    }

    pub(crate) fn promise(&mut self, to: MemberId, cx: &Context) -> Option<Promise> {
        self.promises.give(NAMES[to], PROMISE, cx.now.instant())
    }

    /// Answers a heartbeat. A vote hold needs no disk.
    fn follow(
        &mut self,
        leader: MemberId,
        sent: Tick,
        (log, committed): (&Log, &Log),
        cx: &mut Context,
    ) {
        if self.hold_vote(log.term, cx.now, cx).is_none() {
            return cx.send(leader, Body::LaterTerm(self.term));
        }
        self.enter(log.term);
        self.leader = Some(leader);
        if !self.host.is_disk_hung {
            self.log.advance_to(log);
            self.apply(committed, cx);
        }
        let answer = Body::VoteHeld {
            term: log.term,
            sent,
            stored: self.log.clone(),
            promises: self.promises.running(cx.now.instant()),
        };
        cx.send(leader, answer);
    }
}
