//! Several active members, routed networks and load balancers.

mod balance;
mod forwarded;
mod routed;
mod shared;
mod shared_bgp;
mod static_routes;
