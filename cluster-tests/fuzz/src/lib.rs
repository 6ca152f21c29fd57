//! The fuzz targets, one function each. `cargo xtask fuzz` builds and runs them.
//!
//! A target returns if all is well and panics if not: libFuzzer takes a panic as a finding.

mod aggfrag;
#[allow(unsafe_code)] // an allocator that counts
mod allocations;
mod certificates;
mod configuration;
#[cfg(test)]
mod corpus;
mod dhcp;
mod eap;
mod enrolment;
mod esp;
mod import;
mod ipseckey;
mod message;
mod ocsp;
mod oidc;
mod payloads;
mod radius;
mod replicated;
mod sa;
pub mod seeds;

pub use certificates::certificates;
pub use configuration::configuration;
pub use dhcp::dhcp;
pub use eap::eap;
pub use enrolment::enrolment;
pub use esp::esp;
pub use import::import;
pub use ipseckey::ipseckey;
pub use message::message;
pub use ocsp::ocsp;
pub use oidc::oidc;
pub use payloads::payloads;
pub use radius::radius;
pub use replicated::replicated;
pub use sa::sa;
