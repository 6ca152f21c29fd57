//! The validity periods of a member's certificates.

use evergate_model::UnixMillis;

/// The beginning and end of the validity of a member's certificates; `None` where unknown.
#[derive(Clone, Copy, Debug, Default)]
pub struct CertificatePeriods {
    /// The validity period of the member's own certificate.
    pub own: Option<(UnixMillis, UnixMillis)>,
    /// The validity period of the CA certificate that expires first.
    pub authority: Option<(UnixMillis, UnixMillis)>,
}
