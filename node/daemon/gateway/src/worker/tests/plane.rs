//! A fake data plane.

use super::net::Net;
use evergate_dataplane::{
    Activation, Capabilities, ChildSa, ChildStats, DataPlane, HeldPacket, Hold, HoldScope,
    LastPackets, OuterEndpoints, PlaneError, StandbyPlane, Totals,
};
use evergate_host::protection::ProtectedPrefix;
use evergate_model::{Endpoints, TcpEnd};
use evergate_sync::Mutex;
use ipnet::IpNet;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    ops::Range,
    sync::Arc,
    time::Duration,
};

/// A data plane that only records calls.
#[derive(Default)]
pub(super) struct Plane {
    pub(super) net: Arc<Net>,
    pub(super) children: Mutex<BTreeMap<u32, ChildSa>>,
    pub(super) preinstalled: Mutex<BTreeMap<u32, ChildSa>>,
    /// The SPIs of all Child SAs that were ever preinstalled, and of those that were activated.
    pub(super) ever_preinstalled: Mutex<Vec<u32>>,
    pub(super) activated: Mutex<Vec<u32>>,
    /// The virtual addresses that are ours.
    pub(super) addresses: Mutex<BTreeSet<IpAddr>>,
    /// Every reservation that a Child SA was ever installed or extended with.
    pub(super) reservations: Mutex<Vec<(u32, Range<u64>)>>,
    /// The counts of sequence numbers that Child SAs have skipped.
    pub(super) skipped: Mutex<Vec<(u32, u64)>>,
    /// The statistics that every Child SA reports.
    pub(super) stats: Mutex<ChildStats>,
    /// The numbers of calls of `stats` and of `last_packets`.
    pub(super) reads: Mutex<(usize, usize)>,
    /// The error of the next attempt to raise a replay edge.
    pub(super) edge_error: Mutex<Option<PlaneError>>,
}

impl StandbyPlane for Plane {
    fn preinstall(&self, child: ChildSa) -> Result<(), PlaneError> {
        self.ever_preinstalled.lock().push(child.spi_in);
        let mut all = self.preinstalled.lock();
        assert!(all.insert(child.spi_in, child).is_none());
        Ok(())
    }
    fn activate(&self, spi_in: u32, activation: Activation) -> Result<(), PlaneError> {
        self.activated.lock().push(spi_in);
        let child = self.preinstalled.lock().remove(&spi_in).unwrap();
        self.install(child.with(activation))
    }
    fn set_source_hint(&self, _: u32, _: IpAddr) {}
    fn discard(&self, spi_in: u32) {
        self.preinstalled.lock().remove(&spi_in).unwrap();
    }
}

impl DataPlane for Plane {
    fn standby(&self) -> Option<&dyn StandbyPlane> {
        Some(self)
    }
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            name: "none",
            encryption: &[],
            esn: true,
            max_replay_window: 4096,
            udp_encapsulation: true,
            plain_esp: true,
            wesp: false,
            aliases: false,
            transport_mode: true,
            iptfs: true,
            tcp: true,
            marks: false,
            offload: false,
            holds_esp: false,
        }
    }
    fn install(&self, child: ChildSa) -> Result<(), PlaneError> {
        self.reservations
            .lock()
            .push((child.spi_in, child.reservation.clone()));
        match self.children.lock().insert(child.spi_in, child) {
            None => Ok(()),
            Some(before) => Err(PlaneError::SpiInUse(before.spi_in)),
        }
    }
    fn set_outbound(&self, spi_in: u32, active: bool) -> Result<(), PlaneError> {
        let mut children = self.children.lock();
        children
            .get_mut(&spi_in)
            .ok_or(PlaneError::NoSuchChild(spi_in))?
            .outbound_active = active;
        Ok(())
    }
    fn move_child(&self, spi_in: u32, outer: OuterEndpoints) -> Result<(), PlaneError> {
        let mut children = self.children.lock();
        children
            .get_mut(&spi_in)
            .ok_or(PlaneError::NoSuchChild(spi_in))?
            .outer = outer;
        Ok(())
    }
    fn remove(&self, spi_in: u32, _: Duration) -> Result<(), PlaneError> {
        let removed = self.children.lock().remove(&spi_in);
        removed.map(drop).ok_or(PlaneError::NoSuchChild(spi_in))
    }
    fn extend(&self, spi_in: u32, range: Range<u64>) -> Result<(), PlaneError> {
        self.reservations.lock().push((spi_in, range));
        Ok(())
    }
    fn replay_edges(&self, _: &[u32]) -> Vec<(u32, u64)> {
        Vec::new()
    }
    fn skip(&self, spi_in: u32, count: u64) -> Result<(), PlaneError> {
        self.skipped.lock().push((spi_in, count));
        Ok(())
    }

    fn raise_replay_edge(&self, spi_in: u32, edge: u64) -> Result<(), PlaneError> {
        self.edge_error.lock().take().map_or(Ok(()), Err)?;
        let mut children = self.children.lock();
        let child = children.get_mut(&spi_in);
        child.ok_or(PlaneError::NoSuchChild(spi_in))?.replay_edge = Some(edge);
        Ok(())
    }

    fn last_packets(&self, spi_in: u32) -> Option<LastPackets> {
        self.reads.lock().1 += 1;
        self.children.lock().get(&spi_in)?;
        let stats = self.stats.lock();
        Some(LastPackets {
            inbound: stats.last_inbound,
            outbound: stats.last_outbound,
        })
    }
    fn stats(&self, spi_in: u32) -> Option<ChildStats> {
        self.reads.lock().0 += 1;
        self.children
            .lock()
            .get(&spi_in)
            .map(|_| self.stats.lock().clone())
    }
    fn totals(&self) -> Totals {
        Totals::default()
    }
    fn protect(&self, _: Vec<ProtectedPrefix>) -> Result<(), PlaneError> {
        Ok(())
    }
    fn protect_more(&self, _: &[ProtectedPrefix]) -> Result<(), PlaneError> {
        Ok(())
    }
    fn unprotect(&self, _: &[IpNet]) -> Result<(), PlaneError> {
        Ok(())
    }
    fn assign_address(&self, address: IpAddr) -> Result<(), PlaneError> {
        self.addresses.lock().insert(address);
        Ok(())
    }
    fn release_address(&self, address: IpAddr) -> Result<(), PlaneError> {
        self.addresses.lock().remove(&address);
        Ok(())
    }
    fn send_ike(&self, ends: Endpoints, message: &[u8]) -> Result<(), PlaneError> {
        self.net.send(ends.local, ends.remote, message);
        Ok(())
    }
    fn keepalive(&self, _: SocketAddr, _: SocketAddr) -> Result<(), PlaneError> {
        Ok(())
    }
    fn claim(&self, _: u64, _: SocketAddr, _: SocketAddr, _: TcpEnd) {}
    fn release_claim(&self, _: u64) {}
    fn queue(&self) -> Arc<Hold> {
        Arc::default()
    }
    fn hold(&self, _: &HoldScope, _: &Arc<Hold>) {}
    fn unhold(&self, _: &HoldScope, _: &Arc<Hold>) {}
    fn resume(&self, _: &HoldScope, _: &Arc<Hold>) {}
    fn feed(&self, _: Vec<HeldPacket>) {}
    fn lost_in_handover(&self, _: usize) {}
    fn source_to(&self, from: Option<IpAddr>, _: IpAddr) -> Option<IpAddr> {
        from
    }
    fn shutdown(&self) {}
}
