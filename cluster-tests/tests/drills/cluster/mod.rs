//! The cluster itself: membership, partitions, disks, keys and stored state.

mod arbiter;
mod availability;
mod calendar;
mod copies;
mod cut;
mod dead_uplink;
mod disk;
mod drift;
mod frozen;
mod holdover;
mod keys;
mod leases;
mod member_alone;
mod membership;
mod progress;
mod recovery;
mod secrets;
mod splits;
mod stolen_member_certificate;
mod upgrade;
