//! Site-to-site tunnels as real networks have them, and moving over from other programs.

mod aliases;
mod branch_offices;
mod changed_policy;
mod host_mesh;
mod import;
mod import_keywords;
mod libreswan;
mod moving_over;
mod one_pair_at_a_time;
mod route_based;
mod same_network_twice;
mod two_sites;
