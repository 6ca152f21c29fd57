//! Timeline of a virtual gateway's change of owner.
//!
//! Each member times the phases that it performs. The spans of all phases form one trace, because
//! all members identify the trace by generation, gateway and new epoch. The root span comes from
//! the member that ended the old epoch: the leader in a takeover, the old owner in a handover.

use evergate_cluster::raft::Cluster;
use evergate_gateway::events::trace::{BEGAN_AT, ENDED_AT, KEY, ROOT, TARGET, unix_nanos};
use evergate_model::GatewayId;
use evergate_store::{Histogram, Latencies};
use evergate_sync::Mutex;
use std::{collections::VecDeque, ops::Range, time::Instant};
use tracing::info_span;

evergate_catalog::limits! {
    /// Measurements of takeovers that wait to enter the history. The oldest are dropped.
    const MAX_ENTRIES: usize = 2_048;
}

/// Something that this process has observed of a change of owner.
#[derive(Clone, Debug)]
pub enum TimelineEntry {
    /// This process has performed a phase.
    Phase(TakeoverPhase, Range<Instant>),
    /// This process has committed the assignment of a gateway that had an owner.
    Assigned {
        /// The former owner.
        from: String,
        /// The successor.
        to: String,
        /// Why the former owner lost the gateway.
        cause: TakeoverCause,
        /// The last time at which the former owner is known to have carried the traffic.
        carried_until: Option<Instant>,
    },
    /// This process is the successor.
    Acquired {
        /// The gateway's established IKE SAs.
        ike_sas: u32,
    },
}

/// Why an owner lost a gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverCause {
    /// The owner handed the gateway over.
    Handover,
    /// The owner's fencer proved that the process had died.
    Fenced,
    /// The owner's lease expired.
    LeaseExpired,
}

/// A phase of a takeover or a handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverPhase {
    /// From the last message of the former leader until this member is the leader.
    Election,
    /// The leader waits until the old owner's lease has certainly ended.
    LeaseExpiry,
    /// The leader commits the assignment.
    Assign,
    /// In a handover, the old owner's workers commit what is pending. Traffic still flows.
    Drain,
    /// In a handover, the old owner stops sending and commits the assignment.
    Release,
    /// The successor installs the SAs in its data plane.
    Install,
    /// The successor waits for its lease.
    Lease,
    /// The successor adds and announces the addresses, and starts its workers.
    Announce,
}

impl TakeoverPhase {
    const ALL: [Self; 8] = [
        Self::Election,
        Self::LeaseExpiry,
        Self::Assign,
        Self::Drain,
        Self::Release,
        Self::Install,
        Self::Lease,
        Self::Announce,
    ];

    /// The name for metrics and traces.
    pub fn label(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::LeaseExpiry => "lease_expiry",
            Self::Assign => "assign",
            Self::Drain => "drain",
            Self::Release => "release",
            Self::Install => "install",
            Self::Lease => "lease",
            Self::Announce => "announce",
        }
    }
}

/// A gateway, and the epoch that begins.
pub(super) type Transition = (GatewayId, u32);

/// The phases that this process has performed.
pub struct Timeline {
    cluster: Cluster,
    phases: Box<[Histogram; TakeoverPhase::ALL.len()]>,
    entries: Mutex<VecDeque<(Transition, TimelineEntry)>>,
}

impl Timeline {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            phases: Box::default(),
            entries: Mutex::default(),
        }
    }

    /// Removes and returns the entries since the last call, each with its gateway and new epoch.
    pub fn take_entries(&self) -> VecDeque<((GatewayId, u32), TimelineEntry)> {
        std::mem::take(&mut *self.entries.lock())
    }

    /// Keeps an entry for [`Self::take_entries`].
    pub(super) fn note(&self, of: Transition, entry: TimelineEntry) {
        let mut entries = self.entries.lock();
        if entries.len() >= MAX_ENTRIES {
            entries.pop_front();
        }
        entries.push_back((of, entry));
    }

    /// The durations of each phase so far.
    pub fn durations(&self) -> impl Iterator<Item = (TakeoverPhase, Latencies)> {
        let durations = self.phases.iter().map(Histogram::read);
        TakeoverPhase::ALL.into_iter().zip(durations)
    }

    /// Records a phase that is over.
    pub(super) fn phase(&self, of: Transition, phase: TakeoverPhase, took: Range<Instant>) {
        self.phases[phase as usize].count(took.end.duration_since(took.start));
        self.note(of, TimelineEntry::Phase(phase, took.clone()));
        // A sole member takes its gateways as it registers, so their traces would have no root.
        if !self.cluster.is_alone() {
            drop(info_span!(
                target: TARGET,
                parent: None,
                "phase",
                otel.name = phase.label(),
                { KEY } = self.key(of),
                { BEGAN_AT } = unix_nanos(took.start),
                { ENDED_AT } = unix_nanos(took.end),
            ));
        }
    }

    /// Records the root of a trace, once the new epoch is committed.
    pub(super) fn root(
        &self,
        of: Transition,
        gateway: &str,
        name: &'static str,
        (from, to): (Option<&str>, &str),
        began: Instant,
    ) {
        drop(info_span!(
            target: TARGET,
            parent: None,
            "root",
            otel.name = name,
            { KEY } = self.key(of),
            { ROOT } = true,
            { BEGAN_AT } = unix_nanos(began),
            gateway,
            epoch = i64::from(of.1),
            from,
            to,
        ));
    }

    fn key(&self, (gateway, epoch): Transition) -> String {
        format!(
            "gateway/{}/{}/{epoch}",
            self.cluster.generation(),
            gateway.0
        )
    }
}

/// An assignment by the leader that is being committed.
pub(super) struct Assignment {
    pub(super) transition: Transition,
    pub(super) gateway_name: String,
    /// The unresponsive owner, if there is one, and when its lease was last renewed, as far as
    /// known.
    pub(super) from: Option<(String, Instant)>,
    /// Whether that time is a sign of life of the owner itself.
    pub(super) is_renewal_known: bool,
    /// Whether the owner is proven dead.
    pub(super) is_fenced: bool,
    pub(super) to: String,
    /// The time when this member began to lead.
    pub(super) elected: Instant,
    pub(super) proposed: Instant,
}

impl Assignment {
    /// Records the leader's phases.
    pub(super) fn committed(&self, timeline: &Timeline) {
        let of = self.transition;
        let to = self.to.as_str();
        timeline.phase(of, TakeoverPhase::Assign, self.proposed..Instant::now());
        let Some((from, renewed)) = &self.from else {
            return timeline.root(
                of,
                &self.gateway_name,
                "assignment",
                (None, to),
                self.proposed,
            );
        };
        let assigned = TimelineEntry::Assigned {
            from: from.clone(),
            to: self.to.clone(),
            cause: match self.is_fenced {
                true => TakeoverCause::Fenced,
                false => TakeoverCause::LeaseExpired,
            },
            carried_until: self.is_renewal_known.then_some(*renewed),
        };
        timeline.note(of, assigned);
        if *renewed < self.elected {
            timeline.phase(of, TakeoverPhase::Election, *renewed..self.elected);
        }
        let waited = self.elected.max(*renewed)..self.proposed;
        timeline.phase(of, TakeoverPhase::LeaseExpiry, waited);
        timeline.root(
            of,
            &self.gateway_name,
            "takeover",
            (Some(from), to),
            *renewed,
        );
    }
}
