//! SPI allocation. A worker's SPIs are congruent to its index, so the SPI alone routes a message to
//! its worker, and no two workers choose the same one.

use crate::service::GatewayService;
use evergate_ike::{env::Entropy, sa::SpiSource};
use evergate_model::SaId;
use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
};

/// Number of recently allocated SPIs remembered. Older ones are in the state or abandoned by then.
const REMEMBERED: usize = 8192;

/// The smallest SPI of a Child SA (RFC 4303 §2.1).
const FIRST_CHILD: u32 = 256;

/// The SPI allocator of one worker.
pub(super) struct Spis {
    service: Arc<GatewayService>,
    index: usize,
    recent: HashSet<u64>,
    order: VecDeque<u64>,
}

impl Spis {
    pub(super) fn new(service: Arc<GatewayService>, index: usize) -> Self {
        Self {
            service,
            index,
            recent: HashSet::new(),
            order: VecDeque::new(),
        }
    }

    fn index(&self) -> u64 {
        u64::try_from(self.index).expect("an index of a worker fits")
    }

    fn workers(&self) -> u64 {
        u64::try_from(self.service.workers.count()).expect("a number of workers fits")
    }

    /// Whether an IKE SA with this SPI may exist soon.
    pub(super) fn is_coming(&self, sa: SaId) -> bool {
        self.recent.contains(&sa.0)
    }

    /// Forgets the SPI of a removed IKE SA.
    pub(super) fn gone(&mut self, sa: SaId) {
        self.recent.remove(&sa.0);
    }

    /// Reserves an IKE SPI that was chosen elsewhere. Returns false if it is in use.
    pub(super) fn admit(&mut self, sa: SaId) -> bool {
        self.service.parts.log.read(|state| state.sa(sa).is_none()) && self.take(sa.0)
    }

    /// Marks an SPI as allocated. Returns false if it was allocated recently.
    pub(super) fn take(&mut self, spi: u64) -> bool {
        if !self.recent.insert(spi) {
            return false;
        }
        // One more entry would double the queue's capacity.
        if self.order.len() == REMEMBERED
            && let Some(oldest) = self.order.pop_front()
        {
            self.recent.remove(&oldest);
        }
        self.order.push_back(spi);
        true
    }
}

impl SpiSource for Spis {
    fn ike(&mut self, rng: &mut dyn Entropy) -> SaId {
        loop {
            let drawn = rng.next_u64();
            // Round down to a multiple of the worker count, and retry on overflow.
            let Some(spi) = (drawn - drawn % self.workers()).checked_add(self.index()) else {
                continue;
            };
            let id = SaId(spi);
            // The upper half is never zero, so IKE and Child SA SPIs cannot collide in the set of
            // recent SPIs.
            if spi >> 32 != 0 && self.admit(id) {
                return id;
            }
        }
    }

    fn child(&mut self, rng: &mut dyn Entropy) -> u32 {
        loop {
            let drawn = u64::from(rng.next_u32());
            let candidate = drawn - drawn % self.workers() + self.index();
            let Ok(spi) = u32::try_from(candidate) else {
                continue;
            };
            let fresh = spi >= FIRST_CHILD
                && !self.service.parts.log.read(|state| state.spi_in_use(spi))
                // The data plane may still receive on an SPI that is gone from the state.
                && self.service.parts.plane.stats(spi).is_none();
            if fresh && self.take(u64::from(spi)) {
                return spi;
            }
        }
    }
}
