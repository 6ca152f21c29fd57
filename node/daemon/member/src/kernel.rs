//! The real machine.

use crate::{
    addresses::{self, ClusterAddressing},
    conflicts::GatewayLinks,
    fencer::ExitWatchSwitch,
    machine::{AddressControl, ConflictDetector, Machine, Plane},
    marked, own_certificate,
    privileges::Privileges,
    reload,
    routed::RoutedAddresses,
    streamed::{RecentEdges, Streams},
    translation::Translation,
    uplinks::{Checker, LinkSensor},
};
use anyhow::Context;
use evergate_catalog::log;
use evergate_cluster::{Replica, raft::InterconnectSource};
use evergate_config::{ClusterConfig, Config, MAX_PLANE_WORKERS, MemberTable, PlaneKind};
use evergate_dataplane::{MAX_WORKERS, PlaneConfig, PlaneError, Userspace, Xfrm};
use evergate_fencer::{FenceOrder, FencerError};
use evergate_gateway::{log::ReplicatedLog, service::ServiceParts};
use evergate_host::{
    Addresses, AddressesConfig, DeadMan, ProtectionConfig, Switch, host_addresses,
};
use evergate_ike::policy::Policy;
use evergate_interconnect::{FenceProof, TlsCredentials};
use evergate_store::Storage;
use std::{
    io,
    net::IpAddr,
    sync::{Arc, OnceLock},
};

// The configuration's worker limit must match the data plane's.
const _: () = assert!(MAX_PLANE_WORKERS == MAX_WORKERS);

/// The real machine.
pub(crate) struct LinuxMachine<'a> {
    config: &'a Config,
    member: &'a MemberTable,
    privileges: &'a Privileges,
    /// Whether the process is to have a fencer.
    has_fencer: bool,
    proof: OnceLock<FenceProof>,
    fence_order: OnceLock<FenceOrder>,
    gateway_links: GatewayLinks,
}

impl<'a> LinuxMachine<'a> {
    /// Creates the machine from the configuration.
    pub(crate) fn new(
        config: &'a Config,
        member: &'a MemberTable,
        privileges: &'a Privileges,
        has_fencer: bool,
    ) -> Self {
        marked::set_mark(config.dataplane.mark.value);
        marked::set_managed_through_tunnels(!config.dataplane.management_from.is_empty());
        Self {
            config,
            member,
            privileges,
            has_fencer,
            proof: OnceLock::new(),
            fence_order: OnceLock::new(),
            gateway_links: GatewayLinks::default(),
        }
    }

    /// The fence order of a process that has started with a cluster, a dead-man switch and a
    /// fencer.
    pub(crate) fn into_fence_order(self) -> Option<FenceOrder> {
        self.fence_order.into_inner()
    }

    /// Creates the fence order if the process is to have a fencer, and ties the dead-man switch to
    /// the exit watch.
    fn bequeath(&self, switch: DeadMan) -> Box<dyn Switch> {
        let Some(proof) = self.proof.get().filter(|_| self.has_fencer) else {
            return Box::new(switch);
        };
        let mark = self.config.dataplane.mark.value;
        let trigger = switch.trigger().map_err(FencerError::from);
        match trigger.and_then(|trigger| FenceOrder::new(proof.clone(), trigger, mark)) {
            Ok(fence_order) => {
                let exit_watch = self
                    .fence_order
                    .get_or_init(|| fence_order)
                    .exit_watch()
                    .clone();
                Box::new(ExitWatchSwitch { switch, exit_watch })
            }
            Err(e) => {
                log!(FencerLost, "cannot start a fencer: {e}");
                Box::new(switch)
            }
        }
    }

    fn plane_config(&self) -> PlaneConfig {
        let config = self.config;
        let member = self.member;
        let usual = PlaneConfig::default();
        PlaneConfig {
            protection: protection(config),
            tun_mtu: u32::from(config.dataplane.mtu),
            workers: config.dataplane.workers.unwrap_or(usual.workers),
            ike_port: member.ike_port,
            nat_port: member.nat_port,
            tcp_port: member.listen_tcp.then_some(member.tcp_port),
            tcp_connections: config.limits.tcp_connections,
            tcp_connections_per_address: config.limits.tcp_connections_per_address,
            shared_addresses: config.limits.shared_addresses.clone(),
            fast_path: config.dataplane.fast_path_outer(),
            fast_path_inner: config.dataplane.fast_path_inner.clone(),
            ..usual
        }
    }
}

impl Machine for LinuxMachine<'_> {
    fn storage(&self) -> Storage {
        Storage::Directory(self.member.state_dir.clone())
    }

    fn interconnect(&self) -> anyhow::Result<Option<(InterconnectSource, TlsCredentials)>> {
        let Some(config) = &self.config.cluster else {
            return Ok(None);
        };
        interconnect(config, &self.member.name).map(Some)
    }

    fn keep_fence_proof(&self, proof: FenceProof) {
        self.proof.get_or_init(|| proof);
    }

    fn privileges(&self) -> Option<&Privileges> {
        Some(self.privileges)
    }

    fn plane(&self) -> Result<Plane, PlaneError> {
        let settings = self.plane_config();
        Ok(match self.config.dataplane.kind {
            PlaneKind::Userspace => {
                let programs = Arc::clone(&self.privileges.fast_path);
                let (plane, events) = Userspace::start_with(settings, programs)?;
                (plane, events)
            }
            PlaneKind::Xfrm => {
                let (plane, events) = Xfrm::start(&settings)?;
                (plane, events)
            }
        })
    }

    fn addresses(&self) -> Vec<IpAddr> {
        host_addresses(&self.config.dataplane.tun)
    }

    fn recent_edges(&self, log: &ReplicatedLog) -> io::Result<Option<RecentEdges>> {
        let is_alone = self.config.cluster.is_none();
        RecentEdges::open(&self.member.state_dir, log.clone(), is_alone).map(Some)
    }

    fn streams(
        &self,
        replica: &Replica,
        parts: &Arc<ServiceParts>,
        edges: Option<Arc<RecentEdges>>,
    ) -> Streams {
        let cluster = self.config.cluster.as_ref();
        cluster.map_or_else(Streams::default, |c| {
            Streams::start(c, replica, parts, edges)
        })
    }

    fn carries_packets(&self) -> bool {
        true
    }

    fn link_sensor(&self) -> io::Result<Box<dyn LinkSensor>> {
        let mark = self.config.dataplane.mark.value;
        Ok(Box::new(Checker::open(self.member, mark)?))
    }

    fn conflict_detector(&self) -> Option<Box<dyn ConflictDetector>> {
        Some(Box::new(self.gateway_links.clone()))
    }

    fn address_control(&self, policy: &Policy, alone: bool) -> anyhow::Result<AddressControl> {
        let addresses = AddressesConfig {
            outer_interface: self.member.outer_interface.clone(),
            inner_interface: self.member.inner_interface.clone(),
            origin: AddressesConfig::ORIGIN,
        };
        let translation = Translation::open(self.member, &self.config.dataplane, policy)?;
        let places = self.gateway_links.clone();
        let routed = self
            .config
            .cluster
            .as_ref()
            .map(|_| Arc::new(RoutedAddresses::default()));
        // The kernel's data plane would drop ESP in UDP that the host can otherwise forward.
        let relays_esp = matches!(self.config.dataplane.kind, PlaneKind::Userspace);
        let ports = [self.member.ike_port, self.member.nat_port];
        let cluster = routed.clone().map(|routed| ClusterAddressing {
            routed,
            reception: relays_esp.then(|| (protection(self.config), ports)),
        });
        let renewals = Addresses::open(addresses.clone())?;
        let (manager, switch) =
            addresses::open(addresses, translation, places, policy, alone, cluster)?;
        let switch = match (switch.map(|switch| self.bequeath(switch)), routed) {
            (Some(switch), Some(routed)) => Some(routed.follow(switch, renewals)?),
            (switch, _) => switch,
        };
        Ok((manager, switch))
    }
}

/// The device, mark, routing table and rule of a configuration.
pub(crate) fn protection(config: &Config) -> ProtectionConfig {
    let plane = &config.dataplane;
    ProtectionConfig {
        tun_name: plane.tun.clone(),
        mark: plane.mark.value,
        mark_mask: plane.mark.mask,
        route_table: plane.route_table,
        rule_priority: plane.route_table,
        ..PlaneConfig::default().protection
    }
}

/// Reads the credentials of the member of this name, and listens for the other members.
pub(crate) fn interconnect(
    config: &ClusterConfig,
    name: &str,
) -> anyhow::Result<(InterconnectSource, TlsCredentials)> {
    own_certificate::issue_if_needed(config, name);
    let credentials = reload::credentials_for_start(config, name)?;
    let listen = |address: &std::net::SocketAddr| {
        let listener = std::net::TcpListener::bind(address)
            .with_context(|| format!("cannot listen on {address}"))?;
        // Accepted and outgoing connections take their mark from the listener.
        marked::mark(&listener);
        anyhow::Ok(listener)
    };
    let listeners = config.listen.iter().map(listen);
    Ok((
        InterconnectSource::Tcp(
            listeners.collect::<Result<_, _>>()?,
            config.members_only.clone(),
        ),
        credentials,
    ))
}
