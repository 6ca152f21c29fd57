//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// The console or the portal accepts connections at this address.
    INFO WebListening = "web-listening",
    /// The console or the portal uses a new certificate. Compare the fingerprint with the one that
    /// the browser shows before you accept a self-signed certificate.
    INFO WebCertificate = "web-certificate",
    /// The console or the portal cannot load or renew a certificate, and keeps the previous one.
    /// Remedy: Correct the cause that the message gives.
    WARN WebCertificateUnusable = "web-certificate-unusable",
    /// The console or the portal cannot reach its member. Logged once for each outage. Open tunnels
    /// depend on neither.
    /// Remedy: Start the member with `--console` or `--portal`, and let this process's user open
    /// that socket.
    WARN WebMemberLost = "web-member-lost",
    /// The console or the portal refuses connections or requests at one of its limits. Logged at
    /// most every 10 s.
    /// Remedy: Correct the client at this address, or keep the address from the port.
    WARN WebLimited = "web-limited",
    /// The kernel cannot confine the console or the portal.
    /// Remedy: Use a kernel with Landlock and seccomp, and let the container use them.
    WARN ServerUnconfined = "server-unconfined",
}
