//! The data plane's contract, and its implementations.
//!
//! [`DataPlane`] is the contract. [`Userspace`] carries packets between a TUN device and sockets,
//! and [`Xfrm`] configures the kernel to carry them. Leak protection and the dead-man switch, which
//! both rely on, are in [`evergate_host`].

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod activity;
mod config;
mod contract;
mod counters;
mod directory;
mod gate;
mod headroom;
mod hold;
mod log_events;
mod marks;
mod random;
mod sockets;
mod stop;
mod sys;
mod tap;
mod userspace;
mod xfrm;

pub use activity::{ActivityMarker, InboundActivity};
pub use config::{MAX_WORKERS, PlaneConfig};
pub use contract::{
    Activation, Capabilities, ChildSa, ChildStats, DataPlane, DropReason, Drops, Encapsulation,
    FastPathObstacles, FastPathStatus, LastPackets, OuterEndpoints, PlaneError, PlaneEvent,
    StandbyPlane, ThreadLoad, Totals, WorkerLoad,
};
pub use directory::{
    Detour, Directory, Diversion, GatewayQueue, ListedChild, ListedTraffic, ReturnPaths, Via,
};
pub use evergate_esp::{Cipher, Encryption, Integrity};
pub use gate::Gate;
pub use hold::{DatagramKind, HeldPacket, Hold, HoldScope, Holds, OuterDatagram};
pub use random::random_bits;
pub use tap::{
    CAPTURE_QUEUE, CAPTURE_QUEUE_BYTES, Capture, CaptureFilter, Frame, FrameNote, MAX_CAPTURES,
    TapSide,
};
pub use userspace::{FastPathPrograms, MAX_HELPERS, Userspace};
pub use xfrm::Xfrm;
