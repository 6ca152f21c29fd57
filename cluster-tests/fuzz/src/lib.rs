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
mod relay;
mod replicated;
mod sa;
pub mod seeds;
mod series;
mod tcp;
mod unauthenticated;
mod web;

macro_rules! targets {
    ($($target:ident)*) => {
        $(pub use $target::$target;)*

        /// The target of this name.
        pub fn target(name: &str) -> Option<fn(&[u8])> {
            match name {
                $(stringify!($target) => Some($target),)*
                _ => None,
            }
        }
    };
}

targets! {
    certificates configuration dhcp eap enrolment esp import ipseckey message ocsp oidc payloads
    radius relay replicated sa unauthenticated web
}
