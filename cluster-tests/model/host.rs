//! A member's host: its disk, its links, and the dead-man switch in its kernel.

use crate::{log::GATEWAY, time::Tick};
use evergate_ownership::{
    lease::BootTime,
    placement::{Impairment, UplinkHealth, UplinkHealthTracker},
};
use evergate_state::Owner;

#[derive(Clone, Default, Hash)]
pub(crate) struct Host {
    pub(crate) status: Status,
    /// The end of the wait after a restart.
    pub(crate) starts: BootTime,
    pub(crate) is_disk_hung: bool,
    /// The changes of the links, oldest first.
    pub(crate) link_changes: Vec<(Tick, Links)>,
    pub(crate) switch: Switch,
    /// The dead process that the fencer has yet to fence.
    pub(crate) unfenced: Option<Owner>,
}

/// The state of the member's process.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) enum Status {
    #[default]
    Running,
    Suspended,
    Dead,
}

/// The state of a host's outer and inner link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Links {
    Working,
    /// The outer link has no carrier.
    OuterDown,
    /// The inner link has a carrier, but reaches no other host.
    InnerDetached,
    /// The same for both links.
    Detached,
}

impl Links {
    pub(crate) fn reach_others(self, is_outer: bool) -> bool {
        match self {
            Self::Working => true,
            Self::OuterDown => !is_outer,
            Self::InnerDetached => is_outer,
            Self::Detached => false,
        }
    }
}

/// The dead-man switch, and the reason why it was opened.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Switch {
    pub(crate) until: BootTime,
    /// The end of the part that rests on a lease or on promises, and not on a watch.
    pub(crate) exclusive_until: BootTime,
    pub(crate) epoch: u32,
}

impl Host {
    pub(crate) fn runs(&self, now: Tick) -> bool {
        self.status == Status::Running && self.starts <= now.boot()
    }

    pub(crate) fn links(&self) -> Links {
        self.link_changes
            .last()
            .map_or(Links::Working, |(_, links)| *links)
    }

    pub(crate) fn shares_link(&self, other: &Self, is_outer: bool) -> bool {
        self.links().reach_others(is_outer) && other.links().reach_others(is_outer)
    }

    /// Whether another host uses the gateway's address on a link that reaches this one.
    pub(crate) fn hears(&self, other: &Self, now: Tick) -> bool {
        other.uses_address(now) && (self.shares_link(other, true) || self.shares_link(other, false))
    }

    /// Whether the kernel answers for the gateway's address, with or without a process.
    pub(crate) fn uses_address(&self, now: Tick) -> bool {
        now.boot() < self.switch.until
    }

    /// The report of the real tracker on the history of the links.
    pub(crate) fn health(&self, now: Tick) -> UplinkHealth {
        let mut tracker = UplinkHealthTracker::default();
        let mut observe = |at: Tick, links| {
            let impairment = Impairment {
                links: (links == Links::OuterDown).into(),
                peers: 1,
                ..Impairment::default()
            };
            let seen = (links != Links::Working).then_some((GATEWAY, impairment));
            tracker.observe(at.boot().0, seen.into_iter().collect())
        };
        observe(Tick(0), Links::Working);
        for (at, links) in &self.link_changes {
            observe(*at, *links);
        }
        observe(now, self.links())
    }
}
