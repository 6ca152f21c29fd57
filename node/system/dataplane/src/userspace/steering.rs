//! Criteria, besides its selectors, that decide which packets a Child SA carries.

use crate::ChildSa;
use evergate_model::{InterfaceId, Lane, Mark, Marks};

/// The interface, marks and priority of a Child SA. Most have none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Steering {
    pub(crate) interface: Option<InterfaceId>,
    pub(crate) marks: Marks,
    pub(crate) priority: u32,
}

/// The purpose of a device other than the plane's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum DeviceRole {
    /// A tunnel interface.
    Interface(InterfaceId),
    /// Receives the packets with a `mark_out`.
    Marked(Lane),
    /// Delivers packets that get a `set_mark_in`, or need a `mark_in`.
    Marking {
        interface: Option<InterfaceId>,
        set: Mark,
        required: Mark,
    },
}

impl Steering {
    pub(crate) fn of(sa: &ChildSa) -> Self {
        Self {
            interface: sa.interface,
            marks: sa.marks,
            priority: sa.priority,
        }
    }

    /// The lane of the packets that the Child SA sends.
    pub(crate) fn lane(&self) -> Lane {
        Lane {
            interface: self.interface,
            mark: self.marks.mark_out,
        }
    }

    /// The device that delivers the packets that the Child SA receives; `None` for the plane's own
    /// device.
    pub(crate) fn outlet(&self) -> Option<DeviceRole> {
        let interface = self.interface;
        let set = self.marks.set_mark_in;
        let required = self.marks.mark_in;
        if set.is_none() && required.is_none() {
            return interface.map(DeviceRole::Interface);
        }
        Some(DeviceRole::Marking {
            interface,
            set,
            required,
        })
    }

    /// The devices that the Child SA's marks need.
    pub(crate) fn mark_devices(&self) -> impl Iterator<Item = DeviceRole> + use<> {
        let lane = self.lane();
        let marked = (!lane.mark.is_none()).then_some(DeviceRole::Marked(lane));
        let is_marking = |role: &DeviceRole| matches!(role, DeviceRole::Marking { .. });
        marked.into_iter().chain(self.outlet().filter(is_marking))
    }
}

impl DeviceRole {
    /// The lane of the packets that are read from the device, if the device is meant to be read.
    pub(crate) fn lane(self) -> Option<Lane> {
        match self {
            Self::Interface(id) => Some(Lane::unmarked(Some(id))),
            Self::Marked(lane) => Some(lane),
            Self::Marking { .. } => None,
        }
    }

    /// The tunnel interface that the device is, or belongs to.
    pub(crate) fn interface(self) -> Option<InterfaceId> {
        match self {
            Self::Interface(id) => Some(id),
            Self::Marked(Lane { interface, .. }) | Self::Marking { interface, .. } => interface,
        }
    }
}
