//! The TUN devices besides the plane's own: tunnel interfaces, and devices that represent firewall
//! marks ([`mark_rules`]).
//!
//! Each device has one queue, which one worker reads. That is not a bottleneck, since only one
//! worker at a time sends on a Child SA.

mod mark_rules;

use super::{
    steering::{DeviceRole, Steering},
    tun::Tun,
};
use crate::{PlaneConfig, PlaneError};
use arc_swap::ArcSwap;
use evergate_host::{
    HostError,
    interfaces::{InterfaceSpec, Interfaces},
    protection::Restored,
    refused,
};
use evergate_model::InterfaceId;
use evergate_sync::Mutex;
use mark_rules::MarkRules;
use nix::{
    net::if_::if_nametoindex,
    poll::PollTimeout,
    sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags},
};
use smallvec::SmallVec;
use std::{
    collections::HashMap,
    io,
    os::fd::AsFd,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

evergate_catalog::limits! {
    /// Different marks in the user-space data plane. Each takes a device, which stays until the
    /// process ends.
    const MAX_MARK_DEVICES: usize = 256;
}
/// Maximum number of devices read in one batch.
const AT_ONCE: usize = 8;

/// A device.
pub(crate) struct Device {
    pub(crate) tun: Tun,
    pub(crate) role: DeviceRole,
    name: String,
    index: u32,
}

#[derive(Clone, Default)]
struct DeviceTable {
    by_role: HashMap<DeviceRole, Arc<Device>>,
    by_index: HashMap<u32, Arc<Device>>,
    mtus: HashMap<InterfaceId, u32>,
}

/// All devices. Lookups are lock-free.
pub(crate) struct Devices {
    table: ArcSwap<DeviceTable>,
    /// For each worker, the devices that it reads.
    polls: Vec<Epoll>,
    /// Locked for every change.
    setup: Mutex<DeviceSetup>,
    /// Whether a device is gone, or its rules are missing.
    is_broken: AtomicBool,
    /// Name and MTU of the plane's own device.
    own: (String, u32),
}

struct DeviceSetup {
    interfaces: Interfaces,
    rules: MarkRules,
    /// The devices for marks, in the order in which they were first needed.
    for_marks: Vec<DeviceRole>,
}

impl Devices {
    pub(crate) fn open(config: &PlaneConfig, workers: usize) -> Result<Self, HostError> {
        let polls = (0..workers).map(|_| Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC));
        let polls = polls.collect::<Result<_, _>>();
        let name = &config.protection.tun_name;
        Ok(Self {
            table: ArcSwap::default(),
            polls: polls.map_err(|e| refused("create an epoll instance", e.into()))?,
            setup: Mutex::new(DeviceSetup {
                interfaces: Interfaces::open(&config.protection)?,
                rules: MarkRules::new(name),
                for_marks: Vec::new(),
            }),
            is_broken: AtomicBool::new(false),
            own: (name.clone(), config.tun_mtu),
        })
    }

    /// The device with this role.
    pub(crate) fn get(&self, role: DeviceRole) -> Option<Arc<Device>> {
        self.table.load().by_role.get(&role).cloned()
    }

    /// The MTU of a tunnel interface, or of the plane's own device.
    pub(crate) fn mtu(&self, interface: Option<InterfaceId>) -> u32 {
        let known = interface.and_then(|id| self.table.load().mtus.get(&id).copied());
        known.unwrap_or(self.own.1)
    }

    /// A descriptor that is readable while any of a worker's devices is readable.
    pub(crate) fn poll_of(&self, worker: usize) -> &dyn AsFd {
        &self.polls[worker].0
    }

    /// Some of a worker's devices that have packets. The devices take turns.
    pub(crate) fn ready(&self, worker: usize) -> SmallVec<Arc<Device>, AT_ONCE> {
        let mut events = [EpollEvent::empty(); AT_ONCE];
        let count = self.polls[worker].wait(&mut events, PollTimeout::ZERO);
        let table = self.table.load();
        let device = |e: &EpollEvent| table.by_index.get(&u32::try_from(e.data()).ok()?).cloned();
        events[..count.unwrap_or(0)]
            .iter()
            .filter_map(device)
            .collect()
    }

    /// Stops reading a device that another program has removed.
    pub(crate) fn lost(&self, device: &Device) {
        self.unwatch(device);
        self.is_broken.store(true, Ordering::Release);
    }

    /// See [`DataPlane::set_interfaces`](crate::DataPlane::set_interfaces).
    pub(crate) fn set_interfaces(&self, wanted: &[InterfaceSpec]) -> Result<(), HostError> {
        let mut setup = self.setup.lock();
        let mtus = wanted
            .iter()
            .map(|spec| (InterfaceId::of(&spec.name), spec.mtu));
        self.change(|table| {
            table.mtus = mtus.collect();
            let mtus = &table.mtus;
            table.by_role.retain(|role, _| match role {
                DeviceRole::Interface(id) => mtus.contains_key(id),
                _ => true,
            });
        });
        let set = setup.interfaces.set(wanted, &mut |name| self.adopt(name));
        set.and(self.set_up_marks(&mut setup).map(drop))
    }

    /// Creates the devices and rules that a Child SA's marks need.
    pub(crate) fn prepare(&self, steering: &Steering) -> Result<(), PlaneError> {
        for role in steering.mark_devices() {
            let mut setup = self.setup.lock();
            if !setup.for_marks.contains(&role) {
                if setup.for_marks.len() >= MAX_MARK_DEVICES {
                    return Err(PlaneError::Limit("different marks"));
                }
                setup.for_marks.push(role);
            } else if !self.is_broken.load(Ordering::Acquire) {
                continue;
            }
            self.set_up_marks(&mut setup)?;
        }
        Ok(())
    }

    /// Whether [`Self::restore`] is due although the kernel has reported nothing.
    pub(crate) fn needs_restore(&self) -> bool {
        self.is_broken.load(Ordering::Acquire) || self.setup.lock().interfaces.is_incomplete()
    }

    /// Restores what other programs have removed.
    pub(crate) fn restore(&self) -> Restored {
        let mut setup = self.setup.lock();
        self.is_broken.store(false, Ordering::Release);
        let mut restored = setup.interfaces.restore(&mut |name| self.adopt(name));
        match self.set_up_marks(&mut setup) {
            Ok(made) => restored.back.extend(made),
            Err(error) => restored.failed.push(error),
        }
        restored
    }

    /// Creates the missing devices for marks, returns their names, and updates the rules.
    fn set_up_marks(&self, setup: &mut DeviceSetup) -> Result<Vec<String>, HostError> {
        let done = self.try_marks(setup);
        self.is_broken.fetch_or(done.is_err(), Ordering::AcqRel);
        done
    }

    fn try_marks(&self, setup: &mut DeviceSetup) -> Result<Vec<String>, HostError> {
        let mut made = Vec::new();
        let mut diversions = Vec::new();
        for (number, role) in setup.for_marks.iter().enumerate() {
            let parent = match role.interface() {
                None => Some(self.own.0.clone()),
                Some(id) => self.get(DeviceRole::Interface(id)).map(|d| d.name.clone()),
            };
            let Some(parent) = parent else { continue };
            let name = format!("{parent:.11}m{number}");
            let device = match self.present(*role, &name) {
                Some(device) => device,
                None => {
                    let tun = Tun::single(&name, false).map_err(|e| unmade(&name, e))?;
                    let mtu = self.mtu(role.interface());
                    setup.interfaces.raise_unrouted(&name, mtu)?;
                    made.push(format!("the device {name}"));
                    self.enter(*role, &name, tun)?
                }
            };
            diversions.push(mark_rules::Diversion {
                role: *role,
                parent_index: if_nametoindex(parent.as_str()).unwrap_or(0),
                parent,
                index: device.index,
                name,
            });
        }
        setup.rules.set(diversions)?;
        Ok(made)
    }

    /// Attaches to a tunnel interface, unless already attached.
    fn adopt(&self, name: &str) -> Result<(), HostError> {
        let role = DeviceRole::Interface(InterfaceId::of(name));
        if self.present(role, name).is_none() {
            let tun = Tun::single(name, true).map_err(|e| unmade(name, e))?;
            self.enter(role, name, tun)?;
        }
        Ok(())
    }

    /// The device with this role, if the kernel still has it.
    fn present(&self, role: DeviceRole, name: &str) -> Option<Arc<Device>> {
        self.get(role)
            .filter(|d| if_nametoindex(name) == Ok(d.index))
    }

    fn enter(&self, role: DeviceRole, name: &str, tun: Tun) -> Result<Arc<Device>, HostError> {
        let index = if_nametoindex(name).map_err(|e| unmade(name, e.into()))?;
        let name = name.to_owned();
        let device = Arc::new(Device {
            tun,
            role,
            name,
            index,
        });
        let event = EpollEvent::new(EpollFlags::EPOLLIN, index.into());
        let watched = self.poll(&device).add(device.tun.queue(0), event);
        watched.map_err(|e| unmade(&device.name, e.into()))?;
        self.change(|table| drop(table.by_role.insert(role, Arc::clone(&device))));
        Ok(device)
    }

    /// Publishes a changed table. The caller has locked `setup`.
    fn change(&self, change: impl FnOnce(&mut DeviceTable)) {
        let mut table = DeviceTable::clone(&self.table.load());
        change(&mut table);
        let now = table.by_role.values().map(|d| (d.index, Arc::clone(d)));
        let before = std::mem::replace(&mut table.by_index, now.collect());
        for gone in before
            .values()
            .filter(|d| !table.by_index.contains_key(&d.index))
        {
            self.unwatch(gone);
        }
        self.table.store(Arc::new(table));
    }

    fn poll(&self, device: &Device) -> &Epoll {
        &self.polls[device.index as usize % self.polls.len()]
    }

    fn unwatch(&self, device: &Device) {
        // This fails only if the device was already removed from the poll set.
        let _ = self.poll(device).delete(device.tun.queue(0));
    }
}

fn unmade(name: &str, error: io::Error) -> HostError {
    let hint = match error.kind() {
        io::ErrorKind::InvalidInput | io::ErrorKind::ResourceBusy => ", whose name is taken",
        _ => "",
    };
    refused(&format!("create TUN device {name}{hint}"), error)
}
