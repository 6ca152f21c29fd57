//! A leader: replication, and the calls that `member/src/cluster/leader.rs` makes.

use crate::{
    log::{Change, GATEWAY, Log},
    member::Member,
    message::{Body, Context},
    setup::{MemberId, Plant},
    time::{HOLDOVER_TIME, TIMING, Tick},
};
use evergate_ownership::{
    leadership::{LeaderSettings, Leadership},
    lease::{BootTime, Grantor, RenewalRequest},
    placement::{PlacementAction, UplinkHealth},
    survey::Verdicts,
};
use evergate_state::{Command, LeaseTerms};
use std::sync::Arc;

const SETTINGS: LeaderSettings = LeaderSettings {
    contact: TIMING.renew,
    rebalance: true,
    holdover: HOLDOVER_TIME,
};

/// The state of a leader in one term.
#[derive(Clone, Default, Hash)]
pub(crate) struct Leading {
    elected: Tick,
    term_before: u64,
    /// The time of the latest heartbeat that was answered. One answer makes a majority.
    acked: Option<Tick>,
    /// Present once an entry of this term is committed.
    leadership: Option<Arc<Leadership>>,
    /// The index of an assignment that is not committed, and the epoch that it ends.
    assigning: Option<(u8, u32)>,
}

impl Member {
    /// Starts to lead in the term of this member's vote.
    pub(crate) fn lead(&mut self, cx: &mut Context) {
        self.leader = Some(cx.id);
        self.leading = Some(Leading {
            elected: cx.now,
            term_before: self.log.term,
            ..Leading::default()
        });
        self.append(Change::NewTerm, cx);
    }

    pub(crate) fn append(&mut self, change: Change, cx: &mut Context) {
        if self.leading.is_some() {
            self.log.append(self.term, change, cx.now);
            self.heartbeat(cx);
        }
    }

    pub(crate) fn heartbeat(&self, cx: &mut Context) {
        cx.broadcast(&Body::Heartbeat {
            sent: cx.now,
            log: self.log.clone(),
            committed: self.applied.clone(),
        });
    }

    /// Handles the answer to a heartbeat of this term.
    pub(crate) fn acked(&mut self, sent: Tick, stored: &Log, cx: &mut Context) -> Option<()> {
        let had_quorum = self.quorum_until(cx).is_some_and(|end| cx.now.boot() < end);
        let leading = self.leading.as_mut()?;
        leading.acked = leading.acked.max(Some(sent));
        self.quorum_until(cx);
        if stored.term == self.term && stored.is_after(&self.applied) && !self.host.is_disk_hung {
            self.commit(stored, cx);
        } else if had_quorum {
            return None;
        }
        self.place(cx)
    }

    fn commit(&mut self, log: &Log, cx: &mut Context) -> Option<()> {
        let leading = self.leading.as_mut()?;
        let leadership = leading.leadership.get_or_insert_with(|| {
            let former = self.holder.former_leader(leading.term_before);
            let terms = match cx.setup.has(Plant::Inherited) {
                true => LeaseTerms::default(),
                false => log.state.longest_lease_terms(),
            };
            let since = leading.elected.boot();
            let grantor = Grantor::new(TIMING, self.term, self.me.clone(), former, terms, since);
            Leadership::new(grantor, SETTINGS, cx.now.boot()).into()
        });
        if let Some((_, epoch)) = leading.assigning.take_if(|(index, _)| *index <= log.index) {
            Arc::make_mut(leadership).assigned(GATEWAY, epoch, true);
        }
        self.apply(log, cx);
        self.heartbeat(cx);
        Some(())
    }

    /// Returns the end of the quorum lease, and bounds this member's vote and leases by it.
    fn quorum_until(&mut self, cx: &Context) -> Option<BootTime> {
        let acked = self.leading.as_ref()?.acked?;
        self.hold_vote(self.term, acked, cx)?;
        let until = TIMING.quorum_until(acked.boot());
        self.holder.lead(until);
        Some(until)
    }

    pub(crate) fn grant(
        &mut self,
        to: MemberId,
        (request, health): (&RenewalRequest, UplinkHealth),
        verdicts: Verdicts,
        cx: &mut Context,
    ) -> Option<()> {
        let until = self.quorum_until(cx)?;
        let leadership = Arc::make_mut(self.leading.as_mut()?.leadership.as_mut()?);
        let owner = &request.owner;
        let now = cx.now.boot();
        let has_news = !cx.setup.has(Plant::Unfit) && leadership.report(owner, verdicts);
        let is_known = leadership.is_live(owner, now) && leadership.has_report(owner, &health);
        let epoch_of = |gateway| self.applied.state.epoch_of(gateway, owner);
        let renewal = leadership.renew((request, health), now, until, epoch_of);
        let mut renewal = renewal.ok()?;
        let is_contested = renewal.contested.0?.contains(&GATEWAY);
        cx.send(
            to,
            Body::Renewal(renewal.grant, renewal.hand_over.pop(), is_contested),
        );
        if is_known && !has_news {
            None
        } else {
            self.place(cx)
        }
    }

    /// Decides on placement, and proposes the assignment if there is one.
    pub(crate) fn place(&mut self, cx: &mut Context) -> Option<()> {
        let now = cx.now.boot();
        self.quorum_until(cx).filter(|until| now < *until)?;
        let leading = self.leading.as_mut()?;
        let leadership = Arc::make_mut(leading.leadership.as_mut()?);
        if !cx.setup.has(Plant::Promise) {
            let promises = self.promises.running(cx.now.instant());
            leadership.set_promised(promises.into_iter().map(|(member, _)| member).collect());
        }
        let state = &self.applied.state;
        let mut actions = leadership.decide(state, cx.setup.serving(), self.fenced.clone(), now);
        if let PlacementAction::Assign { epoch, to, .. } = actions.pop()? {
            leading.assigning = Some((self.log.index + 1, epoch));
            let former = match leadership.former_owner(GATEWAY, epoch) {
                Some(Command::NoteFormerOwner(tenure, lasts)) => Some((tenure.owner, lasts)),
                _ => None,
            };
            self.append(Change::Assign(epoch, to, former), cx);
        }
        Some(())
    }
}
