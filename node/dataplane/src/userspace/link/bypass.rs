//! Keeps packets received by packet sockets out of the IP stack.
//!
//! Packet sockets get copies. The originals would continue through the IP stack at full cost and be
//! delivered again to the raw sockets.
//!
//! The first IP hook therefore drops them. With a bridge that is too early: under `br_netfilter`
//! this hook runs before the bridge receives the packet, and not again afterwards. In that case the
//! first hook tags the packet with a priority, and the next hook drops tagged packets. Both hooks
//! are needed, because fragments are reassembled between them.

use evergate_esp::protocol;
use evergate_host::{
    hop::EthernetDevice,
    nftables::{Base, Expression, NftFamily, Nftables, Transaction},
};
use std::io;

const CHAIN: &str = "in";
const PREROUTING: u32 = 0;
/// The chain for packets that arrived through a bridge.
const BEHIND: &str = "behind";
const INPUT: u32 = 1;
/// A priority value that nothing else sets on packets for this host.
const SEEN: u32 = 0xe5b0_0032;
/// Hook priority ahead of reassembly (`NF_IP_PRI_CONNTRACK_DEFRAG` is -400), since fragments are
/// left to the IP stack.
const FIRST: i32 = -450;

/// The drop rules. The rules are removed when this value is dropped or the process ends, even by a
/// crash.
pub(super) struct Bypass {
    _nftables: Nftables,
}

impl Bypass {
    /// Creates the rules, in the network namespace of the calling thread.
    pub(super) fn make(table: &str, devices: &[EthernetDevice]) -> io::Result<Self> {
        let mut nftables = Nftables::open()?;
        let mut transaction = Transaction::default();
        transaction.add_own_table(NftFamily::Inet, table);
        transaction.add_chain(NftFamily::Inet, table, CHAIN, (PREROUTING, FIRST), &[]);
        if devices.iter().any(|device| device.is_bridge) {
            transaction.add_chain(NftFamily::Inet, table, BEHIND, (INPUT, FIRST), &[]);
        }
        for device in devices {
            let from = Expression::From(device.index);
            let then = match device.is_bridge {
                true => Expression::SetPriority(SEEN),
                false => Expression::Drop,
            };
            for rule in [&V4[..], &V6[..]] {
                let start = [from, Expression::ForHost];
                let rule = [&start[..], rule, &[Expression::Local, then]].concat();
                transaction.add_rule(NftFamily::Inet, table, CHAIN, &rule);
            }
            if device.is_bridge {
                let rule = [from, Expression::Priority(SEEN), Expression::Drop];
                transaction.add_rule(NftFamily::Inet, table, BEHIND, &rule);
            }
        }
        nftables.commit(transaction)?;
        Ok(Self {
            _nftables: nftables,
        })
    }
}

/// Matches the same packets as the filter of the packet sockets.
const V4: [Expression<'static>; 4] = [
    Expression::NfProto(2),
    Expression::Byte(Base::Network, 0, 0x45),
    Expression::Byte(Base::Network, 9, protocol::ESP),
    Expression::NoBits(Base::Network, 6, 0x3fff),
];
const V6: [Expression<'static>; 2] = [
    Expression::NfProto(10),
    Expression::Byte(Base::Network, 6, protocol::ESP),
];
