//! Preinstalled Child SAs: they are in the SAD and the SPD, but all lookups skip them.

use super::{SaTables, SaTablesWriter};
use crate::{Activation, ChildSa, PlaneError, userspace::child::UserspaceChild};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

impl SaTables {
    /// Preinstalls a Child SA that is in no per-CPU group.
    pub(crate) fn preinstall(&self, sa: ChildSa) -> Result<(), PlaneError> {
        let child = Arc::new(UserspaceChild::new(&sa.with(Activation::default()))?);
        child.preinstalled.store(true, Ordering::Release);
        child.inbound.key().expand_now();
        child.outbound.key().expand_now();
        let mut writer = self.writer();
        self.check_room(child.spi_in)?;
        self.insert(&mut writer, &child);
        writer.start_sending(&child);
        self.preinstalled.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn activate(
        &self,
        spi_in: u32,
        activation: Activation,
        now: Instant,
    ) -> Result<(), PlaneError> {
        let mut writer = self.writer();
        let child = self.sad.get(spi_in).filter(|child| !child.is_installed());
        let child = child.ok_or(PlaneError::NoSuchChild(spi_in))?;
        if !activation.reservation.is_empty() {
            child.extend(activation.reservation)?;
        }
        if let Some(edge) = activation.replay_edge {
            child.inbound.resume_from(edge);
        }
        if writer.predecessor(&child, activation.defer_for).is_some() {
            writer.stop_sending(&child);
            writer.defer(&child, now, activation.defer_for);
        }
        // This comes last, so that no packet finds the SA without its replay edge.
        child.preinstalled.store(false, Ordering::Release);
        self.preinstalled.fetch_sub(1, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn discard(&self, spi_in: u32) {
        self.discard_with(&mut self.writer(), spi_in);
    }

    pub(super) fn discard_with(&self, writer: &mut SaTablesWriter, spi_in: u32) {
        if let Some(child) = self.sad.get(spi_in).filter(|child| !child.is_installed()) {
            writer.stop_sending(&child);
            self.sad.remove(spi_in);
            self.preinstalled.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// The number of preinstalled Child SAs.
    pub(crate) fn preinstalled(&self) -> usize {
        self.preinstalled.load(Ordering::Relaxed)
    }
}
