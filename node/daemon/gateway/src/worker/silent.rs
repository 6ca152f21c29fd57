//! Goes around a peer that the monitor has found silent, while its IKE SA is kept (invariant 10):
//! standby tunnels send in its place, and its other addresses are called.

use super::Worker;
use evergate_ike::{
    policy::Connection,
    record::{ChildState, Record},
    sa::Hearing,
};
use evergate_model::SaId;

/// Whether a connection names more than one way to its peer.
fn has_other_address(connection: &Connection) -> bool {
    connection.remote_hosts().count() + connection.remote_names.len() > 1
}

impl Worker {
    /// Notes that an SA's peer is silent. `relieved` are the inbound SPIs of its Child SAs that
    /// have a working standby.
    pub(super) fn go_around(&mut self, id: SaId, relieved: &[u32]) {
        let slot = self.slots.get(&id);
        let Some(slot) = slot.filter(|slot| slot.sa.contact().is_waiting) else {
            return;
        };
        if self.service.hearing() == Hearing::Deaf || self.waits(id) {
            return;
        }
        let record = slot.sa.record();
        self.let_send(record, |spi_in| !relieved.contains(&spi_in));
        let parts = &self.service.parts;
        let policy = parts.policy.load();
        if (policy.connection(&record.connection)).is_some_and(has_other_address) {
            self.service.initiator.set_doubtful(id, true);
        }
        self.silent.insert(id, slot.sa.contact().asked);
    }

    /// Undoes that as soon as the peer answers. This does not depend on the monitor.
    pub(super) fn end_silence(&mut self, id: SaId) {
        if let Some((asked, slot)) = self.silent.get(&id).zip(self.slots.get(&id))
            && let contact = slot.sa.contact()
            && (!contact.is_waiting || contact.asked != *asked)
        {
            self.let_send(slot.sa.record(), |_| true);
            self.service.initiator.set_doubtful(id, false);
            self.silent.remove(&id);
        }
    }

    fn let_send(&self, record: &Record, may_send: impl Fn(u32) -> bool) {
        let children = record.children().iter();
        for child in children.filter(|child| child.state == ChildState::Live) {
            // A Child SA that has expired without a majority is no longer installed.
            let _ = (self.service.parts.plane).set_outbound(child.spi_in, may_send(child.spi_in));
        }
    }
}
