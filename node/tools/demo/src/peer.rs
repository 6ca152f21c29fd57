//! A peer of the cluster: our own initiator, or strongSwan.

use crate::{
    charon::{Charon, Programs},
    gateway::{Gateway, Sa, make_key},
    network::{NetNs, Network},
    topology::{Agreement, Site, Topology},
};
use anyhow::Result;
use std::path::Path;

/// The program that the peers run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Our own initiator
    Evergate,
    /// The installed strongSwan (charon-systemd and swanctl) with ESP in user space, which it
    /// always encapsulates in UDP
    Strongswan,
}

/// A peer, acting as initiator.
pub(crate) enum Peer {
    /// Our own initiator.
    Evergate(Gateway),
    /// strongSwan.
    Strongswan(Charon),
}

impl Peer {
    /// Starts the peer's process.
    pub(crate) fn start(&mut self) -> Result<()> {
        match self {
            Self::Evergate(gateway) => gateway.start(),
            Self::Strongswan(charon) => charon.start(),
        }
    }

    /// Makes a started peer initiate its connection.
    pub(crate) async fn initiate(&mut self) -> Result<()> {
        match self {
            // An Evergate peer is configured to initiate at startup.
            Self::Evergate(_) => Ok(()),
            Self::Strongswan(charon) => charon.load().await,
        }
    }

    /// Whether the peer was started.
    pub(crate) fn is_started(&self) -> bool {
        match self {
            Self::Evergate(gateway) => gateway.is_started(),
            Self::Strongswan(charon) => charon.is_started(),
        }
    }

    /// Checks that the peer is still running, if it was started.
    ///
    /// # Errors
    /// If the peer exited unexpectedly.
    pub(crate) fn check(&mut self) -> Result<()> {
        match self {
            Self::Evergate(gateway) => gateway.check(),
            Self::Strongswan(charon) => charon.check(),
        }
    }

    /// The end of the peer's log.
    pub(crate) fn log(&self) -> String {
        match self {
            Self::Evergate(gateway) => gateway.log(),
            Self::Strongswan(charon) => charon.log(),
        }
    }

    /// The peer's established SAs.
    pub(crate) async fn sas(&self) -> Result<Vec<Sa>> {
        match self {
            Self::Evergate(gateway) => gateway.sas().await,
            Self::Strongswan(charon) => charon.sas().await,
        }
    }

    /// Rekeys all of the peer's Child SAs and returns their number.
    ///
    /// # Errors
    /// If the cluster does not answer, or refuses.
    pub(crate) async fn rekey(&self) -> Result<u64> {
        match self {
            Self::Evergate(gateway) => gateway.rekey().await,
            Self::Strongswan(charon) => charon.rekey().await,
        }
    }
}

/// Creates the peers without starting them. Also returns their program's name and version.
pub(crate) fn make(
    kind: Kind,
    topology: &Topology,
    network: &Network,
    agreement: &Agreement,
    root: &Path,
) -> Result<(Vec<Peer>, String)> {
    let sites = topology.peers.iter().zip(&network.peers).enumerate();
    if kind == Kind::Evergate {
        let make = |(index, (site, ns)): (usize, (&Site, &NetNs))| {
            let config = topology.peer_config(index, agreement, root);
            make_key(&root.join(&site.name))?;
            let gateway = Gateway::new(&site.name, ns, root, &config)?;
            Ok(Peer::Evergate(gateway))
        };
        let version = concat!("evergate ", env!("CARGO_PKG_VERSION"));
        return Ok((sites.map(make).collect::<Result<_>>()?, version.to_owned()));
    }
    let programs = Programs::find()?.copy(&root.join("strongswan"))?;
    let make = |(index, (site, ns)): (usize, (&Site, &NetNs))| {
        let config = topology.swanctl_config(index, agreement);
        let charon = Charon::new(&site.name, ns, root, &config, &programs)?;
        Ok(Peer::Strongswan(charon))
    };
    Ok((sites.map(make).collect::<Result<_>>()?, programs.version()))
}
