//! Planted bugs, which prove that the checkers work. They are planted in the ends, which stand in
//! for members here. The tests in `corpus.rs` plant each, and expect a finding.

use std::cell::Cell;

thread_local! {
    static PLANTED: Cell<Option<Plant>> = const { Cell::new(None) };
}

/// A bug planted in both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plant {
    /// A process reuses its predecessor's epoch.
    Epoch,
    /// Messages are sent before their state change is committed.
    Early,
    /// A process forgets its predecessor's last response and builds a new one.
    Forgetful,
    /// The data plane keeps Child SAs that are gone.
    Plane,
    /// A synchronisation takes back the deadline of an IKE SA.
    Consent,
}

impl Plant {
    /// Plants it for the rest of this thread.
    #[cfg(test)]
    pub(crate) fn plant(self) {
        PLANTED.set(Some(self));
    }

    /// Whether it is planted.
    pub(super) fn is_there(self) -> bool {
        PLANTED.get() == Some(self)
    }
}
