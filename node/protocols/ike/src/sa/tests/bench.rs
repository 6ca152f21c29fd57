//! Two ends and the wire between them.

mod driver;

use crate::{
    certificate::{Crl, RevocationData},
    env::Entropy,
    identity::{IdPattern, Identity},
    policy::{ChildConfig, Connection, Policy, SharedSecret},
    record::{ChildRecord, Path, Phase, Record, ReplayEdge, RequestKind},
    sa::{
        CookieSecrets, Effect, Env, Failure, IkeEvent, IkeSa, InitAnswer, Input, IvCounter,
        MemoryTickets, Question, RecordChange, SaCommand, SpiSource, answer_init, initiate,
    },
    samples,
    wire::{ExchangeType, GatewayIdentity, Header, Message},
};
use evergate_model::{Endpoints, GatewayId, SaId, Secret, TcpEnd, Transport, UnixMillis};
use rcgen::{KeyPair, SigningKey};
use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

pub(super) struct TestRng(pub(super) u64);

impl Entropy for TestRng {
    fn fill(&mut self, buf: &mut [u8]) {
        for byte in buf {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            *byte = self.0.to_be_bytes()[3];
        }
    }
}

struct Spis;

impl SpiSource for Spis {
    fn ike(&mut self, rng: &mut dyn Entropy) -> SaId {
        SaId(rng.next_u64() | 1)
    }
    fn child(&mut self, rng: &mut dyn Entropy) -> u32 {
        rng.next_u32() | 0x100
    }
}

/// The CREATE_CHILD_SA requests that an end accepts, regardless of its policy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Grants {
    /// Nothing.
    Nothing,
    /// Child SAs without PFS, and no IKE rekey.
    Children,
    /// Anything except Child SAs with PFS.
    Plain,
    /// Everything that the policy allows.
    All,
}

/// One end, standing in for the member that serves its SAs.
pub(super) struct End {
    pub(super) address: SocketAddr,
    pub(super) policy: Policy,
    pub(super) sas: BTreeMap<SaId, IkeSa>,
    pub(super) committed: BTreeMap<SaId, Record>,
    /// Whether exchanges without side effects are replicated in time.
    pub(super) lazy: bool,
    /// Outer addresses that it has besides `address`.
    pub(super) addresses: Vec<IpAddr>,
    /// Addresses of others that are known here: members, virtual gateways, peers with a lease.
    pub(super) taken: Vec<IpAddr>,
    /// The gateway to which it sends peers whose identity decides.
    pub(super) places_at: Option<GatewayIdentity>,
    /// The addresses that it finds for a gateway.
    pub(super) finds: Vec<(IpAddr, IpAddr)>,
    /// The source that others see instead of ours: a NAT.
    pub(super) nat: Option<SocketAddr>,
    /// The endpoints of each sent message.
    paths: BTreeMap<Vec<u8>, Endpoints>,
    /// Where a message went first, if one step has sent it to two addresses.
    first_copies: BTreeMap<Vec<u8>, SocketAddr>,
    /// The data plane: Child SAs by our SPI.
    pub(super) plane: BTreeMap<u32, ChildRecord>,
    /// Their outer addresses.
    pub(super) plane_paths: BTreeMap<u32, Path>,
    /// The deltas by which outbound sequence numbers have jumped.
    pub(super) skipped: Vec<u64>,
    /// The replay edges that were raised.
    pub(super) raised: Vec<ReplayEdge>,
    /// Grace periods of removed Child SAs.
    pub(super) graces: BTreeMap<u32, Duration>,
    /// Number of requests for alternative paths.
    pub(super) ways_wanted: u32,
    pub(super) events: Vec<IkeEvent>,
    /// The reasons why first messages were refused.
    pub(super) refusals: Vec<Failure>,
    pub(super) tickets: MemoryTickets,
    /// The CRL for resumed sessions.
    pub(super) crl: Option<Crl>,
    rng: TestRng,
    epoch: u32,
    ivs: IvCounter,
    pub(super) qcd_secret: Option<Secret>,
    /// Whether it considers itself under load.
    pub(super) under_load: bool,
    pub(super) grants: Grants,
    /// Whether it keeps a peer's first IKE SA, as members do with [`Unique::Keep`].
    pub(super) keeps: bool,
    /// Whether this end is down, so that its messages are lost.
    pub(super) dead: bool,
    /// Its private keys, by their names.
    pub(super) keys: BTreeMap<String, KeyPair>,
    /// Whether questions are answered at once; otherwise they wait here.
    pub(super) answers: bool,
    pub(super) questions: Vec<(SaId, Question)>,
}

impl End {
    fn new(address: &str, policy: Policy, seed: u64) -> Self {
        Self {
            address: address.parse().unwrap(),
            policy,
            sas: BTreeMap::new(),
            committed: BTreeMap::new(),
            lazy: true,
            addresses: Vec::new(),
            taken: Vec::new(),
            places_at: None,
            finds: Vec::new(),
            nat: None,
            paths: BTreeMap::new(),
            first_copies: BTreeMap::new(),
            plane: BTreeMap::new(),
            plane_paths: BTreeMap::new(),
            skipped: Vec::new(),
            raised: Vec::new(),
            graces: BTreeMap::new(),
            ways_wanted: 0,
            events: Vec::new(),
            refusals: Vec::new(),
            tickets: MemoryTickets::default(),
            crl: None,
            rng: TestRng(seed),
            epoch: 1,
            ivs: IvCounter::new(1),
            qcd_secret: None,
            under_load: false,
            grants: Grants::All,
            keeps: false,
            dead: false,
            keys: BTreeMap::new(),
            answers: true,
            questions: Vec::new(),
        }
    }

    /// The one established SA that is not replaced.
    pub(super) fn established(&self) -> &Record {
        let mut found = self
            .sas
            .values()
            .map(IkeSa::record)
            .filter(|r| matches!(&r.phase, Phase::Established(e) if e.replaced_by.is_none()));
        let first = found.next().expect("no established SA");
        assert!(found.next().is_none(), "two established SAs");
        first
    }

    pub(super) fn children(&self) -> &[ChildRecord] {
        self.established().children()
    }

    /// Simulates a takeover from the committed state.
    pub(super) fn take_over(&mut self, now: UnixMillis) {
        self.epoch += 1;
        self.ivs = IvCounter::new(self.epoch);
        self.plane.clear();
        self.sas.clear();
        for record in self.committed.values() {
            for child in record.children() {
                self.plane.insert(child.spi_in, child.clone());
                self.plane_paths
                    .insert(child.spi_in, record.children_path());
            }
            self.sas
                .insert(record.id, IkeSa::resume(record.clone(), now));
        }
        self.dead = false;
    }
}

/// A message in flight.
#[derive(Clone)]
pub(super) struct Packet {
    pub(super) to_b: bool,
    pub(super) bytes: Vec<u8>,
}

impl Packet {
    pub(super) fn exchange(&self) -> ExchangeType {
        Header::parse(&self.bytes).unwrap().exchange
    }
    pub(super) fn message_id(&self) -> u32 {
        Header::parse(&self.bytes).unwrap().message_id
    }
    pub(super) fn is_response(&self) -> bool {
        Header::parse(&self.bytes).unwrap().is_response
    }
}

/// Both ends and the wire.
pub(super) struct Pair {
    pub(super) a: End,
    pub(super) b: End,
    pub(super) now: UnixMillis,
    pub(super) wire: VecDeque<Packet>,
    /// Everything that was ever sealed: key, IV and bytes.
    sealed: BTreeMap<(u64, u64, bool, Vec<u8>), Vec<u8>>,
    pub(super) sent: Vec<Packet>,
    /// UDP does not get through.
    pub(super) no_udp: bool,
}

impl Pair {
    pub(super) fn new() -> Self {
        Self::with(|_| {}, |_| {})
    }

    /// Two ends whose policies were changed.
    pub(super) fn with(a: impl FnOnce(&mut Connection), b: impl FnOnce(&mut Connection)) -> Self {
        let mut at_a = policy("a.test", "b.test", 1);
        let mut at_b = policy("b.test", "a.test", 2);
        a(&mut at_a.connections[0]);
        b(&mut at_b.connections[0]);
        Self {
            a: End::new("192.0.2.1:500", at_a, 0x1234_5678_9abc_def1),
            b: End::new("192.0.2.2:500", at_b, 0x0fed_cba9_8765_4321),
            now: UnixMillis(1_000_000),
            wire: VecDeque::new(),
            sealed: BTreeMap::new(),
            sent: Vec::new(),
            no_udp: false,
        }
    }

    pub(super) fn end(&mut self, b: bool) -> &mut End {
        if b { &mut self.b } else { &mut self.a }
    }

    /// Both ends lose all SAs, and the wire its messages.
    pub(super) fn forget_all(&mut self) {
        for end in [&mut self.a, &mut self.b] {
            end.committed.clear();
            end.events.clear();
            end.questions.clear();
            end.paths.clear();
            end.take_over(self.now);
        }
        self.wire.clear();
        self.sent.clear();
        self.sealed.clear();
    }

    /// `a` initiates, and everything is delivered.
    pub(super) fn connect(&mut self) {
        self.start();
        self.settle();
        assert_eq!(self.a.children().len(), 1, "a: {:?}", self.a.events);
        assert_eq!(self.b.children().len(), 1, "b: {:?}", self.b.events);
        self.check_agreement();
        // What a login admits must also stand when it is judged again.
        for end in [&self.a, &self.b] {
            super::standing::stays(end, |_| {});
        }
    }

    /// `a` initiates.
    pub(super) fn start(&mut self) {
        self.start_at("192.0.2.1".parse().unwrap());
    }

    /// `a` initiates from this address.
    pub(super) fn start_from(&mut self, local: &str) {
        self.start_at(local.parse().unwrap());
    }

    fn start_at(&mut self, local: IpAddr) {
        let pairs = [(local, self.b.address.ip())];
        self.start_with(&pairs);
    }

    /// `a` initiates, and tries these pairs of addresses.
    pub(super) fn start_with(&mut self, pairs: &[(IpAddr, IpAddr)]) {
        let now = self.now;
        let record = self
            .a
            .with_env(now, |env| {
                initiate("c", "net", pairs, 500, GatewayId(0), true, env)
            })
            .unwrap();
        self.a.committed.insert(record.id, record.clone());
        let datagrams = record.outbound.pending[0].datagrams.clone();
        let path = record.path;
        self.a.sas.insert(record.id, IkeSa::created(record, now));
        for datagram in datagrams {
            if path.transport.is_tcp() {
                self.a.paths.insert(datagram.clone(), path.ends());
            }
            self.transmit(false, datagram);
        }
    }

    pub(super) fn transmit(&mut self, from_b: bool, bytes: Vec<u8>) {
        if self.end(from_b).dead {
            return;
        }
        let message = Message::parse(&bytes).expect("we send what parses");
        if let Some(p) = message.protected {
            let h = message.header;
            let key = (
                h.initiator_spi,
                h.responder_spi,
                h.from_initiator,
                p.body[..8].to_vec(),
            );
            let before = self.sealed.insert(key, bytes.clone());
            assert!(before.is_none_or(|b| b == bytes), "an IV was used twice");
        }
        let packet = Packet {
            to_b: !from_b,
            bytes,
        };
        self.sent.push(packet.clone());
        self.wire.push_back(packet);
    }

    /// Delivers packets until the victim has sent `after` of those that `counts`, and then replaces
    /// the victim by a successor. Its next such packet is delivered if `sent`; all later ones are
    /// lost with its process.
    pub(super) fn kill_after(
        &mut self,
        victim_is_b: bool,
        after: usize,
        sent: bool,
        counts: impl Fn(&Packet) -> bool,
    ) {
        let mut n = 0;
        while let Some(packet) = self.wire.pop_front() {
            n += usize::from(packet.to_b != victim_is_b && counts(&packet));
            if n > after {
                self.wire.retain(|p| p.to_b == victim_is_b);
                if sent {
                    self.deliver(&packet);
                }
                let now = self.now;
                self.end(victim_is_b).take_over(now);
                return;
            }
            self.deliver(&packet);
        }
    }

    /// Delivers one message and lets the receiver act on it.
    pub(super) fn deliver(&mut self, packet: &Packet) {
        let now = self.now;
        let sender = self.end(!packet.to_b);
        let Endpoints {
            local: mut from,
            remote: to,
            transport,
        } = match sender.paths.get(&packet.bytes) {
            Some(ends) => *ends,
            None => Endpoints::udp(sender.address, self.end(packet.to_b).address),
        };
        let to = self
            .end(!packet.to_b)
            .first_copies
            .remove(&packet.bytes)
            .unwrap_or(to);
        if transport == Transport::Udp && self.no_udp {
            return;
        }
        let transport = other_end(transport);
        from = self.end(!packet.to_b).nat.unwrap_or(from);
        let asked = self.end(!packet.to_b).asks_for(packet);
        let end = self.end(packet.to_b);
        let to = match end.nat {
            Some(nat) if nat == to => end.address,
            Some(_) => return, // no such mapping
            None => to,
        };
        let here = to.ip() == end.address.ip() || end.addresses.contains(&to.ip());
        if end.dead || !here {
            return;
        }
        let h = Header::parse(&packet.bytes).unwrap();
        let spi = if h.from_initiator {
            h.responder_spi
        } else {
            h.initiator_spi
        };
        let ends = Endpoints {
            local: to,
            remote: from,
            transport,
        };
        let out = if spi == 0 {
            let out = end.answer_init(&packet.bytes, ends, now);
            for bytes in &out {
                end.paths.insert(bytes.clone(), ends);
            }
            out
        } else {
            let input = Input::Datagram {
                bytes: &packet.bytes,
                ends,
            };
            match asked.is_some_and(|least| end.grants < least) {
                true => end.step_refusing(SaId(spi), input, now),
                false => end.step(SaId(spi), input, now),
            }
        };
        for bytes in out {
            self.transmit(packet.to_b, bytes);
        }
    }

    /// Delivers messages until none is left.
    pub(super) fn settle(&mut self) {
        for _ in 0..1000 {
            let Some(packet) = self.wire.pop_front() else {
                return;
            };
            self.deliver(&packet);
        }
        panic!("the two ends never stop talking");
    }

    /// Delivers everything that `pass` lets through; the rest is lost.
    pub(super) fn settle_if(&mut self, mut pass: impl FnMut(&Packet) -> bool) {
        for _ in 0..1000 {
            let Some(packet) = self.wire.pop_front() else {
                return;
            };
            if pass(&packet) {
                self.deliver(&packet);
            }
        }
        panic!("the two ends never stop talking");
    }

    /// An operator's command at one end, on its established SA; nothing is delivered.
    pub(super) fn command(&mut self, b: bool, command: SaCommand) {
        let now = self.now;
        let end = self.end(b);
        let id = end.established().id;
        for bytes in end.step(id, Input::Command(command), now) {
            self.transmit(b, bytes);
        }
    }

    /// An input to one end's established SA; nothing is delivered.
    pub(super) fn input(&mut self, b: bool, input: Input<'_>) {
        let now = self.now;
        let end = self.end(b);
        let id = end.established().id;
        for bytes in end.step(id, input, now) {
            self.transmit(b, bytes);
        }
    }

    /// Fires both ends' timers up to `until`, without delivering anything.
    pub(super) fn wake(&mut self, until: UnixMillis) {
        for b in [false, true] {
            while let Some((at, id)) = self.end(b).next_timeout().filter(|(at, _)| *at <= until) {
                let now = self.now.max(at);
                for bytes in self.end(b).step(id, Input::Timeout, now) {
                    self.transmit(b, bytes);
                }
            }
        }
    }

    /// The number of messages that `a` sent to an address.
    pub(super) fn sent_to(&self, address: IpAddr) -> usize {
        let to = |p: &&Packet| {
            let path = self.a.paths.get(&p.bytes);
            path.is_some_and(|ends| ends.remote.ip() == address)
        };
        self.sent.iter().filter(|p| p.to_b).filter(to).count()
    }

    /// Advances time, firing timers and delivering messages immediately.
    pub(super) fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        for _ in 0..10_000 {
            let next = [false, true]
                .into_iter()
                .filter_map(|b| self.end(b).next_timeout().map(|(at, id)| (at, b, id)))
                .min();
            let Some((at, b, id)) = next.filter(|(at, ..)| *at <= until) else {
                self.now = until;
                return;
            };
            self.now = self.now.max(at);
            let now = self.now;
            for bytes in self.end(b).step(id, Input::Timeout, now) {
                self.transmit(b, bytes);
            }
            self.settle();
        }
        panic!("the two ends are woken for ever");
    }

    /// Both ends have the same Child SAs with the same keys, on the same IKE SA.
    pub(super) fn check_agreement(&self) {
        let a = self.a.established();
        let b = self.b.established();
        assert_eq!((a.id.0, a.remote_spi), (b.remote_spi, b.id.0));
        let mut ours: Vec<_> = a
            .children()
            .iter()
            .map(|c| {
                (
                    c.spi_in,
                    c.spi_out,
                    &c.key_in,
                    &c.key_out,
                    &c.local_ts,
                    &c.remote_ts,
                )
            })
            .collect();
        let mut theirs: Vec<_> = b
            .children()
            .iter()
            .map(|c| {
                (
                    c.spi_out,
                    c.spi_in,
                    &c.key_out,
                    &c.key_in,
                    &c.remote_ts,
                    &c.local_ts,
                )
            })
            .collect();
        ours.sort_by_key(|c| c.0);
        theirs.sort_by_key(|c| c.0);
        assert_eq!(ours, theirs);
        for end in [&self.a, &self.b] {
            let spis: Vec<_> = end.plane.keys().copied().collect();
            let mut recorded: Vec<_> = end.children().iter().map(|c| c.spi_in).collect();
            recorded.sort_unstable();
            assert_eq!(spis, recorded, "data plane and record differ");
        }
    }
}

/// The transport as seen from the other end.
pub(super) fn other_end(transport: Transport) -> Transport {
    match transport {
        Transport::Udp => Transport::Udp,
        Transport::Tcp(TcpEnd::Originator) => Transport::Tcp(TcpEnd::Responder),
        Transport::Tcp(TcpEnd::Responder) => Transport::Tcp(TcpEnd::Originator),
    }
}

pub(super) fn policy(local: &str, remote: &str, n: u8) -> Policy {
    let other = 3 - n;
    let ts = |n: u8| vec![format!("10.{n}.0.0/16").parse().unwrap()];
    Policy {
        connections: vec![Connection {
            local_addrs: vec![format!("192.0.2.{n}/32").parse().unwrap()],
            remote_addrs: vec![format!("192.0.2.{other}/32").parse().unwrap()],
            proposals: vec!["aes256gcm16-prfsha384-x25519-ecp256".parse().unwrap()].into(),
            local_id: Some(local.parse::<Identity>().unwrap()),
            remote_id: IdPattern::Exact(remote.parse().unwrap()),
            over_time: Duration::from_secs(60),
            children: vec![ChildConfig {
                local_ts: ts(n),
                remote_ts: ts(other),
                esp_proposals: vec!["aes256gcm16-x25519".parse().unwrap()].into(),
                ..samples::child_config()
            }],
            ..samples::connection()
        }]
        .into(),
        secrets: vec![SharedSecret {
            name: "s".into(),
            ids: vec![],
            secret: Secret::new(b"test".to_vec()),
        }]
        .into(),
        ..Policy::default()
    }
}
