//! Derives kernel policies from the Child SAs.

use super::{
    children::Children,
    flows::{PolicyDirection, PolicyFlow},
    per_cpu::Binding,
    policies::{XfrmPolicyId, XfrmRule},
};
use crate::{PlaneError, contract::refused};
use evergate_model::InterfaceId;

impl Children {
    /// Sets a trap with this `reqid` for traffic without a Child SA.
    pub(super) fn arm(&mut self, number: u32) -> Result<(), PlaneError> {
        self.trap = number;
        self.refresh_traps();
        self.sync_policies()
    }

    /// Sets the trap on these tunnel interfaces, and on no others.
    pub(super) fn set_interfaces(
        &mut self,
        interfaces: Vec<InterfaceId>,
    ) -> Result<(), PlaneError> {
        self.refresh_traps();
        self.interfaces = interfaces;
        self.arm(self.trap)
    }

    fn refresh_traps(&mut self) {
        for interface in self.interfaces.iter().copied().map(Some).chain([None]) {
            self.spd.refresh(&everything(interface));
        }
    }

    /// Brings the policies in line with the Child SAs. Rejected updates are retried with the next
    /// change.
    pub(super) fn sync_policies(&mut self) -> Result<(), PlaneError> {
        let mut result = Ok(());
        for id in self.spd.take_dirty() {
            let rule = self.rule(&id);
            if let Err(e) = self.kernel.set_policy(id, rule.as_ref()) {
                self.spd.try_again(id);
                result = result.and(Err(refused("set a policy", e)));
            }
        }
        result
    }

    /// Returns the desired rule for a policy.
    fn rule(&self, id: &XfrmPolicyId) -> Option<XfrmRule> {
        match id.direction {
            PolicyDirection::Out => {
                // Skip SAs without a state: the kernel would wait for one even though another SA
                // could send.
                let senders = self.spd.senders(&id.flow);
                let senders = senders.filter_map(|spi| self.all.get(&spi));
                // The state of one CPU is not required: the fallback SA can carry its traffic.
                let able = senders
                    .filter(|c| c.group.is_none_or(|g| g.binding == Some(Binding::Any)))
                    .filter(|c| c.outbound.installed || c.held || c.closed);
                let Some(child) = able.min_by_key(|c| c.sa.priority) else {
                    let interface = id.flow.interface;
                    let is_trapped = interface.is_none_or(|id| self.interfaces.contains(&id))
                        && everything(interface).contains(&id.flow);
                    return is_trapped.then_some(XfrmRule::Trap(self.trap));
                };
                if child.held || child.closed || !self.gates.is_open(&child.sa.gate) {
                    return Some(XfrmRule::Closed);
                }
                // Among per-CPU SAs, the kernel chooses.
                let (spi, reqid) = match child.group {
                    Some(group) => (0, group.reqid),
                    None => (child.sa.spi_out, child.reqid),
                };
                Some(XfrmRule::Send {
                    outer: child.sa.outer,
                    spi,
                    reqid,
                })
            }
            PolicyDirection::In | PolicyDirection::Forward => {
                let receivers = self.spd.receivers(&id.flow);
                (!receivers.is_empty()).then_some(XfrmRule::Receive(receivers))
            }
        }
    }
}

/// The flows of all packets on an interface.
fn everything(interface: Option<InterfaceId>) -> [PolicyFlow; 2] {
    [true, false].map(|ipv4| PolicyFlow {
        interface,
        ..PolicyFlow::everything(ipv4)
    })
}
