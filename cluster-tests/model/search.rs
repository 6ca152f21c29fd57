//! The events that can come next within a bound, and the search over them.

use crate::{
    disturbance::Disturbance,
    log::digest,
    member::Member,
    properties,
    setup::{MEMBERS, MemberId, Setup, others},
    world::{START, World},
};
use stateright::{Model, Property};

/// The ticks after a disturbance in which the next can happen, and after which a run ends. A run
/// goes on for longer while invariant 12 waits for traffic.
const HORIZON: u8 = 12;

/// The delays of a message, in ticks: the shortest, and one that outlasts a lease.
const DELAYS: [u8; 2] = [1, 5];

/// The runs that are explored. The number is that of their disturbances.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    /// The events of a tick happen in every order, with disturbances at every point.
    AnyOrder(u8),
    /// Messages arrive in the order of sending, unless they are lost or late. Other disturbances
    /// happen when no message is due.
    InOrder(u8),
    /// The first owner is isolated, which does not count. Messages arrive in order, and no single
    /// one is lost or late.
    Split(u8),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Event {
    Tick,
    Deliver(usize),
    Elect {
        candidate: MemberId,
        voter: MemberId,
    },
    Fence(MemberId),
    Disturb(Disturbance),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Search {
    pub(crate) setup: Setup,
    pub(crate) bound: Bound,
}

impl Model for Search {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![self.start()]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        let goes_on = world.now.since(world.disturbed) <= HORIZON || world.observer.outage > 0;
        if goes_on && world.observer.broken.is_none() {
            self.ordinary(world, events);
            self.disturbances(world, events);
        }
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        let mut world = world.clone();
        self.advance(&mut world, event, &mut |_, _| {});
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}

impl Search {
    /// Prints each event of a run, and the members' permissions at the end of each tick.
    pub(crate) fn print_trace(&self, events: Vec<Event>) {
        let mut print = |world: &World, event| match event {
            Event::Tick => {
                let services = world
                    .members()
                    .map(|m| m.service.as_ref().map(|s| (s.epoch, s.permission)));
                eprintln!("{:?} ends: {:?}", world.now, Vec::from_iter(services));
            }
            Event::Deliver(at)
            | Event::Disturb(Disturbance::Lose(at) | Disturbance::Delay(at, _)) => {
                eprintln!("  {event:?}: {:?}", world.network[at].value);
            }
            _ => eprintln!("  {event:?}"),
        };
        let mut world = self.start();
        for event in events {
            self.advance(&mut world, event, &mut print);
        }
    }

    fn start(&self) -> World {
        let mut world = World::new(self.setup);
        match self.bound {
            Bound::Split(_) => others(0).for_each(|other| world.set_cut(0, other)),
            _ => world.tick(self.setup),
        }
        world
    }

    fn is_any_order(&self) -> bool {
        matches!(self.bound, Bound::AnyOrder(_))
    }

    /// Time passes only when nothing else is due.
    fn ordinary(&self, world: &World, events: &mut Vec<Event>) {
        events.extend(world.due().map(Event::Deliver));
        if !self.is_any_order() && !events.is_empty() {
            return events.truncate(1);
        }
        for candidate in 0..self.setup.serving() {
            let voters = others(candidate).filter(|v| world.can_elect(self.setup, candidate, *v));
            events.extend(voters.map(|voter| Event::Elect { candidate, voter }));
        }
        let is_unfenced = |id: &MemberId| world.member(*id).host.unfenced.is_some();
        events.extend(MEMBERS.into_iter().filter(is_unfenced).map(Event::Fence));
        if events.is_empty() {
            events.push(Event::Tick);
        }
    }

    /// Adds the disturbances that can come instead of the ordinary `events`.
    fn disturbances(&self, world: &World, events: &mut Vec<Event>) {
        let (Bound::AnyOrder(most) | Bound::InOrder(most) | Bound::Split(most)) = self.bound;
        // The ticks of an undisturbed cluster are all alike, so one of them is enough.
        let is_idle = world.disturbances == 0 && !world.cuts.contains(&true);
        if world.disturbances == most || (is_idle && world.now.since(START) > 1) {
            return;
        }
        let mut all = Vec::new();
        if self.is_any_order() || world.due().next().is_none() {
            all = world.faults(self.setup);
        }
        for event in events.iter() {
            match *event {
                Event::Deliver(at) if !matches!(self.bound, Bound::Split(_)) => {
                    all.push(Disturbance::Lose(at));
                    all.extend(DELAYS.map(|ticks| Disturbance::Delay(at, ticks)));
                }
                Event::Elect { .. } => all.push(Disturbance::SplitVote),
                _ => {}
            }
        }
        events.extend(all.into_iter().map(Event::Disturb));
    }

    /// Runs an event, and those after it in the same tick that have no alternative. The states
    /// between them are checked, but not stored.
    fn advance(&self, world: &mut World, event: Event, note: &mut dyn FnMut(&World, Event)) {
        let mut next = vec![event];
        while let [event] = next[..] {
            note(world, event);
            self.run(world, event);
            next.clear();
            self.actions(world, &mut next);
            if next == [Event::Tick] {
                break;
            }
        }
    }

    fn run(&self, world: &mut World, event: Event) {
        let setup = self.setup;
        match event {
            Event::Tick => {
                world.observe_traffic();
                world.tick(setup);
            }
            Event::Deliver(at) => world.deliver(setup, at),
            Event::Elect { candidate, voter } => world.elect(setup, candidate, voter),
            Event::Fence(id) => world.step(setup, id, Member::fence),
            Event::Disturb(disturbance) => world.disturb(setup, disturbance),
        }
        world.use_links(setup);
        world.observe(setup);
        if self.is_any_order() {
            // States that differ only in the order of sending are the same.
            world.network.sort_by_cached_key(digest);
        }
    }
}
