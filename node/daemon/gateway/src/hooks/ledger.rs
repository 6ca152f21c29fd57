//! Tracks the Child SAs reported to hooks, so that the end of each is reported too, even if events
//! were missed.

use super::{
    environment::{HookContext, HookSelectors, Verb},
    runner::Job,
};
use crate::events::{GatewayEvent, SaEvent};
use evergate_ike::{
    policy::Policy,
    record::{ChildRecord, ChildState, CloseReason, Phase, Record},
    sa,
};
use evergate_model::GatewayId;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

evergate_catalog::limits! {
    /// Pairs of selectors per Child SA for which the `updown` program runs. The program runs once
    /// per pair, as in other implementations, and peers may narrow selectors into many.
    const MAX_PAIRS: usize = 16;
}

/// The Child SAs that hooks currently know as up.
pub(super) struct Ledger {
    /// The member's name.
    member: String,
    /// The gateways that this process serves, with their epochs.
    served: BTreeMap<GatewayId, u32>,
    /// Child SAs that have a program, by their inbound SPIs.
    up: HashMap<u32, ReportedChild>,
    /// Number of Child SAs that look identical to a hook. There are two during reauthentication.
    same: HashMap<HookKey, usize>,
}

/// The identity of a Child SA as a hook sees it.
#[derive(Clone, PartialEq, Eq, Hash)]
struct HookKey {
    connection: String,
    child: String,
    peer: String,
    pairs: Vec<HookSelectors>,
}

/// A Child SA that is up.
struct ReportedChild {
    gateway: GatewayId,
    program: String,
    context: HookContext,
    traffic: HookKey,
}

impl ReportedChild {
    /// Returns the hook jobs that report an event.
    fn jobs(&self, verb: Verb) -> impl Iterator<Item = Job> {
        self.traffic.pairs.iter().map(move |ends| Job {
            program: self.program.clone(),
            // Keep a child's events in order, even across IKE SAs.
            subject: format!("{}/{}", self.context.connection, self.context.child),
            environment: self.context.environment(verb, ends),
        })
    }
}

/// Returns the Child SAs of an IKE SA that have not been replaced.
fn current(record: &Record) -> impl Iterator<Item = &ChildRecord> {
    let all = record.children();
    let is_replaced = |spi| all.iter().any(|c| c.replaces == Some(spi));
    let stays = move |c: &&ChildRecord| c.state != ChildState::Replaced && !is_replaced(c.spi_in);
    all.iter().filter(stays)
}

impl Ledger {
    /// Creates an empty ledger.
    pub(super) fn new(member: &str) -> Self {
        Self {
            member: member.to_owned(),
            served: BTreeMap::new(),
            up: HashMap::new(),
            same: HashMap::new(),
        }
    }

    /// Returns the jobs to run for an event. `policy` names the programs.
    pub(super) fn on_event(&mut self, event: &GatewayEvent, policy: &Policy) -> Vec<Job> {
        let mut jobs = Vec::new();
        match event {
            GatewayEvent::Served {
                gateway,
                epoch,
                sas,
            } => {
                // The state read after missed events may be newer.
                if self.served.get(gateway).is_none_or(|known| known < epoch) {
                    self.served.insert(*gateway, *epoch);
                    for record in sas {
                        self.add_all(record, *epoch, Verb::Takeover, policy, &mut jobs);
                    }
                }
            }
            GatewayEvent::Released { gateway, epoch } => {
                if self.served.get(gateway) == Some(epoch) {
                    self.served.remove(gateway);
                    self.remove_where(|up| up.gateway == *gateway, Verb::Release, &mut jobs);
                }
            }
            GatewayEvent::MovedIn {
                gateway,
                epoch,
                sas,
            } if self.served.get(gateway) == Some(epoch) => {
                for record in sas {
                    self.add_all(record, *epoch, Verb::Takeover, policy, &mut jobs);
                }
            }
            GatewayEvent::MovedOut {
                gateway,
                epoch,
                sas,
            } if self.served.get(gateway) == Some(epoch) => {
                for child in sas.iter().flat_map(|record| record.children()) {
                    jobs.extend(self.remove(child.spi_in, Verb::Release));
                }
            }
            GatewayEvent::MovedIn { .. } | GatewayEvent::MovedOut { .. } => {}
            GatewayEvent::Sa(event) => {
                // Workers of a lost gateway may still have published events.
                if self.served.get(&event.record.gateway) == Some(&event.epoch) {
                    self.of_sa(event, policy, &mut jobs);
                }
            }
        }
        jobs
    }

    /// Returns the jobs to run after missed events. `served` lists this process's gateways with
    /// their epochs; `sas` includes at least their IKE SAs.
    pub(super) fn catch_up(
        &mut self,
        served: BTreeMap<GatewayId, u32>,
        sas: &[Arc<Record>],
        policy: &Policy,
    ) -> Vec<Job> {
        let mut jobs = Vec::new();
        let is_served = |up: &ReportedChild| served.contains_key(&up.gateway);
        self.remove_where(|up| !is_served(up), Verb::Release, &mut jobs);
        // Handle additions first, so that a replacement runs no hook.
        let mut there = HashSet::new();
        for record in sas {
            if let Some(epoch) = served.get(&record.gateway) {
                let verb = match self.served.contains_key(&record.gateway) {
                    true => Verb::Up,
                    false => Verb::Takeover,
                };
                there.extend(record.children().iter().map(|c| c.spi_in));
                self.add_all(record, *epoch, verb, policy, &mut jobs);
            }
        }
        let known: HashSet<u32> = self.up.keys().copied().collect();
        for spi_in in known.difference(&there) {
            jobs.extend(self.remove(*spi_in, Verb::Down(None)));
        }
        self.served = served;
        jobs
    }

    fn of_sa(&mut self, event: &SaEvent, policy: &Policy, jobs: &mut Vec<Job>) {
        let record = &event.record;
        match &event.what {
            sa::IkeEvent::ChildEstablished {
                spi_in, replaces, ..
            } => {
                let child = record.children().iter().find(|c| c.spi_in == *spi_in);
                match (child, replaces) {
                    (Some(child), Some(old)) => jobs.extend(self.replace(*old, child)),
                    (Some(child), None) => {
                        jobs.extend(self.add(record, child, event.epoch, Verb::Up, policy));
                    }
                    (None, _) => {}
                }
            }
            // Only an SA that was dropped after a panic still has Child SAs.
            sa::IkeEvent::IkeClosed { .. } => {
                for child in record.children() {
                    jobs.extend(self.remove(child.spi_in, Verb::Down(None)));
                }
            }
            sa::IkeEvent::ChildClosed { spi_in, reason, .. } => {
                let Some(up) = self.up.get(spi_in) else {
                    return;
                };
                // If two SAs were created to replace one, the other is not tracked yet.
                let takes_over = |c: &&ChildRecord| {
                    let is_known = self.up.contains_key(&c.spi_in);
                    *reason == CloseReason::Rekeyed && c.name == up.context.child && !is_known
                };
                jobs.extend(match record.children().iter().find(takes_over) {
                    Some(other) => self.replace(*spi_in, other),
                    None => self.remove(*spi_in, Verb::Down(Some(*reason))),
                });
            }
            _ => {}
        }
    }

    fn add_all(
        &mut self,
        record: &Record,
        epoch: u32,
        verb: Verb,
        policy: &Policy,
        jobs: &mut Vec<Job>,
    ) {
        for child in current(record) {
            jobs.extend(self.add(record, child, epoch, verb, policy));
        }
    }

    /// Adds a Child SA. The hook runs unless an identical one is already up.
    fn add(
        &mut self,
        record: &Record,
        child: &ChildRecord,
        epoch: u32,
        verb: Verb,
        policy: &Policy,
    ) -> Vec<Job> {
        let config = policy.connection(&record.connection);
        let config = config.and_then(|c| c.child(&child.name));
        let program = config.and_then(|c| c.updown.clone());
        let (Some(program), Phase::Established(ike)) = (program, &record.phase) else {
            return Vec::new();
        };
        if self.up.contains_key(&child.spi_in) {
            return Vec::new();
        }
        let pairs = child
            .local_ts
            .iter()
            .flat_map(|mine| {
                child
                    .remote_ts
                    .iter()
                    .map(|peer| HookSelectors::new(mine, peer))
            })
            .filter(HookSelectors::of_one_family)
            .take(MAX_PAIRS);
        let up = ReportedChild {
            gateway: record.gateway,
            program,
            context: HookContext::new((&self.member, epoch), record, ike, child),
            traffic: HookKey {
                connection: record.connection.clone(),
                child: child.name.clone(),
                peer: ike.remote_id.to_string(),
                pairs: pairs.collect(),
            },
        };
        let same = self.same.entry(up.traffic.clone()).or_default();
        *same += 1;
        let jobs = match *same {
            1 => up.jobs(verb).collect(),
            _ => Vec::new(),
        };
        self.up.insert(child.spi_in, up);
        jobs
    }

    /// Replaces a rekeyed Child SA. Only its SPIs change.
    fn replace(&mut self, old: u32, child: &ChildRecord) -> Vec<Job> {
        if self.up.contains_key(&child.spi_in) {
            // Already added from the state, after missed events.
            return self.remove(old, Verb::Down(Some(CloseReason::Rekeyed)));
        }
        if let Some(mut up) = self.up.remove(&old) {
            up.context.spis = (child.spi_in, child.spi_out);
            self.up.insert(child.spi_in, up);
        }
        Vec::new()
    }

    /// Removes a Child SA. The hook runs if no identical one remains.
    fn remove(&mut self, spi_in: u32, verb: Verb) -> Vec<Job> {
        let Some(up) = self.up.remove(&spi_in) else {
            return Vec::new();
        };
        if let Some(same) = self.same.get_mut(&up.traffic) {
            *same -= 1;
            if *same > 0 {
                return Vec::new();
            }
        }
        self.same.remove(&up.traffic);
        up.jobs(verb).collect()
    }

    /// Removes all Child SAs that match a predicate.
    fn remove_where(
        &mut self,
        which: impl Fn(&ReportedChild) -> bool,
        verb: Verb,
        jobs: &mut Vec<Job>,
    ) {
        let gone = self.up.iter().filter(|(_, up)| which(up));
        let gone: Vec<u32> = gone.map(|(spi_in, _)| *spi_in).collect();
        for spi_in in gone {
            jobs.extend(self.remove(spi_in, verb));
        }
    }
}

#[cfg(test)]
mod tests;
