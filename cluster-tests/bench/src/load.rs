//! One load thread: connects clients over a few sockets, up to the concurrency limit.

use super::{
    clients::{CHILD, CONNECTION, ClientSettings, Clients, Spis},
    clock::{Clock, SystemEntropy},
    ivs::IkeIvs,
    links::{Ends, Link},
    report::{Tally, reason},
};
use anyhow::Context;
use evergate_aaa::credentials::KeyStore;
use evergate_ike::{
    record::{ChildRecord, CloseReason, Phase, Record},
    sa::{
        Effect, Env, IkeEvent, IkeSa, Input, IvCounter, MemoryTickets, Question, RecordChange,
        SaCommand, Step, initiate,
    },
    wire::Header,
};
use evergate_model::{Endpoints, GatewayId, SaId, UnixMillis};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
    net::IpAddr,
    sync::atomic::{AtomicU32, Ordering},
    time::{Duration, Instant},
};

/// Maximum new clients per loop iteration, so that key generation does not delay responses.
const STARTS_PER_TURN: usize = 4;
/// Maximum messages read per loop iteration and socket pair.
const MESSAGES_PER_TURN: usize = 64;
/// Maximum timers handled per loop iteration.
const TIMERS_PER_TURN: usize = 64;
/// Maximum sleep, so that the deadline is met.
const LONGEST_SLEEP: Duration = Duration::from_millis(50);
/// Maximum message size.
const BUFFER: usize = 65_536;

/// State shared by the load threads.
#[derive(Debug)]
pub(super) struct LoadContext {
    pub(super) clock: Clock,
    /// The number of the next client.
    pub(super) next: AtomicU32,
    /// The number after the last client.
    pub(super) end: u32,
}

impl LoadContext {
    fn take_number(&self) -> Option<u32> {
        self.next
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |n| {
                (n < self.end).then_some(n + 1)
            })
            .ok()
    }
}

/// Parameters of one load thread.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) thread: u8,
    /// Base for Child SA SPIs, the same for all threads.
    pub(super) first_spi: u32,
    pub(super) common: ClientSettings,
    /// Number of socket pairs.
    pub(super) links: usize,
    pub(super) ends: Ends,
    /// Maximum number of concurrent handshakes, and later deletions.
    pub(super) concurrency: usize,
}

/// A client's IKE SA and progress.
struct Client {
    number: u32,
    link: usize,
    sa: IkeSa,
    stage: Stage,
    /// The time when its first message was sent.
    started: Instant,
    /// Deadline of its entry in the timer queue.
    armed: Option<UnixMillis>,
    /// The last reported failure.
    failure: Option<String>,
    /// Messages of the handshake that were sent because of a timer, the first included.
    timed_sends: u64,
    /// Send time of the pending liveness check, if any.
    asked: Option<Instant>,
}

/// Liveness check statistics.
#[derive(Debug, Default)]
pub(super) struct Checks {
    pub(super) begun: u64,
    /// Number of retransmissions.
    pub(super) retransmits: u64,
    /// Round-trip times of the answered checks.
    pub(super) latencies: Vec<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Connecting,
    Up,
    Deleting,
}

/// Work that remains after a step.
#[derive(Default)]
struct RemainingWork {
    /// The SA is to be forgotten.
    forget: bool,
    questions: Vec<Question>,
}

impl Checks {
    /// Updates the statistics after a step. Assumes that the client's only requests are liveness
    /// checks.
    fn see(&mut self, client: &mut Client, timed: bool) {
        if client.stage != Stage::Up {
            return;
        }
        let waits = !client.sa.record().outbound.pending.is_empty();
        match client.asked {
            None if waits => {
                self.begun += 1;
                client.asked = Some(Instant::now());
            }
            Some(_) if waits => self.retransmits += u64::from(timed),
            Some(asked) => {
                self.latencies.push(asked.elapsed());
                client.asked = None;
            }
            None => {}
        }
    }
}

/// One thread of the load.
pub(super) struct Load<'s> {
    shared: &'s LoadContext,
    clients: Clients,
    links: Vec<Link>,
    ivs: IvCounter,
    spis: Spis,
    local: IpAddr,
    concurrency: usize,
    /// Cache of private keys.
    keys: KeyStore,
    sas: HashMap<SaId, Client>,
    timers: BinaryHeap<Reverse<(UnixMillis, SaId)>>,
    /// Number of handshakes or deletions in progress.
    busy: usize,
    buffer: Vec<u8>,
    tally: Tally,
    /// Number of clients started beyond the configured count.
    more: u32,
    checks: Checks,
    /// The clients whose handshakes have ended, well or not, with their IKE SAs.
    outcomes: Vec<(u32, SaId)>,
    /// IVs of received messages, if tracking is enabled.
    ivs_seen: Option<IkeIvs>,
}

impl<'s> Load<'s> {
    /// Opens the sockets.
    pub(super) fn new(plan: &Plan, shared: &'s LoadContext) -> anyhow::Result<Self> {
        let links = (0..plan.links)
            .map(|_| Link::open(plan.ends))
            .collect::<Result<_, _>>()
            .context("cannot open the sockets")?;
        Ok(Self {
            shared,
            clients: Clients::new(plan.common.clone())?,
            links,
            ivs: IvCounter::new(1),
            spis: Spis::new(plan.first_spi, plan.thread),
            local: plan.common.local,
            concurrency: plan.concurrency,
            keys: KeyStore::default(),
            sas: HashMap::new(),
            timers: BinaryHeap::new(),
            busy: 0,
            buffer: vec![0; BUFFER],
            tally: Tally::default(),
            more: 0,
            checks: Checks::default(),
            outcomes: Vec::new(),
            ivs_seen: None,
        })
    }

    /// Connects clients until none is left or the deadline passes.
    pub(super) fn connect_all(&mut self, deadline: Instant) -> anyhow::Result<()> {
        loop {
            let mut started = 0;
            while self.busy < self.concurrency && started < STARTS_PER_TURN {
                let Some(number) = self.shared.take_number() else {
                    break;
                };
                self.start(number)?;
                started += 1;
            }
            if self.busy == 0 {
                return Ok(());
            }
            if Instant::now() >= deadline {
                self.abandon();
                return Ok(());
            }
            self.turn(started > 0, deadline)?;
        }
    }

    /// Deletes established SAs until none is left or the deadline passes.
    pub(super) fn delete_all(&mut self, deadline: Instant) -> anyhow::Result<()> {
        let up = |c: &Client| c.stage == Stage::Up;
        let mut left: Vec<SaId> = self
            .sas
            .iter()
            .filter(|(_, c)| up(c))
            .map(|(id, _)| *id)
            .collect();
        loop {
            let mut started = 0;
            while self.busy < self.concurrency && started < STARTS_PER_TURN {
                let Some(id) = left.pop() else { break };
                if let Some(client) = self.sas.get_mut(&id).filter(|c| up(c)) {
                    client.stage = Stage::Deleting;
                    self.busy += 1;
                    self.step(id, Input::Command(SaCommand::Delete))?;
                }
                started += 1;
            }
            if self.busy == 0 && left.is_empty() || Instant::now() >= deadline {
                return Ok(());
            }
            self.turn(started > 0, deadline)?;
        }
    }

    /// Starts `count` handshakes beyond the configured count.
    pub(super) fn begin_more(&mut self, count: u32) -> anyhow::Result<()> {
        for _ in 0..count {
            self.start(self.next_number())?;
            self.more += 1;
        }
        Ok(())
    }

    /// Makes `count` clients beyond the configured count, and then sends all their first messages.
    /// Returns the time at which the first was sent.
    pub(super) fn begin_together(&mut self, count: u32) -> anyhow::Result<Instant> {
        let mut prepared = Vec::new();
        for _ in 0..count {
            prepared.push(self.prepare(self.next_number())?);
            self.more += 1;
        }
        let began = Instant::now();
        for id in prepared {
            self.step(id, Input::Timeout)?;
        }
        Ok(began)
    }

    /// Returns the clients whose handshakes have ended since the last call, with their IKE SAs.
    pub(super) fn take_outcomes(&mut self) -> Vec<(u32, SaId)> {
        std::mem::take(&mut self.outcomes)
    }

    /// Returns the Child SA of an IKE SA, with the index of its socket pair.
    pub(super) fn child_of(&self, id: SaId) -> Option<(usize, &ChildRecord)> {
        let client = self.sas.get(&id)?;
        Some((client.link, client.sa.record().children().first()?))
    }

    /// Returns the number of the next additional client.
    pub(super) fn next_number(&self) -> u32 {
        self.shared.end.saturating_add(self.more)
    }

    /// Starts deleting the SAs of clients numbered `number` or higher.
    pub(super) fn delete_from(&mut self, number: u32) -> anyhow::Result<()> {
        let is_one = |c: &Client| c.number >= number && c.stage == Stage::Up;
        let these = self.sas.iter().filter(|(_, c)| is_one(c));
        let these: Vec<SaId> = these.map(|(id, _)| *id).collect();
        for id in these {
            if let Some(client) = self.sas.get_mut(&id) {
                client.stage = Stage::Deleting;
                self.busy += 1;
                self.step(id, Input::Command(SaCommand::Delete))?;
            }
        }
        Ok(())
    }

    /// Makes every client send a liveness check after `delay` of silence, staggering the first
    /// ones. `None` disables the checks.
    pub(super) fn check_every(&mut self, delay: Option<Duration>) {
        self.clients.check_every(delay.unwrap_or_default());
        let Some(delay) = delay else { return };
        self.checks = Checks::default();
        let now = self.shared.clock.now();
        let all = u32::try_from(self.sas.len()).unwrap_or(u32::MAX).max(1);
        for (n, (id, client)) in (0_u32..).zip(&mut self.sas) {
            let at = now + delay / all * n;
            client.armed = Some(at);
            self.timers.push(Reverse((at, *id)));
        }
    }

    /// The checks since [`Load::check_every`].
    pub(super) fn checks(&self) -> &Checks {
        &self.checks
    }

    /// Returns the current counters.
    pub(super) fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Returns the number of IKE SAs, established or not.
    pub(super) fn held(&self) -> usize {
        self.sas.len()
    }

    /// Returns the number of handshakes or deletions in progress.
    pub(super) fn busy(&self) -> usize {
        self.busy
    }

    /// Starts tracking the IVs of received messages.
    pub(super) fn watch_ivs(&mut self) {
        self.ivs_seen = Some(IkeIvs::default());
    }

    /// Returns the tracked IVs.
    pub(super) fn ivs_seen(&self) -> Option<&IkeIvs> {
        self.ivs_seen.as_ref()
    }

    /// Returns the Child SAs of connected clients, each with the index of its socket pair.
    pub(super) fn children(&self) -> impl Iterator<Item = (usize, &ChildRecord)> {
        let up = self.sas.values().filter(|c| c.stage == Stage::Up);
        up.flat_map(|c| c.sa.record().children().iter().map(|child| (c.link, child)))
    }

    /// Sends ESP in UDP. A send error is treated as packet loss.
    pub(super) fn send_esp(&mut self, link: usize, packet: &[u8]) {
        if self.links[link].send_esp(packet).is_err() {
            self.tally.send_errors += 1;
        }
    }

    /// Runs one loop iteration, passing received ESP packets to `esp`.
    pub(super) fn serve(&mut self, esp: &mut dyn FnMut(&mut [u8])) -> anyhow::Result<()> {
        let soon = Instant::now();
        self.turn_with(false, soon, esp)
    }

    /// Returns the final counters.
    pub(super) fn into_tally(self) -> Tally {
        self.tally
    }

    /// Starts the handshake of a client.
    pub(super) fn start(&mut self, number: u32) -> anyhow::Result<()> {
        let id = self.prepare(number)?;
        self.step(id, Input::Timeout) // the first message is due at once
    }

    fn prepare(&mut self, number: u32) -> anyhow::Result<SaId> {
        let link = number as usize % self.links.len();
        let now = self.shared.clock.now();
        let policy = self.clients.policy_of(number)?;
        let remotes = policy.connections.iter().flat_map(|c| c.remote_hosts());
        let pairs: Vec<_> = remotes.map(|remote| (self.local, remote)).collect();
        let mut env = Env {
            now,
            ivs: &self.ivs,
            qcd_secret: None,
            policy,
            rng: &mut SystemEntropy,
            spis: &mut self.spis,
            nat_port: self.links[link].nat_port(),
            tickets: &MemoryTickets::default(),
            addresses: &[],
            taken: &|_| false,
        };
        let port = self.links[link].ike_port();
        let record = initiate(
            CONNECTION,
            CHILD,
            &pairs,
            port,
            GatewayId(0),
            false,
            &mut env,
        )?;
        let id = record.id;
        self.insert(record, number, link, Stage::Connecting);
        self.busy += 1;
        self.tally.started += 1;
        Ok(id)
    }

    fn insert(&mut self, record: Record, number: u32, link: usize, stage: Stage) {
        let id = record.id;
        let client = Client {
            number,
            link,
            sa: IkeSa::created(record, self.shared.clock.now()),
            stage,
            started: Instant::now(),
            armed: None,
            failure: None,
            timed_sends: 0,
            asked: None,
        };
        self.sas.insert(id, client);
    }

    /// Drops unfinished handshakes and counts them as timeouts.
    fn abandon(&mut self) {
        for client in self.sas.values().filter(|c| c.stage == Stage::Connecting) {
            self.tally.retransmits += client.timed_sends.saturating_sub(1);
            self.tally.fail("timeout");
        }
        self.sas.retain(|_, c| c.stage != Stage::Connecting);
        self.busy = 0;
    }

    /// Handles received messages and due timers, and sleeps if there was nothing to do.
    pub(super) fn turn(&mut self, worked: bool, deadline: Instant) -> anyhow::Result<()> {
        self.turn_with(worked, deadline, &mut |_| {})
    }

    fn turn_with(
        &mut self,
        mut worked: bool,
        deadline: Instant,
        esp: &mut dyn FnMut(&mut [u8]),
    ) -> anyhow::Result<()> {
        for link in self.readable(Duration::ZERO)? {
            for _ in 0..MESSAGES_PER_TURN {
                if !self.receive(link, esp)? {
                    break;
                }
                worked = true;
            }
        }
        worked |= self.serve_timers()?;
        if !worked {
            self.sleep(deadline)?;
        }
        Ok(())
    }

    fn receive(&mut self, link: usize, esp: &mut dyn FnMut(&mut [u8])) -> anyhow::Result<bool> {
        let Some(got) = self.links[link].receive_with(&mut self.buffer, esp) else {
            return Ok(false);
        };
        let bytes = self.buffer[got.start..got.end].to_vec();
        if let Some(seen) = &mut self.ivs_seen {
            seen.see(&bytes);
        }
        if let Ok(header) = Header::parse(&bytes) {
            let ours = match header.from_initiator {
                // The responder rekeyed the IKE SA: it is the initiator now.
                true => header.responder_spi,
                false => header.initiator_spi,
            };
            let input = Input::Datagram {
                bytes: &bytes,
                ends: Endpoints::udp(got.local, got.remote),
            };
            self.step(SaId(ours), input)?;
        }
        Ok(true)
    }

    fn serve_timers(&mut self) -> anyhow::Result<bool> {
        let now = self.shared.clock.now();
        for served in 0..TIMERS_PER_TURN {
            let Some(Reverse((at, id))) = self.timers.peek().copied().filter(|t| t.0.0 <= now)
            else {
                return Ok(served > 0);
            };
            self.timers.pop();
            let Some(client) = self.sas.get_mut(&id).filter(|c| c.armed == Some(at)) else {
                continue;
            };
            client.armed = None;
            let next = client.sa.next_timeout(self.clients.policy());
            match next {
                Some((at, _)) if at <= now => self.step(id, Input::Timeout)?,
                Some((at, _)) => {
                    client.armed = Some(at);
                    self.timers.push(Reverse((at, id)));
                }
                None => {}
            }
        }
        Ok(true)
    }

    fn sleep(&self, deadline: Instant) -> anyhow::Result<()> {
        let mut time = LONGEST_SLEEP.min(deadline.saturating_duration_since(Instant::now()));
        if let Some(Reverse((at, _))) = self.timers.peek() {
            time = time.min(at.since(self.shared.clock.now()));
        }
        // A shorter timeout would busy-loop for the rest of the millisecond.
        self.readable(time.max(Duration::from_millis(1))).map(drop)
    }

    /// Waits for up to `time` until a socket pair has something to read, and returns all that have.
    fn readable(&self, time: Duration) -> anyhow::Result<Vec<usize>> {
        let mut fds: Vec<PollFd<'_>> = self
            .links
            .iter()
            .flat_map(Link::sockets)
            .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
            .collect();
        match poll(
            &mut fds,
            PollTimeout::try_from(time).unwrap_or(PollTimeout::ZERO),
        ) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(e) => return Err(e).context("poll"),
        }
        let has_event = |fd: &PollFd<'_>| fd.revents().is_some_and(|events| !events.is_empty());
        let is_ready = |link: &usize| fds[2 * link..2 * link + 2].iter().any(has_event);
        Ok((0..self.links.len()).filter(is_ready).collect())
    }

    /// Feeds an input to a client's SA and executes the effects. There is no log to commit to, so
    /// changes are adopted immediately.
    fn step(&mut self, id: SaId, input: Input<'_>) -> anyhow::Result<()> {
        let Some(mut client) = self.sas.remove(&id) else {
            return Ok(()); // late, or none of ours
        };
        let timed = matches!(input, Input::Timeout);
        let was_first = matches!(client.sa.record().phase, Phase::InitSent(_));
        let mut env = Env {
            now: self.shared.clock.now(),
            ivs: &self.ivs,
            qcd_secret: None,
            policy: self.clients.policy_of(client.number)?,
            rng: &mut SystemEntropy,
            spis: &mut self.spis,
            nat_port: self.links[client.link].nat_port(),
            tickets: &MemoryTickets::default(),
            addresses: &[],
            taken: &|_| false,
        };
        let Step { change, effects } = client.sa.step(input, &mut env);
        match change {
            RecordChange::None => {}
            RecordChange::Lazy(record) => {
                client.sa.outbound_committed(record.outbound.accounted());
                client.sa.adopt(*record);
            }
            RecordChange::Barrier(records) => {
                let mut records = records.into_iter();
                if let Some(own) = records.next() {
                    client.sa.adopt(own);
                }
                for record in records {
                    self.insert(record, client.number, client.link, Stage::Up);
                }
            }
        }
        self.checks.see(&mut client, timed);
        let RemainingWork { forget, questions } =
            self.carry_out(&mut client, effects, timed, was_first);
        if !self.ends(&mut client, forget) {
            let next = client
                .sa
                .next_timeout(self.clients.policy())
                .map(|(at, _)| at);
            if let Some(at) = next.filter(|at| client.armed.is_none_or(|armed| *at < armed)) {
                client.armed = Some(at);
                self.timers.push(Reverse((at, id)));
            }
            self.sas.insert(id, client);
        }
        for question in questions {
            if let Some(answer) = self.answer(question)? {
                self.step(id, answer)?;
            }
        }
        Ok(())
    }

    /// Answers an SA's question.
    fn answer(&self, question: Question) -> anyhow::Result<Option<Input<'static>>> {
        let policy = self.clients.policy();
        match question {
            Question::KeyExchange { group, theirs } => {
                let exchanged = group.answer(&theirs, &mut SystemEntropy);
                Ok(Some(Input::Exchanged(Some(exchanged))))
            }
            Question::Verify(what) => {
                let verified = what.run(policy, self.shared.clock.now(), None);
                Ok(Some(Input::Verified(verified.map(Box::new))))
            }
            Question::Revalidate(_) => Ok(Some(Input::Revalidated(Ok(())))),
            Question::Eap(what) => Ok(Some(Input::Eap(Box::new(
                what.answer_among(|name| policy.users.get(name)),
            )))),
            Question::Sign {
                key,
                scheme,
                octets,
            } => {
                let signed = self.keys.sign_by_name(policy, &key, scheme, &octets);
                Ok(Some(Input::Signed(Some(signed?))))
            }
            // These clients have one address family and no resolver.
            Question::Recognize { .. } => Ok(Some(Input::Recognized(None))),
            Question::Locate { .. } => Ok(Some(Input::Located(Vec::new()))),
            Question::Replacement(_) => Ok(Some(Input::Replacement(None))),
            // Only responders have pools, and these clients never reauthenticate.
            Question::Addresses { .. } | Question::Place(_) | Question::Exists(_) => Ok(None),
        }
    }

    /// Executes the effects of a step.
    fn carry_out(
        &mut self,
        client: &mut Client,
        effects: Vec<Effect>,
        timed: bool,
        was_first: bool,
    ) -> RemainingWork {
        let link = &self.links[client.link];
        let is_first = matches!(client.sa.record().phase, Phase::InitSent(_));
        let mut done = RemainingWork::default();
        for effect in effects {
            let sent = match effect {
                Effect::Send { datagram, ends } => {
                    if timed && client.stage == Stage::Connecting {
                        client.timed_sends += 1;
                    } else if was_first && is_first {
                        self.tally.restarts += 1;
                    }
                    link.send(ends.local.port(), &datagram)
                }
                Effect::Keepalive { .. } => link.send_keepalive(),
                Effect::Report(IkeEvent::Failed { what }) => {
                    client.failure = Some(reason(&what));
                    Ok(())
                }
                Effect::Forget => {
                    done.forget = true;
                    Ok(())
                }
                Effect::Ask(question) => {
                    done.questions.push(question);
                    Ok(())
                }
                _ => Ok(()), // there is no data plane
            };
            if sent.is_err() {
                self.tally.send_errors += 1;
            }
        }
        done
    }

    /// Updates the counters if a step finished the handshake or closed the SA. Returns true if the
    /// SA can be dropped.
    fn ends(&mut self, client: &mut Client, forget: bool) -> bool {
        let record = client.sa.record();
        let closed = match &record.phase {
            Phase::Closed(c) => Some(c.reason),
            _ if forget => Some(CloseReason::SetupFailed),
            _ => None,
        };
        let up = matches!(record.phase, Phase::Established(_));
        match client.stage {
            Stage::Connecting if up || closed.is_some() => {
                self.busy -= 1;
                self.outcomes.push((client.number, record.id));
                self.tally.retransmits += client.timed_sends.saturating_sub(1);
                if up && !record.children().is_empty() {
                    self.tally
                        .succeed(client.started, record.path.encapsulated());
                } else {
                    self.tally
                        .fail(client.failure.as_deref().unwrap_or("no_child_sa"));
                }
                client.stage = Stage::Up;
            }
            Stage::Up if closed.is_some_and(|r| r != CloseReason::Rekeyed) => self.tally.lost += 1,
            Stage::Deleting if closed.is_some() => {
                self.busy -= 1;
                self.tally.deleted += u64::from(closed == Some(CloseReason::DeletedByUs));
            }
            _ => {}
        }
        closed.is_some()
    }
}
