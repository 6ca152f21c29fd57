//! DNS lookups whose queries bypass the tunnels.
//!
//! [`names`] resolves the host names of members, peers and servers. [`dnssec`] looks up records
//! that must be authentic, such as the keys of peers.
//!
//! Both return boxed futures. The body of an `async fn` is compiled in each crate that awaits it,
//! and here that body has the whole resolver.

pub mod dnssec;
pub mod names;
