//! A handshake whose messages pass through the intruder, who gives each the Message ID that its
//! receiver expects.

use super::messages::{Content, Forgery, Guess, MSK_LEN, REQUEST};
use crate::{
    crypto::{self, IkeKeys, IkeSuite},
    identity::Identity,
    policy::Fragmentation,
    record::{AnyPhase, Negotiated, Phase, Record},
    sa::{
        IkeSa, Question, SaCommand,
        auth::{octets_of_initiator, octets_of_responder, rounds::another},
        context,
        tests::bench::{End, Packet, Pair},
    },
    wire::{Auth, AuthMethod, ExchangeType, Message, NotifyType, Payload},
};
use evergate_model::Secret;

/// More steps than any handshake has.
const MAX_STEPS: usize = 100;

/// The peer to whom the victim has granted an IKE SA, a Child SA, an address or a ticket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Proven {
    identity: Option<Identity>,
    user: Option<String>,
}

/// What an undisturbed handshake shows.
pub(super) struct Transcript {
    /// The payloads that the victim has got.
    pub(super) messages: Vec<Vec<Payload>>,
    pub(super) honest: Proven,
    /// The numbers of steps after which the victim has keys, and has granted nothing.
    pub(super) states: Vec<usize>,
    /// The number of the step that brings the victim its last message.
    pub(super) last_proof: usize,
}

pub(super) struct Scene {
    pair: Pair,
    victim_is_b: bool,
    /// The payloads that the honest peer has sent.
    relayed: Vec<Vec<Payload>>,
    /// The victim's messages since the latest forgery that it has reacted to.
    reactions: Vec<Packet>,
    is_disturbed: bool,
    /// The identifier of the latest EAP request.
    eap_id: u8,
    /// The latest result of the key exchanges.
    negotiated: Option<Negotiated>,
    /// The victim's keys when the latest message arrived.
    keys: Option<(IkeSuite, IkeKeys)>,
    /// The peer for whom the victim has asked for an address.
    address_for: Option<Identity>,
    /// Whether a response has had a Child SA, an address or a ticket.
    has_offered: bool,
    /// Counts down, so that no end uses the same.
    iv: u64,
}

fn record(end: &End) -> Option<&Record> {
    end.sas.values().next().map(IkeSa::record)
}

/// The key of the messages to one end.
fn key(keys: &IkeKeys, to_b: bool) -> &Secret {
    if to_b { &keys.ei } else { &keys.er }
}

fn open(packet: &Packet, suite: IkeSuite, keys: &IkeKeys) -> Option<Vec<Payload>> {
    let protected = Message::parse(&packet.bytes).ok()?.protected?;
    crypto::open(suite.cipher(), key(keys, packet.to_b), &protected).ok()
}

impl Scene {
    pub(super) fn new(mut pair: Pair, victim_is_b: bool) -> Self {
        for end in [&mut pair.a, &mut pair.b] {
            let connection = &mut end.policy.connections[0];
            connection.fragmentation = Fragmentation::No;
            connection.session_resumption = true;
            end.tickets.key = Some(Secret::new(vec![9; 32]));
        }
        pair.end(victim_is_b).answers = false;
        Self {
            pair,
            victim_is_b,
            relayed: Vec::new(),
            reactions: Vec::new(),
            is_disturbed: false,
            eap_id: 0,
            negotiated: None,
            keys: None,
            address_for: None,
            has_offered: false,
            iv: u64::MAX,
        }
    }

    fn end(&self, b: bool) -> &End {
        if b { &self.pair.b } else { &self.pair.a }
    }

    fn victim(&self) -> &End {
        self.end(self.victim_is_b)
    }

    /// Forgets the last handshake, and begins another.
    pub(super) fn begin(&mut self) {
        self.pair.forget_all();
        self.relayed.clear();
        self.reactions.clear();
        (self.negotiated, self.keys, self.address_for) = (None, None, None);
        (self.is_disturbed, self.has_offered) = (false, false);
        self.pair.start();
    }

    pub(super) fn transcript(&mut self) -> Transcript {
        self.begin();
        let (mut states, mut last_proof) = (Vec::new(), 0);
        for steps in 1..MAX_STEPS {
            let relayed = self.relayed.len();
            self.step();
            if self.relayed.len() > relayed {
                last_proof = steps;
            }
            if self.granted().is_some() {
                break;
            }
            states.extend(self.is_authenticating().then_some(steps));
        }
        let honest = self.granted().expect("the honest peer is admitted");
        self.finish(false);
        if self.address_for.is_none() {
            for command in [SaCommand::CreateChild("net".into()), SaCommand::RekeyIke] {
                self.pair.command(!self.victim_is_b, command);
                let request = self.pair.wire.pop_back().unwrap();
                let (suite, keys) = record(self.victim()).unwrap().phase.protection().unwrap();
                self.relayed.extend(open(&request, suite, keys));
                self.pair.wire.push_back(request);
                self.pair.end(self.victim_is_b).answers = true;
                self.pair.settle();
                self.pair.end(self.victim_is_b).answers = false;
            }
        }
        Transcript {
            messages: self.relayed.clone(),
            honest,
            states,
            last_proof,
        }
    }

    /// Answers a question of the victim, or else passes a message on.
    pub(super) fn step(&mut self) {
        if !self.answer_question()
            && let Some(packet) = self.pair.wire.pop_front()
        {
            self.relay(&packet);
        }
    }

    fn answer_question(&mut self) -> bool {
        let now = self.pair.now;
        let victim = self.pair.end(self.victim_is_b);
        let Some((id, question)) = victim.questions.pop() else {
            return false;
        };
        let sent = victim.answer(id, &question, now);
        if let Question::Addresses { identity, .. } = question {
            self.address_for = Some(identity);
        }
        let queued = self.pair.wire.len();
        for bytes in sent {
            self.pair.transmit(self.victim_is_b, bytes);
        }
        self.watch(queued);
        true
    }

    pub(super) fn answer_questions(&mut self) {
        while self.answer_question() {}
    }

    fn relay(&mut self, packet: &Packet) {
        let protection = record(self.end(packet.to_b)).and_then(|own| own.phase.protection());
        let Some(payloads) = protection.and_then(|(suite, keys)| open(packet, suite, keys)) else {
            return self.pair.deliver(packet);
        };
        self.send(
            packet.to_b,
            packet.exchange(),
            packet.is_response(),
            &payloads,
        );
        if packet.to_b == self.victim_is_b {
            self.relayed.push(payloads);
        }
    }

    fn send(
        &mut self,
        to_b: bool,
        exchange: ExchangeType,
        is_response: bool,
        payloads: &[Payload],
    ) {
        self.iv -= 1;
        let Some(receiver) = record(self.end(to_b)) else {
            return;
        };
        let Some((suite, keys)) = receiver.phase.protection() else {
            return;
        };
        let id = match is_response {
            true => receiver
                .outbound
                .pending
                .first()
                .map_or(0, |request| request.id),
            false => receiver.inbound.next,
        };
        let mut header = context::header(receiver, exchange, is_response, id);
        header.from_initiator = to_b;
        let iv = self.iv.to_be_bytes();
        let bytes = crypto::seal(suite.cipher(), key(keys, to_b), iv, &header, payloads);
        if to_b == self.victim_is_b {
            self.keys = Some((suite, keys.clone()));
        }
        let queued = self.pair.wire.len();
        self.pair.deliver(&Packet { to_b, bytes });
        self.watch(queued);
    }

    /// Reads the messages behind the first `queued`. Once the intruder has begun, it keeps them.
    fn watch(&mut self, queued: usize) {
        for packet in self.pair.wire.range(queued..) {
            let protection = self.keys.as_ref();
            let payloads = protection.and_then(|(suite, keys)| open(packet, *suite, keys));
            let is_victims = packet.to_b != self.victim_is_b && packet.is_response();
            for payload in payloads.unwrap_or_default() {
                match payload {
                    Payload::Eap(eap) if eap[0] == REQUEST => self.eap_id = eap[1],
                    Payload::Sa(_) | Payload::Cp(_) => self.has_offered |= is_victims,
                    Payload::Notify(notify) if notify.kind == NotifyType::TICKET_LT_OPAQUE => {
                        self.has_offered |= is_victims;
                    }
                    _ => {}
                }
            }
        }
        if self.is_disturbed && self.pair.wire.len() > queued {
            self.reactions = self.pair.wire.split_off(queued).into();
        }
    }

    pub(super) fn inject(&mut self, forgery: &Forgery) {
        self.is_disturbed = true;
        match record(self.victim()).map(|own| &own.phase) {
            Some(Phase::HalfOpen(own)) => self.negotiated = Some(own.negotiated.clone()),
            Some(Phase::AuthSent(own)) => self.negotiated = Some(own.negotiated.clone()),
            _ => {}
        }
        let mut payloads = match &forgery.content {
            Content::Payloads(payloads) => payloads.clone(),
            Content::Guessed(payloads, guess) => {
                Vec::from_iter(payloads.iter().cloned().chain(self.auth(payloads, *guess)))
            }
            Content::NextAsLast => self.next_as_last().unwrap_or_default(),
            Content::Earlier(n) => self
                .relayed
                .iter()
                .rev()
                .nth(*n)
                .cloned()
                .unwrap_or_default(),
        };
        for payload in &mut payloads {
            if let Payload::Eap(eap) = payload {
                eap[1] = self.eap_id.wrapping_add((eap[0] == REQUEST).into());
            }
        }
        self.send(
            self.victim_is_b,
            forgery.exchange,
            forgery.is_response,
            &payloads,
        );
    }

    fn next_as_last(&self) -> Option<Vec<Payload>> {
        let next = self
            .pair
            .wire
            .front()
            .filter(|packet| packet.to_b == self.victim_is_b)?;
        let (suite, keys) = record(self.victim())?.phase.protection()?;
        let mut payloads = open(next, suite, keys)?;
        payloads.remove(payloads.iter().position(|payload| *payload == another())?);
        Some(payloads)
    }

    fn auth(&self, payloads: &[Payload], guess: Guess) -> Option<Payload> {
        let negotiated = self.negotiated.as_ref()?;
        let earlier = self.relayed.iter().rev().flatten();
        let id = payloads
            .iter()
            .chain(earlier)
            .find_map(|payload| match payload {
                Payload::IdI(id) if self.victim_is_b => Some(id),
                Payload::IdR(id) if !self.victim_is_b => Some(id),
                _ => None,
            })?;
        let (octets, of_sa) = match self.victim_is_b {
            true => (octets_of_initiator(negotiated, id), &negotiated.keys.pi),
            false => (octets_of_responder(negotiated, id), &negotiated.keys.pr),
        };
        let key = match guess {
            Guess::KeyOfSa => of_sa.clone(),
            Guess::Zeros => Secret::new(vec![0; MSK_LEN]),
        };
        let data = crypto::psk_auth(negotiated.suite.prf, &key, &octets);
        Some(Payload::Auth(Auth {
            method: AuthMethod::PSK,
            data: data.expose().to_vec(),
        }))
    }

    /// Lets the honest peer go on. If the forgeries take the place of its next message, it gets the
    /// victim's reaction to them. Otherwise they were only inserted.
    pub(super) fn finish(&mut self, takes_place: bool) {
        if takes_place {
            self.pair.wire = std::mem::take(&mut self.reactions).into();
        }
        self.is_disturbed = false;
        for _ in 0..MAX_STEPS {
            self.step();
        }
    }

    /// A value that changes with each message that the victim takes.
    pub(super) fn progress(&self) -> Option<(u64, u32, Option<u32>)> {
        let own = record(self.victim())?;
        let pending = own.outbound.pending.first().map(|request| request.id);
        Some((own.revision, own.inbound.next, pending))
    }

    pub(super) fn is_authenticating(&self) -> bool {
        let phase = record(self.victim()).map(|own| &own.phase);
        matches!(
            phase,
            Some(Phase::HalfOpen(_) | Phase::Intermediate(_) | Phase::AuthSent(_))
        )
    }

    pub(super) fn granted(&self) -> Option<Proven> {
        let victim = self.victim();
        let mut records = victim.sas.values().map(IkeSa::record);
        if let Some(established) = records.find_map(|own| own.phase.established()) {
            return Some(Proven {
                identity: Some(established.remote_id.clone()),
                user: established.login.as_ref().map(|login| login.user.clone()),
            });
        }
        let identity = self.address_for.clone();
        let has_any = identity.is_some() || self.has_offered || !victim.plane.is_empty();
        has_any.then_some(Proven {
            identity,
            user: None,
        })
    }
}
