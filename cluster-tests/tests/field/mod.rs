//! Situations from real networks, a file for each kind.

mod anycast_peer;
mod branch_offices;
mod changed_policy;
mod company_authorities;
mod datagram;
mod dead_uplink;
mod failing_tunnel;
mod fragments_for_a_port;
mod host_mesh;
mod impatient_operator;
mod key_files;
mod libreswan;
mod member_alone;
mod ml_dsa;
mod moving_over;
mod one_pair_at_a_time;
mod openssl;
mod route_based;
mod same_network_twice;
mod stolen_member_certificate;
mod two_sites;
