//! Reports the monthly volume of the users of connections with `access_rules`.
//!
//! The meter reads a Child SA once more before it is removed, so a short session counts too. What
//! is not reported yet is lost when the gateway changes its owner.

use super::AT_ONCE;
use crate::{children::counters::ChildCounters, service::GatewayService};
use evergate_ike::{
    policy::{Bucket, Principal},
    record::Record,
};
use evergate_model::UnixMillis;
use evergate_state::{Command, PeerAttributes, RecordCommand, State, Traffic};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::task::yield_now;

evergate_catalog::limits! {
    /// Time after which the traffic of users is added to their monthly volumes, unless one is near
    /// its limit. A takeover loses at most this much of the count.
    const REPORT_INTERVAL: Duration = Duration::from_secs(30);
}

/// A gateway reports at once when it has carried one part in this many of what a bucket has left.
/// So this many gateways together do not exceed a limit unnoticed.
const PARTS: u64 = 16;

/// Users whose counters are read before other tasks may run.
const PIECE: usize = 256;

/// A user whose traffic is metered.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct MeteredUser {
    principal: Principal,
    /// The groups that the principal's source has given. A user's entry is read anew instead.
    granted: Vec<String>,
}

/// Starts counting a Child SA from these counters, if its connection has `access_rules`.
pub(crate) fn watch(service: &GatewayService, spi_in: u32, so_far: Traffic) {
    let user = service.parts.log.read(|state| {
        let record = state.sa(state.spi_owner(spi_in)?)?;
        let PeerAttributes {
            principal, groups, ..
        } = state.access_of(record, state.clock())?.attributes;
        let granted = if principal.source.has_entries() {
            Vec::new()
        } else {
            groups
        };
        Some(Arc::new(MeteredUser { principal, granted }))
    });
    if let Some(user) = user {
        service
            .volumes
            .watch((user, Traffic::default()), spi_in, so_far);
    }
}

/// Starts counting the Child SAs that were installed before their connection had `access_rules`.
pub(crate) fn adopt(service: &GatewayService, record: &Record, counters: &mut ChildCounters<'_>) {
    for spi_in in record.children().iter().map(|child| child.spi_in) {
        if !service.volumes.is_watched(spi_in)
            && let Some(so_far) = counters.traffic(spi_in)
        {
            watch(service, spi_in, so_far);
        }
    }
}

/// The traffic that is not reported yet.
#[derive(Default)]
pub(crate) struct VolumeReporter {
    /// The bytes and the limit of each bucket.
    pending: BTreeMap<Bucket, (u64, Option<u64>)>,
    /// The time by which all of it is reported.
    due_at: Option<UnixMillis>,
    /// The time of the next reading, while no quota limits a volume.
    read_at: Option<UnixMillis>,
    reports: u64,
}

impl VolumeReporter {
    /// Reads the meter, and reports what is due. Returns whether there is anything to watch.
    pub(crate) async fn finish(&mut self, service: &GatewayService) -> bool {
        let log = &service.parts.log;
        let now = service.parts.local.clock.now();
        let has_limit = log.read(|state| {
            let mut quotas = state.policy().access.quotas.iter();
            quotas.any(|quota| quota.monthly_volume.is_some())
        });
        if !self.begin_reading(now, has_limit) {
            return true;
        }
        let users = service.volumes.keys();
        for piece in users.chunks(PIECE) {
            for user in piece {
                let traffic = service.volumes.take(&*service.parts.plane, user);
                if let bytes @ 1.. = traffic.bytes_in.saturating_add(traffic.bytes_out) {
                    log.read(|state| self.count(state, user, bytes));
                }
            }
            yield_now().await;
        }
        let due = self.take_due(now, |bucket| log.read(|s| s.volume_of(bucket, now)));
        for some in due.chunks(AT_ONCE) {
            self.reports += 1;
            let change = RecordCommand::AddVolumes {
                gateway: service.gateway,
                epoch: service.epoch,
                number: self.reports,
                volumes: some.to_vec(),
            };
            if !service
                .report(Command::ChangeRecords(Box::new(change)))
                .await
            {
                break;
            }
        }
        self.read_at = self.read_at.filter(|_| !users.is_empty());
        !(users.is_empty() && self.pending.is_empty())
    }

    /// Whether the meter is read in this round. A reading costs about as much for each user as the
    /// access rules do for a packet, so without a limit there is only one for each report.
    fn begin_reading(&mut self, now: UnixMillis, has_limit: bool) -> bool {
        if has_limit {
            self.read_at = None;
        } else if self.read_at.is_some_and(|at| now < at) {
            return false;
        } else {
            (self.read_at, self.due_at) = (Some(now + REPORT_INTERVAL), Some(now));
        }
        true
    }

    /// Adds a user's traffic to the user's own bucket, and to that of a shared quota.
    fn count(&mut self, state: &State, user: &MeteredUser, bytes: u64) {
        let who = &user.principal;
        let groups = match who.source.has_entries() {
            true => state.groups_of(who),
            false => &user.granted,
        };
        let quota = state.policy().access.quota_for(who, groups);
        let own_limit = quota.filter(|q| !q.shared).and_then(|q| q.monthly_volume);
        self.add(Bucket::User(who.counted_as()), bytes, own_limit);
        if let Some(shared) = quota.filter(|quota| quota.shared) {
            self.add(shared.bucket(who), bytes, shared.monthly_volume);
        }
    }

    fn add(&mut self, bucket: Bucket, bytes: u64, limit: Option<u64>) {
        let pending = self.pending.entry(bucket).or_default();
        *pending = (pending.0.saturating_add(bytes), limit);
    }

    /// Removes and returns what must be reported now, given the volumes that are `reported`.
    fn take_due(
        &mut self,
        now: UnixMillis,
        reported: impl Fn(&Bucket) -> u64,
    ) -> Vec<(Bucket, u64)> {
        let is_time = *self.due_at.get_or_insert(now + REPORT_INTERVAL) <= now;
        let mut due = Vec::new();
        self.pending.retain(|bucket, (bytes, limit)| {
            let left = limit.map_or(0, |limit| limit.saturating_sub(reported(bucket)));
            let is_due = is_time || (left > 0 && *bytes >= left / PARTS);
            due.extend(is_due.then(|| (bucket.clone(), *bytes)));
            !is_due
        });
        if self.pending.is_empty() {
            self.due_at = None;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_limit_the_meter_is_read_once_for_each_report() {
        let mut reporter = VolumeReporter::default();
        let rounds = [(0, false), (29, false), (30, false), (31, true), (32, true)];
        let read = rounds.map(|(second, has_limit)| {
            reporter.begin_reading(UnixMillis(second * 1000), has_limit)
        });
        assert_eq!(read, [true, false, true, true, true]);
    }

    #[test]
    fn traffic_is_reported_at_intervals_and_at_once_near_a_limit() {
        let mut reporter = VolumeReporter::default();
        let bucket = Bucket::User("alice".into());
        let mut round = |second: u64, bytes, reported: u64| {
            if bytes > 0 {
                reporter.add(bucket.clone(), bytes, Some(16_000));
            }
            let due = reporter.take_due(UnixMillis(second * 1000), |_| reported);
            due.first().map(|(_, bytes)| *bytes)
        };
        assert_eq!(round(0, 10, 0), None);
        assert_eq!(round(29, 10, 0), None);
        assert_eq!(round(30, 0, 0), Some(20));
        assert_eq!(round(90, 0, 20), None, "an idle tunnel costs no commit");
        assert_eq!(round(91, 1000, 20), Some(1000));
        assert_eq!(round(92, 10, 1020), None);
        // Another gateway has used nearly all.
        assert_eq!(round(93, 0, 15_900), Some(10));
        assert_eq!(round(94, 5000, 16_000), None, "nothing is left to protect");
    }
}
