//! DNS lookups whose queries bypass the tunnels.
//!
//! [`names`] resolves the host names of members, peers and servers. [`dnssec`] looks up records
//! that must be authentic, such as the keys of peers.

pub mod dnssec;
pub mod names;
