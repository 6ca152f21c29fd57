//! The warm standby of the plane in user space.

use super::Userspace;
use crate::{Activation, ChildSa, PlaneError, StandbyPlane, contract::ranges};
use evergate_model::{Marks, Mode};
use std::{net::IpAddr, time::Instant};

impl StandbyPlane for Userspace {
    fn preinstall(&self, child: ChildSa) -> Result<(), PlaneError> {
        self.check(&child)?;
        // Marks need devices and rules, pacing needs a timer, and a group chooses its senders.
        let is_paced = matches!(child.mode, Mode::Iptfs(settings) if settings.is_paced());
        if child.marks != Marks::default() || is_paced || child.per_cpu.is_some() {
            return Err(PlaneError::Unsupported(
                "preinstalling a Child SA with marks, a constant rate or a CPU of its own",
            ));
        }
        self.shared.tables.preinstall(child)
    }

    fn activate(&self, spi_in: u32, activation: Activation) -> Result<(), PlaneError> {
        let defers = !activation.defer_for.is_zero();
        self.shared
            .tables
            .activate(spi_in, activation, Instant::now())?;
        if defers {
            self.shared.request_sweep();
        }
        Ok(())
    }

    fn set_source_hint(&self, spi_in: u32, source: IpAddr) {
        if let Ok(child) = self.shared.tables.live(spi_in)
            && child.source_hint.set(source).is_ok()
        {
            let remote = ranges(&child.inbound.selectors().remote);
            Self::follow_hint(self.protection.lock().add_hint(&remote, source));
        }
    }

    fn discard(&self, spi_in: u32) {
        self.shared.tables.discard(spi_in);
    }
}
