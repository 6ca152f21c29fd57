//! Tracks loss of quorum, for the log and for operators.

use super::{Coordinator, now};
use evergate_catalog::log;
use evergate_cluster::Replica;
use evergate_ownership::lease::BootTime;
use evergate_sync::Mutex;
use std::time::{Duration, Instant};

evergate_catalog::limits! {
    /// Delay before majority loss is reported. Between near members, an election takes less.
    const LONGER: Duration = Duration::from_secs(1);

    /// Time without a reply after which the leader is presumed gone, or twice `renew` if that is
    /// longer. The leader answers lease requests continuously.
    const HEARD: Duration = Duration::from_millis(500);
}

/// Advice for operators when quorum is lost.
pub const ADVICE: &str = "start the other members, or repair the network between them; if most of them are gone for good, see `evergate recover`";

/// Tracks how long quorum has been lost.
#[derive(Default)]
pub struct Quorum(Mutex<QuorumLoss>);

#[derive(Default)]
struct QuorumLoss {
    /// Time of the leader's last reply.
    heard: Option<Instant>,
    since: Option<Instant>,
    said: bool,
    /// The last time at which quorum had been lost for longer than a takeover may take.
    long_lost: Option<BootTime>,
}

impl Quorum {
    /// Returns how long quorum has been lost, if longer than an election takes.
    pub fn lost_for(&self) -> Option<Duration> {
        let since = self.0.lock().since?.elapsed();
        (since > LONGER).then_some(since)
    }

    /// Whether a leader with a majority has granted a request for leases, even an empty one, and
    /// quorum has not been lost since. The leader then counts this process among the candidates for
    /// gateways.
    pub(crate) fn is_confirmed(&self) -> bool {
        let is_heard = self.0.lock().heard.is_some();
        is_heard && self.lost_for().is_none()
    }

    /// Whether no leader has replied yet, or quorum is lost, however briefly. The supervisor is
    /// notified when a loss begins.
    pub(super) fn is_in_doubt(&self) -> bool {
        let lost = self.0.lock();
        lost.heard.is_none() || lost.since.is_some()
    }

    /// Records a reply from the leader.
    pub(super) fn heard(&self) {
        self.0.lock().heard = Some(Instant::now());
    }

    /// Returns the time of a leader's last reply.
    pub(super) fn last_heard(&self) -> Option<Instant> {
        self.0.lock().heard
    }

    /// Returns the end of the last outage that lasted longer than an election.
    pub(super) fn returned(&self) -> Option<BootTime> {
        self.0.lock().long_lost
    }

    /// Logs loss and recovery of quorum. A follower relies on its leader to count the majority.
    pub(super) fn look(&self, coordinator: &Coordinator, replica: &Replica) {
        let leads = coordinator.leads();
        let counted = leads && (coordinator.is_alone() || coordinator.has_majority());
        let mut lost = self.0.lock();
        let there = match leads {
            true => counted,
            false => lost
                .heard
                .is_some_and(|at| at.elapsed() < HEARD.max(2 * coordinator.timing.renew)),
        };
        if !there {
            if lost.since.is_none() {
                coordinator.look_at_fitness();
            }
            let since = lost.since.get_or_insert_with(Instant::now).elapsed();
            let takeover = LONGER + coordinator.cluster.measured().commit() * 10;
            if since > takeover + coordinator.timing.election_timeout_max * 3 {
                lost.long_lost = Some(now());
            }
            // No leader answers a member that was removed, but the cluster has its quorum.
            if since > LONGER && !lost.said && !replica.is_outside() {
                lost.said = true;
                log!(
                    MajorityLost,
                    "no quorum: no new tunnel, rekey or takeover is possible, and only gateways in holdover forward; {ADVICE}"
                );
            }
            return;
        }
        if lost.said {
            log!(
                MajorityRestored,
                lost_ms = u64::try_from(lost.since.map_or(0, |s| s.elapsed().as_millis()))
                    .unwrap_or(u64::MAX),
                "quorum restored"
            );
        }
        (lost.since, lost.said) = (None, false);
    }
}
