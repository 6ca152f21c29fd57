//! Netlink messages for kernel policies.

use super::{
    Tag,
    flows::{LOWEST_PRIORITY, PolicyDirection, PolicyFlow, address, family},
};
use crate::OuterEndpoints;
use evergate_model::selector::has_message_types;
use netlink_packet_xfrm as xfrm;
use netlink_packet_xfrm::{XfrmAttrs, policy};
use std::net::{IpAddr, Ipv4Addr};

/// ESP's IP protocol.
const ESP: u8 = 50;

evergate_catalog::limits! {
    /// Kinds of Child SAs that may receive the same traffic. The kernel's template limit
    /// (`XFRM_MAX_DEPTH`); more than two are rare.
    pub(super) const MAX_RECEIVERS: usize = 6;
}

/// The unique key of a kernel policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct XfrmPolicyId {
    pub(super) flow: PolicyFlow,
    pub(super) direction: PolicyDirection,
}

/// The action of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum XfrmRule {
    /// Send packets on this Child SA; with SPI 0, on any that has the `reqid`.
    Send {
        outer: OuterEndpoints,
        spi: u32,
        reqid: u32,
    },
    /// Accept packets only from a Child SA with one of these `reqid`s.
    Receive(Vec<u32>),
    /// Drop and report packets, because no SA sends them.
    Trap(u32),
    /// Drop packets, because their SA may not send now.
    Closed,
}

impl XfrmPolicyId {
    /// Builds the request that creates or replaces the policy.
    pub(super) fn put(self, rule: &XfrmRule, tag: Tag) -> policy::ModifyMessage {
        let priority = match rule {
            XfrmRule::Trap(_) => LOWEST_PRIORITY,
            _ => self.flow.priority(),
        };
        let mut nlas = self.identity(tag);
        let templates = rule.templates();
        if !templates.is_empty() {
            nlas.push(XfrmAttrs::Template(templates));
        }
        policy::ModifyMessage {
            user_policy_info: xfrm::UserPolicyInfo {
                selector: self.flow.selector(self.direction),
                priority,
                direction: self.direction.number(),
                action: match rule {
                    XfrmRule::Closed => xfrm::XFRM_POLICY_BLOCK,
                    _ => xfrm::XFRM_POLICY_ALLOW,
                },
                ..xfrm::UserPolicyInfo::default()
            },
            nlas,
        }
    }

    /// The request that removes the policy.
    pub(super) fn remove(self, tag: Tag) -> policy::DelGetMessage {
        policy::DelGetMessage {
            user_policy_id: xfrm::UserPolicyId {
                selector: self.flow.selector(self.direction),
                index: 0,
                direction: self.direction.number(),
            },
            nlas: self.identity(tag),
        }
    }

    /// Returns the attributes that identify the policy besides its selector.
    fn identity(self, tag: Tag) -> Vec<XfrmAttrs> {
        let mark = self.flow.mark;
        let mut nlas = vec![XfrmAttrs::IfId(tag.if_id_of(self.flow.interface))];
        nlas.extend((!mark.is_none()).then_some(XfrmAttrs::Mark(xfrm::Mark {
            value: mark.value,
            mask: mark.mask,
        })));
        nlas
    }
}

impl XfrmRule {
    fn templates(&self) -> Vec<xfrm::UserTemplate> {
        match self {
            Self::Send { outer, spi, reqid } => {
                let mut template = template(outer.local.ip(), outer.remote.ip(), *reqid);
                template.spi(*spi);
                vec![template]
            }
            // Use addresses that no state will ever match.
            Self::Trap(reqid) => {
                let nobody = IpAddr::from(Ipv4Addr::LOCALHOST);
                vec![template(nobody, nobody, *reqid)]
            }
            Self::Closed => Vec::new(),
            Self::Receive(reqids) => {
                // Any one of several optional tunnel templates may match. If none does, the kernel
                // treats it as a mismatch.
                let optional = reqids.len() > 1;
                let any = IpAddr::from(Ipv4Addr::UNSPECIFIED);
                let templates = reqids.iter().rev().take(MAX_RECEIVERS);
                let receive = templates.map(|reqid| {
                    let mut template = template(any, any, *reqid);
                    template.optional(optional);
                    template
                });
                receive.collect()
            }
        }
    }
}

fn template(source: IpAddr, destination: IpAddr, reqid: u32) -> xfrm::UserTemplate {
    let mut template = xfrm::UserTemplate {
        reqid,
        mode: xfrm::XFRM_MODE_TUNNEL,
        family: family(destination),
        ..xfrm::UserTemplate::default()
    };
    template.source(&source);
    template.destination(&destination);
    template.protocol(ESP);
    template
}

/// Returns the request that removes a dumped policy, if it is ours.
pub(super) fn removal_of_ours(
    found: &policy::ModifyMessage,
    tag: Tag,
) -> Option<policy::DelGetMessage> {
    let if_id = if_id(&found.nlas).filter(|id| tag.owns(*id))?;
    let marks = found
        .nlas
        .iter()
        .filter(|a| matches!(a, XfrmAttrs::Mark(_)));
    let identity = [XfrmAttrs::IfId(if_id)].into_iter();
    Some(policy::DelGetMessage {
        user_policy_id: xfrm::UserPolicyId {
            selector: found.user_policy_info.selector,
            index: 0,
            direction: found.user_policy_info.direction,
        },
        nlas: identity.chain(marks.cloned()).collect(),
    })
}

/// The `if_id` among attributes.
pub(super) fn if_id(attributes: &[XfrmAttrs]) -> Option<u32> {
    attributes.iter().find_map(|a| match a {
        XfrmAttrs::IfId(id) => Some(*id),
        _ => None,
    })
}

/// Returns the source, destination, protocol and ports of the packet that triggered an acquire.
pub(super) fn packet_of(selector: &xfrm::Selector) -> (IpAddr, IpAddr, u8, Option<(u16, u16)>) {
    // The kernel has a message's type and code as two ports.
    let both = selector.sport << 8 | selector.dport & 0xff;
    let ports = match has_message_types(selector.proto) {
        true => (both, both),
        false => (selector.sport, selector.dport),
    };
    let ports = (selector.sport_mask | selector.dport_mask != 0).then_some(ports);
    (
        address(&selector.saddr, selector.family),
        address(&selector.daddr, selector.family),
        selector.proto,
        ports,
    )
}
