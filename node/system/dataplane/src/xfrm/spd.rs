//! The desired policies: the Child SAs that send and receive each flow. No I/O.

use super::{
    flows::{PolicyDirection, PolicyFlow},
    policies::XfrmPolicyId,
};
use std::collections::{BTreeMap, BTreeSet};

/// The policies of all Child SAs. Other kernel policies are not tracked.
#[derive(Debug, Default)]
pub(super) struct XfrmSpd {
    entries: BTreeMap<PolicyFlow, FlowEntry>,
    /// Policies that may differ from the kernel's.
    dirty: BTreeSet<XfrmPolicyId>,
}

#[derive(Debug, Default)]
struct FlowEntry {
    /// Inbound SPIs of the Child SAs that may send. The last one is used.
    senders: Vec<u32>,
    /// The receiving `reqid`s, each with its number of Child SAs.
    receivers: Vec<(u32, usize)>,
}

impl XfrmSpd {
    /// Adds a receiver for these flows.
    pub(super) fn add_receiver(&mut self, flows: &[PolicyFlow], reqid: u32) {
        for flow in flows {
            let receivers = &mut self.entries.entry(*flow).or_default().receivers;
            match receivers.iter_mut().find(|(r, _)| *r == reqid) {
                Some((_, count)) => *count += 1,
                None => {
                    receivers.push((reqid, 1));
                    self.touch(*flow, &[PolicyDirection::In, PolicyDirection::Forward]);
                }
            }
        }
    }

    /// Removes a receiver from these flows.
    pub(super) fn remove_receiver(&mut self, flows: &[PolicyFlow], reqid: u32) {
        for flow in flows {
            let Some(entry) = self.entries.get_mut(flow) else {
                continue;
            };
            let Some(at) = entry.receivers.iter().position(|(r, _)| *r == reqid) else {
                continue;
            };
            entry.receivers[at].1 -= 1;
            if entry.receivers[at].1 == 0 {
                entry.receivers.remove(at);
                self.touch(*flow, &[PolicyDirection::In, PolicyDirection::Forward]);
            }
        }
    }

    /// Adds a sender for these flows, with the highest or the lowest precedence.
    pub(super) fn add_sender(&mut self, flows: &[PolicyFlow], spi_in: u32, before_others: bool) {
        for flow in flows {
            let senders = &mut self.entries.entry(*flow).or_default().senders;
            senders.retain(|spi| *spi != spi_in);
            let at = if before_others { senders.len() } else { 0 };
            senders.insert(at, spi_in);
            self.touch(*flow, &[PolicyDirection::Out]);
        }
    }

    /// Removes a sender from these flows.
    pub(super) fn remove_sender(&mut self, flows: &[PolicyFlow], spi_in: u32) {
        for flow in flows {
            if let Some(entry) = self.entries.get_mut(flow) {
                entry.senders.retain(|spi| *spi != spi_in);
                self.touch(*flow, &[PolicyDirection::Out]);
            }
        }
    }

    /// Marks the outbound policies of these flows as dirty.
    pub(super) fn refresh(&mut self, flows: &[PolicyFlow]) {
        for flow in flows {
            self.touch(*flow, &[PolicyDirection::Out]);
        }
    }

    /// Whether any of these flows has a sender.
    pub(super) fn is_sent(&self, flows: &[PolicyFlow]) -> bool {
        flows.iter().any(|flow| {
            self.entries
                .get(flow)
                .is_some_and(|e| !e.senders.is_empty())
        })
    }

    /// Returns the Child SAs that may send a flow, in order of precedence.
    pub(super) fn senders(&self, flow: &PolicyFlow) -> impl Iterator<Item = u32> + '_ {
        let entry = self.entries.get(flow);
        entry
            .into_iter()
            .flat_map(|e| e.senders.iter().rev().copied())
    }

    /// Returns the `reqid`s that receive a flow.
    pub(super) fn receivers(&self, flow: &PolicyFlow) -> Vec<u32> {
        let entry = self.entries.get(flow);
        let receivers = entry.into_iter().flat_map(|e| &e.receivers);
        receivers.map(|(reqid, _)| *reqid).collect()
    }

    fn touch(&mut self, flow: PolicyFlow, directions: &[PolicyDirection]) {
        for &direction in directions {
            self.dirty.insert(XfrmPolicyId { flow, direction });
        }
    }

    /// Takes the dirty policies, inbound first so that replies to outbound packets are accepted.
    pub(super) fn take_dirty(&mut self) -> Vec<XfrmPolicyId> {
        let mut dirty: Vec<_> = std::mem::take(&mut self.dirty).into_iter().collect();
        dirty.sort_by_key(|id| id.direction == PolicyDirection::Out);
        for id in &dirty {
            let unused = |e: &FlowEntry| e.senders.is_empty() && e.receivers.is_empty();
            if self.entries.get(&id.flow).is_some_and(unused) {
                self.entries.remove(&id.flow);
            }
        }
        dirty
    }

    /// Marks a policy as dirty again after a failed update.
    pub(super) fn try_again(&mut self, id: XfrmPolicyId) {
        self.dirty.insert(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [PolicyFlow; 0] = [];

    fn flow(remote: &str) -> PolicyFlow {
        PolicyFlow {
            remote: remote.parse().unwrap(),
            ..PolicyFlow::everything(true)
        }
    }

    fn directions(spd: &mut XfrmSpd) -> Vec<PolicyDirection> {
        spd.take_dirty().iter().map(|id| id.direction).collect()
    }

    #[test]
    fn a_rekey_changes_who_sends_and_not_who_may_receive() {
        use PolicyDirection::{Forward, In, Out};
        let mut spd = XfrmSpd::default();
        let flows = [flow("10.2.0.0/16")];
        spd.add_receiver(&flows, 7);
        spd.add_sender(&flows, 1, true);
        assert_eq!(directions(&mut spd), [In, Forward, Out]);
        spd.add_receiver(&flows, 7);
        spd.add_sender(&flows, 2, true);
        assert_eq!(directions(&mut spd), [Out]);
        assert_eq!(spd.senders(&flows[0]).collect::<Vec<_>>(), [2, 1]);
        spd.remove_sender(&flows, 1);
        spd.remove_receiver(&flows, 7);
        assert_eq!(directions(&mut spd), [Out]);
        assert_eq!(spd.receivers(&flows[0]), [7]);
        spd.remove_sender(&flows, 2);
        spd.remove_receiver(&flows, 7);
        assert_eq!(directions(&mut spd), [In, Forward, Out]);
        assert!(spd.entries.is_empty(), "nothing is kept");
    }

    #[test]
    fn who_gives_way_sends_once_there_is_no_other() {
        let mut spd = XfrmSpd::default();
        let flows = [flow("10.2.0.0/16")];
        spd.add_sender(&flows, 1, true);
        spd.add_sender(&flows, 2, false);
        assert_eq!(spd.senders(&flows[0]).next(), Some(1));
        spd.add_sender(&flows, 2, true);
        assert_eq!(spd.senders(&flows[0]).next(), Some(2));
        spd.remove_sender(&flows, 2);
        assert_eq!(spd.senders(&flows[0]).next(), Some(1));
        assert!(spd.is_sent(&flows));
        assert!(!spd.is_sent(&ALL));
    }

    #[test]
    fn kinds_that_share_a_flow_both_receive_it() {
        let mut spd = XfrmSpd::default();
        let shared = flow("10.2.0.0/16");
        spd.add_receiver(&[shared], 7);
        spd.add_receiver(&[shared, flow("10.3.0.0/16")], 8);
        assert_eq!(spd.receivers(&shared), [7, 8]);
        spd.remove_receiver(&[shared], 7);
        assert_eq!(spd.receivers(&shared), [8]);
    }
}
