//! Types shared by all layers: SA and gateway IDs, time, transports and endpoints, and a Child SA's
//! packet handling.
//!
//! Plain values, without I/O, clock or randomness. Replicated types are serialized as defined here,
//! so changing their fields changes the replicated format.

pub mod alias;
mod iptfs;
mod key_digest;
mod lane;
mod names;
pub mod packet_rule;
mod packets;
pub mod portal;
pub mod prefix;
pub mod rights;
mod secret;
pub mod selector;
mod short_list;
pub mod source;
mod time;
mod transport;
pub mod wire;

pub use iptfs::IptfsSettings;
pub use key_digest::{KeyDigest, MemberKey};
pub use lane::{InterfaceId, Lane};
pub use names::{GatewayId, SaId};
pub use packets::{HeaderPolicy, HwOffload, Mark, Marks, Mode, OriginalAddresses, PerCpu};
pub use secret::{Secret, is_private_file};
pub use short_list::ShortList;
pub use time::UnixMillis;
pub use transport::{Endpoints, TcpEnd, Transport};

/// The bits of an extended sequence number that are ever reserved for sending. The other bits of an
/// IV are random. An SA is rekeyed before it has used them up.
pub const RESERVABLE_ESN_BITS: u32 = 40;
