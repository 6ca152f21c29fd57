//! Child SA histories, received in full or with gaps.

use super::*;
use crate::events::samples::{child, established};
use evergate_config::parse;
use evergate_model::SaId;
use std::{
    collections::{BTreeSet, VecDeque},
    path::Path,
};

const NAMES: [&str; 3] = ["a", "b", "c"];
const GATEWAYS: [GatewayId; 2] = [GatewayId(0), GatewayId(1)];

/// Each child of connection `c` has a program.
fn policy() -> Policy {
    let child = |name| format!("[connections.c.children.{name}]\nupdown = '/bin/true'\n");
    let text: String = NAMES.map(child).concat();
    parse(&text, Path::new(".")).unwrap().policy
}

fn value<'a>(job: &'a Job, name: &str) -> &'a str {
    let found = job.environment.iter().find(|(n, _)| n == name);
    found.map_or("", |(_, value)| value)
}

fn verbs(jobs: &[Job]) -> Vec<&str> {
    jobs.iter().map(|job| value(job, "PLUTO_VERB")).collect()
}

/// A cluster as its state and its events show it. This process serves some of its gateways.
#[derive(Default)]
struct World {
    sas: BTreeMap<SaId, Record>,
    served: BTreeMap<GatewayId, u32>,
    /// Events published but not yet received.
    events: VecDeque<GatewayEvent>,
    epoch: u32,
    spi: u32,
    random: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            ..Self::default()
        }
    }

    /// A number below `end`.
    fn draw(&mut self, end: usize) -> usize {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        usize::try_from(self.random >> 33).unwrap() % end
    }

    fn fresh(&mut self) -> u32 {
        self.spi += 1;
        self.spi
    }

    /// Publishes an event only if this process serves the IKE SA's gateway.
    fn publish(&mut self, sa: SaId, what: sa::IkeEvent) {
        let record = self.sas[&sa].clone();
        if let Some(epoch) = self.served.get(&record.gateway) {
            self.events.push_back(GatewayEvent::Sa(SaEvent {
                ended: None,
                epoch: *epoch,
                record: Arc::new(record),
                what,
            }));
        }
    }

    fn children(&mut self, sa: SaId) -> &mut Vec<ChildRecord> {
        match &mut self.sas.get_mut(&sa).unwrap().phase {
            Phase::Established(e) => &mut e.children,
            other => panic!("{other:?}"),
        }
    }

    fn establish(&mut self, sa: SaId, name: &str, replaces: Option<u32>) -> u32 {
        let new = ChildRecord {
            replaces,
            ..child(name, self.fresh())
        };
        let name = new.name.clone();
        let spi_in = new.spi_in;
        let spi_out = new.spi_out;
        self.children(sa).push(new);
        let event = sa::IkeEvent::ChildEstablished {
            name,
            spi_in,
            spi_out,
            replaces,
        };
        self.publish(sa, event);
        spi_in
    }

    fn close(&mut self, sa: SaId, at: usize) {
        let gone = self.children(sa).remove(at);
        let reason = match gone.state {
            ChildState::Replaced => CloseReason::Rekeyed,
            _ => CloseReason::DeletedByPeer,
        };
        for child in self.children(sa) {
            child.replaces = child.replaces.filter(|spi| *spi != gone.spi_in);
        }
        let event = sa::IkeEvent::ChildClosed {
            name: gone.name,
            spi_in: gone.spi_in,
            reason,
        };
        self.publish(sa, event);
        if self.children(sa).is_empty() {
            self.sas.remove(&sa);
        }
    }

    /// Randomly changes an IKE SA or creates one.
    fn step(&mut self) {
        let gateway = GATEWAYS[self.draw(GATEWAYS.len())];
        let name = NAMES[self.draw(NAMES.len())];
        let all: Vec<SaId> = self.sas.keys().copied().collect();
        if all.is_empty() || self.draw(4) == 0 {
            let sa = SaId(self.fresh().into());
            let mut record = established(sa.0, Vec::new());
            record.gateway = gateway;
            self.sas.insert(sa, record);
            self.establish(sa, name, None);
            return;
        }
        let sa = all[self.draw(all.len())];
        let at = self.draw(self.sas[&sa].children().len());
        match self.draw(6) {
            0 => {
                self.establish(sa, name, None);
            }
            1..=2 => {
                let old = &mut self.children(sa)[at];
                if old.state == ChildState::Live {
                    old.state = ChildState::Replaced;
                    let name = old.name.clone();
                    let spi = old.spi_in;
                    self.establish(sa, &name, Some(spi));
                }
            }
            _ => self.close(sa, at),
        }
    }

    /// This process gets a gateway, or loses it.
    fn change_hands(&mut self, gateway: GatewayId) {
        let event = match self.served.remove(&gateway) {
            Some(epoch) => GatewayEvent::Released { gateway, epoch },
            None => {
                self.epoch += 1;
                self.served.insert(gateway, self.epoch);
                let own = self.sas.values().filter(|r| r.gateway == gateway);
                GatewayEvent::Served {
                    gateway,
                    epoch: self.epoch,
                    sas: own.cloned().map(Arc::new).collect(),
                }
            }
        };
        self.events.push_back(event);
    }

    fn state(&self) -> Vec<Arc<Record>> {
        self.sas.values().cloned().map(Arc::new).collect()
    }

    /// The children that are up here.
    fn up(&self) -> BTreeSet<String> {
        let own = self.sas.values();
        let own = own.filter(|r| self.served.contains_key(&r.gateway));
        own.flat_map(current).map(|c| c.name.clone()).collect()
    }
}

/// The children that a hook receiving every job believes to be up.
#[derive(Default)]
struct Believed(BTreeSet<String>);

impl Believed {
    fn hear(&mut self, jobs: Vec<Job>, seed: u64) {
        for job in jobs {
            let child = value(&job, "EVERGATE_CHILD").to_owned();
            let verb = value(&job, "PLUTO_VERB");
            let is_news = match verb.split('-').next() {
                Some("up" | "takeover") => self.0.insert(child),
                _ => self.0.remove(&child),
            };
            assert!(is_news, "seed {seed}: {verb} comes twice");
        }
    }
}

#[test]
fn a_rekey_is_no_news_and_an_end_has_its_reason() {
    let policy = policy();
    let mut world = World::new(1);
    let mut ledger = Ledger::new("m");
    let sa = SaId(1);
    world.sas.insert(sa, established(1, vec![child("a", 1000)]));
    world.change_hands(GatewayId(0));
    world.establish(sa, "b", None);
    world.children(sa)[0].state = ChildState::Replaced;
    world.establish(sa, "a", Some(1000));
    world.close(sa, 0);
    world.close(sa, 0);
    let events = world.events.iter();
    let jobs: Vec<Job> = events.flat_map(|e| ledger.on_event(e, &policy)).collect();
    assert_eq!(
        verbs(&jobs),
        ["takeover-client", "up-client", "down-client"]
    );
    assert_eq!(value(&jobs[2], "EVERGATE_REASON"), "deleted-by-peer");
    let release = GatewayEvent::Released {
        gateway: GatewayId(0),
        epoch: 1,
    };
    let jobs = ledger.on_event(&release, &policy);
    assert_eq!(verbs(&jobs), ["release-client"]);
    assert!(ledger.up.is_empty() && ledger.same.is_empty());
}

/// A worker of a gateway that was just lost may still publish events.
#[test]
fn what_comes_after_the_end_of_an_epoch_is_not_heard() {
    let policy = policy();
    let mut world = World::new(1);
    let mut ledger = Ledger::new("m");
    let sa = SaId(1);
    world.sas.insert(sa, established(1, Vec::new()));
    world.served.insert(GatewayId(0), 1);
    world.establish(sa, "a", None);
    assert!(ledger.on_event(&world.events[0], &policy).is_empty());
}

#[test]
fn what_came_goes_and_what_is_up_is_known_whatever_was_missed() {
    let policy = policy();
    let mut missed = 0;
    for seed in 0..500 {
        let mut world = World::new(seed);
        let mut ledger = Ledger::new("m");
        let mut believed = Believed::default();
        for _ in 0..120 {
            world.step();
            if world.draw(10) == 0 {
                let gateway = GATEWAYS[world.draw(GATEWAYS.len())];
                world.change_hands(gateway);
            }
            let heard = world.draw(4);
            if world.draw(12) == 0 {
                let lost = world.draw(world.events.len() + 1);
                missed += world.events.drain(..lost).count();
                let jobs = ledger.catch_up(world.served.clone(), &world.state(), &policy);
                believed.hear(jobs, seed);
            }
            for _ in 0..heard {
                if let Some(event) = world.events.pop_front() {
                    believed.hear(ledger.on_event(&event, &policy), seed);
                }
            }
        }
        // Replaced SAs are eventually deleted.
        let is_replaced = |c: &ChildRecord| c.state == ChildState::Replaced;
        for sa in world.sas.keys().copied().collect::<Vec<_>>() {
            while let Some(at) = world
                .sas
                .get(&sa)
                .and_then(|r| r.children().iter().position(is_replaced))
            {
                world.close(sa, at);
            }
        }
        for event in std::mem::take(&mut world.events) {
            believed.hear(ledger.on_event(&event, &policy), seed);
        }
        assert_eq!(believed.0, world.up(), "seed {seed}");
    }
    assert!(missed > 1000, "only {missed} events were missed");
}

#[test]
fn the_children_of_a_dropped_sa_go_down() {
    let policy = policy();
    let mut world = World::new(1);
    let mut ledger = Ledger::new("m");
    world
        .sas
        .insert(SaId(1), established(1, vec![child("a", 1000)]));
    world.change_hands(GatewayId(0));
    let reason = CloseReason::DeletedByUs;
    world.publish(SaId(1), sa::IkeEvent::IkeClosed { reason });
    let events = world.events.iter();
    let jobs: Vec<Job> = events.flat_map(|e| ledger.on_event(e, &policy)).collect();
    assert_eq!(verbs(&jobs), ["takeover-client", "down-client"]);
}
