//! DHCP: requests to servers on behalf of peers, and the messages of peers' DHCPINFORM.

mod answer;
pub mod inform;
mod relay;
mod socket;

pub use answer::DhcpAnswer;
pub use relay::DhcpRelay;
