//! Asks for addresses by ARP (RFC 826) or neighbour discovery (RFC 4861 §7.2), and listens to the
//! link. The kernel's own resolution takes seconds to fail, and does not tell who asks.

use super::{
    AssignedAddress,
    announce::{BROADCAST, Operation, arp},
    conflict::{LinkSocket, ON_LINK, matching, solicitation},
};
use std::{io, net::IpAddr};

/// What another host has said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resolution {
    /// The address that the host has.
    pub sender: IpAddr,
    /// The address that the host looks for, unless the message is an answer.
    pub asks_for: Option<IpAddr>,
}

/// A non-blocking packet socket for one link and address family. Closing the socket blocks for some
/// milliseconds.
#[derive(Debug)]
pub struct ResolutionSocket(LinkSocket);

impl ResolutionSocket {
    /// Opens a socket that asks from this host's `own` address. Returns `None` if the link resolves
    /// no addresses.
    ///
    /// # Errors
    /// If the process lacks `CAP_NET_RAW`, or the interface is gone.
    pub fn open(own: &AssignedAddress) -> io::Result<Option<Self>> {
        let filter = match own.address.addr() {
            IpAddr::V4(_) => matching(&[]),
            IpAddr::V6(_) => matching(&[ON_LINK]),
        };
        Ok(LinkSocket::open(own, &filter)?.map(Self))
    }

    /// Asks who has an address.
    ///
    /// # Errors
    /// If the link is down, the question is dropped, or the address is of the other family.
    pub fn ask(&self, target: IpAddr) -> io::Result<()> {
        let mac = self.0.mac;
        let (packet, to) = match (self.0.address, target) {
            (IpAddr::V4(own), IpAddr::V4(target)) => (
                arp(Operation::Request, (mac, own), ([0; 6], target)),
                BROADCAST,
            ),
            (IpAddr::V6(own), IpAddr::V6(target)) => solicitation(Some((own, mac)), target),
            _ => return Err(io::ErrorKind::InvalidInput.into()),
        };
        self.0.send(&packet, to)
    }

    /// Reads one packet. Returns `None` if it is of another kind.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if there is no packet; others if the interface went down.
    pub fn receive(&self) -> io::Result<Option<Resolution>> {
        let mut packet = [0; 64];
        let (length, _) = self.0.receive(&mut packet)?;
        Ok(match self.0.address {
            IpAddr::V4(_) => parse_arp(&packet[..length]),
            IpAddr::V6(_) => parse_discovery(&packet[..length]),
        })
    }
}

fn parse_arp(packet: &[u8]) -> Option<Resolution> {
    let at = |offset: usize| Some(IpAddr::from(*packet.get(offset..)?.first_chunk::<4>()?));
    let is_request = *packet.get(7)? == Operation::Request as u8;
    Some(Resolution {
        sender: at(14)?,
        asks_for: is_request.then_some(at(24)?),
    })
}

/// Reads a neighbour solicitation or advertisement (RFC 4861 §4.3, §4.4).
fn parse_discovery(packet: &[u8]) -> Option<Resolution> {
    let at = |offset: usize| Some(IpAddr::from(*packet.get(offset..)?.first_chunk::<16>()?));
    let target = at(48)?;
    match packet.get(40)? {
        135 => Some(Resolution {
            sender: at(8)?,
            asks_for: Some(target),
        }),
        136 => Some(Resolution {
            sender: target,
            asks_for: None,
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_netns::{Host, privileged, wire};
    use std::{thread::sleep, time::Duration};

    fn open(host: &Host, address: String) -> ResolutionSocket {
        host.address(&address, "eth0");
        host.run(move || {
            let device = nix::net::if_::if_nametoindex("eth0").unwrap();
            let address = address.parse().unwrap();
            ResolutionSocket::open(&AssignedAddress { address, device })
                .unwrap()
                .unwrap()
        })
    }

    fn has_heard(socket: &ResolutionSocket, sender: IpAddr, asks_for: Option<IpAddr>) -> bool {
        let mut all = std::iter::from_fn(|| socket.receive().ok());
        all.any(|heard| heard == Some(Resolution { sender, asks_for }))
    }

    #[test]
    fn a_kernel_answers_and_its_host_sees_the_question_in_both_families() {
        privileged(|| {
            let hosts = [Host::new(), Host::new()];
            wire(&hosts[0], "eth0", &hosts[1], "eth0");
            for (prefix, length) in [("192.0.2.", 24), ("2001:db8::", 64)] {
                let [a, b] = [1, 2].map(|n| open(&hosts[n - 1], format!("{prefix}{n}/{length}")));
                let is_answered = |_| {
                    sleep(Duration::from_millis(20));
                    a.ask(b.0.address).is_ok() && has_heard(&a, b.0.address, None)
                };
                assert!((0..500).any(is_answered), "{prefix}");
                assert!(has_heard(&b, a.0.address, Some(b.0.address)), "{prefix}");
            }
        });
    }

    #[test]
    fn a_packet_that_is_cut_short_says_nothing() {
        assert!((0..28).all(|length| parse_arp(&vec![1; length]).is_none()));
        assert!((0..64).all(|length| parse_discovery(&vec![135; length]).is_none()));
    }
}
