//! Further Child SAs for a child whose networks the peer did not grant all at once (RFC 7296 §2.9).
//!
//! Many peers take one pair of networks for each Child SA, and narrow a longer offer to one of its
//! pairs. Each remaining pair is then asked for by itself, once, and those that stay without a
//! Child SA are reported together. A pair that the peer has granted in part counts as served: the
//! other parts that the peer would grant cannot be guessed, so only [packets](super::flow) ask for
//! them.

use super::{
    Failure, SaCommand,
    authorization::{hosts_of, resolve},
    child::MAX_CHILDREN,
    context::EstablishedContext,
};
use crate::{
    policy::ChildConfig,
    record::{ChildOffer, ChildRecord, ChildState, Established},
    wire::NotifyType,
};
use evergate_model::{
    UnixMillis,
    selector::{SelectorTemplate, TrafficSelector},
};
use std::{fmt, net::IpAddr, time::Duration};

evergate_catalog::limits! {
    /// Missing pairs of networks that are requested per child. As many as an IKE SA has Child SAs.
    const MAX_MISSING: usize = 256;

    /// First pause in asking for pairs of networks, if the peer deletes one Child SA for each that
    /// it grants. An operator's Deletes may look the same, so the pause begins short.
    const DISPLACEMENT_PAUSE: Duration = Duration::from_secs(30);
}

/// Time after our request for a pair in which a Delete of another pair counts as its result.
const DISPLACEMENT_WINDOW: Duration = Duration::from_secs(10);

/// Displacements in a row that show a peer with one Child SA. One may be a coincidence.
const DISPLACEMENTS: u8 = 2;

/// Further displacements that double the pause.
const MAX_DOUBLINGS: u8 = 5;

/// Child SAs of an IKE SA beyond which no pair is asked for, so that rekeys find room.
const FULL: usize = MAX_CHILDREN - 16;

/// Number of pairs that a report names.
const NAMED: usize = 3;

/// One of a child's local selectors with one of its remote selectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SelectorPair {
    /// The local selector.
    pub local: TrafficSelector,
    /// The remote selector.
    pub remote: TrafficSelector,
}

impl SelectorPair {
    /// Whether any packet matches both selectors.
    fn is_possible(&self) -> bool {
        let protocols = (self.local.protocol, self.remote.protocol);
        self.local.start.is_ipv4() == self.remote.start.is_ipv4()
            && (protocols.0 == protocols.1 || protocols.0 == 0 || protocols.1 == 0)
    }
}

/// The selector pairs of an established child that no Child SA covers, even in part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingPairs {
    /// The name of the child.
    pub child: String,
    /// The pairs, in the order of the configuration; never empty, and at most 256.
    pub pairs: Vec<SelectorPair>,
}

impl MissingPairs {
    /// Compares a child with its Child SAs in these IKE SAs. `None` if nothing is missing, or if
    /// there is no Child SA at all.
    pub fn of(config: &ChildConfig, sas: &[&Established]) -> Option<Self> {
        let children = sas.iter().flat_map(|sa| &sa.children);
        let children: Vec<&ChildRecord> = children
            .filter(|c| c.name == config.name && c.state != ChildState::Replaced)
            .collect();
        if children.is_empty() || children.iter().any(|c| c.mode.is_transport()) {
            return None;
        }
        let local = side(
            &config.local_ts,
            sas.iter().flat_map(|sa| &sa.our_vips),
            children.iter().map(|c| &c.local_ts[..]),
        );
        let remote = side(
            &config.remote_ts,
            sas.iter().flat_map(|sa| &sa.peer_vips),
            children.iter().map(|c| &c.remote_ts[..]),
        );
        let pairs: Vec<_> = untouched(&local, &remote, &children).collect();
        (!pairs.is_empty()).then(|| Self {
            child: config.name.clone(),
            pairs,
        })
    }
}

impl fmt::Display for MissingPairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "child {:?} has no Child SA for ", self.child)?;
        for (at, pair) in self.pairs.iter().take(NAMED).enumerate() {
            let comma = if at == 0 { "" } else { ", " };
            write!(f, "{comma}{} to {}", pair.local, pair.remote)?;
        }
        match self.pairs.len().saturating_sub(NAMED) {
            0 => Ok(()),
            more => write!(f, " and {more} more pairs"),
        }
    }
}

/// The selectors of one side. Without virtual addresses, `dynamic` keeps the meaning that it has in
/// the Child SAs, wherever that end has moved since.
fn side<'a>(
    templates: &[SelectorTemplate],
    vips: impl Iterator<Item = &'a IpAddr>,
    carried: impl Iterator<Item = &'a [TrafficSelector]>,
) -> Vec<TrafficSelector> {
    let mut addresses: Vec<IpAddr> = vips.copied().collect();
    if addresses.is_empty() {
        addresses.extend(carried.flat_map(hosts_of));
    }
    addresses.sort_unstable();
    addresses.dedup();
    resolve(templates, &addresses)
}

/// The possible pairs that none of the Child SAs overlaps.
fn untouched<'a>(
    local: &'a [TrafficSelector],
    remote: &'a [TrafficSelector],
    children: &[&ChildRecord],
) -> impl Iterator<Item = SelectorPair> + use<'a> {
    let touched = |wanted: &[TrafficSelector], carried: &[TrafficSelector]| -> Vec<bool> {
        let overlaps = |w: &TrafficSelector| carried.iter().any(|c| c.intersect(w).is_some());
        wanted.iter().map(overlaps).collect()
    };
    let masks: Vec<_> = children
        .iter()
        .map(|c| (touched(local, &c.local_ts), touched(remote, &c.remote_ts)))
        .collect();
    let places = (0..local.len()).flat_map(move |l| (0..remote.len()).map(move |r| (l, r)));
    places
        .filter(move |&(l, r)| !masks.iter().any(|(ours, theirs)| ours[l] && theirs[r]))
        .map(move |(l, r)| SelectorPair {
            local: local[l],
            remote: remote[r],
        })
        .filter(SelectorPair::is_possible)
        .take(MAX_MISSING)
}

/// The selector pairs requested on behalf of the children that had missing pairs. A successor
/// starts afresh.
#[derive(Debug, Default)]
pub(super) struct Coverage(Vec<ChildCoverage>);

#[derive(Debug)]
struct ChildCoverage {
    name: String,
    /// The pairs that were asked for, the latest last.
    asked: Vec<SelectorPair>,
    /// Whether more pairs are to be requested, or the remaining pairs reported.
    is_due: bool,
    displacements: Displacements,
}

/// The evidence that the peer deletes one Child SA of a child for each that it grants.
#[derive(Debug, Default)]
struct Displacements {
    /// The time of our last request for a pair, and the inbound SPIs that the IKE SA had then.
    last_request: Option<(UnixMillis, Vec<u32>)>,
    /// The requests in a row after which the peer has deleted an older Child SA.
    in_a_row: u8,
    paused_until: UnixMillis,
    /// Whether the peer has kept two Child SAs for longer than a displacement takes.
    keeps_several: bool,
}

impl Displacements {
    /// Notes a Delete that leaves the child with `remaining` Child SAs. Returns whether a pause
    /// begins.
    fn note_delete(&mut self, gone: &ChildRecord, remaining: usize, now: UnixMillis) -> bool {
        let is_displaced = self.last_request.as_ref().is_some_and(|(at, older)| {
            now <= *at + DISPLACEMENT_WINDOW && older.contains(&gone.spi_in)
        });
        if !is_displaced || self.keeps_several {
            self.in_a_row = 0;
        } else if remaining <= 1 {
            self.last_request = None;
            self.in_a_row = self.in_a_row.saturating_add(1);
            if let Some(further) = self.in_a_row.checked_sub(DISPLACEMENTS) {
                self.paused_until = now + DISPLACEMENT_PAUSE * (1 << further.min(MAX_DOUBLINGS));
                return true;
            }
        }
        false
    }

    fn end_pause(&mut self) {
        self.paused_until = UnixMillis(0);
        self.in_a_row = 0;
    }
}

impl Coverage {
    /// The names of the children that are still being completed.
    pub(super) fn due(&self) -> impl Iterator<Item = &String> {
        self.0.iter().filter(|c| c.is_due).map(|c| &c.name)
    }

    /// The pair that this offer asks for, if it was made to complete a child.
    pub(super) fn pair_of(&self, offer: &ChildOffer) -> Option<SelectorPair> {
        let child = self.0.iter().find(|c| c.is_due && c.name == offer.name)?;
        let (&[local], &[remote]) = (&offer.local_ts[..], &offer.remote_ts[..]) else {
            return None;
        };
        let pair = SelectorPair { local, remote };
        (offer.replaces.is_none() && child.asked.last() == Some(&pair)).then_some(pair)
    }

    /// Stops requesting pairs, and returns the commands with which another IKE SA continues.
    pub(super) fn hand_over(&mut self) -> Vec<SaCommand> {
        let due = self.0.drain(..).filter(|c| c.is_due);
        due.map(|c| SaCommand::CompleteChild(c.name)).collect()
    }

    fn of(&mut self, name: &str) -> &mut ChildCoverage {
        let at = self.0.iter().position(|c| c.name == name);
        let at = at.unwrap_or_else(|| {
            self.0.push(ChildCoverage {
                name: name.to_owned(),
                asked: Vec::new(),
                is_due: false,
                displacements: Displacements::default(),
            });
            self.0.len() - 1
        });
        &mut self.0[at]
    }
}

impl EstablishedContext<'_, '_> {
    /// Handles the command to create a child. A child that is partly established is completed
    /// instead, since the same offer would only be narrowed to the same pair again.
    pub(super) fn create_child(&mut self, name: &str) {
        let Some(missing) = self.missing_pairs(name) else {
            return self.start_child(name, None);
        };
        if !self.runtime.has_flow(name) {
            self.runtime.coverage.of(name).displacements.end_pause();
            self.ask_for_all_pairs(name);
        } else if self.env.now < self.runtime.coverage.of(name).displacements.paused_until {
            self.runtime.forget_flow(name);
            self.fail(Failure::SingleChildSa(Box::new(missing)));
        } else {
            self.note_request(name);
            self.start_child(name, None);
        }
    }

    fn note_request(&mut self, name: &str) {
        let spis = self.record.children().iter().map(|c| c.spi_in).collect();
        let child = self.runtime.coverage.of(name);
        child.displacements.last_request = Some((self.env.now, spis));
    }

    /// Handles the peer's Delete of a Child SA that no rekey has replaced.
    pub(super) fn pair_deleted(&mut self, gone: &ChildRecord) {
        let now = self.env.now;
        let children = self.record.children();
        let others = || children.iter().filter(|c| c.name == gone.name);
        let has_coexisted =
            others().any(|c| c.created.max(gone.created) + DISPLACEMENT_WINDOW < now);
        let mut known = self.runtime.coverage.0.iter_mut();
        let Some(child) = known.find(|c| c.name == gone.name) else {
            return;
        };
        child.displacements.keeps_several |= has_coexisted;
        child.is_due |= child.displacements.note_delete(gone, others().count(), now);
    }

    /// Starts to ask for the missing pairs of a child, also for those that were refused before.
    pub(super) fn ask_for_all_pairs(&mut self, name: &str) {
        if self.missing_pairs(name).is_some() {
            let child = self.runtime.coverage.of(name);
            if !std::mem::replace(&mut child.is_due, true) {
                child.asked.clear();
            }
        }
    }

    /// Starts to ask for the missing pairs of a child that were not asked for yet.
    pub(super) fn ask_for_new_pairs(&mut self, name: &str) {
        if let Some(missing) = self.missing_pairs(name) {
            let child = self.runtime.coverage.of(name);
            child.is_due |= child.next(&missing).is_some();
        }
    }

    /// Asks for the next missing pair, or reports those that the peer does not grant.
    pub(super) fn ask_for_next_pair(&mut self, name: &str) {
        let missing = self.missing_pairs(name);
        let has_room = self.record.children().len() < FULL;
        let child = self.runtime.coverage.of(name);
        let next = missing.as_ref().and_then(|missing| child.next(missing));
        let is_paused = self.env.now < child.displacements.paused_until;
        if let Some(pair) = next.filter(|_| has_room && !is_paused) {
            child.asked.push(pair);
            self.note_request(name);
            return self.start_child_for(name, None, Some(pair));
        }
        child.is_due = false;
        match missing.map(Box::new) {
            Some(missing) if is_paused => self.fail(Failure::SingleChildSa(missing)),
            Some(missing) => self.fail(Failure::Uncovered(missing)),
            None => {}
        }
    }

    /// Handles the refusal of the pair that was asked for last.
    pub(super) fn pair_refused(&mut self, name: &str, why: NotifyType) {
        match why {
            NotifyType::TEMPORARY_FAILURE if self.may_retry() => {
                self.runtime.coverage.of(name).asked.pop();
                self.runtime.pacing.not_before = Some(self.env.now + self.child_backoff());
            }
            // Any other pair would get the same answer.
            NotifyType::NO_ADDITIONAL_SAS => {
                let rest = self.missing_pairs(name).map(|missing| missing.pairs);
                self.runtime.coverage.of(name).asked = rest.unwrap_or_default();
                self.fail(Failure::PeerRefused(why));
            }
            _ => {}
        }
    }

    fn missing_pairs(&self, name: &str) -> Option<MissingPairs> {
        let connection = self.env.policy.connection(&self.record.connection)?;
        // In a mesh, the pairs that one host does not carry belong to other hosts.
        let config = connection.child(name).filter(|c| !connection.is_mesh(c))?;
        MissingPairs::of(config, &[&*self.record.phase])
    }
}

impl ChildCoverage {
    /// The first missing pair that may still be asked for.
    fn next(&self, missing: &MissingPairs) -> Option<SelectorPair> {
        let mut pairs = missing.pairs.iter().copied();
        let next = pairs.find(|pair| !self.asked.contains(pair));
        next.filter(|_| self.asked.len() < MAX_MISSING)
    }
}
