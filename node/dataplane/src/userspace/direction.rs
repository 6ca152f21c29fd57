//! The kinds of thread that carry packets.

/// What a thread of the plane does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the device to the peers.
    Out,
    /// From the peers to the device.
    In,
    /// The same for those that come by TCP. There is one such thread.
    Tcp,
}
