//! Child SAs triggered by a packet (RFC 7296 §2.9).
//!
//! The packet's own selectors are offered first, so that a peer that narrows the offer keeps them.
//! Some peers keep nothing else, which would mean one Child SA per flow; these are offered the
//! widest selector covering the packet first.

use super::{
    Failure, SaCommand, agenda::OVERLAP, context::EstablishedContext, runtime::SaRuntime,
    transport_mode::SelectorSets,
};
use crate::record::{ChildRecord, ChildState};
use evergate_model::selector::{MAX_SELECTORS, TrafficSelector, covers};

evergate_catalog::limits! {
    /// Traffic-triggered Child SAs per child and IKE SA. Otherwise unbounded if the peer grants one
    /// per flow.
    const MAX_TRIGGERED_CHILDREN: usize = 16;
}

/// The narrowest selectors that match a packet's flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TriggerFlow {
    /// The local selector.
    pub local: TrafficSelector,
    /// The remote selector.
    pub remote: TrafficSelector,
}

impl TriggerFlow {
    /// Whether a Child SA carries it.
    pub fn is_carried_by(&self, child: &ChildRecord) -> bool {
        self.is_within(&child.local_ts, &child.remote_ts)
    }

    fn is_within(&self, local: &[TrafficSelector], remote: &[TrafficSelector]) -> bool {
        let has = |all: &[TrafficSelector], one| all.iter().any(|ts| ts.contains(one));
        has(local, &self.local) && has(remote, &self.remote)
    }
}

/// Local state for packet-triggered Child SAs.
#[derive(Debug, Default)]
pub(super) struct TriggerState {
    /// The latest triggering flow, with its child's configured name.
    wanted: Option<(String, TriggerFlow)>,
    /// Whether the peer accepts only the first of several selectors.
    takes_first: bool,
    /// Whether the peer's excessive narrowing has been reported.
    is_reported: bool,
}

impl SaRuntime {
    /// Records the flow that triggered the named child.
    pub(super) fn want_flow(&mut self, name: String, flow: TriggerFlow) {
        self.flows.get_or_insert_default().wanted = Some((name, flow));
    }

    /// Whether a packet waits for the named child.
    pub(super) fn has_flow(&self, name: &str) -> bool {
        let wanted = self.flows.as_deref().and_then(|f| f.wanted.as_ref());
        wanted.is_some_and(|(of, _)| of == name)
    }

    /// Forgets the packet that waits for the named child, unless it is still to be asked for.
    pub(super) fn forget_flow(&mut self, name: &str) {
        if self.has_flow(name) && self.queued(name).is_none() {
            self.flows.get_or_insert_default().wanted = None;
        }
    }

    /// The place in the queue of the command to create the named child.
    fn queued(&self, name: &str) -> Option<usize> {
        let mut waiting = self.commands.waiting.iter();
        waiting.position(|c| matches!(c, SaCommand::CreateChild(of) if of == name))
    }

    /// Attaches the triggering flow to a command being forwarded to another IKE SA.
    pub(super) fn with_flow(&self, command: SaCommand) -> SaCommand {
        let flows = self.flows.as_deref();
        match (command, flows.and_then(|f| f.wanted.as_ref())) {
            (SaCommand::CreateChild(name), Some((of, flow))) if name == *of => {
                SaCommand::CreateChildFor(name, *flow)
            }
            (command, _) => command,
        }
    }

    /// Orders the selectors to offer so that the first covers the triggering packet, if any.
    pub(super) fn with_trigger_first(
        &self,
        name: &str,
        (mut local, mut remote): SelectorSets,
    ) -> SelectorSets {
        let known = self.flows.as_deref();
        let wanted = known.and_then(|f| Some((f, f.wanted.as_ref()?)));
        let Some((flows, (_, flow))) = wanted.filter(|(_, (of, _))| of == name) else {
            return (local, remote);
        };
        let place = |all: &[TrafficSelector], one| all.iter().position(|ts| ts.contains(one));
        let at_local = place(&local, &flow.local);
        let at_remote = place(&remote, &flow.remote);
        let (Some(at_local), Some(at_remote)) = (at_local, at_remote) else {
            return (local, remote);
        };
        // strongSwan ranks an exactly matching network above the packet's own selectors, so the
        // packet's network must come before the others, too.
        local[..=at_local].rotate_right(1);
        remote[..=at_remote].rotate_right(1);
        if !flows.takes_first && local.len().max(remote.len()) < MAX_SELECTORS {
            local.insert(0, flow.local);
            remote.insert(0, flow.remote);
        }
        (local, remote)
    }
}

impl EstablishedContext<'_, '_> {
    /// Records a packet's request for the named Child SA. Returns `false` if there are too many
    /// already, if one carries the flow by now, or if one exists and the policy does not cover it.
    pub(super) fn note_flow(&mut self, name: &str, flow: TriggerFlow) -> bool {
        let alike = self.record.children().iter().filter(|c| c.name == name);
        let carries = |c: &ChildRecord| c.state == ChildState::Live && flow.is_carried_by(c);
        if alike.clone().any(carries) {
            return false;
        }
        let alike = alike.filter(|c| c.cpu().is_none()).count();
        if alike > 0 && !self.may_offer(name, &flow) {
            return false;
        }
        let has_room = alike < MAX_TRIGGERED_CHILDREN;
        let flows = self.runtime.flows.get_or_insert_default();
        if has_room {
            flows.wanted = Some((name.to_owned(), flow));
        } else if !std::mem::replace(&mut flows.is_reported, true) {
            self.fail(Failure::Narrowed);
        }
        has_room
    }

    /// Whether the policy lets the named child carry the flow between these endpoints.
    fn may_offer(&mut self, name: &str, flow: &TriggerFlow) -> bool {
        let policy = self.env.policy;
        let connection = policy.connection(&self.record.connection);
        let Some(config) = connection.and_then(|c| c.child(name)) else {
            return false;
        };
        let (local, remote) = self.allowed_selectors(config);
        flow.is_within(&local, &remote)
    }

    /// Checks a new Child SA against the triggering packet. If it covers neither the packet nor any
    /// new traffic, it is deleted. The existing SAs keep sending meanwhile, since the peer would
    /// drop packets in flight on the deleted one. Rekeys have no triggering packet: they carry the
    /// old SA's traffic.
    pub(super) fn check_trigger_flow(&mut self, spi_in: u32) {
        if self.settle_queued_flow(spi_in) {
            return;
        }
        let Some(mut flows) = self.runtime.flows.take() else {
            return;
        };
        let until = self.env.now + OVERLAP;
        let children = &mut self.established().children;
        let new = children
            .iter()
            .position(|c| c.spi_in == spi_in && c.cpu().is_none());
        let wanted = flows.wanted.as_ref();
        if let (Some(at), Some((name, flow))) = (new, wanted)
            && children[at].name == *name
        {
            let new = &children[at];
            let is_carried = flow.is_carried_by(&children[at]);
            flows.takes_first |= new.local_ts == [flow.local] && new.remote_ts == [flow.remote];
            let others = children.iter();
            let others = others.filter(|c| c.spi_in != spi_in && c.state == ChildState::Live);
            let is_useless = !is_carried && others.clone().any(|other| carries_all(other, new));
            flows.wanted = None;
            if is_useless {
                children[at].state = ChildState::Replaced;
                children[at].expires_at = Some(until);
                self.update_plane(spi_in);
                if !std::mem::replace(&mut flows.is_reported, true) {
                    self.fail(Failure::Narrowed);
                }
            }
        }
        self.runtime.flows = Some(flows);
    }

    /// Whether the waiting packet is still to be asked for, so that this Child SA was made for
    /// something else. If it carries the packet all the same, the request is dropped.
    fn settle_queued_flow(&mut self, spi_in: u32) -> bool {
        let flows = self.runtime.flows.as_deref();
        let Some((name, flow)) = flows.and_then(|f| f.wanted.clone()) else {
            return false;
        };
        let Some(at) = self.runtime.queued(&name) else {
            return false;
        };
        let mut children = self.record.children().iter();
        if children.any(|c| c.spi_in == spi_in && c.name == name && flow.is_carried_by(c)) {
            self.runtime.commands.waiting.remove(at);
            self.runtime.forget_flow(&name);
        }
        true
    }
}

/// Whether a Child SA covers all traffic of another.
fn carries_all(one: &ChildRecord, other: &ChildRecord) -> bool {
    covers(&one.local_ts, &other.local_ts) && covers(&one.remote_ts, &other.remote_ts)
}
