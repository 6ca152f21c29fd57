//! Per-CPU Child SAs (RFC 9611) in the kernel.
//!
//! The policy of a group names a `reqid` that only the group's outbound states have, and no SPI.
//! The kernel then takes the newest such state that is bound to the sending CPU, or else one that
//! is bound to none. Since the kernel would use any state that exists, an SA that must not send has
//! no outbound state. Inbound states are ordinary ones.

use super::{child::XfrmChild, kernel::XfrmSocket, states::StateId};
use netlink_packet_core::DefaultNla;
use netlink_packet_xfrm::{self as xfrm, XfrmAttrs, state};
use std::{fs, net::Ipv4Addr};

/// Constants from `linux/xfrm.h`.
const XFRMA_SA_DIR: u16 = 33;
const XFRMA_SA_PCPU: u16 = 35;
const XFRM_SA_DIR_OUT: u8 = 2;

/// The CPUs that send on an outbound state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// All CPUs without a state of their own.
    Any,
    /// Only this CPU.
    Cpu(u16),
}

/// A Child SA's place in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GroupSlot {
    /// The `reqid` of the group's outbound states.
    pub(super) reqid: u32,
    /// `None` while the SA should have no outbound state.
    pub(super) binding: Option<Binding>,
}

impl GroupSlot {
    /// Turns an ordinary outbound state into one of the group.
    pub(super) fn apply(self, message: &mut state::ModifyMessage) {
        message.user_sa_info.reqid = self.reqid;
        let Some(Binding::Cpu(cpu)) = self.binding else {
            return;
        };
        // A bound state must name its direction, and then must not have a replay window.
        for attribute in &mut message.nlas {
            if let XfrmAttrs::ReplayStateEsn(replay) = attribute {
                *replay = xfrm::ReplayEsn {
                    oseq: replay.oseq,
                    oseq_hi: replay.oseq_hi,
                    ..xfrm::ReplayEsn::default()
                };
            }
        }
        let direction = DefaultNla::new(XFRMA_SA_DIR, vec![XFRM_SA_DIR_OUT]);
        message
            .nlas
            .extend([XfrmAttrs::Other(direction), bound_to(cpu)]);
    }
}

fn bound_to(cpu: u16) -> XfrmAttrs {
    XfrmAttrs::Other(DefaultNla::new(
        XFRMA_SA_PCPU,
        u32::from(cpu).to_ne_bytes().to_vec(),
    ))
}

/// The number of CPUs that states can be bound to: none before Linux 6.13.
pub(super) fn cpus(kernel: &mut XfrmSocket) -> u16 {
    let nobody = StateId {
        destination: Ipv4Addr::LOCALHOST.into(),
        spi: 1,
    };
    let mut question = nobody.request();
    question.nlas.push(bound_to(0));
    // A kernel that knows the attribute refuses it in a query, and an older one ignores it.
    if !kernel.finds_invalid(question) {
        return 0;
    }
    // Packets pass through the kernel on all CPUs, regardless of which CPUs this process may use.
    let online = fs::read_to_string("/sys/devices/system/cpu/online");
    online.ok().and_then(|list| leading(&list)).unwrap_or(0)
}

/// The number of CPUs from 0 up to the first gap in a list such as `0-3,8-11`.
fn leading(list: &str) -> Option<u16> {
    let first = list.trim().split(',').next()?;
    first
        .rsplit('-')
        .next()?
        .parse::<u16>()
        .ok()?
        .checked_add(1)
}

/// The binding that each of a group's SAs is to have, on a kernel with this many CPUs.
pub(super) fn bindings(members: &[&XfrmChild], cpus: u16) -> Vec<Option<Binding>> {
    let wanted = |child: &&XfrmChild| match child.sa.per_cpu?.cpu {
        _ if !child.active => None,
        None => Some(Binding::Any),
        // An SA that the peer may not have yet leaves its CPU to the fallback.
        Some(cpu) => (cpu < cpus && child.defer_until.is_none()).then_some(Binding::Cpu(cpu)),
    };
    let mut all: Vec<Option<Binding>> = members.iter().map(wanted).collect();
    if !all.contains(&Some(Binding::Any)) {
        // The fallback SA is gone, and every CPU still needs a state.
        let active = (0..members.len()).filter(|at| members[*at].active);
        if let Some(at) = active.max_by_key(|at| members[*at].sa.per_cpu.map(|p| p.cpu)) {
            all[at] = Some(Binding::Any);
        }
    }
    // A replaced SA keeps its state, which packets may be passing: the newer one takes precedence.
    for (at, child) in members.iter().enumerate().filter(|(_, c)| !c.active) {
        let had = child.group.and_then(|group| group.binding);
        let is_successor = |(other, its): (&&XfrmChild, &Option<Binding>)| {
            other.active && *its == had && other.sa.created_at > child.sa.created_at
        };
        if members.iter().zip(&all).any(is_successor) {
            all[at] = had;
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::{Binding::*, *};
    use crate::{
        userspace::child::tests::child_sa,
        xfrm::{flows::ChildFlows, sequence::SequenceRange},
    };
    use evergate_model::PerCpu;
    use std::time::Instant;

    fn member(cpu: Option<u16>) -> XfrmChild {
        let mut sa = child_sa(0x1000);
        sa.per_cpu = Some(PerCpu { group: 1, cpu });
        let flows = ChildFlows::of(&sa).unwrap();
        let numbers = SequenceRange::new(1..1000, false, Instant::now()).unwrap();
        XfrmChild::new(sa, flows, 1, numbers, 0)
    }

    #[test]
    fn every_cpu_has_a_state_and_none_has_one_that_must_not_send() {
        let [fallback, mut first, second] = [None, Some(0), Some(1)].map(member);
        let all = [&fallback, &first, &second];
        assert_eq!(bindings(&all, 8), [Some(Any), Some(Cpu(0)), Some(Cpu(1))]);
        assert_eq!(bindings(&all, 1), [Some(Any), Some(Cpu(0)), None]);
        assert_eq!(bindings(&all, 0), [Some(Any), None, None]);
        assert_eq!(bindings(&all[1..], 8), [Some(Cpu(0)), Some(Any)]);
        let mut rekeyed = member(Some(0));
        (rekeyed.active, rekeyed.sa.created_at) = (false, 1);
        assert_eq!(bindings(&[&fallback, &first, &rekeyed], 8)[2], None);
        let binding = Some(Cpu(0));
        first.group = Some(GroupSlot { reqid: 1, binding });
        (rekeyed.active, first.active) = (true, false);
        assert_eq!(
            bindings(&[&fallback, &first, &rekeyed], 8)[1..],
            [binding; 2]
        );
        assert_eq!(bindings(&[&fallback, &first], 8)[1], None);
    }

    #[test]
    fn cpus_are_counted_up_to_the_first_gap() {
        let counts = ["0\n", "0-15\n", "0-3,8-11\n", ""].map(leading);
        assert_eq!(counts, [Some(1), Some(16), Some(4), None]);
    }
}
