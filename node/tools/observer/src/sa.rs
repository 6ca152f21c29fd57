//! An implementation-independent view of the SAs that a gateway reports.

/// One IKE SA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IkeSa {
    /// The connection's name.
    pub name: String,
    /// SPIs of initiator and responder.
    pub spis: (u64, u64),
    /// Established, and neither rekeyed nor being deleted.
    pub established: bool,
    /// The IKE SA's Child SAs.
    pub children: Vec<ChildSa>,
}

/// One Child SA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChildSa {
    /// The child's name in the configuration.
    pub name: String,
    /// The inbound SPI.
    pub spi_in: u32,
    /// The outbound SPI.
    pub spi_out: u32,
    /// Installed, and neither rekeyed nor being deleted.
    pub installed: bool,
    /// The local traffic selectors as text.
    pub local_ts: Vec<String>,
    /// The remote traffic selectors as text.
    pub remote_ts: Vec<String>,
}
