//! Reports of broken invariants and measurements of processes, shared by drills and benchmarks.
//! Unit tests find the [`frozen`] files of releases here.
//!
//! This crate does not depend on the gateway, so changing the gateway does not rebuild the drills.

pub mod frozen;
pub mod generated;
pub mod invariant;
pub mod usage;
pub mod verdict;
