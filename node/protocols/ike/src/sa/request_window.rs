//! Window size negotiation in both directions (RFC 7296 §2.3).

use super::{
    Failure,
    context::{EstablishedContext, find_notify, notify},
};
use crate::{
    policy::Connection,
    wire::{NotifyType, Payload},
};

/// The SET_WINDOW_SIZE notify, unless the size is the default of one.
pub(super) fn window_size(connection: &Connection) -> Option<Payload> {
    let size = u32::from(connection.window_size).to_be_bytes();
    (connection.window_size > 1).then(|| notify(NotifyType::SET_WINDOW_SIZE, size.to_vec()))
}

impl EstablishedContext<'_, '_> {
    /// Applies the peer's SET_WINDOW_SIZE, if present.
    pub(super) fn note_window_size(&mut self, payloads: &[Payload]) {
        let Some(said) = find_notify(payloads, NotifyType::SET_WINDOW_SIZE) else {
            return;
        };
        match <[u8; 4]>::try_from(&said.data[..]).map(u32::from_be_bytes) {
            Ok(size) if size > 0 => self.record.outbound.widen(size),
            _ => self.fail(Failure::Invalid("malformed SET_WINDOW_SIZE")),
        }
    }

    /// The SET_WINDOW_SIZE notify for a Child SA exchange, if the configured window exceeds the
    /// announced one: a rekeyed IKE SA starts at one. The caller commits.
    pub(super) fn widen_window(&mut self) -> Option<Payload> {
        let connection = self.env.policy.connection(&self.record.connection)?;
        if connection.window_size <= self.record.inbound.size {
            return None;
        }
        self.record.inbound.size = connection.window_size;
        window_size(connection)
    }
}
