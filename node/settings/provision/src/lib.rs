//! Provisioning: certificates of members ([`pki`]) and of users ([`authority`]), and client
//! profiles. The two CAs are separate roots of trust that share one implementation.
//!
//! The keys and passwords of users are made in the command line and in the portal. A member only
//! [signs](authority::Signer) public keys.

pub mod archive;
pub mod authority;
mod error;
pub mod files;
pub mod pki;
pub mod profile;
pub mod site_key;
mod x509;

pub use error::AuthorityError;

use evergate_ike::identity::Identity;

/// Whether a text is an IP address or a host name, and nothing else.
fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        let allowed = |c: u8| c.is_ascii_alphanumeric() || c == b'-';
        (1..=63).contains(&label.len()) && !label.starts_with('-') && label.bytes().all(allowed)
    };
    text.parse::<std::net::IpAddr>().is_ok() || text.len() <= 253 && text.split('.').all(is_label)
}

/// The identity that a client makes of a host.
fn host_identity(host: &str) -> Identity {
    match host.parse() {
        Ok(address) => Identity::Address(address),
        Err(_) => Identity::Fqdn(host.into()),
    }
}
