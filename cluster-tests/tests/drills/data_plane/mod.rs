//! The path of packets, in user space and in the kernel.

mod anycast_peer;
pub(crate) mod datagram;
mod drift;
mod fast_path;
mod fragments_for_a_port;
pub(crate) mod guard;
mod headers;
pub(crate) mod iptfs;
mod kernel_marks;
mod kernel_peer;
pub(crate) mod kernel_plane;
mod narrow_and_strict_hosts;
mod newer_kernel;
mod packet_policy;
mod per_cpu;
mod protocols;
mod replay;
mod sizes;
mod transport;
mod wesp;
