//! Faults, repairs and commands: the events of which a run has a bounded number.

use crate::{
    host::{Links, Status, Switch},
    log::Change,
    member::{Member, PROMISE},
    message::{Body, Context},
    setup::{MEMBERS, MemberId, Plant, Setup, others},
    world::World,
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Disturbance {
    At(MemberId, Local),
    Cut(MemberId, MemberId),
    /// Both paths of a member are cut.
    Isolate(MemberId),
    /// All paths work again.
    Heal,
    /// The message at this position is lost.
    Lose(usize),
    /// The message at this position is late by this many ticks.
    Delay(usize, u8),
    /// No election succeeds in this tick.
    SplitVote,
}

/// A disturbance at one member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Local {
    /// The process dies, and no fencer acts. The kernel keeps the dead-man switch.
    Crash,
    /// The process dies, and its fencer acts.
    Kill,
    Restart,
    Suspend,
    Resume,
    /// The disk hangs, or works again.
    ToggleDisk,
    Links(Links),
    /// The owner asks for more sequence numbers.
    Extend(u32),
    /// An operator terminates the Child SA.
    Terminate,
}

impl World {
    /// The possible disturbances of members and paths.
    pub(crate) fn faults(&self, setup: Setup) -> Vec<Disturbance> {
        let mut all = Vec::from_iter(self.cuts.contains(&true).then_some(Disturbance::Heal));
        for id in MEMBERS {
            let local = self.member(id).faults(setup.is_arbiter(id));
            all.extend(local.into_iter().map(|local| Disturbance::At(id, local)));
            let next = (id + 1) % MEMBERS.len();
            all.extend((!self.is_cut(id, next)).then_some(Disturbance::Cut(id, next)));
            if others(id).all(|other| !self.is_cut(id, other)) {
                all.push(Disturbance::Isolate(id));
            }
        }
        all
    }

    pub(crate) fn disturb(&mut self, setup: Setup, disturbance: Disturbance) {
        self.disturbances += 1;
        self.disturbed = self.now;
        match disturbance {
            Disturbance::At(id, local) => {
                self.step(setup, id, |member, cx| member.disturb(local, cx));
                if matches!(local, Local::Crash | Local::Kill) {
                    self.network.retain(|message| message.value.to != id);
                }
            }
            Disturbance::Cut(one, other) => self.set_cut(one, other),
            Disturbance::Isolate(id) => others(id).for_each(|other| self.set_cut(id, other)),
            Disturbance::Heal => self.cuts = [false; 3],
            Disturbance::Lose(at) => drop(self.network.remove(at)),
            Disturbance::Delay(at, ticks) => self.network[at].get_mut().due.0 = self.now.0 + ticks,
            Disturbance::SplitVote => self.voted = self.now,
        }
    }
}

impl Member {
    fn faults(&self, is_arbiter: bool) -> Vec<Local> {
        let mut all = match self.host.status {
            Status::Running => vec![Local::Crash, Local::Suspend, Local::ToggleDisk],
            Status::Suspended => return vec![Local::Resume, Local::Kill],
            Status::Dead => {
                return Vec::from_iter(self.host.unfenced.is_none().then_some(Local::Restart));
            }
        };
        if !is_arbiter {
            all.push(Local::Kill);
            let faults = [Links::OuterDown, Links::InnerDetached, Links::Detached];
            match self.host.links() {
                Links::Working => all.extend(faults.map(Local::Links)),
                _ => all.push(Local::Links(Links::Working)),
            }
        }
        all.extend(self.service.as_ref().map(|s| Local::Extend(s.epoch)));
        all.extend(self.leading.as_ref().map(|_| Local::Terminate));
        all
    }

    fn disturb(&mut self, local: Local, cx: &mut Context) {
        match local {
            Local::Crash => {
                self.host.status = Status::Dead;
                self.reset(cx.now);
            }
            Local::Kill => {
                self.host.unfenced = Some(self.me.clone());
                if cx.setup.has(Plant::Fencer) {
                    cx.broadcast(&Body::FenceProof(self.me.clone()));
                }
                self.disturb(Local::Crash, cx);
            }
            Local::Restart => {
                self.host.status = Status::Running;
                self.host.starts = cx.now.boot().after(PROMISE);
                self.reset(cx.now);
            }
            Local::Suspend => self.host.status = Status::Suspended,
            Local::Resume => self.host.status = Status::Running,
            Local::ToggleDisk => self.host.is_disk_hung ^= true,
            Local::Links(links) => self.host.link_changes.push((cx.now, links)),
            Local::Extend(epoch) => self.propose(Change::Extend(epoch), cx),
            Local::Terminate => self.propose(Change::Terminate, cx),
        }
    }

    /// The fencer closes the dead-man switch, and sends its proof.
    pub(crate) fn fence(&mut self, cx: &mut Context) {
        if let Some(dead) = self.host.unfenced.take() {
            self.host.switch = Switch::default();
            cx.broadcast(&Body::FenceProof(dead));
        }
    }
}
