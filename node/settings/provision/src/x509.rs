//! The form of certificates and revocation lists, for the CA of a cluster and that of its users.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, Error, IsCa, KeyIdMethod, KeyUsagePurpose, RevokedCertParams,
};
use time::{Duration, OffsetDateTime};

/// Maximum length of a common name (RFC 5280 Appendix A.1).
pub(crate) const MAX_NAME: usize = 64;

/// Lifetime of a CA in days. It is long, because every member or device needs a new CA installed.
pub(crate) const AUTHORITY_DAYS: u16 = 20 * 365;

/// Allowance for clocks that are behind.
const SKEW: Duration = Duration::hours(24);

/// A root CA that may certify no further CA.
pub(crate) fn authority(name: &str) -> Result<CertificateParams, Error> {
    let mut params = common(name, AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// A certificate for a signing key. The caller adds alternative names and extended key usages.
pub(crate) fn end_entity(name: &str, days: u16) -> Result<CertificateParams, Error> {
    let mut params = common(name, days)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    Ok(params)
}

/// A revocation list. Nothing renews it on a schedule, so it lasts as long as the CA.
pub(crate) fn revocation_list(entries: Vec<RevokedCertParams>) -> CertificateRevocationListParams {
    let now = OffsetDateTime::now_utc();
    CertificateRevocationListParams {
        this_update: now,
        next_update: now + Duration::days(AUTHORITY_DAYS.into()),
        // Entries are never removed, so their number grows with every new list.
        crl_number: (entries.len() as u64 + 1).into(),
        issuing_distribution_point: None,
        revoked_certs: entries,
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

/// An entry of a revocation list.
pub(crate) fn crl_entry(serial: &[u8], revocation_time: OffsetDateTime) -> RevokedCertParams {
    RevokedCertParams {
        serial_number: serial.to_vec().into(),
        revocation_time,
        reason_code: None,
        invalidity_date: None,
    }
}

/// Bytes from the system's random number generator.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| Error::RingUnspecified)?;
    Ok(bytes)
}

fn common(name: &str, days: u16) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let name: String = name.chars().take(MAX_NAME).collect();
    params.distinguished_name.push(DnType::CommonName, name);
    let mut serial = random::<16>()?;
    // Positive, and without a leading zero.
    serial[0] = serial[0] & 0x3f | 0x40;
    params.serial_number = Some(serial.to_vec().into());
    let now = OffsetDateTime::now_utc();
    params.not_before = now - SKEW;
    params.not_after = now + Duration::days(days.into());
    Ok(params)
}
