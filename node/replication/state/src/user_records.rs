//! What is recorded about users beside their entries: expiry, last login and monthly volume.
//!
//! Dates and months belong to the calendar, from which the cluster's clock differs after a
//! downtime. These records therefore hold calendar times.

use crate::{
    address_history::AddressHistory,
    calendar::Calendar,
    command::{Outcome, Refusal},
    limits::MAX_VOLUMES,
    state::State,
};
use evergate_ike::{
    policy::{Bucket, ChunkedMap, Principal, Quota, User, local_user, names_in},
    record::{AnyPhase, Record},
};
use evergate_model::{GatewayId, UnixMillis};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Months whose volumes are kept beside the present one's, in case that the date is wrong.
const OTHER_MONTHS: usize = 3;

/// A change of the records about users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordCommand {
    /// Sets the time at which a user expires.
    #[non_exhaustive]
    SetExpiry {
        /// The user's name.
        name: String,
        /// The calendar time; `None` for never.
        at: Option<UnixMillis>,
        /// The expected and the new entry, if the same step does what
        /// [`Command::SetUser`](crate::Command::SetUser) does.
        entry: Option<(Option<User>, User)>,
    },
    /// Adds traffic to the volumes of the present month.
    AddVolumes {
        /// The gateway that has carried the traffic.
        gateway: GatewayId,
        /// The epoch of the proposer.
        epoch: u32,
        /// Grows with each report of an epoch, so that a repeated proposal counts once.
        number: u64,
        /// Bytes of inner packets since the last report.
        volumes: Vec<(Bucket, u64)>,
    },
    /// Corrects the calendar.
    SetCalendarOffset {
        /// The milliseconds by which the calendar is ahead of the cluster's clock.
        offset: i64,
        /// The time on the cluster's clock from which this offset holds.
        #[serde(default)]
        since: UnixMillis,
    },
}

/// The records. All times are calendar times.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserRecords {
    pub(crate) calendar: Calendar,
    /// For users who have an entry.
    expiries: ChunkedMap<String, UnixMillis>,
    /// No user expires or is shut out between the latest entry and this time.
    next_expiry: Option<UnixMillis>,
    /// For users who have an entry.
    last_logins: ChunkedMap<String, UnixMillis>,
    /// The end of the month that `volumes` are for.
    month_end: UnixMillis,
    volumes: ChunkedMap<Bucket, u64>,
    /// The ends and the volumes of the other months with traffic, in the order in which they were
    /// left.
    #[serde(default)]
    other_months: Vec<(UnixMillis, ChunkedMap<Bucket, u64>)>,
    /// The epoch and the number of each gateway's latest report.
    reports: BTreeMap<GatewayId, (u32, u64)>,
    pub(crate) history: AddressHistory,
}

impl UserRecords {
    /// Follows the removal of a user. The history of addresses stays.
    pub(crate) fn forget(&mut self, user: &str) {
        self.expiries.remove(user);
        self.last_logins.remove(user);
        let bucket = Bucket::User(user.to_owned());
        self.volumes.remove(&bucket);
        for (_, volumes) in &mut self.other_months {
            volumes.remove(&bucket);
        }
    }

    /// Begins to count for the month with this end, or resumes if a wrong date has interrupted it.
    fn change_month(&mut self, end: UnixMillis) {
        let left = (self.month_end, std::mem::take(&mut self.volumes));
        self.month_end = end;
        if let Some(at) = self.other_months.iter().position(|month| month.0 == end) {
            self.volumes = self.other_months.remove(at).1;
        }
        if !left.1.is_empty() {
            self.other_months.push(left);
        }
        if self.other_months.len() > OTHER_MONTHS {
            self.other_months.remove(0);
        }
    }

    pub(crate) fn on_cluster_clock(&self, calendar: UnixMillis) -> UnixMillis {
        let offset = self.calendar.offset.saturating_neg();
        UnixMillis(calendar.0.saturating_add_signed(offset))
    }
}

impl State {
    /// The calendar time at which a user expires.
    pub fn expiry_date(&self, user: &str) -> Option<UnixMillis> {
        self.records().expiries.get(user).copied()
    }

    /// The time at which a user expires, on the cluster's clock.
    pub fn expiry_of(&self, user: &str) -> Option<UnixMillis> {
        Some(self.records().on_cluster_clock(self.expiry_date(user)?))
    }

    /// Whether a user had expired at the time of the latest entry.
    pub fn has_expired(&self, user: &str) -> bool {
        let now = self.calendar_time(self.clock());
        self.expiry_date(user).is_some_and(|at| at <= now)
    }

    /// The time on the cluster's clock from which an entry is needed, so that a user expires.
    pub fn next_expiry(&self) -> Option<UnixMillis> {
        let records = self.records();
        records.next_expiry.map(|at| records.on_cluster_clock(at))
    }

    /// The calendar time of the last login of a user who has an entry.
    pub fn last_login(&self, user: &str) -> Option<UnixMillis> {
        self.records().last_logins.get(user).copied()
    }

    /// The bytes that were reported for a bucket in the month of `now`.
    pub fn volume_of(&self, bucket: &Bucket, now: UnixMillis) -> u64 {
        let records = self.records();
        let is_current = self.calendar_time(now) < records.month_end;
        let used = records.volumes.get(bucket).filter(|_| is_current);
        used.copied().unwrap_or(0)
    }

    /// The bytes that count against this quota for a user in the month of `now`; without a quota,
    /// the user's own.
    pub fn volume_used(&self, quota: Option<&Quota>, user: &Principal, now: UnixMillis) -> u64 {
        let own = || Bucket::User(user.counted_as());
        self.volume_of(&quota.map_or_else(own, |quota| quota.bucket(user)), now)
    }

    /// The start of the next month, if this quota's volume is used up for a user.
    pub fn volume_renews(
        &self,
        quota: &Quota,
        user: &Principal,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        let is_used_up = quota.monthly_volume? <= self.volume_used(Some(quota), user, now);
        let end = is_used_up.then(|| end_of_month(self.calendar_time(now)))?;
        Some(self.records().on_cluster_clock(end))
    }

    pub(crate) fn records(&self) -> &UserRecords {
        &self.body.people.records
    }

    /// Applies [`Command::ChangeRecords`](crate::Command::ChangeRecords).
    pub(crate) fn change_records(&mut self, change: &RecordCommand) -> Result<Outcome, Refusal> {
        match change {
            RecordCommand::SetExpiry { name, at, entry } => {
                if let Some((expected, user)) = entry {
                    self.set_user(name, expected.as_ref(), Some(user))?;
                } else if self.user_entry(name).is_none() {
                    return Err(Refusal::StaleUser(name.clone()));
                }
                self.set_expiry(name, *at);
            }
            RecordCommand::AddVolumes {
                gateway,
                epoch,
                number,
                volumes,
            } => {
                self.check_epoch(*gateway, *epoch)?;
                let reports = &mut self.body.people.records.reports;
                let latest = reports.entry(*gateway).or_default();
                if *latest < (*epoch, *number) {
                    *latest = (*epoch, *number);
                    self.add_volumes(volumes);
                }
            }
            RecordCommand::SetCalendarOffset { offset, since } => {
                self.correct_calendar(*offset, *since);
                self.review_month();
                self.review_expiries();
            }
        }
        Ok(Outcome::Applied)
    }

    fn set_expiry(&mut self, name: &str, at: Option<UnixMillis>) {
        let records = &mut self.body.people.records;
        match at {
            Some(at) => records.expiries.insert(name.to_owned(), at),
            None => records.expiries.remove(name),
        };
        self.expect_expiry(at);
        self.body.user_changes += 1;
    }

    /// Notes a calendar time at which a user expires or is shut out.
    pub(crate) fn expect_expiry(&mut self, at: Option<UnixMillis>) {
        let now = self.calendar_time(self.clock());
        let records = &mut self.body.people.records;
        let ahead = [records.next_expiry, at.filter(|at| *at > now)];
        records.next_expiry = ahead.into_iter().flatten().min();
    }

    /// Follows the clock: whoever watches the users learns that one has expired.
    pub(crate) fn expire_users(&mut self) {
        if self.next_expiry().is_some_and(|at| at <= self.clock()) {
            self.review_expiries();
        }
    }

    fn review_expiries(&mut self) {
        self.find_next_expiry();
        self.body.user_changes += 1;
    }

    pub(crate) fn find_next_expiry(&mut self) {
        let now = self.calendar_time(self.clock());
        let all = self
            .records()
            .expiries
            .values()
            .copied()
            .chain(self.shut_out_times());
        let next = all.filter(|at| *at > now).min();
        self.body.people.records.next_expiry = next;
    }

    fn review_month(&mut self) {
        let month_end = end_of_month(self.calendar_time(self.clock()));
        let people = &mut self.body.people;
        if people.records.month_end != month_end {
            people.records.change_month(month_end);
            people.changes += 1;
        }
    }

    fn add_volumes(&mut self, volumes: &[(Bucket, u64)]) {
        self.review_month();
        for (bucket, bytes) in volumes {
            let known = &self.records().volumes;
            let is_stranger = matches!(bucket, Bucket::User(n) if self.user_entry(n).is_none());
            if is_stranger && known.len() >= MAX_VOLUMES && !known.contains_key(bucket) {
                continue;
            }
            let before = known.get(bucket).copied().unwrap_or(0);
            let after = before.saturating_add(*bytes);
            // Groups from RADIUS are not known here, so any quota may be the user's.
            let mut limits = self.policy().access.quotas.iter().filter_map(|quota| {
                let may_apply = match bucket {
                    Bucket::User(_) => !quota.shared,
                    Bucket::Shared(name) => quota.name == *name,
                };
                quota.monthly_volume.filter(|_| may_apply)
            });
            let is_used_up = limits.any(|limit| before < limit && limit <= after);
            let people = &mut self.body.people;
            people.changes += u64::from(is_used_up);
            people.records.volumes.insert(bucket.clone(), after);
        }
    }

    /// Notes the login of a record that is about to be written.
    pub(crate) fn note_login(&mut self, record: &Record) {
        let was_up = self
            .sa(record.id)
            .is_some_and(|old| old.phase.established().is_some());
        let is_new = !was_up && record.identities().is_some();
        let Some(e) = record.phase.established().filter(|_| is_new) else {
            return;
        };
        // A rekey makes a record with the same times.
        let at = e.resumed.unwrap_or(e.authenticated);
        let login = e.login.as_deref();
        let names = login.map_or_else(|| names_in(&e.remote_id), |l| vec![local_user(&l.user)]);
        let Some(user) = names.into_iter().find(|n| self.user_entry(n).is_some()) else {
            return;
        };
        if self
            .principal_of(record)
            .is_some_and(|p| !p.source.has_entries())
        {
            return;
        }
        let date = self.calendar_time(at);
        let people = &mut self.body.people;
        let device = login.and_then(|login| people.devices.get_mut(login.enrolled_device()?));
        if let Some(device) = device.filter(|device| device.owner == user) {
            device.last_login = device.last_login.max(Some(date));
        }
        let last = people
            .records
            .last_logins
            .get_or_insert_with(user, UnixMillis::default);
        *last = date.max(*last);
    }
}

/// The first moment of the month after that of `at`, in UTC.
pub(crate) fn end_of_month(at: UnixMillis) -> UnixMillis {
    const DAY_MS: u64 = 86_400_000;
    /// The days of 400 years, after which leap years repeat.
    const CYCLE: u64 = 146_097;
    let day = at.0 / DAY_MS;
    let mut lengths = (1970_u32..2370).flat_map(|year| {
        let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year == 2000);
        let february = 28 + u64::from(is_leap);
        [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]
    });
    let mut end = day - day % CYCLE;
    while end <= day {
        end += lengths.next().unwrap_or(CYCLE);
    }
    UnixMillis(end.saturating_mul(DAY_MS))
}
