//! Remote access: logins, devices, and the addresses that they get.

pub(crate) mod addresses;
mod dead_tunnel;
mod devices;
mod dhcp_servers;
pub(crate) mod eap;
mod encrypted_dns;
pub(crate) mod laptop;
mod pools;
pub(crate) mod portal;
mod radius;
mod radius_servers;
mod redirected_people;
mod resolver;
mod users;
