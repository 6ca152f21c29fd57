//! Certificates and keys, and what a credential entitles its holder to.

mod acme;
pub(crate) mod certificates;
mod company_authorities;
mod enterprise_ca;
mod entitlement;
mod ipseckey;
mod issued_certificates;
mod key_files;
mod ml_dsa;
mod ocsp;
pub(crate) mod openssl;
mod rounds;
mod standing;
mod users_ca;
mod withdrawal;
