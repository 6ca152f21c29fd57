//! The door's view of the replicated state.

use evergate_state::State;

/// Records or users that one reading of the state covers.
pub(crate) const PIECE: usize = 256;

/// Lends the state for a moment. A member commits nothing meanwhile, so the door reads long lists
/// in pieces.
pub trait ReadState {
    /// Calls `read` with the state as it is now.
    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T;
}

impl ReadState for State {
    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(self)
    }
}
