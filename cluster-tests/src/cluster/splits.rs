//! Switches that fall into two parts, while every port keeps its carrier.

use super::{MEMBERS, Trio};
use crate::Result;

/// Removes the table of a split, whether or not there is one.
const REMOVAL: &str = "table bridge split; delete table bridge split";

/// One of the networks of a [`Trio`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// The network of the peers.
    Outer,
    /// The protected network.
    Inner,
    /// The network between the members.
    Members,
}

impl Network {
    /// All three.
    pub const ALL: [Self; 3] = [Self::Outer, Self::Inner, Self::Members];

    /// The host that has the network's switch.
    fn switch(self) -> &'static str {
        match self {
            Self::Outer => "inet",
            Self::Inner | Self::Members => "gw",
        }
    }

    fn port(self, member: usize) -> String {
        match self {
            Self::Outer => format!("p{}", 11 + member),
            Self::Inner => format!("ip{member}"),
            Self::Members => format!("rp{member}"),
        }
    }
}

impl<P> Trio<P> {
    /// Splits these networks, and repairs the others. Member `near` stays with `peer1` and the
    /// protected host. The other members are in the far part, with `peer3` if there is one.
    pub fn split(&self, near: usize, networks: &[Network]) -> Result<()> {
        // Only the second switch changes who has a majority.
        for switch in ["inet", "gw"] {
            let split = networks.iter().filter(|network| network.switch() == switch);
            let others = || (0..MEMBERS).filter(|member| *member != near);
            let ports = split.flat_map(|network| others().map(|member| network.port(member)));
            let far = Vec::from_iter(ports).join(", ");
            let rules = match far.is_empty() {
                true => REMOVAL.to_owned(),
                false => format!(
                    "{REMOVAL}; define far = {{ {far}, p3 }}; table bridge split {{ chain forward {{
                    type filter hook forward priority 0;
                    iifname $far oifname != $far drop; iifname != $far oifname $far drop; }}; }}"
                ),
            };
            self.lab.exec(switch, &["nft", &rules])?;
        }
        Ok(())
    }

    /// Ends a [split](Self::split).
    pub fn repair(&self) -> Result<()> {
        self.split(0, &[])
    }

    /// Gives the members a second path on the inner network, from their next start on.
    pub fn add_second_path(&self) -> Result<()> {
        for member in &self.members {
            for n in 11..11 + MEMBERS {
                let both = format!("[\"10.77.0.{n}:4510\", \"10.10.2.{n}:4510\"]");
                member.reconfigure(&format!("\"10.77.0.{n}:4510\""), &both)?;
            }
        }
        Ok(())
    }
}
