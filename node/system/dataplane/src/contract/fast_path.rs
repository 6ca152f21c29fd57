//! The state of the fast path, and what rules it out.

/// The features in use that need the kernel's firewall to see all packets of a side, each as a
/// phrase for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FastPathObstacles {
    /// Rules out the whole fast path.
    pub outer: Option<String>,
    /// Rules out the inner side.
    pub inner: Option<String>,
}

/// The fast path on one interface. The counters begin when the plane starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FastPathStatus {
    /// The interface's name.
    pub interface: String,
    /// The reason why the kernel carries packets that are configured for the fast path.
    pub failure: Option<String>,
    /// ESP packets received and sent.
    pub outer: [u64; 2],
    /// Packets received for tunnels, and decrypted packets sent.
    pub inner: [u64; 2],
}
