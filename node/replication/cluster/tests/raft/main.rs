//! Tests of the store under the Raft library's own suite, of in-process clusters over real TLS, and
//! of a standalone member on failing disks.

#![allow(clippy::disallowed_methods, reason = "tests start plain tasks")]
// Helpers outside test functions unwrap too.
#![allow(clippy::unwrap_used)]

mod alone;
mod arbiter;
mod changes;
mod copies;
mod failures;
mod forward;
mod frozen;
mod generations;
mod keys;
mod kill;
mod lab;
mod membership;
mod storage;
