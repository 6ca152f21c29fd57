//! Derives kernel policies from the Child SAs.

use super::{
    children::Children,
    flows::{PolicyDirection, PolicyFlow},
    policies::{XfrmPolicyId, XfrmRule},
};
use crate::{PlaneError, contract::refused};

impl Children {
    /// Sets a trap with this `reqid` for traffic without a Child SA.
    pub(super) fn arm(&mut self, number: u32) -> Result<(), PlaneError> {
        self.trap = number;
        self.spd
            .refresh(&[PolicyFlow::everything(true), PolicyFlow::everything(false)]);
        self.sync_policies()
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
                let mut senders = self
                    .spd
                    .senders(&id.flow)
                    .filter_map(|spi| self.all.get(&spi));
                let Some(child) = senders.find(|c| c.outbound.installed || c.held || c.closed)
                else {
                    let everything = [PolicyFlow::everything(true), PolicyFlow::everything(false)];
                    return everything
                        .contains(&id.flow)
                        .then_some(XfrmRule::Trap(self.trap));
                };
                if child.held || child.closed || !self.gates.is_open(&child.sa.gate) {
                    return Some(XfrmRule::Closed);
                }
                Some(XfrmRule::Send {
                    outer: child.sa.outer,
                    spi: child.sa.spi_out,
                    reqid: child.reqid,
                })
            }
            PolicyDirection::In | PolicyDirection::Forward => {
                let receivers = self.spd.receivers(&id.flow);
                (!receivers.is_empty()).then_some(XfrmRule::Receive(receivers))
            }
        }
    }
}
