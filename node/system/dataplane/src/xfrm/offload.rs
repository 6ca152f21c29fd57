//! Hardware offload: lets a network card encrypt or decrypt a state's packets.
//!
//! Only cryptography is offloaded; the kernel keeps the sequence numbers and limits
//! ([`super::sequence`]). The kernel silently falls back to software if the card lacks support, so
//! the state is read back to check.

use super::{algorithms, kernel::XfrmSocket, states::StateId};
use crate::{ChildSa, PlaneError, contract::refused};
use evergate_host::device_with;
use evergate_model::HwOffload;
use netlink_packet_xfrm as xfrm;
use netlink_packet_xfrm::{XfrmAttrs, state};
use std::net::IpAddr;

/// The offload requested for a state.
pub(super) struct OffloadRequest {
    offload: HwOffload,
    /// Our outer address, which the card has.
    ours: IpAddr,
    inbound: bool,
}

impl OffloadRequest {
    /// The request for a Child SA's inbound state.
    pub(super) fn inbound(sa: &ChildSa) -> Self {
        Self {
            offload: sa.offload,
            ours: sa.outer.local.ip(),
            inbound: true,
        }
    }

    /// The request for a Child SA's outbound state.
    pub(super) fn outbound(sa: &ChildSa) -> Self {
        Self {
            inbound: false,
            ..Self::inbound(sa)
        }
    }

    /// Creates the state.
    pub(super) fn add(
        &self,
        kernel: &mut XfrmSocket,
        message: state::ModifyMessage,
    ) -> Result<(), PlaneError> {
        let made = match self.offload {
            HwOffload::No => kernel.add_state(message),
            HwOffload::Auto => {
                let mut without = message.clone();
                let made = kernel.add_state(self.with_card(message));
                match made {
                    Err(_) => kernel.add_state(without),
                    Ok(()) => {
                        algorithms::wipe(&mut without.nlas);
                        Ok(())
                    }
                }
            }
            HwOffload::Crypto => return self.require(kernel, message),
        };
        made.map_err(|e| refused(self.what(), e))
    }

    fn what(&self) -> &'static str {
        match self.inbound {
            true => "add an inbound XFRM state",
            false => "add an outbound XFRM state",
        }
    }

    fn require(
        &self,
        kernel: &mut XfrmSocket,
        message: state::ModifyMessage,
    ) -> Result<(), PlaneError> {
        let id = StateId::of_info(&message.user_sa_info);
        let what = format!("{} on the network card (hw_offload)", self.what());
        let made = kernel.add_state(self.with_card(message));
        made.map_err(|e| refused(&what, e))?;
        let there = kernel.state(id);
        if there
            .as_ref()
            .is_ok_and(|t| t.as_ref().is_some_and(|t| t.offloaded))
        {
            return Ok(());
        }
        kernel.remove_state(id).map_err(|e| refused(&what, e))?;
        there.map_err(|e| refused(&what, e))?;
        Err(PlaneError::Unsupported(
            "the network card does not support the crypto offload that hw_offload requires",
        ))
    }

    /// Selects the device that has our outer address. If none has it, the kernel picks the device
    /// towards the peer.
    fn with_card(&self, mut message: state::ModifyMessage) -> state::ModifyMessage {
        let mut flags = 0;
        if self.inbound {
            flags |= xfrm::XFRM_OFFLOAD_INBOUND;
        }
        if self.ours.is_ipv6() {
            flags |= xfrm::XFRM_OFFLOAD_IPV6;
        }
        let device = device_with(self.ours).unwrap_or(0);
        let card = xfrm::UserOffloadDev {
            ifindex: i32::try_from(device).unwrap_or(0),
            flags,
        };
        message.nlas.push(XfrmAttrs::OffloadDevice(card));
        message
    }
}
