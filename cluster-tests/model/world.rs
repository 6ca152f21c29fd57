//! The state of the whole cluster, and the events that need no fault.

use crate::{
    host::{Host, Status},
    invariants::Observer,
    log::{Log, digest},
    member::Member,
    message::{Context, Message},
    setup::{MEMBERS, MemberId, Setup, process},
    time::Tick,
};
use std::{
    hash::{Hash, Hasher},
    sync::{Arc, OnceLock},
};

/// The time at which exploration starts. By then the first leader's initial waits are over.
pub(crate) const START: Tick = Tick(8);

#[allow(clippy::derived_hash_with_manual_eq, reason = "it compares the hashes")]
#[derive(Clone, Hash)]
pub(crate) struct World {
    pub(crate) now: Tick,
    members: [Shared<Member>; 3],
    /// The messages in flight, oldest first.
    pub(crate) network: Vec<Shared<Message>>,
    /// For each member, whether the path between the other two is cut.
    pub(crate) cuts: [bool; 3],
    /// The time of the last election, successful or not.
    pub(crate) voted: Tick,
    /// The number of disturbances so far, and the time of the last.
    pub(crate) disturbances: u8,
    pub(crate) disturbed: Tick,
    pub(crate) observer: Observer,
}

impl World {
    /// A cluster that has run without a fault until [`START`].
    pub(crate) fn new(setup: Setup) -> Self {
        let log = Log::new(setup);
        let now = Tick(0);
        let member = |id| Member::new(process(id, 1), Host::default(), 0, log.clone(), now);
        let mut world = Self {
            now,
            members: MEMBERS.map(member).map(Shared::new),
            network: Vec::new(),
            cuts: [false; 3],
            voted: now,
            disturbances: 0,
            disturbed: START,
            observer: Observer::default(),
        };
        world.elect(setup, setup.first_leader, 2);
        while world.now < START || !world.network.is_empty() {
            match world.network.is_empty() {
                true => world.tick(setup),
                false => world.deliver(setup, 0),
            }
            world.use_links(setup);
            world.observe(setup);
        }
        assert!(world.member(0).sends(world.now).is_some());
        world
    }

    pub(crate) fn member(&self, id: MemberId) -> &Member {
        &self.members[id].value
    }

    pub(crate) fn member_mut(&mut self, id: MemberId) -> &mut Member {
        self.members[id].get_mut()
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().map(|member| &*member.value)
    }

    pub(crate) fn is_cut(&self, one: MemberId, other: MemberId) -> bool {
        self.cuts[3 - one - other]
    }

    pub(crate) fn set_cut(&mut self, one: MemberId, other: MemberId) {
        self.cuts[3 - one - other] = true;
    }

    /// Runs a step of a member, and sends its messages. Those to itself arrive at once.
    pub(crate) fn step<T>(
        &mut self,
        setup: Setup,
        id: MemberId,
        step: impl FnOnce(&mut Member, &mut Context) -> T,
    ) {
        let mut cx = Context {
            setup,
            id,
            now: self.now,
            sent: Vec::new(),
        };
        step(self.member_mut(id), &mut cx);
        while !cx.sent.is_empty() {
            let (to, body) = cx.sent.remove(0);
            if to == id {
                self.member_mut(id).receive(id, body, &mut cx);
            } else if !self.is_cut(id, to) && self.member(to).host.runs(self.now) {
                self.network.push(Shared::new(Message {
                    from: id,
                    to,
                    due: self.now,
                    body,
                }));
            }
        }
    }

    pub(crate) fn tick(&mut self, setup: Setup) {
        self.now.0 += 1;
        for id in MEMBERS {
            if self.member(id).host.runs(self.now) {
                self.step(setup, id, Member::tick);
            }
        }
    }

    /// The positions of the messages that can arrive now. A suspended process reads its own later.
    pub(crate) fn due(&self) -> impl Iterator<Item = usize> {
        (0..self.network.len()).filter(|at| {
            let message = &self.network[*at].value;
            message.due <= self.now && self.member(message.to).host.status != Status::Suspended
        })
    }

    pub(crate) fn deliver(&mut self, setup: Setup, at: usize) {
        let Message { from, to, body, .. } = Arc::unwrap_or_clone(self.network.remove(at).value);
        self.step(setup, to, |member, cx| member.receive(from, body, cx));
    }

    /// Whether a candidate can win with this vote. An arbiter first passes on a later log.
    pub(crate) fn can_elect(&self, setup: Setup, candidate: MemberId, voter: MemberId) -> bool {
        let [one, other] = [candidate, voter].map(|id| self.member(id));
        self.voted < self.now
            && one.leading.is_none()
            && !self.is_cut(candidate, voter)
            && one.may_vote(self.now)
            && other.may_vote(self.now)
            && (setup.is_arbiter(voter) || !other.log.is_after(&one.log))
    }

    /// An election, in one step.
    pub(crate) fn elect(&mut self, setup: Setup, candidate: MemberId, voter: MemberId) {
        self.voted = self.now;
        let term = self.member(candidate).term.max(self.member(voter).term) + 1;
        self.member_mut(voter).enter(term);
        let log = self.member(voter).log.clone();
        self.step(setup, candidate, |member, cx| {
            member.log.advance_to(&log);
            member.enter(term);
            member.lead(cx);
        });
    }
}

/// Stateright itself tells states apart by their hashes.
impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        digest(self) == digest(other)
    }
}

/// A value that states share until one of them changes it, and that is hashed only once.
#[derive(Clone)]
pub(crate) struct Shared<T> {
    pub(crate) value: Arc<T>,
    digest: OnceLock<u64>,
}

impl<T: Clone> Shared<T> {
    fn new(value: T) -> Self {
        Self {
            value: Arc::new(value),
            digest: OnceLock::new(),
        }
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        self.digest.take();
        Arc::make_mut(&mut self.value)
    }
}

impl<T: Hash> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.digest.get_or_init(|| digest(&self.value)).hash(hasher);
    }
}
