//! Whether a member could serve a gateway that another process may be serving (invariants 10 and
//! 12).
//!
//! A fault that separates the members often separates their other links in the same moment, and
//! [uplink health](crate::placement::UplinkHealth) takes seconds to show that. So while a gateway
//! is contested, each member asks on each of its links for some neighbours, and for the gateway's
//! address. The process that answers for that address is the member's *rival*.

#[cfg(test)]
mod tests;

use crate::lease::BootTime;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The pauses after the first rounds of questions, in milliseconds. Two rounds fit into the half of
/// a lease that is left when the leader asks for a survey.
const FIRST_PAUSES: [u64; 5] = [25, 25, 250, 350, 400];

/// The pause after each later round. Switches limit the rate of ARP on a port.
const PAUSE: Duration = Duration::from_secs(1);

/// The rounds for which an answer counts. One question or answer may be lost.
const MEMORY: usize = 2;

evergate_catalog::limits! {
    /// Time for which a survey must contradict a member's part before a successor withdraws, or a
    /// former owner resumes. A router may be slow to answer ARP.
    const CONFIRMATION: Duration = Duration::from_secs(2);

    /// Time for which a member that was cut off leaves a gateway to its owner in holdover after the
    /// repair. The owner needs that long to reach the leader again, and keeps its connections.
    const REPAIR: Duration = Duration::from_secs(8);
}

/// The result of a survey.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Verdict {
    /// The member may use the gateway's addresses.
    Serve,
    /// The member would do harm, or no good.
    Abstain,
}

/// A member's verdicts, for the gateways whose survey has one.
pub type Verdicts = BTreeMap<evergate_model::GatewayId, Verdict>;

/// A member's part in the contest for a gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// The member does not have the gateway.
    Standby,
    /// The member has taken the gateway over.
    Successor,
    /// The member was in holdover, and has fallen silent for a successor.
    FormerOwner,
}

/// What a link shows of hosts that are no members. Later variants are better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Neighbours {
    /// The link is missing, or has no carrier.
    NoLink,
    /// None answers, although one has before; or the routes to them are gone.
    Lost,
    /// None answers, and none is known to have answered.
    Unknown,
    /// One answers, or looks for the gateway.
    Present,
}

/// What one round has shown of one of a gateway's links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LinkView {
    /// Whether the link leads to the peers, and not to the protected network.
    pub is_outer: bool,
    /// The hosts that are no members.
    pub neighbours: Neighbours,
    /// Whether the rival was heard.
    pub has_rival: bool,
}

/// Returns what these views of all links say for a member in this role.
pub fn judge(role: Role, links: &[LinkView]) -> Verdict {
    let best = |is_outer| {
        let side = links.iter().filter(|link| link.is_outer == is_outer);
        side.map(|link| link.neighbours).max()
    };
    let has_rival = links.iter().any(|link| link.has_rival);
    let is_usable = |link: &LinkView| link.has_rival || link.neighbours == Neighbours::Present;
    let may_serve = match role {
        // A former owner has no lease, so it needs proof that it would hear a successor.
        Role::FormerOwner => !has_rival && has_all_neighbours(links),
        _ if best(true).is_some_and(|peers| peers <= Neighbours::Lost) => false,
        _ if best(false) == Some(Neighbours::NoLink) => false,
        // An announcement on one link silences the rival on all. A rival that is on none loses
        // nothing, so inner hosts that are down prevent no takeover from a dead owner.
        _ => !has_rival || links.iter().all(is_usable),
    };
    match may_serve {
        true => Verdict::Serve,
        false => Verdict::Abstain,
    }
}

fn has_all_neighbours(links: &[LinkView]) -> bool {
    !links.is_empty()
        && links
            .iter()
            .all(|link| link.neighbours == Neighbours::Present)
}

/// One member's survey of one gateway, in rounds of questions.
#[derive(Clone, Debug, Default, Hash)]
pub struct Survey {
    /// The number of rounds that have ended.
    rounds: usize,
    /// The result of the last round.
    last: Vec<LinkView>,
    /// The results of the last [`MEMORY`] rounds together.
    views: Vec<LinkView>,
    /// The verdict, and the time since which it stands.
    verdict: Option<(Verdict, BootTime)>,
    /// The time since which the rounds contradict the verdict.
    contradicted: Option<BootTime>,
    /// Whether the next round decides on a withdrawal.
    is_last_chance: bool,
}

impl Survey {
    /// The time that the next round waits for its answers.
    pub fn pause(&self) -> Duration {
        let round = if self.is_last_chance { 0 } else { self.rounds };
        let first = FIRST_PAUSES.get(round).copied();
        first.map_or(PAUSE, Duration::from_millis)
    }

    /// Whether the next round asks for the gateway's addresses. A former owner's question tells the
    /// successor that somebody else could serve, so it is asked only if that is true.
    pub fn asks_for_rival(&self, role: Role) -> bool {
        role != Role::FormerOwner || has_all_neighbours(&self.views)
    }

    /// The verdict, unless too few rounds have ended.
    pub fn verdict(&self) -> Option<Verdict> {
        self.verdict.map(|(verdict, _)| verdict)
    }

    /// What the recent rounds have shown of each link.
    pub fn views(&self) -> &[LinkView] {
        &self.views
    }

    /// Ends a round. The links must be in the same order each time.
    pub fn end_round(&mut self, now: BootTime, role: Role, links: Vec<LinkView>) {
        self.views.clone_from(&links);
        for (view, before) in self.views.iter_mut().zip(&self.last) {
            view.neighbours = view.neighbours.max(before.neighbours);
            view.has_rival |= before.has_rival;
        }
        self.last = links;
        self.rounds += 1;
        if self.rounds < MEMORY {
            return;
        }
        let found = judge(role, &self.views);
        let first = match role {
            Role::Standby => found,
            Role::Successor => Verdict::Serve,
            Role::FormerOwner => Verdict::Abstain,
        };
        let (verdict, since) = *self.verdict.get_or_insert((first, now));
        let was_last_chance = std::mem::take(&mut self.is_last_chance);
        if found == verdict {
            self.contradicted = None;
            return;
        }
        let contradicted = *self.contradicted.get_or_insert(now);
        if contradicted.until(now) >= self.delay(role, found, since.until(contradicted)) {
            // This round's questions are a pause old. If a link has been repaired since, the former
            // owner has fallen silent, and nobody would serve. So a short round follows.
            if (role, found) == (Role::Successor, Verdict::Abstain) && !was_last_chance {
                self.is_last_chance = true;
                return;
            }
            self.verdict = Some((found, now));
            self.contradicted = None;
        }
    }

    /// The time for which `found` must hold before it replaces a verdict that has `stood` so long.
    fn delay(&self, role: Role, found: Verdict, stood: Duration) -> Duration {
        let has_rival = self.views.iter().any(|link| link.has_rival);
        match (role, found) {
            (Role::Successor, Verdict::Abstain) | (Role::FormerOwner, Verdict::Serve) => {
                CONFIRMATION
            }
            (_, Verdict::Abstain) => Duration::ZERO,
            // The first answers were only slow.
            (_, Verdict::Serve) if stood < PAUSE => Duration::ZERO,
            (_, Verdict::Serve) if has_rival => REPAIR,
            // A link may have come back between the question for the rival and a neighbour's
            // packet.
            (_, Verdict::Serve) => PAUSE / 2,
        }
    }
}
