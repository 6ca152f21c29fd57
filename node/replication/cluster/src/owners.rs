//! The owner of each gateway, for threads that must not wait for apply.

use evergate_model::GatewayId;
use evergate_state::{Owner, State};
use evergate_sync::{RwLock, RwLockReadGuard};
use std::sync::Arc;

type Owned = Vec<(GatewayId, u32, Owner)>;

/// The configured gateways that a registered process owns, with their epochs. This copy is never
/// older than the applied state, and is locked for writing only when it changes. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Owners(Arc<RwLock<Owned>>);

impl Owners {
    /// The gateways of a process, with their epochs.
    pub fn of(&self, owner: &Owner) -> Vec<(GatewayId, u32)> {
        let all = self.read();
        let own = all.iter().filter(|(_, _, whose)| whose == owner);
        own.map(|(gateway, epoch, _)| (*gateway, *epoch)).collect()
    }

    /// Updates this copy from a changed state, before any other thread can read that state.
    pub(crate) fn follow(&self, state: &State) {
        let configured = state.policy().gateway_ids();
        let owned = configured.iter().filter_map(|&id| {
            let owner = state.gateway(id)?.owner.as_ref()?;
            Some((id, state.epoch_of(id, owner)?, owner))
        });
        let known = self.read();
        let mut news = owned.clone();
        let is_next = |(g, e, o): &(GatewayId, u32, Owner)| news.next() == Some((*g, *e, o));
        if known.iter().all(is_next) && news.next().is_none() {
            return;
        }
        drop(known);
        let owned = owned.map(|(g, e, o)| (g, e, o.clone())).collect();
        *self.0.write() = owned;
    }

    fn read(&self) -> RwLockReadGuard<'_, Owned> {
        self.0.read()
    }
}
