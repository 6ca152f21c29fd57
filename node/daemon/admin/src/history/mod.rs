//! The recent past of the cluster: its [`traffic`] and its [`takeovers`].
//!
//! The history is kept in memory and in a [file](mod@file), and costs no commit. Each member adds
//! what it has measured, and asks the others for the changes of their copies: at each sample, and
//! before it answers a call. Merging does not depend on the order, so the copies converge, and a
//! member's figures outlive it.

pub(crate) mod file;
mod takeovers;
mod traffic;

use crate::forward;
use evergate_member::cluster::MemberContext;
use evergate_model::{GatewayId, UnixMillis};
use evergate_proto::{
    admin::{GetHistoryResponse, ListTakeoversResponse},
    forward::{
        HistoryChanges, HistoryPosition, HistoryRequest, call_reply::Result as Answer,
        call_request::Call,
    },
};
use evergate_sync::Mutex;
use futures::future::join_all;
use std::{collections::BTreeMap, time::Duration};
use takeovers::Takeovers;
use traffic::{KEPT_MS, Reading, STEP_MS, Samples};

/// Sampling interval of the counters. A report of the doctor covers up to twice this time.
pub(crate) const SAMPLING_PERIOD: Duration = Duration::from_secs(5);

/// Time beyond the sampling period in which every member has taken its next sample.
const SAMPLING_SLACK: Duration = Duration::from_secs(1);

/// This member's copy of the history.
#[derive(Default)]
pub(crate) struct History(Mutex<LocalCopy>);

#[derive(Default)]
struct LocalCopy {
    /// Numbers the changes of samples and takeovers.
    changes: u64,
    samples: Samples,
    takeovers: Takeovers,
    /// The number of the last event that was searched for takeovers.
    last_event: u64,
    /// How far the copy of each other member has been merged.
    positions: BTreeMap<String, HistoryPosition>,
}

impl History {
    /// Adds what this process has carried since the last call, given the data plane's totals.
    pub(crate) fn sample(&self, node: &MemberContext, bytes_in: u64, bytes_out: u64) {
        let parts = &node.gateways.parts;
        let ike_sas: u32 = node
            .replica
            .read(|state| state.gateways().map(|(id, _)| state.established(id)).sum());
        let now = parts.local.clock.now();
        let reading = Reading {
            at_ms: now.0,
            date_ms: parts.local.clock.shown(now),
            counters: [bytes_in, bytes_out, parts.events.established()],
            ike_sas,
        };
        let mut copy = self.0.lock();
        let change = copy.next_change();
        copy.samples.count(process(node), reading, change);
    }

    /// Merges the changes of all members that answer.
    pub(crate) async fn exchange(&self, node: &MemberContext) {
        self.collect(node);
        let mut others = node.replica.cluster().serving_members();
        others.retain(|member| member.name != node.name);
        let is_member = |name: &String| others.iter().any(|member| member.name == *name);
        self.0.lock().positions.retain(|name, _| is_member(name));
        join_all(others.iter().map(|member| self.ask(node, &member.name))).await;
    }

    /// Answers another member's part of an exchange.
    pub(crate) fn answer(&self, node: &MemberContext, request: HistoryRequest) -> HistoryChanges {
        self.collect(node);
        self.0.lock().answer(process(node), request)
    }

    /// Returns the steps of the last hour that all members have finished counting.
    pub(crate) async fn traffic(&self, node: &MemberContext) -> GetHistoryResponse {
        self.exchange(node).await;
        let clock = &node.clock;
        let pending_ms = micros(SAMPLING_PERIOD + SAMPLING_SLACK) / 1000;
        let until_ms = clock.now().0.saturating_sub(pending_ms);
        let mut samples = self.0.lock().samples.list(until_ms);
        let now_ms = clock.shown(clock.now());
        let last_hour = now_ms.saturating_sub(KEPT_MS)..=now_ms + STEP_MS;
        samples.retain(|sample| last_hour.contains(&sample.time_ms));
        GetHistoryResponse {
            samples,
            step_ms: STEP_MS,
        }
    }

    /// Returns at most `limit` takeovers, or all for 0, newest first.
    pub(crate) async fn takeovers(
        &self,
        node: &MemberContext,
        limit: u32,
    ) -> ListTakeoversResponse {
        self.exchange(node).await;
        let date = |at_ms| node.clock.shown(UnixMillis(at_ms));
        let mut listed = self.0.lock().takeovers.list(date);
        if limit > 0 {
            listed.truncate(limit as usize);
        }
        node.replica.read(|state| {
            for (id, takeover) in &mut listed {
                state
                    .gateway_name(GatewayId(*id))
                    .clone_into(&mut takeover.gateway);
            }
        });
        ListTakeoversResponse {
            takeovers: listed.into_iter().map(|(_, takeover)| takeover).collect(),
        }
    }

    /// Adds what this process and the event log know of new takeovers.
    fn collect(&self, node: &MemberContext) {
        // In this order, the assignment of every measured takeover is among the events.
        let measured = takeovers::measured(node);
        let after = self.0.lock().last_event;
        let (logged, last_event) = node
            .replica
            .read(|state| (takeovers::logged(state, after), state.last_event()));
        let mut copy = self.0.lock();
        copy.last_event = last_event;
        let change = copy.next_change();
        copy.takeovers.merge(logged, change);
        copy.takeovers.merge(measured, change);
    }

    async fn ask(&self, node: &MemberContext, member: &str) {
        let request = self.0.lock().request(process(node), member);
        let answer = forward::probe(node, member, Call::History(request)).await;
        if let Ok(Some(Answer::History(changes))) = answer {
            self.0.lock().merge(member, changes);
        }
    }
}

impl LocalCopy {
    fn next_change(&mut self) -> u64 {
        self.changes += 1;
        self.changes
    }

    fn request(&self, process: u64, member: &str) -> HistoryRequest {
        HistoryRequest {
            after: self.positions.get(member).copied(),
            samples: self.samples.latest_of(process),
        }
    }

    fn answer(&mut self, process: u64, request: HistoryRequest) -> HistoryChanges {
        let changes = self.next_change();
        self.samples.merge(request.samples, changes);
        let after = request.after.filter(|after| after.process == process);
        let after = after.map_or(0, |after| after.changes);
        HistoryChanges {
            position: Some(HistoryPosition { process, changes }),
            samples: self.samples.changed_after(after),
            takeovers: self.takeovers.changed_after(after),
        }
    }

    fn merge(&mut self, member: &str, changes: HistoryChanges) {
        let change = self.next_change();
        self.samples.merge(changes.samples, change);
        self.takeovers.merge(changes.takeovers, change);
        if let Some(position) = changes.position {
            self.positions.insert(member.to_owned(), position);
        }
    }
}

/// Identifies this process by both halves of its incarnation.
fn process(node: &MemberContext) -> u64 {
    let incarnation = node.me.incarnation;
    u64::try_from((incarnation ^ (incarnation >> 64)) & u128::from(u64::MAX)).unwrap_or(0)
}

/// A duration in whole microseconds.
pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The copy of a process that has received 10,000 bytes in the step that ends at 20 s.
    fn carrying(process: u64) -> LocalCopy {
        let mut copy = LocalCopy::default();
        for at_ms in [10_000, 20_000] {
            let reading = Reading {
                at_ms,
                date_ms: at_ms,
                counters: [at_ms, 0, 0],
                ike_sas: 1,
            };
            let change = copy.next_change();
            copy.samples.count(process, reading, change);
        }
        copy
    }

    /// Returns the number of samples in the reply.
    fn exchange(caller: (&mut LocalCopy, u64), called: (&mut LocalCopy, u64)) -> usize {
        let changes = called.0.answer(called.1, caller.0.request(caller.1, "m"));
        let count = changes.samples.len();
        caller.0.merge("m", changes);
        count
    }

    #[test]
    fn traffic_outlives_its_process_and_is_sent_once() {
        let mut dying = carrying(1);
        let mut survivor = carrying(2);
        exchange((&mut dying, 1), (&mut survivor, 2));
        let mut restarted = LocalCopy::default();
        assert_eq!(exchange((&mut restarted, 3), (&mut survivor, 2)), 2);
        assert_eq!(exchange((&mut restarted, 3), (&mut survivor, 2)), 0);
        assert_eq!(restarted.samples.list(20_000)[0].bits_in_per_second, 16_000);
        // The position in one process says nothing about the next.
        assert_eq!(exchange((&mut restarted, 3), (&mut carrying(4), 4)), 1);
    }
}
