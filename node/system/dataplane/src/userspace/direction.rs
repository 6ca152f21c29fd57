//! The kinds of thread that carry packets.

/// The role of a plane thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ThreadRole {
    /// From the device to the peers.
    Out,
    /// From the peers to the device.
    In,
    /// From TCP peers to the device. There is one such thread.
    Tcp,
    /// From queues to the peers, at a constant rate. There is one such thread.
    Pacer,
}
