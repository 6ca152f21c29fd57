//! The thresholds that decide which policies the kernel hashes.
//!
//! Linux hashes a policy if its prefixes are at least as long as two per-namespace thresholds, one
//! local and one remote. By default only single addresses qualify. If one side is a network, as on
//! any concentrator, each new policy is compared with all others
//! (`xfrm_policy_insert_inexact_list`, Linux before 6.12), which takes quadratic time. A local
//! threshold of zero gets the policies of single peers hashed. Packet matching is unaffected.

use super::kernel::XfrmSocket;
use evergate_catalog::log;
use netlink_packet_xfrm::policy::{SpdHThresh, SpdInfoAttrs};
use std::io;

/// The thresholds of one IP version, in bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Thresholds {
    /// Threshold for the outbound source and the inbound destination.
    pub(super) local: u8,
    /// Threshold for the peer's side.
    pub(super) remote: u8,
}

/// The thresholds for IPv4 and IPv6.
pub(super) type FamilyThresholds = (Thresholds, Thresholds);

/// The defaults of a new namespace.
const INITIAL: FamilyThresholds = (Thresholds::both(32), Thresholds::both(128));
/// Thresholds suited to many peers.
const MANY_PEERS: FamilyThresholds = (
    Thresholds {
        local: 0,
        remote: 32,
    },
    Thresholds {
        local: 0,
        remote: 128,
    },
);

impl Thresholds {
    const fn both(bits: u8) -> Self {
        Self {
            local: bits,
            remote: bits,
        }
    }
}

/// Enables hashing of single-peer policies, unless someone has already chosen thresholds, which the
/// whole namespace shares.
pub(super) fn choose(kernel: &mut XfrmSocket) -> io::Result<()> {
    match kernel.thresholds()? {
        Some(INITIAL) => kernel.set_thresholds(MANY_PEERS),
        // The kernel has no thresholds, or an earlier process has already set them.
        None | Some(MANY_PEERS) => Ok(()),
        Some(_) => {
            log!(
                XfrmHashingKept,
                "XFRM policy hash thresholds are already set"
            );
            Ok(())
        }
    }
}

/// Parses the thresholds from the kernel's attributes.
pub(super) fn from_attributes(attributes: &[SpdInfoAttrs]) -> Option<FamilyThresholds> {
    let of = |t: &SpdHThresh| Thresholds {
        local: t.lbits,
        remote: t.rbits,
    };
    let ipv4 = attributes.iter().find_map(|a| match a {
        SpdInfoAttrs::SpdIpv4HThresh(t) => Some(of(t)),
        _ => None,
    });
    let ipv6 = attributes.iter().find_map(|a| match a {
        SpdInfoAttrs::SpdIpv6HThresh(t) => Some(of(t)),
        _ => None,
    });
    ipv4.zip(ipv6)
}

/// Builds the attributes that set the thresholds.
pub(super) fn to_attributes((ipv4, ipv6): FamilyThresholds) -> Vec<SpdInfoAttrs> {
    let of = |t: Thresholds| SpdHThresh {
        lbits: t.local,
        rbits: t.remote,
    };
    vec![
        SpdInfoAttrs::SpdIpv4HThresh(of(ipv4)),
        SpdInfoAttrs::SpdIpv6HThresh(of(ipv6)),
    ]
}
