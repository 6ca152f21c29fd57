//! The events that this crate logs. They are listed in docs/reference/events.md.

evergate_catalog::events! {
    /// This member begins or continues the order of an
    /// [ACME certificate](../sites/certificates.md#acme).
    INFO AcmeOrdering = "acme-ordering",
    /// This member has opened a port, to answer ACME challenges until the CA has validated them.
    INFO AcmeListening = "acme-listening",
    /// The CA has issued an ACME certificate. All members use it for new IKE SAs.
    INFO AcmeIssued = "acme-issued",
    /// The order of an ACME certificate has failed, and is repeated after a pause. A former
    /// certificate stays in use.
    /// Remedy: Remove the cause that the message names, and run `ctl renew`.
    WARN AcmeFailed = "acme-failed",
}
