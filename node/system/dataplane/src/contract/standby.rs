//! The contract of planes that can keep Child SAs ready for a takeover.

use super::{ChildSa, PlaneError};
use std::{net::IpAddr, ops::Range, time::Duration};

/// A data plane that accepts Child SAs ahead of time, while another member still serves them.
///
/// A *preinstalled* Child SA has its keys expanded and its place in all tables, but it is invisible
/// to packets and to the methods of [`DataPlane`](super::DataPlane). Installing another Child SA
/// with the same SPI discards the preinstalled one.
pub trait StandbyPlane: Send + Sync {
    /// Preinstalls a Child SA that will send. The fields of [`Activation`], and the source hint,
    /// are ignored.
    ///
    /// # Errors
    /// As [`DataPlane::install`](super::DataPlane::install); [`PlaneError::Unsupported`] for an SA
    /// that cannot be preinstalled without side effects.
    fn preinstall(&self, child: ChildSa) -> Result<(), PlaneError>;

    /// Makes a preinstalled Child SA an installed one.
    ///
    /// # Errors
    /// [`PlaneError::NoSuchChild`] if none is preinstalled with this SPI,
    /// [`PlaneError::Reservation`] for an impossible range. The SA then stays preinstalled.
    fn activate(&self, spi_in: u32, activation: Activation) -> Result<(), PlaneError>;

    /// Sets [`ChildSa::source_hint`] of an installed Child SA, unless the SA already has a hint.
    fn set_source_hint(&self, spi_in: u32, source: IpAddr);

    /// Removes a preinstalled Child SA. Installed ones are not affected.
    fn discard(&self, spi_in: u32);
}

/// The fields of a [`ChildSa`] that are known only once its gateway is assigned to this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Activation {
    /// See [`ChildSa::reservation`].
    pub reservation: Range<u64>,
    /// See [`ChildSa::replay_edge`].
    pub replay_edge: Option<u64>,
    /// See [`ChildSa::defer_for`].
    pub defer_for: Duration,
}

impl ChildSa {
    /// Returns this SA with the fields of an activation.
    #[must_use]
    pub fn with(self, activation: Activation) -> Self {
        Self {
            reservation: activation.reservation,
            replay_edge: activation.replay_edge,
            defer_for: activation.defer_for,
            ..self
        }
    }
}

impl Default for Activation {
    /// No sequence numbers at all.
    fn default() -> Self {
        Self {
            reservation: 1..1,
            replay_edge: None,
            defer_for: Duration::ZERO,
        }
    }
}
