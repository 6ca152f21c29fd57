//! Membership in the multicast groups to which neighbours send their solicitations. Without the
//! membership, network cards and snooping switches filter out the solicitations (RFC 4861 §7.2.8).

use socket2::{Domain, Socket, Type};
use std::{collections::BTreeMap, io, net::Ipv6Addr};

/// Groups for each socket. The kernel's default for a socket's options holds about 300.
const GROUPS_PER_SOCKET: usize = 200;

/// The solicited-node groups that this process has joined. The groups are left on drop.
#[derive(Debug, Default)]
pub struct SolicitedGroups {
    /// Sockets, each with its number of groups.
    sockets: Vec<(Socket, usize)>,
    /// By interface and group: the index of the socket, and the addresses that need the group.
    joined: BTreeMap<(u32, Ipv6Addr), (usize, usize)>,
}

impl SolicitedGroups {
    /// Joins the group of an address on an interface.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn join(&mut self, device: u32, address: Ipv6Addr) -> io::Result<()> {
        let group = group_of(address);
        if let Some((_, needs)) = self.joined.get_mut(&(device, group)) {
            *needs += 1;
            return Ok(());
        }
        let roomy = self
            .sockets
            .iter()
            .position(|(_, n)| *n < GROUPS_PER_SOCKET);
        let index = roomy.unwrap_or(self.sockets.len());
        if roomy.is_none() {
            self.sockets
                .push((Socket::new(Domain::IPV6, Type::DGRAM, None)?, 0));
        }
        let (socket, groups) = &mut self.sockets[index];
        socket.join_multicast_v6(&group, device)?;
        *groups += 1;
        self.joined.insert((device, group), (index, 1));
        Ok(())
    }

    /// Undoes one [`Self::join`].
    pub fn leave(&mut self, device: u32, address: Ipv6Addr) {
        let group = group_of(address);
        let Some((index, needs)) = self.joined.get_mut(&(device, group)) else {
            return;
        };
        *needs -= 1;
        if *needs == 0 {
            let (socket, groups) = &mut self.sockets[*index];
            // The membership may have gone with its interface.
            let _ = socket.leave_multicast_v6(&group, device);
            *groups -= 1;
            self.joined.remove(&(device, group));
        }
    }
}

/// The solicited-node address (RFC 4291 §2.7.1).
fn group_of(address: Ipv6Addr) -> Ipv6Addr {
    let prefix = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
    Ipv6Addr::from_bits(prefix.to_bits() | (address.to_bits() & 0xff_ffff))
}
