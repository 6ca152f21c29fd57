//! The addresses of virtual gateways.

use crate::{
    conflicts::{GatewayLinks, LinkWatch},
    machine::{AddressManager, TranslationInputs},
    routed::{RoutedAddresses, is_routed},
    translation::Translation,
};
use anyhow::{Context, ensure};
use evergate_catalog::log;
use evergate_host::{
    ANNOUNCEMENTS, AddressSide, AddressUse, Addresses, AddressesConfig, Announcer, AssignedAddress,
    DeadMan, DeadManConfig, HostError, ProtectionConfig, Reception, boot_time,
};
use evergate_ike::policy::Policy;
use evergate_model::GatewayId;
use evergate_tasks::Task;
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The table of the dead-man switch.
const TABLE: &str = "evergate";

/// How long a starting member waits for the nftables tables of an earlier process to be released.
const HELD: Duration = Duration::from_secs(1);

/// The addresses of the virtual gateways that this process serves.
struct KernelAddressManager {
    addresses: Addresses,
    /// Absent for a standalone member, which has no successor.
    routed: Option<Arc<RoutedAddresses>>,
    announcer: Arc<Announcer>,
    translation: Translation,
    gateway_links: GatewayLinks,
    /// Cancels the task that repeats a gateway's announcements, by gateway.
    defences: BTreeMap<GatewayId, DropGuard>,
    /// The addresses held, by gateway.
    held: BTreeMap<GatewayId, Vec<(IpNet, AddressSide)>>,
    /// The shared addresses held, which are not in `held`.
    shared: BTreeSet<IpNet>,
    /// Absent if nothing that is received could be relayed.
    reception: Option<Reception>,
}

/// All addresses of virtual gateways, each once.
pub(crate) fn addresses(policy: &Policy) -> impl Iterator<Item = IpNet> + '_ {
    let of = |g: &'_ evergate_ike::policy::GatewayConfig| {
        g.outer.iter().chain(&g.inner).copied().collect::<Vec<_>>()
    };
    BTreeSet::from_iter(policy.gateways.iter().flat_map(of)).into_iter()
}

/// The addresses of one virtual gateway.
fn of(policy: &Policy, gateway: GatewayId) -> Vec<(IpNet, AddressSide)> {
    let config = policy.gateway(gateway).into_iter();
    config
        .flat_map(|g| {
            let outer = g.outer.iter().map(|n| (*n, AddressSide::Outer));
            outer.chain(g.inner.iter().map(|n| (*n, AddressSide::Inner)))
        })
        .collect()
}

/// The addresses that only the owner of a virtual gateway has.
fn exclusive(policy: &Policy, gateway: GatewayId) -> Vec<(IpNet, AddressSide)> {
    let mut all = of(policy, gateway);
    all.retain(|(_, side)| *side == AddressSide::Inner || !policy.is_shared(gateway));
    all
}

/// What only a member of a cluster has.
pub(crate) struct ClusterAddressing {
    pub(crate) routed: Arc<RoutedAddresses>,
    /// The protection, and the UDP ports at which to receive for the gateways of other members.
    /// `None` if the data plane cannot relay ESP.
    pub(crate) reception: Option<(ProtectionConfig, [u16; 2])>,
}

/// Removes addresses left by a previous process of this member, and guards all virtual gateway
/// addresses with the dead-man switch. A member that is `alone` needs no switch if no address
/// moves.
///
/// # Errors
/// If netlink or packet sockets are unavailable, or if addresses move and nf_tables is unavailable.
pub(crate) fn open(
    config: AddressesConfig,
    translation: Translation,
    gateway_links: GatewayLinks,
    policy: &Policy,
    alone: bool,
    cluster: Option<ClusterAddressing>,
) -> anyhow::Result<(Box<dyn AddressManager>, Option<DeadMan>)> {
    let mut all = Addresses::open(config).context("cannot move addresses")?;
    let mut devices = BTreeSet::new();
    for gateway in policy.gateway_ids() {
        for (address, side) in of(policy, gateway) {
            let index = all
                .interface(address, side)
                .with_context(|| format!("no interface for {address}"))?;
            let name = nix::net::if_::if_indextoname(index)
                .with_context(|| format!("no interface for {address}"))?;
            devices.insert(name.to_string_lossy().into_owned());
        }
    }
    let guarded: Vec<_> = addresses(policy).map(|n| n.addr()).collect();
    let config = DeadManConfig {
        table: TABLE.to_owned(),
        devices: devices.into_iter().collect(),
    };
    // Fail closed: without a dead-man switch, a suspended process and its successor could both send
    // from one address.
    let switch = (!alone || !guarded.is_empty())
        .then(|| install(&config, &guarded).context("cannot create the dead-man switch"))
        .transpose()?;
    let announcer = Announcer::open().context("cannot announce addresses")?;
    // Not before the switch is ours: the routes that are there may be a running member's.
    let reception = cluster.as_ref().and_then(|c| c.reception.as_ref());
    let reception = reception.map(|(protection, ports)| Reception::open(protection, *ports));
    let mut address_manager = KernelAddressManager {
        addresses: all,
        // Without a switch, nothing would tell of the leases.
        routed: cluster.map(|c| c.routed).filter(|_| switch.is_some()),
        announcer: Arc::new(announcer),
        translation,
        gateway_links,
        defences: BTreeMap::new(),
        held: BTreeMap::new(),
        shared: BTreeSet::new(),
        reception: reception.transpose()?,
    };
    address_manager.set(policy);
    Ok((Box::new(address_manager), switch))
}

/// Installs the switch, once the fencer of an earlier process has released its tables.
fn install(config: &DeadManConfig, guarded: &[IpAddr]) -> anyhow::Result<DeadMan> {
    let end = Instant::now() + HELD;
    loop {
        match DeadMan::install(config.clone(), guarded) {
            Err(e) if e.source.kind() == io::ErrorKind::PermissionDenied => ensure!(
                Instant::now() < end,
                "{e}: its tables belong to another member on this host, or to a fencer that is stopped"
            ),
            installed => return Ok(installed?),
        }
        std::thread::sleep(HELD / 100);
    }
}

impl AddressManager for KernelAddressManager {
    fn take(&mut self, policy: &Policy, gateway: GatewayId, stop: &CancellationToken) {
        let mut places = exclusive(policy, gateway);
        let stayed = self.held.insert(gateway, places.clone()).is_some();
        let mut taken = self.set(policy);
        taken.retain(|place| !self.shared.contains(&place.address));
        self.announce(&taken);
        if stayed {
            // Another member may have held the other addresses in the meantime.
            let is_added = |address: &IpNet| taken.iter().any(|t| t.address == *address);
            places.retain(|(address, _)| !is_added(address));
            let others = self.places(&places);
            self.announce(&others);
            taken.extend(others);
        }
        self.gateway_links.set(gateway, taken.clone());
        let announcer = Arc::clone(&self.announcer);
        let stop = stop.child_token();
        self.defences.insert(gateway, stop.clone().drop_guard());
        Task::essential("announcements")
            .spawn(stop.run_until_cancelled_owned(defend(announcer, taken)));
    }

    fn take_outer(&mut self, policy: &Policy, gateway: GatewayId) {
        let mut outer = exclusive(policy, gateway);
        outer.retain(|(_, side)| *side == AddressSide::Outer);
        self.held.entry(gateway).or_insert(outer);
        let taken = self.set(policy);
        self.announce(&taken);
    }

    fn share(&mut self, policy: &Policy, held: BTreeSet<IpNet>) {
        let outer = policy.gateways.iter().flat_map(|g| &g.outer);
        if let Some(reception) = &mut self.reception
            && let Err(e) = reception.set(outer.copied())
        {
            log!(AddressFailed, "{e}");
        }
        if held == self.shared {
            return;
        }
        self.shared = held;
        // The answers to this host's own packets from a shared address could arrive anywhere.
        let deprecated = self.shared.iter().map(IpNet::addr).filter(IpAddr::is_ipv6);
        if let Some(routed) = &self.routed {
            routed.deprecate(deprecated.collect());
        }
        let added = self.set(policy);
        self.announce(&added);
    }

    fn restore(&mut self, policy: &Policy) -> Vec<String> {
        let back = self.set(policy);
        self.announce(&back);
        let name = |taken: &AssignedAddress| format!("the address {}", taken.address);
        let mut back: Vec<String> = back.iter().map(name).collect();
        match self.reception.as_mut().map(Reception::restore) {
            Some(Ok(true)) => back.push("the routes that receive for all gateways".to_owned()),
            Some(Err(e)) => log!(AddressFailed, "{e}"),
            Some(Ok(false)) | None => {}
        }
        back
    }

    fn translate(&mut self, inputs: TranslationInputs<'_>) -> Result<bool, HostError> {
        self.translation.update(inputs, &mut |address, side| {
            let index = self.addresses.interface(address, side).ok()?;
            let name = nix::net::if_::if_indextoname(index).ok()?;
            Some(name.to_string_lossy().into_owned())
        })
    }

    fn check_tables(&mut self) {
        self.translation.check_tables();
    }

    fn leave(&mut self, policy: &Policy, gateway: GatewayId) {
        self.defences.remove(&gateway);
        if self.held.remove(&gateway).is_some() {
            self.set(policy);
        }
    }
}

impl KernelAddressManager {
    /// Announces addresses to the neighbours, except shared addresses.
    fn announce(&self, taken: &[AssignedAddress]) {
        for address in taken.iter().filter(|t| !self.shared.contains(&t.address)) {
            if let Err(e) = self.announcer.announce(address) {
                log!(AnnounceFailed, address = %address.address, "cannot announce a gateway address: {e}");
            }
        }
    }

    /// Finds the interface of each address.
    fn places(&mut self, addresses: &[(IpNet, AddressSide)]) -> Vec<AssignedAddress> {
        let mut place = |&(address, side): &(IpNet, AddressSide)| {
            let device = self.addresses.interface(address, side).ok()?;
            Some(AssignedAddress { address, device })
        };
        addresses.iter().filter_map(&mut place).collect()
    }

    /// Synchronizes the kernel with the held addresses.
    fn set(&mut self, policy: &Policy) -> Vec<AssignedAddress> {
        let mut wanted: Vec<(IpNet, AddressSide)> = self.held.values().flatten().copied().collect();
        wanted.extend(self.shared.iter().map(|net| (*net, AddressSide::Outer)));
        let Some(routed) = self.routed.clone() else {
            return self.set_exactly(policy, &wanted);
        };
        let mut expiring = wanted.clone();
        expiring.retain(|(address, _)| is_routed(policy, address));
        let places = self.places(&expiring);
        let mut renewed = routed.held();
        *renewed = places;
        wanted.retain(|place| {
            !expiring.contains(place) || routed.lifetime(place.0.addr(), boot_time()).is_some()
        });
        let added = self.set_exactly(policy, &wanted);
        let mut new = added.clone();
        new.retain(|place| renewed.contains(place));
        if let Err(e) = routed.renew(&mut self.addresses, &new) {
            log!(AddressFailed, "cannot renew a gateway address: {e}");
        }
        added
    }

    /// Adds and removes addresses, and returns those that were added.
    fn set_exactly(
        &mut self,
        policy: &Policy,
        wanted: &[(IpNet, AddressSide)],
    ) -> Vec<AssignedAddress> {
        let all: Vec<IpNet> = addresses(policy).collect();
        match self.addresses.set(wanted, &all) {
            Ok(changed) => {
                for e in &changed.errors {
                    log!(AddressFailed, "cannot add or remove a gateway address: {e}");
                }
                changed.added
            }
            Err(e) => {
                log!(AddressFailed, "cannot update the gateway addresses: {e}");
                Vec::new()
            }
        }
    }
}

/// Repeats the announcements after a takeover, and whenever another host probes for an address. A
/// former owner in holdover probes when it is back on the link, and may have drawn neighbours to
/// itself by then. For IPv6, the kernel's answer to a probe is an announcement already.
async fn defend(announcer: Arc<Announcer>, taken: Vec<AssignedAddress>) {
    let mut by_arp = taken.clone();
    by_arp.retain(|place| place.address.addr().is_ipv4());
    let probes = LinkWatch::open(&by_arp, AddressUse::Probe);
    repeat(&announcer, &taken).await;
    let probes = match probes {
        Ok(probes) => probes,
        Err(e) => {
            return log!(AnnounceFailed, "cannot listen for ARP probes: {e}");
        }
    };
    loop {
        if probes.address_use().await.is_ok() {
            probes.discard();
            repeat(&announcer, &taken).await;
        }
    }
}

/// Repeats the announcements, for neighbours that missed the first ones.
async fn repeat(announcer: &Announcer, taken: &[AssignedAddress]) {
    let mut before = Duration::ZERO;
    for at in ANNOUNCEMENTS.iter().skip(1) {
        tokio::time::sleep(at.saturating_sub(before)).await;
        before = *at;
        for address in taken {
            if let Err(e) = announcer.announce(address) {
                log!(NeighbourDiscoveryFailed, address = %address.address, "cannot repeat the announcement of a gateway address: {e}");
            }
        }
    }
}
